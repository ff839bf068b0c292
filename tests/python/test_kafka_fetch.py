"""Fetch with and without sessions, and ListOffsets."""

import random
import statistics
import time

import pytest
from conftest import eventually
from kafka_batches import GZIP, TIME_MS, Record, batch, values
from kafka_node import WIDTH
from kafka_wire import (
    EARLIEST, EARLIEST_LOCAL, LARGEST_TIME, LAST_TIERED, LATEST, TOPIC, VERSIONS,
    Code, Wire, encode, fetch_request, fetched, ok,
)

from perf.lib.apache_kafka import ApacheKafka

ALL_FROM_START = dict.fromkeys(range(WIDTH), 0)


def values_by_partition(answer):
    return {number: values(ok(partition).records) for number, partition in fetched(ok(answer)).items()}


def test_fetch_answers_with_records_and_watermarks_in_every_version(wire):
    topic_id = wire.describe().topic_id
    wire.append(batch(b"a", b"b"))
    for version in VERSIONS["Fetch"]:
        topic = topic_id if version >= 13 else TOPIC
        for isolation in 0, 1:
            answer = ok(wire.fetch(version=version, topic=topic, isolation_level=isolation))
            assert (values(answer.records), answer.high_watermark, answer.last_stable_offset) == ([b"a", b"b"], 2, 2)
            assert (answer.log_start_offset, answer.preferred_read_replica) == (0 if version >= 5 else -1, -1)
            assert not answer.aborted_transactions and not answer.tags


def test_c4_a_batch_leaves_as_it_came_apart_from_offset_and_leader_epoch(store, start_node):
    node = start_node(**store)
    wire, expected = node.connect(), b""
    ok(wire.create())
    record = Record(bytes(5000), b"key", (("h", b"\xff"),))
    for producer, codec in enumerate([0, GZIP, 0]):
        sent = batch(record, None, attributes=codec, producer=producer, sequence=0)
        expected += wire.append(sent).to_bytes(8, "big") + sent[8:12] + bytes(4) + sent[16:]
    assert wire.fetch().records == expected
    node.restart()
    assert node.connect().fetch().records == expected


def test_a_fetch_starts_with_the_batch_that_contains_the_offset(wire):
    for records in batch(b"0"), batch(b"1", b"2"), batch(b"3"):
        wire.append(records)
    assert values(wire.fetch(2).records) == [b"1", b"2", b"3"]


def test_only_the_first_batch_of_an_answer_may_exceed_the_limits(wire):
    value = bytes(1000)
    for partition in [0, 1] * 3:
        wire.append(batch(value), partition)
    for limit in "max_bytes", "partition_max_bytes":
        answer = wire.ask(fetch_request({2: 0, 1: 0, 0: 0}, **{limit: 1}))
        assert values_by_partition(answer) == {2: [], 1: [value], 0: []}
        assert fetched(answer)[0].high_watermark == 3
    assert len(wire.fetch(partition_max_bytes=2500).records) == 2 * len(batch(value))


def test_an_answer_holds_32_mib_at_most(wire):
    for _ in range(35):
        wire.append(batch(bytes(1_000_000)))
    assert 0 < len(wire.fetch(partition_max_bytes=2**31 - 1).records) <= 32 << 20


def test_c11_offsets_outside_the_log_are_out_of_range_and_its_end_is_empty(wire):
    wire.append(batch(b"a", b"b"))
    for partition, end in (0, 2), (1, 0):
        at_end = ok(wire.fetch(end, partition))
        assert (at_end.records, at_end.high_watermark) == (b"", end)
        for offset in -1, end + 1, -2**63, 2**63 - 1:
            answer = wire.fetch(offset, partition)
            assert answer.error_code == Code.OFFSET_OUT_OF_RANGE
            assert (answer.records, answer.high_watermark, answer.log_start_offset) == (b"", -1, -1)


def test_c11_offsets_that_retention_has_removed_are_out_of_range(start_node):
    wire = start_node(RETENTION_INTERVAL_MS="100").connect()
    ok(wire.create(configs={"retention.ms": "5"}))
    wire.append(batch(b"a", b"b"))
    eventually("retention", lambda: wire.offset(EARLIEST).offset == 2)
    assert wire.fetch(1).error_code == Code.OFFSET_OUT_OF_RANGE
    assert ok(wire.fetch(2)).log_start_offset == 2


def test_a_fetch_that_finds_too_little_answers_when_its_time_is_over(wire):
    wire.append(batch(b"a"))
    started = time.monotonic()
    wire.send(fetch_request({0: 0}, min_bytes=1000, max_wait_ms=300))
    assert values_by_partition(wire.receive_soon()) == {0: [b"a"]}
    assert time.monotonic() - started > 0.29


