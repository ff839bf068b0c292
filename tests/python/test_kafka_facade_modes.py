"""The lists of kafka_modes.py and kafka_facade_gaps.py name tests that exist."""

import importlib
from fnmatch import fnmatchcase

from kafka_facade_gaps import REASONS
from kafka_modes import DEFAULT, FULL, MODULES


def shared_tests():
    modules = {module: importlib.import_module(f"test_kafka_{module}") for module in MODULES}
    return [f"{module}::{name}" for module in modules for name in vars(modules[module]) if name.startswith("test_")]


def test_each_pattern_matches_a_test():
    tests = shared_tests()
    # What follows the first star may be a parameter.
    prefixes = (pattern.partition("*")[0] for pattern in DEFAULT + FULL)
    assert [prefix for prefix in prefixes if not any(test.startswith(prefix) for test in tests)] == []


def test_each_gap_names_a_test_that_runs_against_the_facade():
    running = {test for test in shared_tests() if any(fnmatchcase(test, pattern) for pattern in DEFAULT + FULL)}
    assert REASONS.keys() - running == set()
