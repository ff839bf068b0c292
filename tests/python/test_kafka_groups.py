"""Membership and committed offsets, request by request."""

import time

import pytest
from conftest import eventually
from kafka_batches import batch
from kafka_groups import ASSIGNMENT, SUBSCRIPTION, Group
from kafka_node import MEMORY_MAX_MIB, WIDTH
from kafka_wire import GROUP, TOPIC, VERSIONS, Code, ok

from perf.lib.harness.postgres import query


def test_a_group_is_joined_described_left_and_deleted_in_every_version(node, wire):
    for version in VERSIONS["JoinGroup"]:
        group = Group(wire, version=version)
        assert ok(group.coordinator()).port == node.port
        joined = ok(group.join())
        assert (joined.leader, [member.metadata for member in joined.members]) == (group.member_id, [SUBSCRIPTION])
        assert ok(group.sync()).assignment == ASSIGNMENT
        ok(group.heartbeat())
        ok(group.commit({0: version}))
        assert group.offsets([0, 1]) == {0: version, 1: -1}
        [member] = (described := ok(group.describe())).members
        assert (described.group_state, described.protocol_data) == ("Stable", "range")
        assert (member.client_id, member.client_host, member.member_assignment) == ("test", "/127.0.0.1", ASSIGNMENT)
        assert wire.group_names(version=min(version, 5)) == [GROUP]
        assert group.delete().error_code == Code.NON_EMPTY_GROUP
        ok(group.leave())
        assert ok(group.describe()).group_state == "Empty"
        ok(group.delete())
        assert (group.offsets([0]), wire.group_names()) == ({0: -1}, [])


def test_an_unknown_group_is_dead_and_has_no_offsets(wire, group):
    assert (group.offsets(), group.offsets([0, WIDTH])) == ({}, {0: -1, WIDTH: -1})
    assert ok(Group(wire, version=5).describe()).group_state == group.describe().group_state == "Dead"
    for answer in group.describe(), group.delete(), group.delete_offset():
        assert answer.error_code == Code.GROUP_ID_NOT_FOUND


def test_groups_are_listed_by_state_and_type(wire, group):
    group.enter()
    ok(Group(wire, "idle").commit({0: 0}))
    assert [wire.group_names(states_filter=[state]) for state in ("Stable", "Empty")] == [[GROUP], ["idle"]]
    assert [wire.group_names(types_filter=[kind]) for kind in ("Classic", "Consumer")] == [["idle", GROUP], []]


def test_a_join_that_does_not_fit_is_refused_and_disturbs_nobody(wire, group):
    group.enter()
    for fields in {"protocol_type": "connect"}, {"protocols": [{"name": "other", "metadata": b""}]}, {"protocols": []}:
        assert Group(wire).join(**fields).error_code == Code.INCONSISTENT_GROUP_PROTOCOL
    for timeout_ms in 5999, 2**31 - 1:
        assert Group(wire).join(session_timeout_ms=timeout_ms).error_code == Code.INVALID_SESSION_TIMEOUT
    ok(group.heartbeat())


def test_only_a_member_of_the_current_generation_commits(node, wire, group):
    group.enter()
    newcomer = Group(node.connect())
    assert newcomer.commit({0: 1}).error_code == Code.UNKNOWN_MEMBER_ID
    assert newcomer.join_once().error_code == Code.MEMBER_ID_REQUIRED
    newcomer.send_join()
    eventually("a rebalance", lambda: group.heartbeat().error_code == Code.REBALANCE_IN_PROGRESS)
    ok(group.commit({0: 2}))
    assert ok(group.join()).generation_id == ok(newcomer.receive_join()).generation_id
    assert group.commit({0: 3}).error_code == Code.REBALANCE_IN_PROGRESS
    assert [ok(member.sync()).assignment for member in (group, newcomer)] == [ASSIGNMENT, b""]
    group.generation -= 1
    assert group.commit({0: 4}).error_code == Code.ILLEGAL_GENERATION
    assert group.offsets() == {0: 2}


