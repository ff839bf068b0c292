"""Turns results into the pages, their charts and the README's figures."""

import re

from ..children import Failed
from . import sizing
from .chart import bar_chart
from .parts import FAST_PATHS
from .results import Results
from .sections import SECTIONS, Chart, fast_paths, headline

PAGE = "docs/performance.md"
AFTER_FAST_PATHS = "## Beside a heavy neighbour"
NOTICE = "<!-- perf/report writes this page. Its text is in perf/lib/page/sections.py. -->"
# The table that follows this line of the README is replaced.
README_CHART = "![The p99 of request and reply beside heavy neighbours, for Queen and NATS](docs/images/neighbours.svg)"
README_MARK = "<!-- perf/report writes this table. -->\n"


def unindented(block: str) -> str:
    return re.sub(r"(?m)^    ", "", block).strip()


def with_fast_paths(results: Results, page: str) -> str:
    """The page with only this section written anew."""
    if found := results.parts[FAST_PATHS]["faults"]:
        raise Failed(f"checks have failed, which only the whole page can show: {'; '.join(found)}")
    section = "".join(f"{unindented(str(block))}\n\n" for block in fast_paths(results))
    before, heading, after = page.partition(AFTER_FAST_PATHS)
    if not heading:
        raise Failed(f"{PAGE} lacks the heading {AFTER_FAST_PATHS}")
    return before.partition(section.splitlines()[0])[0] + section + heading + after


def files(results: Results, readme: str) -> dict[str, str]:
    """The text of each file, by its path in the repository."""
    texts, blocks = {}, []
    for section in SECTIONS:
        for block in section(results):
            if isinstance(block, Chart):
                texts[f"docs/images/{block.name}.svg"] = bar_chart(block.title, block.panels)
                blocks.append(f"![{block.title}](images/{block.name}.svg)")
            else:
                blocks.append(unindented(block))
    texts[PAGE] = "\n\n".join([*blocks, NOTICE]) + "\n"
    texts["docs/operate/sizing.md"] = "\n\n".join([*map(unindented, sizing.page(results)), NOTICE.replace("sections", "sizing")]) + "\n"
    old_table = re.escape(README_MARK) + r"(\|.*\n)*(\n!\[.*\n)?"
    texts["README.md"], marks = re.subn(old_table, lambda _: f"{README_MARK}{headline(results)}\n\n{README_CHART}\n", readme)
    if marks != 1:
        raise Failed(f"README.md must have this line once, above its figures: {README_MARK.strip()}")
    return texts
