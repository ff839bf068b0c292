#!/usr/bin/env python3
"""The checks of test_pages.py find what is wrong, shown with small pages."""

import pathlib
import select
import tempfile
import textwrap
import time
import unittest
from unittest import mock

import console
import prose

# No page here talks to a broker.
PORT = 1


def run(page, limit_s=console.LIMIT_S):
    console.run(textwrap.dedent(page), PORT, limit_s)


class Console(unittest.TestCase):
    def assert_differs(self, page, *parts, limit_s=console.LIMIT_S):
        with self.assertRaises(console.Difference) as difference:
            run(page, limit_s)
        for part in parts:
            self.assertIn(part, str(difference.exception))

    def test_a_page_that_shows_what_happens_passes(self):
        run("""
            ```python
            # greet.py
            print("hello from localhost:6632")
            ```

            ```console
            $ python3 greet.py
            hello from localhost:6632
            $ WORD=kept; cd /
            $ echo "one
            two" \\
                three
            one
            two three
            $ cat <<'END'
            $HOME
            END
            $HOME
            ```

            ```bash
            exit 1
            ```

            ```console
            $ echo $WORD in $PWD
            kept in /
            ```
            """)

    def test_a_wrong_line_is_shown_beside_the_right_one(self):
        self.assert_differs("""\
            ```console
            $ printf 'one\\ntwo\\n'
            one
            three
            ```
            """, "line 4:", "expected  three", "actual    two")

    def test_missing_and_additional_output_are_differences(self):
        self.assert_differs("```console\n$ true\ndone\n```", "line 3:", "expected  done", "actual    (nothing)")
        self.assert_differs("```console\n$ echo more\n```", "line 2:", "actual    more")

    def test_ids_times_and_numbers_may_differ_but_not_their_form(self):
        run("""
            ```console
            $ echo '{"id":"e:1a2a7d228933436e:ada:7","at":"2026-12-24T11:31:37.935Z","pid":12,"version":"0.1.0"} in 12 ms'
            {"id":"e:1a22af92e9b69b56:ada:0","at":"2026-11-30T05:41:44.750Z","pid":3,"version":"0.2.13"} in 1.5 s
            $ echo 01a22c71-8773-7000-8000-010000000000 and more
            01a22c71-876f-7782-b533-e4d9568608bb and …
            $ echo 01a22c71-8773-7000-8000-010000000000
            01a2…
            ```
            """)
        self.assert_differs("```console\n$ echo e:1a2a7d228933436e:ada:7\ne:1a2a7d228933436e:ben:7\n```")
        self.assert_differs("```console\n$ echo '{\"pushed\":1}'\n{\"pushed\":2}\n```")

    def test_a_command_in_the_background_prints_later(self):
        run("""
            ```console
            $ (until [ -e asked ]; do sleep 0.01; done; echo answer) &
            $ touch asked; echo question
            question
            ```

            ```console
            answer
            ```
            """)

    def test_wrong_output_of_the_background_is_a_difference(self):
        self.assert_differs("```console\n$ echo one &\ntwo\n```", "line 3:", "expected  two", "actual    one")

    def test_output_that_never_comes_ends_with_the_time_limit(self):
        self.assert_differs("```console\n$ sleep 3600\n```", "line 2:", "0.2 s", limit_s=0.2)
        # The shell may take any time to start the command. Only the wait for its output is limited.
        wait = select.select
        with mock.patch("select.select", lambda *files_and_limit: wait(*files_and_limit[:3])):
            self.assert_differs("```console\n$ sleep 3600 &\nready\n```", "line 3:", "expected  ready", limit_s=0.2)

    def test_a_command_that_does_not_end_is_shown_with_its_output(self):
        with tempfile.TemporaryDirectory() as folder:
            printed = pathlib.Path(folder, "printed")

            def time_out_after_the_output(*_):
                while not printed.exists():
                    time.sleep(0.01)
                return [], [], []

            with mock.patch("select.select", time_out_after_the_output):
                self.assert_differs(f"```console\n$ echo begun; touch {printed}; sleep 3600\n```", "actual    begun")

    def test_a_command_without_its_end_is_named(self):
        self.assert_differs("```console\n$ echo 'open\n```", "line 2: the command has no end")


class Prose(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = pathlib.Path(directory.name).resolve()

    def page(self, text, name="page.md"):
        path = self.root / name
        path.write_text(textwrap.dedent(text))
        return path

    def test_dead_links_and_missing_anchors_are_named(self):
        self.page("# What it *is*: `queen --help`\n\n## Twice\n\n## Twice\n", "other.md")
        page = self.page("""\
            # Here

            [a](other.md) [b](other.md#what-it-is-queen---help) [c](other.md#twice-1) [d](#here) [e](https://example.org/x)
            `[code](is-no-link.md)`
            [dead](gone.md) and
            [no such heading](other.md#twice-2), ![picture](gone.svg "title"),
            <img src="gone.png">
            """)
        wrong = ["5: there is no such file: gone.md", "6: the page has no such heading: other.md#twice-2"]
        wrong += ["6: there is no such file: gone.svg", "7: there is no such file: gone.png"]
        self.assertEqual(prose.dead_links(page, self.root), [f"page.md, line {problem}" for problem in wrong])

    def test_all_pages_are_found(self):
        (self.root / "target").mkdir()
        for name in ("a.md", "llms.txt", "llms-brief.txt", "other.txt", "target/b.md"):
            self.page("", name)
        self.assertEqual([page.name for page in prose.pages(self.root)], ["a.md", "llms-brief.txt", "llms.txt"])

    def test_long_sentences_are_named(self):
        words = "word " * 29
        page = self.page(f"""\
            Short. {words}[last](other.md "with a title"). {words}`some code here`!

            - {words}word
            - {words}

            | {words} | {words} |

            First line,
            {words}last.
            """)
        self.assertEqual(
            prose.long_sentences(page, self.root),
            ["page.md, line 8: a sentence of 32 words: First line, word word word word word word …"],
        )


if __name__ == "__main__":
    unittest.main()
