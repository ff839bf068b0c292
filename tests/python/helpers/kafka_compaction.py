"""The configs of compacted topics, and what clients and the database have left of their records."""

import base64

from kafka.record import MemoryRecords
from kafka_batches import Record
from kafka_retention import HOUR_MS, alter, run_sql
from kafka_transactions import COMMITTED
from kafka_wire import EARLIEST, TOPIC, ok

# Every record is compacted as soon as the broker looks.
EAGER = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
HELD = {**EAGER, "min.compaction.lag.ms": HOUR_MS}


def release(wire, topic=TOPIC):
    alter(wire, topic, "min.compaction.lag.ms", "0")


def read(wire, topic=TOPIC, isolation=COMMITTED):
    """The records of a partition by offset, as a client gets them."""
    found, position = {}, ok(wire.offset(EARLIEST, topic=topic)).offset
    while True:
        answer = ok(wire.fetch(position, topic=topic, isolation_level=isolation))
        if position >= (answer.last_stable_offset if isolation == COMMITTED else answer.high_watermark):
            return found
        start = position
        for one in MemoryRecords(answer.records):
            assert one.validate_crc()
            if not one.is_control_batch:
                found |= {each.offset: Record(each.value, each.key, tuple(each.headers), each.timestamp)
                          for each in one if each.offset >= start}
            position = one.next_offset
        assert position > start, "the position cannot reach the end"


def text(data):
    return None if data is None else base64.b64encode(data).decode()


def envelope_of(record):
    return {"k": text(record.key), "t": record.time_ms, "v": text(record.value)}


def stored(node, store, what="sum(coalesce(bytes, length(data)) + length(hashes))", topic=TOPIC):
    return int(run_sql(node, store, f"""
        SELECT {what} FROM @segment WHERE partition_id IN (
            SELECT p.id FROM @partition p JOIN @queue q ON q.id = p.queue_id WHERE q.name = '{topic}')"""))


def age_rows(store, node):
    """PostgreSQL's rows are merged when they are a minute old."""
    run_sql(node, store, "UPDATE @segment SET stamp_us = stamp_us - 61000000")
