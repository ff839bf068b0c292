"""A database that loses records, and the requests by which a consumer learns of leader epochs."""

import contextlib
import sqlite3
import struct

from kafka_batches import TIME_MS, Record, batch
from kafka_wire import TOPIC, fetched, ok, request

from perf.lib.harness.postgres import query

FENCED_LEADER_EPOCH = 74


def records(name, offsets, time_ms=TIME_MS):
    return batch(*(Record(f"{name}-{offset}".encode(), b"k", (("h", b""),), time_ms) for offset in offsets))


def lose(store, data_dir, *statements):
    """Sets a database back. `@` stands for the prefix of tables."""
    script = ";".join(statements)
    if store:
        query(store["DATABASE_URL"], script.replace("@", "queen."))
        return
    with contextlib.closing(sqlite3.connect(data_dir / "queen.db")) as database:
        database.executescript(script.replace("@", ""))


def end_of(wire, epoch, current=-1):
    partitions = [{"partition": 0, "leader_epoch": epoch, "current_leader_epoch": current}]
    asked = request("OffsetForLeaderEpoch", topics=[{"topic": TOPIC, "partitions": partitions}])
    [answer] = wire.ask(asked).topics[0].partitions
    return answer.error_code or (answer.leader_epoch, answer.end_offset)


def fetch(wire, offset, **epochs):
    """The error code, or where the consumer has diverged, or the epoch of each batch by its offset."""
    partitions = [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20, **epochs}]
    answer = fetched(ok(wire.ask(request("Fetch", 12, topics=[{"topic": TOPIC, "partitions": partitions}]))))[0]
    if answer.error_code:
        return answer.error_code
    if answer.diverging_epoch and answer.diverging_epoch.epoch >= 0:
        assert not answer.records
        return answer.diverging_epoch.epoch, answer.diverging_epoch.end_offset
    found, at = {}, 0
    while at < len(answer.records):
        base, length, epoch = struct.unpack_from(">qii", answer.records, at)
        found[base], at = epoch, at + 12 + length
    return found
