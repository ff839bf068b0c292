"""Share groups on the wire. Each test holds for Queen and for Apache Kafka."""

import uuid

import pytest
from conftest import eventually
from kafka_consumer_protocol import Member, pairs
from kafka_groups import Group
from kafka_node import Oracle
from kafka_retention import DELETE, HOUR_MS, delete_below
from kafka_shares import (
    ACCEPT,
    APIS,
    GAP,
    INVALID_RECORD_STATE,
    INVALID_SESSION_EPOCH,
    LIMIT,
    LOCK_MS,
    REJECT,
    RELEASE,
    RENEW,
    RENEWING,
    RESET,
    SESSION_NOT_FOUND,
    SHORT_LOCK,
    ShareGroup,
    Worker,
    acquired,
    advertised,
    parts,
)
from kafka_wire import Code, ok, request


@pytest.fixture
def group(share_server):
    return ShareGroup(share_server).append(10)


def test_the_requests_are_advertised(share_server):
    assert advertised(share_server.connect()) == {api: versions for api, (_, versions, *_) in APIS.items()}


# Sessions


def test_a_fetch_at_epoch_0_opens_a_session_without_a_heartbeat_and_the_member_keeps_its_records(group):
    other, worker = group.worker(), Worker(group)
    assert worker.take(2) == {0: 1, 1: 1}
    worker.open()
    assert other.take(1) == {2: 1}
    assert worker.ack((0, 1, ACCEPT)) == 0


def test_a_fetch_at_epoch_0_with_acks_is_invalid(group):
    assert Worker(group).fetch((0, 0, ACCEPT)).error_code == Code.INVALID_REQUEST


def test_a_renewing_fetch_must_not_ask_for_records(group):
    worker = group.worker()
    worker.take(1)
    renewed = worker.fetch((0, 0, RENEW), **RENEWING)
    assert (parts(renewed)[0].ack_code, acquired(renewed)) == (0, {})
    assert worker.fetch((0, 0, RENEW), **RENEWING | {"max_records": 1}).error_code == Code.INVALID_REQUEST


def test_malformed_acks_are_invalid_for_their_partition(group):
    worker = group.worker()
    worker.take(10)
    malformed = {
        "descending": [(3, 4, ACCEPT), (0, 1, ACCEPT)], "overlapping": [(0, 3, ACCEPT), (1, 4, ACCEPT)],
        "backwards": [(1, 0, ACCEPT)], "no type": [(0, 0)], "too few types": [(0, 2, ACCEPT, ACCEPT)],
        "unknown type": [(0, 0, 5)], "renewal without its flag": [(0, 0, RENEW)],
    }
    invalid = dict.fromkeys(malformed, Code.INVALID_REQUEST)
    assert {name: worker.ack(*acks) for name, acks in malformed.items()} == invalid
    assert {name: parts(worker.fetch(*acks))[0].ack_code for name, acks in malformed.items()} == invalid
    assert worker.ack((0, 9, ACCEPT)) == 0


def test_requests_without_a_session_are_refused(group):
    worker = Worker(group)
    codes = [send(epoch=epoch).error_code for send in (worker.fetch, worker.acknowledge) for epoch in (1, -1)]
    assert codes == [SESSION_NOT_FOUND] * 4


def test_a_wrong_epoch_is_refused_and_the_session_goes_on(group):
    worker = group.worker()
    worker.take(1)
    answers = worker.fetch(epoch=999), worker.fetch(epoch=1), worker.acknowledge(epoch=999), worker.acknowledge(epoch=0)
    assert [answer.error_code for answer in answers] == [INVALID_SESSION_EPOCH] * 4
    assert worker.ack((0, 0, ACCEPT)) == 0


@pytest.mark.parametrize("end", ["fetch", "acknowledge", "disconnect"])
def test_the_end_of_a_session_releases_its_records_and_the_delivery_counts(group, end):
    worker, other = group.worker(), Worker(group)
    worker.take(10)
    if end == "disconnect":
        assert worker.ack((0, 7, ACCEPT)) == 0
        worker.wire.socket.close()
    else:
        ok(getattr(worker, end)((0, 7, ACCEPT), epoch=-1))
    assert other.take(2) == {8: 2, 9: 2}


