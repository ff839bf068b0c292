"""Turns results into the pages, their charts and the README's figures."""

import re

from ..harness.children import Failed
from . import readme, sizing
from .chart import bar_chart
from .figures import unindented
from .parts import FAST_PATHS, SECTION_PARTS
from .results import Results
from .sections import SECTIONS, Chart, direct_writes, fast_paths, overload, workers

PAGE = "docs/performance.md"
NOTICE = "<!-- perf/report writes this page. Its text is in perf/lib/page/sections.py. -->"
STANDALONE = {FAST_PATHS: fast_paths, "workers": workers, "direct": direct_writes, "overload": overload}
# Their rows in the README.
QUOTED = {FAST_PATHS: readme.client_rows, "overload": readme.overload_rows}


def section_files(name: str, results: Results, page: str, old_readme: str) -> dict[str, str]:
    """The page with only this section written anew, and the README if it quotes the section."""
    if found := [fault for part in SECTION_PARTS[name] for fault in results.parts[part].get("faults", ())]:
        raise Failed(f"checks have failed, which only the whole page can show: {'; '.join(found)}")
    section = "".join(f"{unindented(str(block))}\n\n" for block in STANDALONE[name](results))
    heading = section.splitlines()[0]
    page, count = re.subn(rf"(?ms)^{re.escape(heading)}\n.*?^(?=## )", lambda _: section, page)
    if count != 1:
        raise Failed(f"{PAGE} must have this heading once: {heading}")
    return {PAGE: page} | ({readme.FILE: readme.with_rows(old_readme, QUOTED[name](results))} if name in QUOTED else {})


def files(results: Results, old_readme: str) -> dict[str, str]:
    """The text of each file, by its path in the repository."""
    texts, blocks = {}, []
    for section in SECTIONS:
        for block in section(results):
            if isinstance(block, Chart):
                texts[f"docs/images/{block.name}.svg"] = bar_chart(block.title, block.panels, block.note)
                blocks.append(f"![{block.title}](images/{block.name}.svg)")
            else:
                blocks.append(unindented(block))
    texts[PAGE] = "\n\n".join([*blocks, NOTICE]) + "\n"
    texts["docs/operate/sizing.md"] = "\n\n".join([*map(unindented, sizing.page(results)), NOTICE.replace("sections", "sizing")]) + "\n"
    texts[readme.FILE] = readme.with_rows(old_readme, readme.report_rows(results), results.parts["kafka"]["machine"]["cores"])
    return texts
