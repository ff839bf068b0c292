"""The lists of kafka_modes.py and kafka_facade_gaps.py name tests that exist, and a gap excuses one failure."""


from types import SimpleNamespace

import pytest
from kafka_facade_gaps import LISTED, Failure, judge
from kafka_modes import CHILD, COLLECTED, DEFAULT, FULL, SLOW, gap_names, matches, short_name, uses_facade

from perf.lib.place import ROOT


@pytest.mark.parametrize("entries, names", [
    pytest.param(DEFAULT + FULL + SLOW + CHILD, lambda entry, test: matches(test, [entry]), id="patterns"),
    pytest.param(LISTED, lambda entry, test: entry in gap_names(test), id="gaps"),
])
def test_each_entry_names_a_test_that_runs_against_the_facade(pytestconfig, entries, names):
    """Only the files of this run are looked into. Both `./test --all` and `--full kafka` have all."""
    collected = pytestconfig.stash[COLLECTED]
    modules = {short_name(test).partition("::")[0] for test in collected}
    tests = list(filter(uses_facade, collected))
    for entry in entries:
        module = entry.partition("::")[0]
        assert any((ROOT / "tests/python").rglob(f"test_kafka_{module}.py")), entry
        assert module not in modules or any(names(entry, test) for test in tests), entry


@pytest.mark.parametrize("first, second, outcome", [
    pytest.param(None, ValueError("code 25"), "skipped", id="as listed"),
    pytest.param(ValueError("code 25"), None, "failed", id="at another statement"),
    pytest.param(None, ValueError("code 16"), "failed", id="with another message"),
    pytest.param(None, TimeoutError("code 25"), "failed", id="with another type"),
    pytest.param(None, None, "failed", id="not at all"),
])
def test_a_listed_test_may_only_fail_as_listed(first, second, outcome):
    def step(error):
        if error:
            raise error

    def test_with_a_gap():
        step(first)
        step(second)

    error = pytest.CallInfo.from_call(test_with_a_gap, "call").excinfo
    report = SimpleNamespace(passed=not error, failed=bool(error), outcome="failed" if error else "passed", sections=[])
    judge(report, error, "a reason", Failure("step(second)", "code 25", "ValueError"))
    assert report.outcome == outcome