def test_a_fetch_waits_until_its_partitions_together_have_enough_bytes(node, wire):
    consumer, value = node.connect(), bytes(600)
    consumer.start_waiting(ALL_FROM_START, min_bytes=1000)
    wire.append(batch(value), 0)
    assert consumer.stays_silent()
    wire.append(batch(value), 2)
    assert values_by_partition(consumer.receive_soon()) == {0: [value], 1: [], 2: [value]}


def test_a_fetch_does_not_wait_if_a_partition_has_an_error(wire):
    wire.send(fetch_request({0: 0, 1: 9, WIDTH: 0}, max_wait_ms=30_000))
    codes = {number: partition.error_code for number, partition in fetched(wire.receive_soon()).items()}
    assert codes == {0: 0, 1: Code.OFFSET_OUT_OF_RANGE, WIDTH: Code.UNKNOWN_TOPIC_OR_PARTITION}


def test_deleting_a_topic_ends_the_fetches_that_wait_for_it(node, wire):
    wire.start_waiting({0: 0})
    ok(node.connect().delete())
    assert fetched(wire.receive_soon())[0].error_code == Code.UNKNOWN_TOPIC_OR_PARTITION


def test_c10_a_waiting_fetch_gets_a_record_within_5_ms_of_its_commit(node, wire, time_factor):
    delays_s = []
    for offset in range(15):
        # The kernel spreads the connections over the shards.
        consumer = node.connect()
        consumer.start_waiting({0: offset})
        wire.append(batch(b"a"))
        committed = time.monotonic()
        answer = consumer.receive_soon()
        delays_s.append(time.monotonic() - committed)
        assert values_by_partition(answer) == {0: [b"a"]}
    assert statistics.median(delays_s) < 0.005 * time_factor


class Session:
    """A fetch session that counts its epochs."""

    def __init__(self, wire, offsets, **options):
        self.wire, self.epoch = wire, 0
        answer = ok(wire.ask(fetch_request(offsets, session_epoch=0, **options)))
        self.id = answer.session_id
        assert self.id > 0 and fetched(answer).keys() == offsets.keys()

    def next_request(self, changes=None, epoch=None, **options):
        self.epoch = self.epoch + 1 if epoch is None else epoch
        return fetch_request(changes or {}, session_id=self.id, session_epoch=self.epoch, **options)

    def fetch(self, changes=None, **options):
        return self.wire.ask(self.next_request(changes, **options))


def test_c9_an_idle_consumer_of_1024_partitions_exchanges_less_than_200_bytes(node):
    wire = node.connect()
    ok(wire.create(width=1024))
    session = Session(wire, dict.fromkeys(range(1024), 0))
    for _ in range(5):
        question = session.next_request(max_wait_ms=10)
        answer = ok(wire.ask(question))
        assert len(encode(question)) < 200 and len(answer.encode(header=True)) < 200
    wire.send(session.next_request(max_wait_ms=30_000))
    assert wire.stays_silent()
    node.connect().append(batch(b"a"), 1023)
    assert values_by_partition(wire.receive_soon()) == {1023: [b"a"]}


def test_an_idle_fetch_is_answered_again_in_any_order_of_partitions_until_something_changes(wire):
    def fetch(offsets):
        return wire.ask(fetch_request(offsets, max_wait_ms=100))

    wire.append(batch(b"a"))
    assert list(fetched(fetch({0: 1, 1: 0}))) == [0, 1]
    # librdkafka rotates its partitions. The old order shows that the broker has not built a new response.
    assert list(fetched(fetch({1: 0, 0: 1}))) == [0, 1]
    swapped = fetched(fetch({0: 0, 1: 1}))
    assert (values(swapped[0].records), swapped[1].error_code) == ([b"a"], Code.OFFSET_OUT_OF_RANGE)
    fetch({0: 1, 1: 0})
    wire.append(batch(b"b"), 1)
    answer = wire.ask(fetch_request({1: 0, 0: 1}, max_wait_ms=30_000))
    assert values(fetched(answer)[1].records) == [b"b"]


def test_a_session_remembers_partitions_until_they_are_changed_or_forgotten(wire):
    session = Session(wire, {0: 0, 1: 0})
    for partition in range(WIDTH):
        wire.append(batch(b"a"), partition)
    assert values_by_partition(session.fetch()) == {0: [b"a"], 1: [b"a"]}
    assert values_by_partition(session.fetch({0: 1})) == {1: [b"a"]}
    assert values_by_partition(session.fetch({2: 0}, forget=[1])) == {2: [b"a"]}
    assert ok(session.fetch(forget=[0, 2])).session_id == 0


def test_a_session_serves_its_partitions_in_turns(wire):
    session = Session(wire, ALL_FROM_START)
    for partition in range(WIDTH):
        wire.append(batch(b"a"), partition)
    answers = [values_by_partition(session.fetch(max_bytes=1)) for _ in range(WIDTH)]
    assert len(answers[0]) == WIDTH, "a new high watermark is reported even without records"
    assert sorted(number for answer in answers for number in answer if answer[number]) == list(range(WIDTH))


