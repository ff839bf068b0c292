"""The folders of tests/python: what their tests share is in helpers/, their names hide no module, and their metrics exist."""

import ast
import re
from pathlib import Path

from perf.lib.place import ROOT

TESTS = ROOT / "tests/python"
NOT_METRICS = {"queen_client", "queen_url", "queen_url_from"}


def imported_names(path):
    """Each part of the names of the modules that a file imports. After `from FOLDER import`, any name may be a module."""
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.ImportFrom) and node.module:
            yield from node.module.split(".")
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            for alias in node.names:
                yield from alias.name.split(".")


def test_no_file_in_a_folder_imports_a_test_module():
    files = sorted(TESTS.glob("*/**/*.py"))
    assert files
    found = [f"{path.relative_to(TESTS)}: {name}" for path in files for name in imported_names(path) if name.startswith("test_")]
    assert not found, "what tests share belongs in helpers/"


def test_no_folder_is_a_package():
    """As packages, kafka/, rembus/ and operator/ would be imported in the place of the modules of these names."""
    assert not list(TESTS.glob("*/__init__.py"))


def test_the_metrics_that_tests_and_benchmarks_name_exist():
    """Their helpers read a missing one as 0. A name that ends in `_` is a prefix. A Rust test keeps the reference true."""
    known = re.findall(r"(?m)^\| `(queen_\w+)`", (ROOT / "docs/reference/metrics.md").read_text())
    files = [*TESTS.rglob("*.py"), *ROOT.glob("perf/lib/**/*.py"), *filter(Path.is_file, ROOT.glob("perf/[a-z]*"))]
    text = "".join(path.read_text() for path in files)
    named = set(re.findall(r"""["'^](queen_\w+?)(?:_bucket|_sum|_count)?\b""", text))
    prefixes = {name for name in named if name.endswith("_") and name in " ".join(known)}
    assert prefixes and not named - prefixes - set(known) - NOT_METRICS
