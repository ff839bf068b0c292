"""The members of a group outlive the restart of their coordinator, and follow it to another broker."""

import copy
import os
import time

import pytest
from conftest import eventually
from kafka_cluster import CLUSTER_WIDTH, OWNER, patient_settings, wait_for_coordinator, without
from kafka_consumers import append_numbers, wait_for_shares
from kafka_group_servers import GROUPS, new_group, servers, terminate
from kafka_groups import ASSIGNMENT, Group
from kafka_node import Node
from kafka_wire import Code, ok
from outages import outage

from perf.lib.harness.postgres import query

UNKNOWN, REBALANCING = Code.UNKNOWN_MEMBER_ID, Code.REBALANCE_IN_PROGRESS
# librdkafka's names for why a commit has to be repeated, or had nothing to say.
TRANSIENT_ERRORS = {"_NO_OFFSET", "_TRANSPORT", "_WAIT_COORD", "NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE"}


def start_joining(leader, server, **fields):
    """A second member whose join waits for the leader's."""
    follower = Group(server.connect(), leader.name)
    assert follower.join_once(**fields).error_code == Code.MEMBER_ID_REQUIRED
    follower.send_join(**fields)
    eventually("a rebalance", lambda: leader.heartbeat().error_code == REBALANCING)
    return follower


def add_follower(leader, server, **fields):
    follower = start_joining(leader, server, **fields)
    assert ok(leader.join()).generation_id == ok(follower.receive_join()).generation_id
    ok(leader.sync())
    ok(follower.sync())
    return follower


def enter_briefly(server, session_ms):
    """The member of a new group. If its session ends before it has synced, the next one gets a longer session."""
    group, due_s = new_group(server), time.monotonic() + session_ms / 1000
    ok(group.join(session_timeout_ms=session_ms))
    synced = group.sync()
    if synced.error_code == UNKNOWN and time.monotonic() >= due_s:
        return enter_briefly(server, 4 * session_ms)
    ok(synced)
    return group


def restart(server, *clients):
    server.restart()
    for client in clients:
        client.wire = server.connect()


def at(node, member):
    """The same member on a connection to this node."""
    moved = copy.copy(member)
    moved.wire = node.connect()
    return moved


def description(group):
    described = ok(group.describe())
    members = [
        (one.member_id, one.client_id, one.client_host, one.member_metadata, one.member_assignment)
        for one in described.members
    ]
    return described.group_state, described.protocol_type, described.protocol_data, sorted(members)


@servers(postgres_marks=())
def test_members_go_on_after_a_stop_and_after_a_kill_and_a_stranger_cannot_commit(server):
    leader = new_group(server).enter()
    follower, stranger = add_follower(leader, server), Group(server.connect(), leader.name)
    before = description(leader)
    terminate(server)
    restart(server, leader, follower, stranger)
    assert [leader.commit({0: 1}).error_code, follower.heartbeat().error_code] == [0, 0]
    assert stranger.commit({0: 9}).error_code == UNKNOWN
    restart(server, leader, follower, stranger)
    assert stranger.commit({0: 9}).error_code == UNKNOWN
    assert (description(stranger), stranger.offsets()) == (before, {0: 1})
    assert [ok(member.sync()).assignment for member in (leader, follower)] == [ASSIGNMENT, b""]
    assert ok(follower.join()).generation_id == leader.generation
    assert stranger.delete().error_code == Code.NON_EMPTY_GROUP


@servers()
def test_a_restart_brings_back_no_member_that_was_replaced_or_left_last_and_one_that_stays_away_expires(server):
    replaced = new_group(server, instance_id="a").enter()
    successor = Group(server.connect(), replaced.name, instance_id="a").enter()
    emptied, deleted = new_group(server).enter(), new_group(server).enter()
    for member in emptied, deleted:
        ok(member.commit({0: 1}))
        ok(member.leave())
    ok(deleted.delete())
    gone = enter_briefly(server, 1500)
    restart(server, replaced, successor, emptied, deleted, gone)

    assert [member.heartbeat().error_code for member in (successor, replaced)] == [0, Code.FENCED_INSTANCE_ID]
    assert [member.heartbeat().error_code for member in (emptied, deleted)] == [UNKNOWN, UNKNOWN]
    assert (ok(emptied.describe()).group_state, deleted.describe().error_code) == ("Empty", Code.GROUP_ID_NOT_FOUND)
    assert Group(emptied.wire, emptied.name).enter().generation > emptied.generation
    # This request is not about the group, so the server has to load it by itself.
    eventually("the end of the session", lambda: gone.name in gone.wire.group_names(states_filter=["Empty"]))
    ok(Group(gone.wire, gone.name).commit({0: 1}))


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.full)])
def queen(request, start_node):
    store = {"DATABASE_URL": request.getfixturevalue("database")} if request.param == "postgres" else {}
    node = start_node(**store, QUEEN_KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS="1")
    ok(node.connect().create())
    return node


def test_a_member_that_has_left_or_expired_stays_out_and_the_others_rebalance(queen):
    """Apache Kafka only stores that when the rebalance is over."""
    leaders = [new_group(queen).enter() for _ in range(2)]
    left, expired = add_follower(leaders[0], queen), add_follower(leaders[1], queen)
    ok(left.leave())
    ok(expired.join(session_timeout_ms=1))
    eventually("the end of the session", lambda: leaders[1].heartbeat().error_code == REBALANCING)
    ok(leaders[1].commit({0: 1}))
    restart(queen, *leaders, left, expired)
    for leader, follower in zip(leaders, (left, expired)):
        assert [leader.heartbeat().error_code, follower.heartbeat().error_code] == [REBALANCING, UNKNOWN]
        ok(leader.commit({0: 2}))
        assert len(ok(leader.join()).members) == 1