def test_a_session_remembers_its_partitions_and_serves_them_in_turns(share_server):
    worker, served = ShareGroup(share_server, width=2).append(100).append(100, 1).worker(), set()
    worker.take(1)
    worker.take(1, partition=1)
    for _ in range(10):
        answer = worker.fetch(topics=[], max_records=1, max_wait_ms=5000)
        served |= {index for index in (0, 1) if acquired(answer, index)}
    assert served == {0, 1}


def test_an_unknown_partition_has_an_error_of_its_own(group):
    assert parts(group.worker().fetch(partition=7))[7].error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    group.topic_id = uuid.uuid4()
    assert parts(Worker(group).fetch())[0].error_code == Code.UNKNOWN_TOPIC_ID


# Records


def test_members_get_disjoint_parts_of_one_batch(group):
    first, second = group.worker(), Worker(group)
    assert (first.take(2), second.take(3)) == ({0: 1, 1: 1}, {2: 1, 3: 1, 4: 1})
    assert second.values.items() >= {2: b"2", 3: b"3", 4: b"4"}.items()
    assert first.fetch().lock_ms == int(HOUR_MS)


def test_the_older_versions_work(group):
    worker = group.worker()
    assert worker.take(10, is_older=True) == dict.fromkeys(range(10), 1)
    assert group.describe_offsets(is_older=True)[0].start_offset in (-1, 0)
    assert worker.ack((0, 9, ACCEPT), is_older=True) == 0
    group.wait_for_lag(0)


def test_each_offset_may_have_its_own_type_and_only_released_records_return(group):
    worker, other = group.worker(), Worker(group)
    worker.take(6)
    assert worker.ack((0, 4, GAP, ACCEPT, RELEASE, REJECT, RENEW), is_renew=True) == 0
    assert other.take(2) == {2: 2, 6: 1}
    assert worker.ack((4, 5, ACCEPT)) == 0
    group.wait_for_lag(5)


def test_a_fetch_carries_acks(group):
    worker = group.worker()
    worker.take(2)
    answer = worker.fetch((0, 1, ACCEPT), max_records=1, max_wait_ms=20_000)
    assert (parts(answer)[0].ack_code, acquired(answer)) == (0, {2: 1})
    group.wait_for_lag(8)


@pytest.mark.parametrize("offset", [2, 3], ids=["finished", "foreign"])
def test_one_bad_ack_voids_those_of_its_partition(group, offset):
    worker, other = group.worker(), Worker(group)
    worker.take(3)
    other.take(7)
    assert worker.ack((2, 2, ACCEPT)) == 0
    acks = (1, 1, ACCEPT), (offset, offset, ACCEPT)
    assert (worker.ack(*acks), parts(worker.fetch(*acks))[0].ack_code) == (INVALID_RECORD_STATE,) * 2
    assert worker.ack((1, 1, RELEASE)) == 0
    assert other.take(1) == {1: 2}


def test_a_bad_ack_leaves_other_partitions_alone(share_server):
    group = ShareGroup(share_server, width=2).append(1).append(1, 1)
    other, worker = group.worker(), Worker(group)
    other.take(1)
    worker.take(1, partition=1)
    answer = worker.acknowledge(topics=worker.topics({0: [(0, 0, ACCEPT)], 1: [(0, 0, ACCEPT)]}))
    assert {index: part.error_code for index, part in parts(answer).items()} == {0: INVALID_RECORD_STATE, 1: 0}
    group.wait_for_lag(0, partition=1)


def test_an_expired_record_is_delivered_again_and_its_ack_is_refused(share_server):
    group = ShareGroup(share_server, SHORT_LOCK).append(2)
    worker, other = group.worker(), Worker(group)
    worker.take(2)
    assert other.take(1) == {0: 2}
    # Nobody has acquired the second one since.
    assert [worker.ack((offset, offset, ACCEPT)) for offset in (0, 1)] == [INVALID_RECORD_STATE] * 2


