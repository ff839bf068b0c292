"""Fits the long tests into the time of a part of `./test --full`, and says where the time of a run has gone.

Tests run in groups: those of a file, of a function whose size is `ByShare`, or of a group of commands. A group gets an even
part of the time that is left when it starts. It begins at a test that the seed of the run picks, runs at least that one, and
goes on while it has time. Each test's share is an even part of what is left of that. Large groups come last, so they get the
time that the others did not need.

The runner names the end of the part in QUEEN_TEST_END_S. Without it, all tests run.
"""

import collections
import dataclasses
import math
import os
import time
from random import Random

import pytest

END_S = float(os.getenv("QUEEN_TEST_END_S", "inf"))
SEED = int(os.getenv("QUEEN_TEST_SEED", "0"))
WORKERS = int(os.getenv("PYTEST_XDIST_WORKER_COUNT", "1"))
OUT_OF_TIME = "not reached in its time; `--minutes` gives more, and another seed picks others"
# Groups that have run whole and in less time are not listed.
LISTED_FROM_S = 15

# For each test: the groups from its own on, its place in its group, and the size of that.
_places = {}
_group_end_s = 0


def share_s():
    """The time that the running test may take."""
    return int(os.getenv("QUEEN_TEST_SHARE_S", "30"))


@dataclasses.dataclass
class ByShare:
    """A parameter that grows with the test's share of the time, by `per_s` for each second."""

    per_s: float
    least: int
    most: float = math.inf

    def value(self):
        return int(max(self.least, min(self.per_s * share_s(), self.most)))


def _sizes(test):
    parameters = test.callspec.params if hasattr(test, "callspec") else {}
    return {name: size for name, size in parameters.items() if isinstance(size, ByShare)}


def _group(test):
    if mark := test.get_closest_marker("command"):
        return mark.args[0]
    return test.nodeid.partition("[" if _sizes(test) else "::")[0]


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items):
    if END_S == math.inf:
        return (yield)
    names = {test: _group(test) for test in items}
    for test, name in names.items():
        test.add_marker(pytest.mark.xdist_group(name))
    result = yield
    groups = collections.defaultdict(list)
    for test in items:
        groups[names[test]].append(test)
    # Commands stay in the order in which the runner has named them.
    ordered = sorted(groups.values(), key=lambda tests: 0 if tests[0].get_closest_marker("command") else len(tests))
    items.clear()
    for number, tests in enumerate(ordered):
        # Neighbours share fixtures, so they stay together.
        first = Random(SEED).randrange(len(tests))
        for place, test in enumerate(tests[first:] + tests[:first]):
            _places[test] = len(ordered) - number, place, len(tests)
            items.append(test)
    return result


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    global _group_end_s
    if item in _places:
        (groups, place, count), now_s = _places[item], time.time()
        if place == 0:
            _group_end_s = now_s + max(END_S - now_s, 0) * min(WORKERS / groups, 1)
        elif now_s >= _group_end_s:
            pytest.skip(OUT_OF_TIME)
        os.environ["QUEEN_TEST_SHARE_S"] = str(int((_group_end_s - now_s) / (count - place)))
    for name, size in _sizes(item).items():
        item.callspec.params[name] = size.value()
        item.user_properties.append((name, size.value()))


def pytest_terminal_summary(terminalreporter):
    times_s, tests, missed = collections.Counter(), collections.Counter(), collections.Counter()
    for report in (report for reports in terminalreporter.stats.values() for report in reports):
        if isinstance(report, pytest.TestReport):
            group = report.nodeid.partition("::")[0] if END_S == math.inf else report.nodeid.rpartition("@")[2]
            times_s[group] += report.duration
            tests[group] += report.when == "setup"
            missed[group] += report.skipped and OUT_OF_TIME in str(report.longrepr)
    for group, time_s in times_s.most_common():
        if time_s >= LISTED_FROM_S or missed[group]:
            terminalreporter.write_line(f"time: {time_s:4.0f} s, {tests[group] - missed[group]} of {tests[group]}: {group}")
