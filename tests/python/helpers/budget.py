"""Fits the long tests into the time of a part of `./test --full`, and says where the time of a run has gone.

Tests run in groups: those of a file, of a function that has a `ByShare` or the mark `each_runs`, or of a group of commands. A
group gets an even part of the time that is left when it starts. It begins at a test that the seed of the run picks, runs at
least that one, and goes on while it has time. Each test's share is an even part of what is left of that. Large groups come
last, so they get the time that the others did not need.

The runner names the end of the part in QUEEN_TEST_END_S. Without it, all tests run.
"""

import collections
import contextlib
import dataclasses
import functools
import math
import os
import time
from pathlib import Path
from random import Random

import pytest

# A worker keeps it from a pytest that one of its tests starts.
END_S = float((os.environ.pop if "PYTEST_XDIST_WORKER" in os.environ else os.getenv)("QUEEN_TEST_END_S", "inf"))
SEED = int(os.getenv("QUEEN_TEST_SEED", "0"))
WORKERS = int(os.getenv("PYTEST_XDIST_WORKER_COUNT", "1"))
OUT_OF_TIME = "not reached in its time; `--minutes` gives more, and another seed picks others"
# Groups that have run whole and in less time are not listed.
LISTED_FROM_S = 15

# `groups` counts those from the test's own on, and `tests` those of its group from this one on.
Place = collections.namedtuple("Place", "group groups tests is_first")
_places = {}
_group_end_s = 0
# The groups in which a test has run, and not skipped itself.
_touched = set()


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
    return test.nodeid.partition("[" if _sizes(test) or test.get_closest_marker("each_runs") else "::")[0]


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    if END_S == math.inf:
        return
    groups = collections.defaultdict(list)
    for test in items:
        groups[_group(test)].append(test)
    # Commands stay in the order in which the runner has named them.
    ordered = sorted(groups.values(), key=lambda tests: 0 if tests[0].get_closest_marker("command") else len(tests))
    items.clear()
    for number, tests in enumerate(ordered):
        # Neighbours share fixtures, so they stay together.
        first = Random(SEED).randrange(len(tests))
        for before, test in enumerate(tests[first:] + tests[:first]):
            _places[test] = Place(_group(test), len(ordered) - number, len(tests) - before, before == 0)
            items.append(test)


@functools.cache
def _claim(group_number):
    """Every worker has all tests, and takes a group when it is free. xdist would hand it out behind a long test."""
    with contextlib.suppress(FileExistsError):
        Path(f"{os.environ['QUEEN_TEST_COMMANDS']}.{group_number}").touch(exist_ok=False)
        return True
    return False


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item, nextitem):
    if place := _places.get(item):
        if not _claim(place.groups):
            return True
        if place.tests == 1 and nextitem:
            # Another worker may take the next test, so no fixture is kept for it.
            return item.config.hook.pytest_runtest_protocol(item=item, nextitem=None)
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    global _group_end_s
    if place := _places.get(item):
        now_s = time.time()
        if place.is_first:
            _group_end_s = now_s + max(END_S - now_s, 0) * min(WORKERS / place.groups, 1)
        elif now_s >= _group_end_s and place.group in _touched:
            pytest.skip(OUT_OF_TIME)
        os.environ["QUEEN_TEST_SHARE_S"] = str(int(max(_group_end_s - now_s, 0) / place.tests))
    for name, size in _sizes(item).items():
        item.callspec.params[name] = size.value()
        item.user_properties.append((name, size.value()))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    report.group = _places[item].group if item in _places else item.nodeid.partition("::")[0]
    if report.when == "call" and not report.skipped or report.failed:
        _touched.add(report.group)
    return report


def pytest_terminal_summary(terminalreporter):
    times_s, tests, missed = collections.Counter(), collections.Counter(), collections.Counter()
    for report in (report for reports in terminalreporter.stats.values() for report in reports):
        if group := getattr(report, "group", None):
            times_s[group] += report.duration
            tests[group] += report.when == "setup"
            missed[group] += report.skipped and OUT_OF_TIME in str(report.longrepr)
    for group, time_s in times_s.most_common():
        if time_s >= LISTED_FROM_S or missed[group]:
            terminalreporter.write_line(f"time: {time_s:4.0f} s, {tests[group] - missed[group]} of {tests[group]}: {group}")
