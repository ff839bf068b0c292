#!/usr/bin/env python3
"""README.md and docs/ are true: their commands print what they show, and their links lead somewhere.

The environment variable QUEEN_BIN names the broker. `python3` has to have the published client, as in ./test.
"""

import pathlib
import tempfile
import unittest

import console
import prose

from perf.lib.harness.children import free_port

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
README = ROOT / "README.md"
README_LINES_MAX = 180
FIRST_PAGES = [README, *sorted((ROOT / "docs/start").glob("*.md"))]
# What these show does not depend on ids, so it can be run as well.
GUIDES = ["keys", "rembus", "workers", "headers", "streams"]
RUN_PAGES = [page for page in FIRST_PAGES if page.stem != "limitations"] + [ROOT / f"docs/guide/{name}.md" for name in GUIDES]


class Pages(unittest.TestCase):
    def assert_none(self, problems):
        if problems:
            self.fail("\n" + "\n".join(problems))

    def test_commands_print_what_the_pages_show(self):
        self.assert_none([problem for problem in map(console.check, RUN_PAGES) if problem is not None])

    def test_the_commands_of_the_facade_print_what_its_page_shows(self):
        with tempfile.TemporaryDirectory() as folder, console.broker(folder) as port:
            page = (ROOT / "docs/kafka/facade.md").read_text()
            console.run(page.replace(":9092", f":{free_port()}"), port)

    def test_the_guide_shows_the_rust_program_that_cargo_compiles(self):
        program = (ROOT / "clients/rust/README.md").read_text().split("```rust,no_run")[1].split("```")[0]
        self.assertIn(program, (ROOT / "docs/start/request-and-reply.md").read_text())

    def test_relative_links_lead_somewhere(self):
        self.assert_none([problem for page in prose.pages(ROOT) for problem in prose.dead_links(page, ROOT)])

    def test_sentences_for_newcomers_are_short(self):
        self.assert_none([problem for page in FIRST_PAGES for problem in prose.long_sentences(page, ROOT)])

    def test_the_readme_is_short(self):
        self.assertLessEqual(len(README.read_text().splitlines()), README_LINES_MAX)


if __name__ == "__main__":
    unittest.main()
