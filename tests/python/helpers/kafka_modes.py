"""Runs the Kafka tests against the listener on the shards, the facade, and the facade as the broker's child.

A test gets the fixture `mode`, which `start_node` follows. kafka_facade_gaps.py lists the tests that a facade fails.
"""

from fnmatch import fnmatchcase

import pytest
from kafka_facade_gaps import LISTED, judge

MODES = ("shards", "facade", "child")

# Patterns of MODULE::TEST, where the file is test_kafka_MODULE.py. These also run against the facade in `--all`.
DEFAULT = (
    "produce::*", "fetch::*", "topics::*", "admin::*", "groups::*", "mapping::*",
    "clients::test_a_client_creates_a_topic_produces_and_reads*confluent-kafka*",
    "clients::test_c35_a_client_with_the_right_token_works*confluent-kafka*",
    "consumer_protocol::test_a_group_is_listed_*",
    "consumers::test_c5_a_group_commits_stops_and_goes_on*confluent-kafka*",
)
# These run against the facade in `./test --full kafka`.
FULL = (
    "access::*", "checks::*", "extremes::*", "fairness::*", "group_access::*", "group_inputs::*", "http::*",
    "many_topics::*", "races::*", "retention::*", "tools::*", "transaction_clients::*",
    "consumer_protocol::*queen*", "consumer_protocol::test_http_*", "consumer_protocol::test_a_role_*",
    "consumer_clients::test_members_*", "consumer_clients::*confluent-kafka*",
    "frames::test_answers_leave_*", "frames::test_c38_a_client_that_never_reads_*", "frames::test_c38_compression_*",
    "frames::test_c38_fuzzed_frames_*5000*", "frames::test_c38_fuzzed_records_*",
    # Every client produces, reads, resumes and logs in. The other cases take librdkafka.
    "clients::test_a_client_creates_*", "clients::test_c35_a_client_with_the_right_token_*", "consumers::test_c5_*",
    "clients::test_c1_*", "clients::test_c2_*", "clients::test_c3_*-3000-*", "clients::test_c35_*confluent-kafka*",
    "consumers::test_c1[89]_*", "consumers::test_c2[02]_*", "consumers::test_c35_*confluent-kafka*",
)
# These would be in DEFAULT, but take too long.
SLOW = ("fetch::test_c12_*", "fetch::test_c10_*", "groups::test_the_number_of_groups_*")
# The child is the same program as the facade, so a few of those do.
CHILD = (
    "fetch::test_a_fetch_waits_until_*", "groups::test_a_group_is_joined_*",
    "groups::test_a_restart_keeps_offsets_*sqlite*", "consumers::test_c5_*confluent-kafka*",
    "clients::test_a_client_creates_*confluent-kafka*", "clients::test_c35_a_client_with_the_right_*confluent-kafka*",
    # These are `full`.
    "clients::test_a_client_creates_*kafka-clients]", "transaction_clients::test_a_client_*confluent-kafka*",
)
MODULES = {pattern.partition("::")[0] for pattern in DEFAULT + FULL}

# Parameters that put something else in the place of the node: Apache Kafka, or a cluster of listeners.
OTHER_SERVERS = ("apache", "apache_kafka", "retaining_kafka", "cluster")

# All tests of the files that were named, before `-m` and `-k` choose among them.
COLLECTED = pytest.StashKey()


def short_name(test):
    return f"{test.path.stem.removeprefix('test_kafka_')}::{test.name}"


def matches(test, patterns):
    return any(fnmatchcase(short_name(test), pattern) for pattern in patterns)


def parameters(test):
    return test.callspec.params if hasattr(test, "callspec") else {}


def has_modes(test):
    return short_name(test).partition("::")[0] in MODULES and "mode" in test.fixturenames


def uses_facade(test):
    return has_modes(test) and parameters(test)["mode"] != "shards"


def uses_postgres(test):
    return "database" in test.fixturenames or "postgres" in parameters(test).values()


def is_wanted(test):
    if parameters(test)["mode"] == "child" and not matches(test, CHILD):
        return False
    return matches(test, DEFAULT + FULL) and not any(value in OTHER_SERVERS for value in parameters(test).values())


def gap_names(test):
    """The names by which kafka_facade_gaps.py may list a test: for all its parameters, or for one."""
    function = short_name(test).partition("[")[0]
    return {function, *(f"{function}[{value}]" for value in parameters(test).values() if isinstance(value, str))}


def pytest_generate_tests(metafunc):
    if has_modes(metafunc.definition):
        metafunc.parametrize("mode", MODES, scope="module")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    items[:] = [test for test in items if not uses_facade(test) or is_wanted(test)]
    config.stash[COLLECTED] = list(items)
    for test in filter(uses_facade, items):
        if uses_postgres(test) or matches(test, SLOW) or not matches(test, DEFAULT):
            test.add_marker(pytest.mark.full)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """A listed test has to fail. Unlike with `xfail`, its fixtures must not: they notice a failed boot or a panic."""
    report = yield
    if call.when == "call" and uses_facade(item):
        for name in gap_names(item) & LISTED.keys():
            judge(report, call.excinfo, *LISTED[name])
    return report
