"""librdkafka, the Java client and franz-go with `group.protocol=consumer`."""

import pytest
from conftest import eventually
from kafka_batches import batch
from kafka_clients import Client, with_clients
from kafka_consumer_protocol import describe
from kafka_groups import Group
from kafka_members import MEMBER_PROGRAMS, QUICK_HEARTBEATS, check_one_owner_at_a_time, partitions_of, wait_for_balance
from kafka_node import WIDTH, new_name
from kafka_transactions import COMMITTED, consume
from kafka_wire import GROUP, TOPIC, ok

with_each_client = with_clients(*MEMBER_PROGRAMS)


@pytest.fixture
def node(start_node):
    return start_node(**QUICK_HEARTBEATS)


def check_progress(wire, members, written):
    """Adds a record to each partition and waits for the commits. The members must then have read each record once."""
    for partition in range(wire.width()):
        written.append(new_name())
        wire.append(batch(written[-1].encode()), partition)
    ends = wire.ends()
    eventually("commits up to the end", lambda: Group(wire).offsets() == ends)
    assert sorted(value for member in members for value in member.values) == sorted(written)


@with_each_client
def test_members_join_share_a_growing_topic_and_leave_without_stopping_the_others(node, wire, start_member, name):
    members, written = [start_member(name, node)], []
    check_progress(wire, members, written)
    members += [start_member(name, node) for _ in range(2)]
    wait_for_balance(members, partitions_of(WIDTH))
    check_progress(wire, members, written)
    seen = [len(member.changes) for member in members]
    ok(wire.grow(9))
    wait_for_balance(members, partitions_of(9))
    check_progress(wire, members, written)
    members[0].stop()
    wait_for_balance(members[1:], partitions_of(9))
    check_progress(wire, members, written)
    since = [change for member, count in zip(members[1:], seen[1:], strict=True) for change in member.changes[count:]]
    assert {kind for _, kind, _ in since} == {"assigned"}
    assert [member.member_type for member in ok(describe(wire)).members] == [1, 1]
    check_one_owner_at_a_time(members)


@pytest.mark.full
@with_each_client
def test_a_pattern_follows_topics_that_come_and_go(node, wire, start_member, name):
    member = start_member(name, node, topic="^orders.*")
    wait_for_balance([member], partitions_of(WIDTH))
    for topic in "old-orders", "orders-eu":
        ok(wire.create(topic, 2))
    wire.append(batch(b"new"), topic="orders-eu")
    wait_for_balance([member], partitions_of(WIDTH) | partitions_of(2, "orders-eu"))
    eventually("the record", lambda: member.values == ["new"])
    ok(wire.delete("orders-eu"))
    wait_for_balance([member], partitions_of(WIDTH))


@pytest.mark.full
@with_each_client
def test_a_static_member_restarts_and_the_other_notices_nothing(node, wire, start_member, name):
    first, other = (start_member(name, node, instance_id=instance_id) for instance_id in "ab")
    wait_for_balance([first, other], partitions_of(WIDTH))
    epoch, share, changes = ok(describe(wire)).group_epoch, first.partitions, other.changes
    first.stop()
    again = start_member(name, node, instance_id="a")
    eventually("its partitions", lambda: again.partitions == share)
    check_progress(wire, [again, other], [])
    assert (describe(wire).group_epoch, other.changes) == (epoch, changes)


@pytest.mark.full
@with_each_client
def test_members_read_on_after_a_restart_of_their_coordinator(node, wire, start_member, name, mode):
    members, written = [start_member(name, node) for _ in range(2)], []
    wait_for_balance(members, partitions_of(WIDTH))
    check_progress(wire, members, written)
    changes = [member.changes for member in members]
    node.restart()
    wire = node.connect()
    eventually("both members", lambda: (len((group := describe(wire)).members), group.group_state) == (2, "Stable"))
    check_progress(wire, members, written)
    # A facade has forgotten them.
    assert mode != "shards" or [member.changes for member in members] == changes


@pytest.mark.full
@pytest.mark.parametrize("classic", ["cooperative", "eager"])
@with_each_client
def test_a_running_group_moves_over_one_member_at_a_time_and_back(node, wire, start_member, name, classic):
    ok(wire.grow(6))
    running, written = [start_member(name, node, protocol=classic) for _ in range(2)], []
    everybody = list(running)
    for protocol, types in ("consumer", [0, 1]), ("consumer", [1, 1]), (classic, [0, 1]), (classic, []):
        wait_for_balance(running, partitions_of(6))
        check_progress(wire, everybody, written)
        running.pop(0).stop()
        running.append(start_member(name, node, protocol=protocol))
        everybody.append(running[-1])
        wait_for_balance(running, partitions_of(6))
        assert sorted(member.member_type for member in describe(wire).members) == types
    check_progress(wire, everybody, written)
    assert len(ok(Group(wire).describe()).members) == 2
    check_one_owner_at_a_time(everybody)


@pytest.mark.full
@with_each_client
def test_a_member_commits_its_offsets_in_transactions(node, wire, name):
    ok(wire.create("copies", 1))
    wire.append(batch(b"a", b"b"))
    Client(name, node, group_protocol="consumer").copy(TOPIC, GROUP, "copies", 1, ["commit", "abort", "commit"])
    assert (consume(wire, "copies", 0, COMMITTED), Group(wire).offsets([0])) == ([b"a", b"b"], {0: 2})
    ok(describe(wire))