def test_a_rebalance_that_a_restart_interrupts_goes_on_and_uses_no_generation_twice(queen):
    leader = Group(queen.connect()).enter()
    follower, generations = start_joining(leader, queen), [leader.generation]
    ok(leader.commit({0: 1}))
    # The first restart comes while the members join, and the others before the leader has assigned.
    for _ in range(3):
        restart(queen, leader, follower)
        assert leader.sync().error_code == REBALANCING
        follower.send_join()
        assert len(ok(leader.join()).members) == 2
        generations.append(ok(follower.receive_join()).generation_id)
    assert generations == [1, 2, 3, 4]


def test_requests_that_come_together_wait_for_the_load_on_any_number_of_shards(tmp_path):
    cores, members = sorted(os.sched_getaffinity(0)), []
    for cpus in cores[:2], cores[:1], cores[:2]:
        with Node(tmp_path, QUEEN_DATA_CPUS=",".join(map(str, cpus))) as node:
            node.connect().create()
            members = members or [Group(node.connect(), f"group-{number}").enter() for number in range(8)]
            senders = [sender for one in members for sender in (at(node, one), Group(node.connect(), one.name))]
            senders += [at(node, member) for member in members * 2]
            for sender in senders:
                sender.send_commit({0: 0})
            codes = [sender.receive_commit().error_code for sender in senders]
            assert codes == [0 if sender.member_id else UNKNOWN for sender in senders]


@pytest.mark.full
def test_members_outlive_an_outage_of_the_database_and_a_snapshot_that_cannot_be_read_ends_them(database, start_node):
    node = start_node(DATABASE_URL=database)
    member = Group(node.connect()).enter()
    with outage(database):
        assert member.leave().error_code == Code.COORDINATOR_NOT_AVAILABLE
        assert member.heartbeat().error_code == Code.COORDINATOR_NOT_AVAILABLE
    eventually("the group", lambda: member.heartbeat().error_code != Code.COORDINATOR_NOT_AVAILABLE)
    ok(member.heartbeat())
    node.kill()
    query(database, "UPDATE queen.kafka_group SET snapshot = substr(snapshot, 1, 30)")
    restart(node, member)
    assert member.heartbeat().error_code == UNKNOWN
    assert Group(member.wire).enter().generation > member.generation
    eventually("the warning", lambda: any("cannot read the stored members" in line for line in node.log))


@pytest.mark.full
def test_brokers_without_node_ids_leave_each_others_members_alone_and_both_serve_outsiders(database, start_node):
    one = start_node(DATABASE_URL=database)
    member, fence = Group(one.connect()).enter(), "SELECT fence FROM queen.kafka_group WHERE members > 0"
    ok(member.wire.create())
    before, other = query(database, fence), start_node(DATABASE_URL=database)
    gone = enter_briefly(other, 6000)
    other.restart()
    wire = other.connect()
    eventually("the search for groups", lambda: gone.name in wire.group_names(states_filter=["Empty"]))
    assert query(database, fence) == before
    for offset, node in enumerate([one, other] * 2):
        ok(Group(node.connect(), "outsiders").commit({0: offset}))


def test_a_group_moves_to_a_new_broker_and_back_and_no_old_copy_of_it_counts(database, start_node):
    home = start_node(**patient_settings(database, 1))
    leader = wait_for_coordinator({1: home}).enter()
    ok(leader.wire.create())
    added = start_node(**patient_settings(database, OWNER))
    wait_for_coordinator({1: home, OWNER: added})
    stale, leader = leader, at(added, leader)
    ok(leader.commit({0: 1}))
    follower = add_follower(leader, added)
    assert added.stop() == 0
    # No request about the group has told the first broker that its copy is outdated.
    eventually("the group's return", lambda: stale.coordinator().node_id == 1)
    assert [at(home, member).heartbeat().error_code for member in (leader, follower)] == [0, 0]
    assert stale.commit({0: 0}).error_code == Code.ILLEGAL_GENERATION
    assert stale.offsets() == {0: 1}


@pytest.mark.parametrize("members", [1, pytest.param(10, marks=pytest.mark.full)])
def test_a_rolling_restart_changes_no_generation_and_repeats_no_record(database, cluster, start_consumer, members):
    consumers = {}
    for name in GROUPS:
        consumers[name] = [start_consumer(*cluster.values(), group_id=name) for _ in range(members)]
        wait_for_shares(consumers[name], CLUSTER_WIDTH)
    histories = [consumer.history for group in consumers.values() for consumer in group]

    def check_reading(nodes):
        wire = wait_for_coordinator(nodes).wire
        append_numbers(wire)
        ends = wire.ends()
        eventually("commits up to the end", lambda: all(Group(wire, name).offsets() == ends for name in GROUPS))
        for group in consumers.values():
            numbers = [number for consumer in group for number in consumer.history.numbers]
            assert sorted(numbers) == list(range(sum(ends.values())))

    def generations():
        stored = query(database, f"SELECT name, generation FROM queen.kafka_group WHERE name IN {GROUPS} ORDER BY name")
        return stored, [(history.generation, history.partitions) for history in histories]

    check_reading(cluster)
    before = generations()
    for history in histories:
        history.revoked.clear()
        history.commit_errors.clear()
    for node_id, node in cluster.items():
        # So that commits are under way when the node stops.
        append_numbers(node.connect())
        assert node.stop() == 0
        check_reading(without(cluster, node_id))
        node.restart()
        check_reading(cluster)
    assert generations() == before
    assert not any(history.revoked for history in histories)
    assert set().union(*(history.commit_errors for history in histories)) <= TRANSIENT_ERRORS