@pytest.mark.full
def test_renewals_keep_a_record_beyond_its_lock(share_server):
    group = ShareGroup(share_server, {LOCK_MS: "8000"}).append(2)
    worker, other = group.worker(), Worker(group)
    worker.take(2)

    def renew_and_fetch():
        assert worker.ack((0, 0, RENEW), is_renew=True) == 0
        return acquired(other.fetch(max_wait_ms=500))

    assert eventually("the other record", renew_and_fetch) == {1: 2}
    assert worker.ack((0, 0, ACCEPT)) == 0


def test_an_ack_below_the_start_offset_succeeds(group):
    worker, other = group.worker(), Worker(group).open()
    worker.take(3)
    assert [one.ack((0, 1, ACCEPT)) for one in (worker, worker, other)] == [0, 0, 0]


def test_a_record_is_given_up_at_the_delivery_limit(share_server):
    worker = ShareGroup(share_server, {LIMIT: "2"}).append(2).worker()
    for count in 1, 2:
        assert (worker.take(1), worker.ack((0, 0, RELEASE))) == ({0: count}, 0)
    assert worker.take(1) == {1: 1}


def test_deleted_records_are_skipped(group):
    worker = group.worker()
    worker.take(2)
    group.append(1)
    assert delete_below(group.wire, group.topic, [(0, 10)]) == {0: (0, 10)}
    assert (worker.take(1), worker.ack((0, 1, ACCEPT))) == ({10: 1}, 0)


def test_with_latest_a_group_starts_at_the_end(share_server):
    group = ShareGroup(share_server, {RESET: "latest"}).append(3)
    worker = group.worker()
    taken = eventually("a record", lambda: acquired(worker.fetch(max_wait_ms=100)) or not group.append(1))
    assert min(taken) >= 3


# Members


def test_a_heartbeat_needs_a_known_member_and_its_epoch(group):
    worker = group.worker()
    assert ok(worker.beat()).heartbeat_interval_ms == 5000
    assert Worker(group).beat(epoch=1).error_code == Code.UNKNOWN_MEMBER_ID
    assert worker.beat(epoch=worker.member_epoch + 9).error_code == Code.FENCED_MEMBER_EPOCH
    for fields in {"topics": None}, {"topics": []}, {"member_id": ""}, {"group_id": ""}, {"epoch": -2}:
        assert Worker(group).beat(**fields).error_code == Code.INVALID_REQUEST, fields


def test_a_group_is_described_and_listed(group):
    def listed(kind):
        groups = ok(group.wire.ask(request("ListGroups", types_filter=[kind]))).groups
        return [(one.protocol_type, one.group_type, one.group_state) for one in groups if one.group_id == group.name]

    assert group.describe().error_code == Code.GROUP_ID_NOT_FOUND
    workers = group.worker(), group.worker()
    workers[0].take(1)
    described = ok(group.describe())
    assert (described.group_state, described.assignor) == ("Stable", "simple")
    assert {one.member_id: (one.client_id, one.topics, pairs(one.assignment)) for one in described.members} == {
        worker.id: ("test", [group.topic], {(group.topic_id, 0)}) for worker in workers
    }
    assert (listed("share"), listed("consumer"), listed("classic")) == ([("share", "share", "Stable")], [], [])
    for worker in workers:
        worker.leave()
    assert (ok(group.describe()).group_state, listed("share")) == ("Empty", [("share", "share", "Empty")])


def test_new_partitions_are_assigned(group):
    worker = group.worker()
    ok(group.wire.grow(3, group.topic))
    eventually("all partitions", lambda: ok(worker.beat()) and len(worker.assigned) == 3)


def test_a_share_group_refuses_consumers(group):
    group.worker()
    classic, consumer = Group(group.wire, group.name), Member(group.wire, group.name)
    answers = classic.commit({0: 1}, topic=group.topic), classic.describe(), consumer.join(), consumer.describe()
    assert [answer.error_code for answer in answers] == [Code.GROUP_ID_NOT_FOUND] * 4
    assert classic.join().error_code == Code.INCONSISTENT_GROUP_PROTOCOL


