"""The folders of tests/python: what their tests share is in helpers/, and their names hide no module."""

import ast

from perf.lib.place import ROOT

TESTS = ROOT / "tests/python"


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