def test_a_static_member_fences_its_predecessor(wire):
    old, new = Group(wire, instance_id="a").enter(), Group(wire, instance_id="a")
    assert ok(new.join()).skip_assignment and new.generation == old.generation
    assert old.heartbeat().error_code == old.commit({0: 1}).error_code == Code.FENCED_INSTANCE_ID


def test_any_offset_can_be_committed_on_a_partition_with_or_without_records(wire, group):
    wire.append(batch(b"a", b"b"))
    for offset in 2, 1, 0, 2**63 - 1, -1, 0:
        ok(group.commit({0: offset, 1: offset}))
        assert group.offsets([0, 1]) == {0: offset, 1: offset}


def test_a_commit_writes_all_partitions_but_those_that_it_refuses(group):
    assert group.commit({0: 1, WIDTH: 1}).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert group.commit({0: 2}, topic="unknown").error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert group.commit({0: 3}, committed_metadata="a" * 4097).error_code == Code.OFFSET_METADATA_TOO_LARGE
    assert group.offsets() == {0: 1}


def test_a_restart_keeps_offsets_with_their_metadata(store, start_node):
    node, metadata = start_node(**store), "\0é\"" * 1024
    group = Group(node.connect())
    ok(group.wire.create(width=2))
    group.wire.append(batch(b"a"))
    ok(group.enter().commit({0: 1, 1: 0}, committed_metadata=metadata, committed_leader_epoch=0))
    node.restart()
    group.wire = node.connect()
    assert (group.offsets(), group.wire.group_names()) == ({0: 1, 1: 0}, [GROUP])
    for partition in group.fetch_offsets().topics[0].partitions:
        assert (partition.metadata, partition.committed_leader_epoch) == (metadata, 0)


def test_a_restart_keeps_members(store, start_node):
    node = start_node(**store)
    group = Group(node.connect()).enter()
    node.restart()
    group.wire = node.connect()
    ok(group.heartbeat())


def test_empty_partitions_get_no_cursor_and_a_repeated_commit_writes_nothing(database, start_node):
    group, offsets = Group(start_node(DATABASE_URL=database).connect()), dict.fromkeys(range(1000), 0) | {7: 1}
    ok(group.wire.create(width=1024))
    group.wire.append(batch(b"a"), 7)
    ok(group.commit(offsets))
    [row_version] = query(database, "SELECT xmin FROM queen.cursor").split()
    ok(group.commit(offsets))
    assert (group.offsets(), group.offsets([1000])) == (offsets, {1000: -1})
    assert query(database, "SELECT xmin FROM queen.cursor") == row_version


def test_an_offset_can_be_deleted_unless_a_member_subscribes_to_its_topic(wire, group):
    ok(wire.create("other"))
    wire.append(batch(b"a"))
    ok(group.enter().commit({0: 1, 1: 0, 2: 0}))
    assert group.delete_offset().error_code == Code.GROUP_SUBSCRIBED_TO_TOPIC
    ok(group.delete_offset(topic="other"))
    ok(group.leave())
    for partition in 0, 1, 1:
        ok(group.delete_offset(partition))
    assert group.offsets() == {2: 0}


def test_an_unreadable_subscription_protects_the_offsets_of_all_topics(group):
    group.enter(protocols=[{"name": "range", "metadata": b"?"}])
    assert group.delete_offset().error_code == Code.GROUP_SUBSCRIBED_TO_TOPIC


def test_a_deleted_topic_takes_its_offsets_along(wire, group):
    wire.append(batch(b"a"))
    ok(group.commit({0: 1, 1: 0}))
    ok(wire.delete())
    ok(wire.create(width=WIDTH))
    assert group.offsets() == {}


def wait_for_expiry(group, heartbeat=lambda: None):
    """Commits an offset, and returns the seconds until it is gone."""
    started = time.monotonic()
    ok(group.commit({0: 1}))
    while group.offsets():
        assert time.monotonic() - started < 600
        heartbeat()
        time.sleep(1)
    return time.monotonic() - started


@pytest.mark.full
def test_offsets_expire_only_in_groups_without_members(store, start_node):
    wire = start_node(**store, QUEEN_KAFKA_OFFSETS_RETENTION_MINUTES="1").connect()
    ok(wire.create(width=2))
    wire.append(batch(b"a"))
    active = Group(wire).enter()
    ok(active.commit({0: 1, 1: 0}))
    assert wait_for_expiry(Group(wire, "abandoned"), lambda: ok(active.heartbeat())) > 59
    assert active.offsets() == {0: 1, 1: 0}


