"""Several nodes: who coordinates a group, and what happens when that node or the registry fails."""

import contextlib
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median

import pytest
from budget import ByShare
from conftest import eventually
from kafka_batches import batch, values
from kafka_cluster import CLUSTER_WIDTH, OWNER, TTL_S, patient_settings, wait_for_coordinator, without
from kafka_consumers import append_numbers, check_progress, wait_for_shares
from kafka_groups import Group
from kafka_wire import Code, metadata_request, ok, retried

from perf.lib.harness.postgres import query


def test_all_nodes_name_the_same_owners_and_only_the_coordinator_serves_a_group(cluster):
    for node in cluster.values():
        wire = node.connect()
        coordinator = ok(Group(wire).coordinator())
        assert (coordinator.node_id, coordinator.port) == (OWNER, cluster[OWNER].port)
        leaders = {one.partition_index: one.leader_id for one in ok(wire.describe()).partitions}
        assert (leaders[0], leaders[7], wire.ask(metadata_request([])).controller_id) == (2, 1, 1)
    for node in without(cluster, OWNER).values():
        group = Group(node.connect())
        assert group.codes() == {Code.NOT_COORDINATOR}
        assert (group.offsets(), group.wire.group_names()) == ({}, [])


def test_a_node_without_an_id_does_not_register(database, start_node):
    Group(start_node(DATABASE_URL=database).connect()).enter()
    assert query(database, "SELECT count(*) FROM queen.kafka_node") == "0"


def test_a_second_node_with_the_same_id_exits_and_the_first_serves_on(database, start_node, boot_error):
    first = start_node(**patient_settings(database, 1))
    member = wait_for_coordinator({1: first}).enter()
    log = boot_error(**patient_settings(database, 1))
    assert [line for line in log.splitlines() if "QUEEN_KAFKA_NODE_ID" in line and "INFO" not in line]
    ok(member.heartbeat())
    assert query(database, "SELECT port FROM queen.kafka_node") == str(first.port)


def test_c23_members_at_three_nodes_form_one_group_whose_offsets_every_node_knows(cluster, start_consumer):
    consumers = [start_consumer(node) for node in cluster.values()]
    wait_for_shares(consumers, CLUSTER_WIDTH)
    assert len({consumer.history.generation for consumer in consumers}) == 1
    groups = [Group(node.connect()) for node in cluster.values()]
    for end, group in enumerate(groups, 1):
        check_progress(group, consumers)
        assert [other.offsets() for other in groups] == [dict.fromkeys(range(CLUSTER_WIDTH), end)] * 3


@pytest.fixture
def median_failover_s(request, cluster, start_consumer, record_property, time_factor):
    """Ends and restarts the owner of a group that is being read, and times how soon the others take its place."""
    consumer, rounds = start_consumer(*cluster.values()), 10 if time_factor == 1 else 1
    may_repeat = bool(request.node.get_closest_marker("short_lease"))

    def check_reading(group, may_repeat=False):
        eventually("the consumer at its new coordinator", lambda: group.describe().group_state == "Stable")
        check_progress(group, [consumer], may_repeat)

    def fail_over(end_owner):
        before, started = Group(cluster[OWNER].connect()).offsets(), time.monotonic()
        with ThreadPoolExecutor() as pool:
            ending = pool.submit(end_owner)
            group = wait_for_coordinator(without(cluster, OWNER))
            elapsed_s = time.monotonic() - started
        assert not ending.result() and group.offsets() == before
        check_reading(group)
        cluster[OWNER].restart()
        check_reading(wait_for_coordinator(cluster), may_repeat)
        return elapsed_s

    def measure(end_owner):
        check_reading(wait_for_coordinator(cluster), may_repeat)
        times_s = [fail_over(end_owner) for _ in range(rounds)]
        record_property("failover", f"median {median(times_s):.2f} s, from {min(times_s):.2f} to {max(times_s):.2f} s")
        return median(times_s)

    return measure