def test_a_session_repeats_the_error_of_a_partition(wire):
    session = Session(wire, {0: 0, 1: 9})
    for _ in range(2):
        assert fetched(session.fetch())[1].error_code == Code.OFFSET_OUT_OF_RANGE


@pytest.mark.parametrize("epoch", [-1, 0])
def test_a_full_fetch_ends_the_session_and_starts_another_only_in_epoch_0(wire, epoch):
    session = Session(wire, {0: 0})
    assert (ok(session.fetch({0: 0}, epoch=epoch)).session_id > 0) == (epoch == 0)
    answer = session.fetch({0: 0}, epoch=1)
    assert (answer.error_code, answer.responses) == (Code.FETCH_SESSION_ID_NOT_FOUND, [])


def test_a_session_refuses_a_wrong_epoch_and_a_switch_between_names_and_ids(wire):
    assert Session(wire, {0: 0}).fetch(epoch=2).error_code == Code.INVALID_FETCH_SESSION_EPOCH
    by_id = {"topic": wire.describe().topic_id, "version": 13}
    assert Session(wire, {0: 0}).fetch({1: 0}, **by_id).error_code == Code.FETCH_SESSION_TOPIC_ID_ERROR
    assert Session(wire, {0: 0}, **by_id).fetch({1: 0}).error_code == Code.FETCH_SESSION_TOPIC_ID_ERROR


def test_a_connection_keeps_its_four_newest_sessions(wire):
    oldest, *newest = [Session(wire, {0: 0}) for _ in range(5)]
    assert oldest.fetch().error_code == Code.FETCH_SESSION_ID_NOT_FOUND
    for session in newest:
        ok(session.fetch())


def look_up(wire, time_ms, **options):
    answer = ok(wire.offset(time_ms, **options))
    return answer.offset, answer.timestamp


def test_list_offsets_finds_both_ends_and_times_in_every_version(wire):
    wire.append(batch(*(Record(b"a", time_ms=TIME_MS + delay) for delay in (0, 20, 10))))
    nothing, second = (-1, -1), (1, TIME_MS + 20)
    for asked, since_version, expected, if_empty in [
        (LATEST, 1, (3, -1), (0, -1)),
        (EARLIEST, 1, (0, -1), (0, -1)),
        (0, 1, (0, TIME_MS), nothing),
        (TIME_MS + 10, 1, second, nothing),
        (2**63 - 1, 1, nothing, nothing),
        (LARGEST_TIME, 7, second, nothing),
        (EARLIEST_LOCAL, 8, (0, -1), (0, -1)),
        (LAST_TIERED, 9, nothing, nothing),
    ]:
        for version in range(since_version, VERSIONS["ListOffsets"].stop):
            assert [look_up(wire, asked, partition=n, version=version) for n in (0, 1)] == [expected, if_empty]
    assert look_up(wire, LATEST, isolation_level=1) == (3, -1)
    assert wire.offset(LATEST, WIDTH).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION


def fill_with_unordered_times(wire):
    """Creates a topic whose timestamps rise only on the whole. Returns them, and 1,000 times to look up."""
    ok(wire.create(configs={"retention.ms": "-1"}))
    eventually("a leader", lambda: wire.offset(LATEST).error_code == 0)
    chance = random.Random(12)
    times = [TIME_MS + 10 * number + chance.randrange(300) for number in range(500)]
    for first in range(0, len(times), 10):
        records = [Record(b"a", time_ms=time_ms) for time_ms in times[first:first + 10]]
        wire.append(batch(*records, attributes=chance.choice([0, GZIP])))
    return times, [chance.randrange(min(times) - 100, max(times) + 100) for _ in range(1000)]


@pytest.mark.parametrize("count", [200, pytest.param(1000, marks=pytest.mark.full)])
def test_c12_a_time_finds_the_first_record_that_is_not_older(store, start_node, count):
    node = start_node(**store)
    times, questions = fill_with_unordered_times(node.connect())
    node.restart()
    wire = node.connect()
    for asked in questions[:count]:
        assert look_up(wire, asked) == next(((at, found) for at, found in enumerate(times) if found >= asked), (-1, -1))
    assert look_up(wire, LARGEST_TIME) == (times.index(max(times)), max(times))


@pytest.mark.full
def test_c12_times_find_the_same_offsets_as_in_apache_kafka(node):
    def answers(wire):
        _, questions = fill_with_unordered_times(wire)
        return [look_up(wire, asked) for asked in (*questions, LARGEST_TIME)]

    with ApacheKafka() as oracle:
        assert answers(node.connect()) == answers(Wire(oracle.port))
