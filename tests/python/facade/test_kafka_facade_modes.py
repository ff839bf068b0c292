"""The lists of kafka_modes.py and kafka_facade_gaps.py name tests that exist."""


import pytest
from kafka_facade_gaps import REASONS
from kafka_modes import COLLECTED, DEFAULT, FULL, SLOW, gap_names, matches, short_name, uses_facade

from perf.lib.place import ROOT


@pytest.mark.parametrize("entries, names", [
    pytest.param(DEFAULT + FULL + SLOW, lambda entry, test: matches(test, [entry]), id="patterns"),
    pytest.param(REASONS, lambda entry, test: entry in gap_names(test), id="gaps"),
])
def test_each_entry_names_a_test_that_runs_against_the_facade(pytestconfig, entries, names):
    """Only the files of this run are looked into. Both `./test` and `--full kafka` have all."""
    collected = pytestconfig.stash[COLLECTED]
    modules = {short_name(test).partition("::")[0] for test in collected}
    tests = list(filter(uses_facade, collected))
    for entry in entries:
        module = entry.partition("::")[0]
        assert any((ROOT / "tests/python").rglob(f"test_kafka_{module}.py")), entry
        assert module not in modules or any(names(entry, test) for test in tests), entry
