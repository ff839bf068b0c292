"""A batch is limited by what it unpacks to, however small it is."""

import gzip

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from conftest import TIMEOUT_S
from kafka_batches import GZIP, LZ4, ZSTD, Record, batch, encode_record
from kafka_wire import TOPIC, Code, ok, produce_request, produced

BLOCK_BYTES = 128 << 10


def zstd_of_zeros(size):
    """The frame of one record whose value is `size` zeros: its start as it is, then blocks that repeat one byte."""
    start = encode_record(Record(bytes(size)))[:-size - 1]
    blocks = b"\x02\0\x10\0" * (size // BLOCK_BYTES) + b"\x0b\0\0\0"
    return b"\x28\xb5\x2f\xfd\0\x58" + bytes([len(start) << 3, 0, 0]) + start + blocks


@pytest.mark.parametrize("way", ["shards", "facade"])
def test_a_batch_that_shrinks_to_less_than_a_thousandth_is_stored_in_a_form_that_older_brokers_read(start_node, way):
    node, sizes = start_node(mode=way), [2 << 20, 4 << 20]
    wire = node.connect()
    ok(wire.create(width=1))
    bodies = {ZSTD: zstd_of_zeros(sizes[0]), GZIP: gzip.compress(encode_record(Record(bytes(sizes[1]))))}
    producer = wire.new_producer()
    for offset, (codec, body) in enumerate(bodies.items()):
        assert len(body) * 1000 < sizes[offset]
        dense = batch(body=body, count=1, attributes=codec, producer=producer, sequence=offset)
        assert [wire.append(dense), wire.append(dense)] == [offset] * 2
        if way == "shards":
            assert ok(wire.fetch(offset)).records[22] == LZ4
    consumer = Consumer({"bootstrap.servers": node.address, "group.id": "unused", "check.crcs": True})
    consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
    records = consumer.consume(2, TIMEOUT_S)
    consumer.close()
    assert [record.value() == bytes(size) for record, size in zip(records, sizes, strict=True)] == [True] * 2
    beyond = batch(body=zstd_of_zeros(64 << 20), count=1, attributes=ZSTD)
    assert wire.produce(beyond).error_code == Code.MESSAGE_TOO_LARGE


def test_repacked_batches_count_against_the_budget_for_requests(start_node):
    node, width = start_node(QUEEN_HTTP_MAX_BUFFERED_BYTES=str(1 << 20), QUEEN_MAX_BODY_BYTES=str(1 << 20)), 8
    wire, dense = node.connect(), batch(body=zstd_of_zeros(48 << 20), count=1, attributes=ZSTD)
    ok(wire.create(width=width))
    answers = produced(wire.ask(produce_request(dict.fromkeys(range(width), dense))))
    assert [answers[index].error_code for index in (0, width - 1)] == [0, Code.NOT_ENOUGH_REPLICAS]
    assert wire.append(dense, width - 1) == 0