@pytest.mark.short_lease(OWNER)
def test_c24_the_group_of_a_killed_node_has_a_new_owner_within_four_seconds(cluster, median_failover_s, time_factor):
    assert median_failover_s(cluster[OWNER].kill) < 4 * time_factor


def test_c25_a_stopped_node_leaves_metadata_within_2500_ms_and_its_successor_starts(
    database, cluster, median_failover_s, time_factor
):
    def stop():
        status = cluster[OWNER].stop()
        # It gives the registry two seconds.
        if not any("could not leave" in line for line in cluster[OWNER].log):
            assert query(database, f"SELECT count(*) FROM queen.kafka_node WHERE id = {OWNER}") == "0"
        return status

    assert median_failover_s(stop) < 2.5 * time_factor


@pytest.mark.short_lease(OWNER)
def test_an_owner_that_was_frozen_cannot_commit_over_its_successor(cluster):
    stale = wait_for_coordinator(cluster).enter()
    stale.wire.append(batch(*[b"a"] * 50))
    ok(retried(lambda: stale.commit({0: 10})))
    with cluster[OWNER].frozen():
        successor = wait_for_coordinator(without(cluster, OWNER))
        successor.member_id = stale.member_id
        ok(successor.leave())
        ok(Group(successor.wire).enter().commit({0: 50}))
        stale.send_commit({0: 16})
    assert stale.receive_commit().error_code in (Code.COORDINATOR_NOT_AVAILABLE, Code.NOT_COORDINATOR)
    wait_for_coordinator(cluster)
    assert stale.commit({0: 16}).error_code, "the node owns the group again, but that member has left"
    assert [Group(node.connect()).offsets() for node in cluster.values()] == [{0: 50}] * 3


@contextlib.contextmanager
def locked_registry(database):
    command = ["psql", "-qXAt", "-v", "ON_ERROR_STOP=1", database]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as psql:
        psql.stdin.write("BEGIN; LOCK TABLE queen.kafka_node IN ACCESS EXCLUSIVE MODE; SELECT 'locked';\n")
        assert psql.stdout.readline() == "locked\n"
        yield


@pytest.mark.short_lease(1, 2, 3)
@pytest.mark.parametrize("seconds", [2 * TTL_S, pytest.param(ByShare(1, 15), marks=pytest.mark.full)])
def test_without_the_registry_data_flows_and_groups_wait_until_it_is_back(database, cluster, start_consumer, seconds):
    consumer, groups = start_consumer(*cluster.values()), [Group(node.connect()) for node in cluster.values()]
    check_progress(groups[0], [consumer], may_repeat=True)
    ok(groups[0].wire.create("other"))

    def only_data_is_served():
        for group in groups:
            offset = group.wire.append(batch(b"a"), topic="other")
            assert values(ok(group.wire.fetch(offset, topic="other")).records) == [b"a"]
        return all(group.heartbeat().error_code == Code.COORDINATOR_NOT_AVAILABLE for group in groups)

    with locked_registry(database):
        deadline = time.monotonic() + seconds
        eventually("unavailable coordinators", only_data_is_served)
        assert [group.codes() for group in groups] == [{Code.COORDINATOR_NOT_AVAILABLE}] * 3
        while time.monotonic() < deadline:
            assert only_data_is_served()
            time.sleep(0.1)
    group = wait_for_coordinator(cluster)
    append_numbers(group.wire)
    eventually("new commits", lambda: group.offsets() == group.wire.ends())
    assert set(consumer.history.numbers) == set(range(2 * CLUSTER_WIDTH))

    def has_logged_each_outage_once(node):
        texts = "COORDINATOR_NOT_AVAILABLE", "registry is reachable again"
        lost, regained = (sum(text in line for line in node.log) for text in texts)
        return lost == regained > 0

    # A stall of the machine is an outage too.
    eventually("one line for each outage", lambda: all(map(has_logged_each_outage_once, cluster.values())))