def test_a_consumer_group_refuses_share_consumers(group):
    Group(group.wire, group.name).enter()
    answers = Worker(group).beat(), group.describe(), group.alter_offset(0), group.delete_offsets()
    assert [answer.error_code for answer in answers] == [Code.GROUP_ID_NOT_FOUND] * 4


# Administration


def test_a_group_with_members_cannot_be_reset_or_deleted(group):
    group.worker()
    answers = group.alter_offset(0), group.delete_offsets(), group.delete()
    assert [answer.error_code for answer in answers] == [Code.NON_EMPTY_GROUP] * 3


def test_a_reset_forgets_deliveries_and_acks(group):
    worker = group.worker()
    worker.take(10)
    assert worker.ack((4, 9, ACCEPT)) == 0
    group.wait_for_lag(4)
    worker.leave()
    ok(parts(group.alter_offset(3))[0])
    assert (group.describe_offsets()[0].start_offset, group.lag()) == (3, 7)
    # Apache Kafka goes on from the state that it has cached.
    assert isinstance(group.server, Oracle) or group.worker().take(2) == {3: 1, 4: 1}


def test_a_reset_creates_the_group_and_names_unknown_partitions(group):
    assert (group.describe_offsets(), group.describe_offsets([0])[0].start_offset, group.lag()) == ({}, -1, -1)
    ok(parts(group.alter_offset(8))[0])
    assert ok(group.describe()).group_state == "Empty"
    assert parts(group.alter_offset(0, partition=7))[7].error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert parts(group.alter_offset(0, topic="absent"))[0].error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert group.worker().take(1) == {8: 1}


@pytest.mark.parametrize("what", ["offsets", "group"])
def test_a_deletion_removes_the_offsets(group, what):
    assert [group.delete().error_code, group.delete_offsets().error_code] == [Code.GROUP_ID_NOT_FOUND] * 2
    worker = group.worker()
    worker.take(3)
    assert worker.ack((0, 2, ACCEPT)) == 0
    worker.leave()
    ok(group.delete() if what == "group" else ok(group.delete_offsets()).responses[0])
    assert group.describe_offsets() == {}
    assert group.describe().error_code == (Code.GROUP_ID_NOT_FOUND if what == "group" else 0)


def test_configs_are_validated_and_return_to_their_defaults(group):
    for name, value in (RESET, "soon"), (LOCK_MS, "0"), (LOCK_MS, "long"), (LIMIT, "0"), ("share.unknown", "1"):
        answer = group.alter_configs({name: value})
        assert (answer.error_code, name in answer.error_message) == (Code.INVALID_CONFIG, True), answer
    ok(group.alter_configs({LIMIT: "3"}, validate_only=True))
    ok(group.alter_configs({RESET: None, LOCK_MS: None}, DELETE))
    eventually("the defaults", lambda: group.configs().items() >= {RESET: "latest", LOCK_MS: "30000", LIMIT: "5"}.items())


# Bad records


def test_a_consumer_that_releases_each_batch_with_a_bad_record_loses_only_that_one(share_server):
    group = ShareGroup(share_server).append(100)
    worker, accepted, bad = group.worker(), set(), 37

    def is_done():
        while offsets := list(acquired(worker.fetch(max_wait_ms=100))):
            assert worker.ack(*((offset, offset, RELEASE if bad in offsets else ACCEPT) for offset in offsets)) == 0
            accepted.update(() if bad in offsets else offsets)
        return group.lag() == 0

    eventually("all records", is_done)
    assert accepted == set(range(100)) - {bad}
    if not isinstance(share_server, Oracle):
        assert len(share_server.call("GET", f"dlq?queue={group.topic}")["messages"]) == 1


def test_a_record_that_is_always_released_does_not_keep_others_from_being_delivered(share_server):
    group = ShareGroup(share_server, {LIMIT: "10"}).append(4)
    worker, delivered = group.worker(), []
    while len(delivered) < 13:
        [offset] = worker.take(1)
        delivered.append(offset)
        assert worker.ack((offset, offset, ACCEPT if offset else RELEASE)) == 0
    assert sorted(delivered) == [0] * 10 + [1, 2, 3]
    # Apache Kafka delivers them after its last attempt.
    assert isinstance(share_server, Oracle) or delivered.index(3) <= 6
