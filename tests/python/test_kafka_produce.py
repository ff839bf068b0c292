"""What Produce accepts and refuses, and the sequence numbers of idempotent producers."""

import time

import pytest
from conftest import eventually
from kafka_batches import CONTROL, GZIP, ZSTD, Record, batch, encode_record, varint
from kafka_node import WIDTH
from kafka_wire import TOPIC, VERSIONS, Code, ok, produce_request, produced, request

GOOD = batch(b"a")
RECORD = encode_record(Record(b"a value"))
CORRUPT, INVALID = {Code.CORRUPT_MESSAGE}, {Code.INVALID_RECORD}

# Each with the codes that may answer it.
BAD_BATCHES = {
    "null": (None, INVALID),
    "no batch": (b"", INVALID),
    "two batches": (GOOD + GOOD, INVALID),
    "magic 0": (batch(b"a", magic=0), INVALID),
    "magic 1": (batch(b"a", magic=1), INVALID),
    "cut short": (GOOD[:-1], CORRUPT),
    "wrong checksum": (GOOD[:-2] + b"b\0", CORRUPT),
    "too large": (batch(bytes(1_048_588)), {Code.MESSAGE_TOO_LARGE}),
    "no records": (batch(), INVALID),
    "too many records": (batch(b"a", attributes=GZIP, count=1_000_001), INVALID),
    "wrong last offset": (batch(b"a", b"b", last_delta=5), INVALID),
    "control batch": (batch(b"a", attributes=CONTROL), INVALID),
    "too short for its count": (batch(b"a", count=1000), INVALID),
    "unknown codec": (batch(b"a", attributes=5), INVALID),
    "producer without sequence": (batch(b"a", producer=7), INVALID),
    "last timestamp": (batch(Record(b"a", time_ms=2**63 - 1)), {Code.INVALID_TIMESTAMP}),
    "fewer records than counted": (batch(body=RECORD, count=2), INVALID | CORRUPT),
    "more records than counted": (batch(b"a", b"b", count=1), INVALID | CORRUPT),
    "repeated offset": (batch(body=RECORD * 2, count=2), INVALID | CORRUPT),
    "record longer than the batch": (batch(body=varint(2**31 - 1) + RECORD, count=1), INVALID | CORRUPT),
    "endless varint": (batch(body=b"\xff" * 20, count=1), INVALID | CORRUPT),
    "broken codec": (batch(body=b"this is not gzip", count=1, attributes=GZIP), INVALID | CORRUPT),
}


def test_produce_answers_with_the_offset_in_every_version(wire):
    topic_id = wire.describe().topic_id
    for number, version in enumerate(VERSIONS["Produce"]):
        answer = ok(wire.produce(batch(b"a", b"b"), version=version, topic=topic_id if version >= 13 else TOPIC))
        assert (answer.base_offset, answer.log_append_time_ms) == (2 * number, -1)
        assert answer.log_start_offset == (0 if version >= 5 else -1)


@pytest.mark.parametrize("fault", BAD_BATCHES)
def test_a_bad_batch_is_refused_and_other_partitions_are_written(wire, fault):
    records, codes = BAD_BATCHES[fault]
    answers = produced(wire.ask(produce_request({0: records, 1: GOOD})))
    assert answers[0].error_code in codes
    assert (answers[1].error_code, wire.values(0), wire.values(1)) == (0, [], [b"a"])


def test_produce_creates_neither_topics_nor_partitions(wire):
    for answer in wire.produce(GOOD, topic="unknown"), wire.produce(GOOD, WIDTH), wire.produce(GOOD, -1):
        assert answer.error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert (wire.topic_names(), wire.width()) == ([TOPIC], WIDTH)


def test_acks_are_none_one_or_all(wire):
    assert wire.produce(GOOD, acks=2).error_code == Code.INVALID_REQUIRED_ACKS
    wire.send(produce_request({0: GOOD}, acks=0))
    assert [wire.append(GOOD, acks=acks) for acks in (1, -1)] == [1, 2]


def test_an_error_without_acks_closes_the_connection(wire):
    wire.send(produce_request({WIDTH: GOOD}, acks=0))
    assert wire.gets_closed()


