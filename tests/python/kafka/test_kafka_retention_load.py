"""Retention under load: Kafka Streams' purges, and a fast writer with `retention.bytes`."""

import random
import subprocess
import time

import pytest
from budget import ByShare, share_s
from conftest import eventually
from kafka_batches import batch
from kafka_clients import BUILT, JARS, QUICK_START
from kafka_retention import create, run_sql
from kafka_wire import EARLIEST, LATEST, TOPIC, Wire, ok, produce_request, produced

from perf.lib.apache_kafka import VERSION
from perf.lib.harness.postgres import query

pytestmark = [pytest.mark.full, pytest.mark.early]

MIB = 1 << 20
VALUE_BYTES = 1000
REPARTITION = "shuffle-by-value-repartition"


def paced(per_s, seconds):
    """Yields the share of the time that has passed, `per_s` times a second. A slow caller takes longer for as many."""
    started, count = time.monotonic(), int(per_s * seconds)
    for number in range(count):
        time.sleep(max(0, started + number / per_s - time.monotonic()))
        yield number / count


def random_batch(records):
    return batch(*[random.randbytes(VALUE_BYTES) for _ in range(records)])


def run_streams(port, state_dir):
    """Feeds Streams, and returns how many records it has written to its repartition topic and how many are left."""
    wire, width, sent = Wire(port), 4, 0
    topic = create(wire, width)

    def total(time_ms):
        return sum(max(0, wire.offset(time_ms, partition, topic=REPARTITION).offset) for partition in range(width))

    classes = f"{BUILT}/kafka-streams-{VERSION}.jar:{JARS}/*:{BUILT}/java"
    streams = subprocess.Popen(["java", QUICK_START, "-cp", classes, "Repartition", f"127.0.0.1:{port}", topic, state_dir])
    try:
        wire.append(random_batch(1), topic=topic)
        eventually("the first repartitioned record", lambda: total(LATEST) == 1)
        for _ in paced(10, max(20, share_s())):
            wire.append(random_batch(20), random.randrange(width), topic=topic)
            sent += 20
        eventually("all repartitioned records", lambda: total(LATEST) == 1 + sent)
        eventually("the purges", lambda: total(LATEST) - total(EARLIEST) < sent / 10)
    finally:
        streams.kill()
        streams.wait()
    return total(LATEST), total(LATEST) - total(EARLIEST)


def test_streams_purges_its_repartition_topic(store, start_node, tmp_path, record_property):
    node = start_node(**store)
    written, left = run_streams(node.port, tmp_path / "state")

    def stored_bytes():
        return int(run_sql(node, store, f"""
            SELECT coalesce(sum(coalesce(s.bytes, length(s.data))), 0) FROM @segment s
            JOIN @partition p ON p.id = s.partition_id
            JOIN @queue q ON q.id = p.queue_id WHERE q.name = '{REPARTITION}'"""))

    assert left < written / 10
    eventually("free space", lambda: stored_bytes() < written * VALUE_BYTES / 10)
    record_property("records left", f"{left} of {written}, in {stored_bytes()} bytes")


def test_streams_purges_its_repartition_topic_in_apache_kafka(apache_kafka, tmp_path):
    written, left = run_streams(apache_kafka.port, tmp_path / "state")
    assert left < written / 10


# It writes gigabytes, and the shared server keeps its files in memory.
@pytest.mark.usefixtures("own_server")
@pytest.mark.parametrize("seconds", [ByShare(1, 30)])
def test_a_fast_writer_neither_outruns_its_size_limit_nor_grows_the_store(
    store, start_node, record_property, time_factor, seconds
):
    bytes_per_s, limit_bytes = 20e6, 64 * MIB
    node = start_node(**store)
    wire = node.connect()
    create(wire, configs={"retention.bytes": str(limit_bytes)}, name=TOPIC)
    if store and time_factor == 1:
        # Space comes back by whole tables of 1 GiB, so the store first peaks after a minute.
        seconds = max(seconds, 130)

    def store_bytes():
        if store:
            return int(query(store["DATABASE_URL"], "SELECT pg_database_size(current_database())"))
        return int(node.metric("queen_store_size_bytes"))

    records, in_flight = 100, 5
    batches = [random_batch(records) for _ in range(10 * in_flight)]
    distance_bytes, sizes, started = 0, [], time.monotonic()
    for share in paced(bytes_per_s / len(batches[0]) / in_flight, seconds):
        wire.send(*[produce_request({0: one}) for one in random.sample(batches, in_flight)])
        for _ in range(in_flight):
            answer = ok(produced(wire.receive())[0])
            kept = answer.base_offset + records - answer.log_start_offset
            distance_bytes = max(distance_bytes, kept * len(batches[0]) // records)
        if share * 100 >= len(sizes):
            sizes.append(store_bytes())
    before, after = max(sizes[:60]), max(sizes[60:])
    record_property("rate", f"{bytes_per_s * seconds / (time.monotonic() - started) / 1e6:.1f} MB/s")
    record_property("largest distance from start to end", f"{distance_bytes / MIB:.1f} MiB")
    record_property("largest store in the first three fifths and after", f"{before / MIB:.0f}, {after / MIB:.0f} MiB")
    record_property("store in MiB", [size // MIB for size in sizes[::5]])
    assert limit_bytes <= distance_bytes < 2 * limit_bytes * time_factor
    # A step that comes a little later than any before it raises the peak by what is written meanwhile.
    assert after - before < limit_bytes * time_factor

    def kept_bytes():
        return (ok(wire.offset(LATEST)).offset - ok(wire.offset(EARLIEST)).offset) * len(batches[0]) // records

    eventually("retention to catch up", lambda: kept_bytes() < 2 * limit_bytes)
    # Below the full length, what is written is hardly more than the limit and the store's slack.
    assert seconds < 300 or after < bytes_per_s * seconds / 2, "the store reuses its space"