@pytest.mark.full
@pytest.mark.parametrize("named", [1, 10_500])
def test_a_group_that_reads_named_partitions_over_http_does_not_expire(store, start_node, named):
    node = start_node(**store, QUEEN_KAFKA_OFFSETS_RETENTION_MINUTES="1")
    wire, left = node.connect(), named
    ok(wire.create(width=1))
    # Groups expire in the order of their names.
    readers, unused = Group(wire, "readers"), Group(wire, "unused")
    ok(readers.commit({0: 0}))
    items = [{"queue": TOPIC, "partition": f"p{n}", "payload": n} for n in range(left)]
    for first in range(0, left, 500):
        node.call("POST", "push", {"items": items[first:first + 500]})
    while left:
        left -= len(eventually("messages", lambda: node.pop("autoAck=true&batch=500&partitions=500")))
    wait_for_expiry(unused)
    assert (readers.offsets(), node.pop()) == ({0: 0}, [])


@pytest.mark.full
def test_a_group_that_pops_one_partition_of_another_queue_does_not_expire(start_node):
    node = start_node(QUEEN_KAFKA_OFFSETS_RETENTION_MINUTES="1")
    readers = Group(wire := node.connect(), "readers")
    ok(wire.create(width=1))
    ok(readers.commit({0: 0}))
    node.push("a", partition="eu", queue="other")
    assert node.call("GET", "pop/queue/other/partition/eu?consumerGroup=readers&subscriptionMode=all&autoAck=true")
    wait_for_expiry(Group(wire, "unused"))
    assert readers.offsets() == {0: 0}


@pytest.mark.parametrize("deletion, again", [(Group.delete_offset, ["0"]), (Group.delete, ["0", "eu"])])
def test_positions_in_named_partitions_go_with_their_group_and_not_with_its_last_offset(node, wire, deletion, again):
    def pop_all():
        return sorted(message["data"] for message in node.pop("autoAck=true&partitions=10"))

    for partition in "0", "eu":
        node.push(partition, partition=partition)
    assert pop_all() == ["0", "eu"]
    ok(deletion(Group(wire, "readers")))
    assert pop_all() == again


def test_c38_a_group_id_has_1_to_255_characters(wire):
    assert {Group(wire, name).join().error_code for name in ("", "a" * 256)} == {Code.INVALID_GROUP_ID}
    ok(Group(wire, "a" * 255).enter().commit({0: 1}))


def test_the_size_of_a_group_is_bounded(node, wire, group):
    assert group.join(protocols=[{"name": "range", "metadata": bytes(17 << 20)}]).error_code
    wire.append(batch(b"alive"))
    assert node.peak_memory_mib() < MEMORY_MAX_MIB


def test_the_number_of_groups_is_bounded(start_node):
    node = start_node(QUEEN_KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS="3600000")
    wire, wires = node.connect(), [node.connect() for _ in range(100)]
    ok(wire.create())

    def join_together(turn):
        groups = [Group(one, f"group-{turn}-{number}", version=3) for number, one in enumerate(wires)]
        for group in groups:
            group.send_join(session_timeout_ms=3_600_000, rebalance_timeout_ms=3_600_000)
        return {group.receive_join().error_code for group in groups} - {0}

    # The last turn begins with the 10,001st group.
    assert next(filter(None, map(join_together, range(101))), None) == {Code.COORDINATOR_NOT_AVAILABLE}
    wire.append(batch(b"alive"))
    assert node.peak_memory_mib() < MEMORY_MAX_MIB


def test_c38_control_bytes_in_the_names_of_groups_and_members_do_not_reach_the_log(start_node):
    node, name = start_node(LOG_LEVEL="trace"), "\x1b[31m\nforged"
    for group in Group(node.connect(), name), Group(node.connect(), instance_id=name):
        group.join(reason=name, protocol_type=name)
        group.leave()
    node.stop()
    assert not [line for line in node.log if "\x1b" in line or line.startswith("forged")]