def test_records_without_acks_are_written_although_the_producer_leaves_at_once(node, wire):
    producer = node.connect()
    producer.send(*[produce_request({0: GOOD}, acks=0)] * 50)
    producer.socket.close()
    eventually("all records", lambda: wire.values() == [b"a"] * 50)


def test_zstd_needs_version_7(wire):
    # A zstd frame with one block that is not compressed.
    body = b"\x28\xb5\x2f\xfd\x20" + bytes([len(RECORD), len(RECORD) << 3 | 1, 0, 0]) + RECORD
    records = batch(body=body, count=1, attributes=ZSTD)
    assert wire.produce(records, version=6).error_code == Code.UNSUPPORTED_COMPRESSION_TYPE
    assert wire.append(records, version=7) == 0


def test_a_timestamp_may_be_an_hour_ahead_at_most(wire):
    near, far = (batch(Record(b"a", time_ms=int(time.time() + minutes * 60) * 1000)) for minutes in (55, 65))
    assert wire.produce(far).error_code == Code.INVALID_TIMESTAMP
    assert wire.append(near) == 0


@pytest.mark.parametrize("size", [1000, 5_000_000])
def test_a_topic_sets_its_own_limit_for_batches(node, size):
    wire, largest = node.connect(), batch(bytes(size))
    ok(wire.create(configs={"max.message.bytes": str(len(largest))}))
    assert wire.produce(batch(bytes(size + 1))).error_code == Code.MESSAGE_TOO_LARGE
    wire.append(largest)
    assert wire.values() == [bytes(size)]


def test_every_producer_gets_a_new_id_in_epoch_0(wire):
    answers = [ok(wire.ask(request("InitProducerId", n, transactional_id=None))) for n in VERSIONS["InitProducerId"]]
    again = request("InitProducerId", transactional_id=None, producer_id=answers[0].producer_id, producer_epoch=0)
    answers.append(ok(wire.ask(again)))
    assert len({answer.producer_id for answer in answers}) == len(answers)
    assert all(answer.producer_id >= 0 and answer.producer_epoch == 0 for answer in answers)


def numbered(sequence, producer=7, epoch=0):
    """A batch of an idempotent producer, whose one value is its sequence number."""
    return batch(b"%d" % sequence, producer=producer, epoch=epoch, sequence=sequence)


def test_c7_a_producer_may_start_at_any_sequence_but_not_skip_one(wire):
    assert wire.append(numbered(42)) == 0
    for sequence in 44, 45:
        assert wire.produce(numbered(sequence)).error_code == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert wire.append(numbered(43)) == 1
    assert wire.values() == [b"42", b"43"]


def test_the_last_five_batches_are_recognised_when_they_are_repeated(wire):
    for sequence in *range(6), *range(1, 6):
        assert wire.append(numbered(sequence)) == sequence
    too_old, overlapping = numbered(0), batch(b"5", b"6", producer=7, sequence=5)
    for records in too_old, overlapping:
        assert wire.produce(records).error_code == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert len(wire.values()) == 6


def test_a_new_epoch_starts_at_sequence_0_and_fences_the_old_one(wire):
    wire.append(numbered(0))
    assert wire.produce(numbered(1, epoch=1)).error_code == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert wire.append(numbered(0, epoch=1)) == 1
    assert wire.produce(numbered(1)).error_code == Code.INVALID_PRODUCER_EPOCH


def test_sequences_wrap_around(wire):
    assert [wire.append(numbered(sequence)) for sequence in (2**31 - 1, 0, 1)] == [0, 1, 2]
    wire.append(batch(b"a", b"b", producer=8, sequence=2**31 - 1))
    assert wire.append(numbered(1, producer=8)) == 5


def test_sequences_count_per_producer_and_partition(wire):
    for partition in 0, 1:
        assert [wire.append(numbered(0, producer), partition) for producer in (7, 8, -1, -1)] == [0, 1, 2, 3]


def test_pipelined_batches_keep_their_order_and_a_repeat_waits_for_its_original(wire):
    sequences = sorted([*range(100)] * 2)
    wire.send(*(produce_request({0: numbered(sequence)}) for sequence in sequences))
    assert [ok(produced(wire.receive())[0]).base_offset for _ in sequences] == sequences
    assert len(wire.values()) == 100
