"""Compaction: what it removes and what it keeps, on both databases."""

import concurrent.futures
import os
import random
import time
import uuid

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka import Producer as ConfluentProducer
from conftest import TIMEOUT_S, eventually
from kafka.record import MemoryRecords
from kafka_batches import GZIP, TIME_MS, Record, batch
from kafka_compaction import EAGER, HELD, age_rows, envelope_of, read, release, stored
from kafka_retention import HOUR_MS, alter, delete_below, run_sql
from kafka_transactions import UNCOMMITTED, Brokers, Producer
from kafka_wire import EARLIEST, LARGEST_TIME, LATEST, TOPIC, ok

RUNS, REMOVED = "queen_compaction_runs_total", "queen_compaction_removed_messages_total"
FAILING = "queen_compaction_failing_partitions"
# For what hardly depends on the database.
POSTGRES_IN_FULL = pytest.mark.parametrize(
    "store", ["sqlite", pytest.param("postgres", marks=pytest.mark.full)], indirect=True
)


def put(key, value):
    return Record(value and value.encode(), key.encode())


def create(node, configs=EAGER, topic=TOPIC):
    wire = node.connect()
    ok(wire.create(topic, 1, configs))
    return wire


def write(wire, *records, topic=TOPIC):
    """Writes each record as a row of its own."""
    for record in records:
        wire.append(batch(record), topic=topic)


def fetch_over_http(node, topic=TOPIC):
    """The payloads of a partition by offset, as a new group gets them."""
    found, group = {}, random.randbytes(8).hex()
    route = f"pop/queue/{topic}?consumerGroup={group}&subscriptionMode=all&autoAck=true&batch=1000"
    while (popped := node.call("GET", route)) and popped["messages"]:
        found |= {message["offset"]: message["data"] for message in popped["messages"]}
    return found


def last_of_each_key(records):
    """What compaction leaves of records by offset."""
    return dict(sorted({record.key: (offset, record) for offset, record in sorted(records.items())}.values()))


def table(records):
    return {record.key: record.value for record in last_of_each_key(records).values() if record.value is not None}


def wait_for_removal(node, count):
    """Waits until the broker has removed this many messages, and no more."""
    assert eventually(f"the removal of {count} messages", lambda: (seen := node.metric(REMOVED)) >= count and seen) == count


def wait_for_records(wire, expected, **options):
    """Caches have removed records for some seconds."""
    eventually("compacted records", lambda: read(wire, **options) == expected or time.sleep(0.1))


def wait_for_a_round(node):
    """Returns when the broker has looked at every topic: a witness has been compacted in two rounds."""
    topic = f"witness-{random.randbytes(4).hex()}"
    wire = create(node, topic=topic)
    for key in "ab":
        runs = node.metric(RUNS)
        write(wire, put(key, "v"), topic=topic)
        eventually("a run", lambda runs=runs: node.metric(RUNS) > runs)


@pytest.mark.parametrize("keys", [2000, pytest.param(100_000, marks=pytest.mark.full)])
def test_a_topic_keeps_the_last_value_of_each_key_at_its_offset_in_less_than_twice_their_size(start_node, store, keys):
    node, rng = start_node(**store), random.Random(1)
    wire = create(node, {"cleanup.policy": "compact", "segment.ms": "1", "min.compaction.lag.ms": HOUR_MS})
    order = [*range(keys), *rng.choices(range(keys), k=4 * keys)]
    records = [Record(rng.randbytes(40), b"key-%06d" % key, (), TIME_MS + at) for at, key in enumerate(order)]
    for at in range(0, len(records), 250):
        wire.append(batch(*records[at:at + 250]))
    rows = stored(node, store, "count(*)")
    age_rows(store, node)
    release(wire)
    wait_for_removal(node, 4 * keys)
    eventually("the end of the run", lambda: node.metric(RUNS))
    assert stored(node, store) < 2 * keys * 50 and stored(node, store, "count(*)") <= rows / 10

    node.restart()
    wire, expected = node.connect(), last_of_each_key(dict(enumerate(records)))
    assert read(wire) == expected
    assert fetch_over_http(node) == {offset: envelope_of(record) for offset, record in expected.items()}
    assert [ok(wire.offset(end)).offset for end in (EARLIEST, LATEST)] == [0, len(records)]
    assert [ok(wire.offset(at)).offset for at in (TIME_MS, LARGEST_TIME)] == [min(expected), max(expected)]
    assert wire.append(batch(put("new", "v"))) == len(records)


@POSTGRES_IN_FULL
def test_nothing_is_removed_until_the_feature_is_turned_on(start_node, store):
    node = start_node(QUEEN_STORE_FEATURES="none", **store)
    wire = create(node)
    write(wire, put("a", "1"), put("a", "2"), put("a", "3"))
    node.restart()
    time.sleep(2.5)
    assert len(read(node.connect())) == 3 and node.metric(RUNS) == 0
    node.call("PUT", "system/features", {"enable": ["compaction"]})
    wait_for_removal(node, 2)


@pytest.mark.full
def test_an_upgrade_alone_removes_nothing(start_node, store):
    node = start_node(program=os.environ["QUEEN_BEFORE_FACADE_BIN"], **store)
    records = [put("a", "1"), put("b", "1"), put("a", "2"), put("b", None)]
    write(create(node), *records)
    node.stop()
    node.restart()
    time.sleep(3)
    assert read(node.connect()) == dict(enumerate(records))
    node.call("PUT", "system/features", {"enable": ["compaction"]})
    wait_for_records(node.connect(), {2: records[2], 3: records[3]})


def test_the_lags_the_ratio_and_the_policy_decide_when_a_partition_is_due(start_node):
    node, wires = start_node(), {}
    patient = {**EAGER, "min.cleanable.dirty.ratio": "1"}
    topics = {
        "young": HELD, "below-ratio": patient, "deleting": {**EAGER, "cleanup.policy": "delete"},
        "overdue": {**patient, "max.compaction.lag.ms": "1"}, "quiet": {"cleanup.policy": "compact", "segment.ms": "1"},
    }
    for topic, configs in topics.items():
        wires[topic] = create(node, configs, topic)
        wires[topic].append(batch(put("a", "1"), put("a", "2")), topic=topic)
    wait_for_removal(node, 2)
    wait_for_a_round(node)
    node.restart()
    left = {topic: len(read(node.connect(), topic)) for topic in topics}
    assert left == {"young": 2, "below-ratio": 2, "deleting": 2, "overdue": 1, "quiet": 1}


@pytest.mark.full
def test_a_tombstone_stays_for_its_retention_after_the_older_records_are_gone(start_node, store):
    node, records = start_node(**store), [put("a", "1"), put("b", "1"), put("a", None), put("c", None)]
    written_s = time.monotonic()
    for topic, retention_ms in ("short", "3000"), ("long", HOUR_MS):
        write(create(node, {**EAGER, "delete.retention.ms": retention_ms}, topic), *records, topic=topic)
    eventually("the older records to go", lambda: node.metric(REMOVED) >= 2)
    node.restart()
    wire = node.connect()
    wait_for_records(wire, {1: records[1]}, topic="short")
    assert time.monotonic() - written_s > 3
    assert read(wire, "long") == {1: records[1], 2: records[2], 3: records[3]}
    assert ok(wire.offset(LATEST, topic="short")).offset == 4
    assert list(fetch_over_http(node, "short")) == [1]


@POSTGRES_IN_FULL
def test_aborted_records_go_and_an_open_transaction_holds_compaction_up(start_node, store):
    node = start_node(**store)
    wire = create(node, HELD)
    producer = Producer(Brokers([node], TOPIC)).start()
    for record, commits in (put("a", "1"), True), (put("b", "1"), True), (put("a", "2"), True), (put("b", "no"), False):
        producer.send(record)
        producer.finish(commits)
    producer.send(put("a", "open"))
    write(wire, put("b", "behind"))
    release(wire)
    wait_for_removal(node, 1)
    eventually("the end of the run", lambda: node.metric(RUNS))
    node.restart()
    wire, committed = node.connect(), {2: put("b", "1"), 4: put("a", "2")}
    assert read(wire) == committed
    assert read(wire, isolation=UNCOMMITTED) == {**committed, 8: put("a", "open"), 9: put("b", "behind")}

    producer.brokers.reconnect()
    producer.finish(False)
    wait_for_removal(node, 1)
    eventually("the end of the run", lambda: node.metric(RUNS))
    node.restart()
    assert read(node.connect(), isolation=UNCOMMITTED) == {4: put("a", "2"), 9: put("b", "behind")}
    assert list(fetch_over_http(node)) == [4, 9]


def test_a_producer_whose_records_are_gone_still_has_its_duplicates_recognized(start_node):
    node = start_node()
    wire = create(node, HELD)
    # So many producers that most rows only say what has changed.
    producers = [wire.new_producer() for _ in range(60)]
    batches = [batch(put("a", "old"), producer=producer, sequence=0) for producer in producers]
    offsets = [wire.append(one) for one in batches]
    write(wire, put("a", "new"))
    release(wire)
    wait_for_removal(node, len(batches))
    node.restart()
    wire = node.connect()
    assert [wire.append(one) for one in batches] == offsets
    assert read(wire) == {len(batches): put("a", "new")}


@POSTGRES_IN_FULL
def test_pushed_envelopes_count_by_their_key_but_not_within_the_deduplication_window(start_node, store):
    node = start_node(**store)
    node.configure(kafkaConfigs=EAGER, kafkaWidth=1)

    def push(payload, transaction_id):
        item = {"queue": TOPIC, "partition": "0", "payload": payload, "transactionId": transaction_id}
        return node.call("POST", "push", {"items": [item]})[0]["status"]

    old, new, keyless = envelope_of(put("a", "1")), envelope_of(put("a", "2")), envelope_of(Record(b"x"))
    payloads = [old, {"no": "envelope"}, keyless, keyless, new, envelope_of(put("b", "1"))]
    for at, payload in enumerate(payloads):
        push(payload, f"id-{at}")
    write(node.connect(), put("b", "2"))
    wait_for_a_round(node)
    assert node.metric(REMOVED) == 0 and push(old, "id-0") == "duplicate"
    node.configure(dedupWindowSeconds=0)
    wait_for_removal(node, 2)
    node.restart()
    assert fetch_over_http(node) == {**dict(enumerate(payloads[1:5], 1)), 6: envelope_of(put("b", "2"))}
    assert list(read(node.connect())) == [1, 2, 3, 4, 6]


def test_a_topic_behind_the_facade_is_compacted(start_node):
    node = start_node("facade")
    wire = create(node, HELD)
    wire.append(batch(put("a", "1"), put("b", "1"), put("a", "2")))
    write(wire, put("b", None))
    release(wire)
    wait_for_removal(node, 2)
    node.restart()
    assert read(node.connect()) == {2: put("a", "2"), 3: put("b", None)}


def test_no_batch_grows_beyond_the_largest_that_was_written(node):
    wire, rng = create(node, HELD), random.Random(1)
    write(wire, *(Record(rng.randbytes(3000), b"%d" % key) for key in range(20)))
    large = batch(Record(rng.randbytes(1_040_000), b"large"), put("gone", "1"))
    wire.append(large)
    wire.append(batch(Record(rng.randbytes(20_000), b"gone"), Record(bytes(8 << 20), b"zeros"), attributes=GZIP))
    write(wire, put("gone", "2"))
    release(wire)
    wait_for_removal(node, 2)
    node.restart()
    wire = node.connect()
    for offset in 0, 20, 23:
        first = MemoryRecords(wire.fetch(offset).records).next_batch()
        assert first.size_in_bytes <= len(large) and first.base_offset == offset
    consumer = Consumer({"bootstrap.servers": node.address, "group.id": "readers", "check.crcs": True})
    consumer.assign([TopicPartition(TOPIC, 0, 20)])
    found = [(one.key(), len(one.value())) for one in consumer.consume(3, TIMEOUT_S)]
    consumer.close()
    assert found == [(b"large", 1_040_000), (b"zeros", 8 << 20), (b"gone", 1)]


@pytest.mark.full
def test_a_batch_that_was_too_large_for_the_memory_limit_is_compacted_once_that_is_lifted(start_node, tmp_path):
    limited = tmp_path / "limited"
    limited.write_text(f'#!/bin/sh\nexec prlimit --data={192 << 20} {os.environ["QUEEN_BIN"]} "$@"\n')
    limited.chmod(0o755)
    node = start_node()
    wire = create(node, {**HELD, "delete.retention.ms": "0"})
    write(wire, put("deleted", "old"))
    wire.append(batch(Record(os.urandom(50_000) + bytes(7 << 20), b"large"), put("deleted", None), attributes=GZIP))
    node.restart(limited)
    release(node.connect())
    eventually("the warning", lambda: any("cannot be decompressed" in line for line in node.log))
    node.restart()
    wait_for_removal(node, 2)
    node.restart()
    assert [record.key for record in read(node.connect()).values()] == [b"large"]


def test_batches_of_every_codec_are_thinned_and_stay_compressed(node):
    codecs = ["none", "gzip", "snappy", "lz4", "zstd"]
    for codec in codecs:
        create(node, HELD, codec)
        # Only the flush ends the batch.
        settings = {"bootstrap.servers": node.address, "compression.type": codec, "linger.ms": 100_000}
        producer = ConfluentProducer(settings)
        producer.list_topics(codec)
        for at in range(300):
            producer.produce(codec, b"%03d" % at * 30, b"%d" % (at % 100), headers={"at": b"%d" % at})
        assert producer.flush(TIMEOUT_S) == 0
        release(node.connect(), codec)
    wait_for_removal(node, 200 * len(codecs))
    node.restart()
    consumer = Consumer({"bootstrap.servers": node.address, "group.id": "readers", "check.crcs": True})
    consumer.assign([TopicPartition(codec, 0, 0) for codec in codecs])
    found = {codec: [] for codec in codecs}
    for one in consumer.consume(100 * len(codecs), TIMEOUT_S):
        found[one.topic()].append((one.offset(), one.key(), one.value(), one.headers()))
    consumer.close()
    expected = [(at, b"%d" % (at % 100), b"%03d" % at * 30, [("at", b"%d" % at)]) for at in range(200, 300)]
    assert found == dict.fromkeys(codecs, expected)
    for number, codec in enumerate(codecs):
        assert MemoryRecords(node.connect().fetch(200, topic=codec).records).next_batch().compression_type == number


def test_records_from_before_the_policy_stay_if_they_have_no_key(node):
    wire = create(node, {**EAGER, "cleanup.policy": "delete"})
    wire.append(batch(Record(b"x"), put("a", "1"), Record(None), put("a", "2")))
    alter(wire, TOPIC, "cleanup.policy", "compact")
    wait_for_removal(node, 1)
    node.restart()
    assert read(node.connect()) == {0: Record(b"x"), 2: Record(None), 3: put("a", "2")}


@POSTGRES_IN_FULL
def test_an_encrypted_topic_is_compacted_and_stays_encrypted(start_node, store):
    node = start_node(QUEEN_ENCRYPTION_KEY="ab" * 32, **store)
    node.configure(encryptionEnabled=True, kafkaConfigs=HELD, kafkaWidth=1)
    wire = node.connect()
    records = [put(key, f"secret-{at}") for at, key in enumerate("ababca")]
    for at in range(0, len(records), 2):
        wire.append(batch(*records[at:at + 2]))
    release(wire)
    wait_for_removal(node, 3)
    has_secret = "position('secret' IN data) > 0" if store else "instr(data, CAST('secret' AS BLOB)) > 0"
    assert stored(node, store, f"count(*) FILTER (WHERE {has_secret})") == 0
    node.restart()
    assert read(node.connect()) == {at: records[at] for at in (3, 4, 5)}


@pytest.mark.full
def test_a_damaged_row_stops_the_compaction_of_its_partition_only_and_is_reported(node):
    wire = create(node, {**HELD, "cleanup.policy": "compact,delete"})
    write(wire, put("a", "1"), put("a", "2"), put("a", "3"))
    run_sql(node, {}, "UPDATE @segment SET data = substr(data, 1, 20) WHERE base = 0")
    release(wire)
    eventually("a failing partition", lambda: node.metric(FAILING) == 1)
    eventually("its name in the log", lambda: [line for line in node.log if "not compacted" in line and TOPIC in line])
    wait_for_a_round(node)
    assert delete_below(wire, TOPIC, [(0, 1)]) == {0: (0, 1)}
    wait_for_removal(node, 1)
    eventually("no failing partition", lambda: node.metric(FAILING) == 0)


@pytest.mark.full
def test_files_are_freed_and_a_size_limit_counts_what_is_left(start_node):
    file_bytes, value_bytes = 1 << 20, 100_000
    node = start_node(QUEEN_BODY_FILE_BYTES=str(file_bytes), RETENTION_INTERVAL_MS="100")
    wire = create(node, {**HELD, "cleanup.policy": "compact,delete", "retention.bytes": str(120 * value_bytes)})
    write(wire, put("first", "stays"))
    for total in 100, 200:
        alter(wire, TOPIC, "min.compaction.lag.ms", HOUR_MS)
        write(wire, *(Record(random.randbytes(value_bytes), b"%d" % (at % 3)) for at in range(100)))
        release(wire)
        wait_for_removal(node, total - 3)
        files = node.data_dir / "bodies"
        eventually("few files", lambda files=files: len(list(files.iterdir())) <= 4)
    assert read(wire)[0] == put("first", "stays")


@pytest.mark.full
def test_retention_takes_old_records_of_a_topic_that_is_compacted_too(start_node, store):
    node = start_node(RETENTION_INTERVAL_MS="100", **store)
    wire = create(node, {**EAGER, "cleanup.policy": "compact,delete", "retention.ms": HOUR_MS})
    write(wire, put("old", "1"), put("busy", "0"), put("busy", "1"))
    wait_for_removal(node, 1)
    alter(wire, TOPIC, "retention.ms", "4000")
    written_s = 0

    def has_passed_the_old_record():
        nonlocal written_s
        written_s = time.monotonic()
        write(wire, put("busy", "1"))
        time.sleep(0.1)
        return ok(wire.offset(EARLIEST)).offset > 0

    eventually("retention", has_passed_the_old_record)
    assert table(read(wire)) == {b"busy": b"1"} or time.monotonic() - written_s > 4


@pytest.mark.full
def test_a_tenant_over_its_quota_can_write_again_after_compaction(start_node, store):
    node = start_node(**store)
    wire = create(node, HELD)
    write(wire, *(Record(random.randbytes(50_000), b"a") for _ in range(20)))
    tenant = run_sql(node, store, "SELECT tenant FROM @queue" if store else "SELECT lower(hex(tenant)) FROM queue")
    node.call("PUT", f"system/durable/quota/{uuid.UUID(tenant)}", {"maxStoredBytes": 500_000})
    eventually("a refusal", lambda: wire.produce(batch(put("b", "1"))).error_code or time.sleep(0.2))
    release(wire)
    eventually("room", lambda: wire.produce(batch(put("b", "1"))).error_code == 0 or time.sleep(0.2))


@pytest.mark.full
@pytest.mark.parametrize("seed", [1, 2])
def test_readers_build_the_table_whatever_meets_compaction(start_node, store, seed):
    """Writes, tombstones, DeleteRecords, deleted topics and kills. On PostgreSQL two brokers compact."""
    rng, settings = random.Random(seed), {"QUEEN_BODY_FILE_BYTES": str(1 << 20), "RETENTION_INTERVAL_MS": "100", **store}
    nodes = [start_node(**settings) for _ in range(2 if store else 1)]
    configs = {**EAGER, "cleanup.policy": "compact,delete", "delete.retention.ms": "0"}
    wire, model, start = create(nodes[0], configs), {}, 0
    for node in nodes:
        node.configure(kafkaConfigs=configs)
    create(nodes[0], topic="doomed")

    def new_record():
        return Record(rng.randbytes(rng.choice([5, 2000])) if rng.random() < 0.8 else None, b"%d" % rng.randrange(300))

    for turn in range(24):
        for _ in range(20):
            records = [new_record() for _ in range(rng.choice([1, 40]))]
            model |= dict(enumerate(records, wire.append(batch(*records))))
            wire.append(batch(*records), topic="doomed")
        age_rows(store, nodes[0]) if store and turn == 12 else time.sleep(rng.random())
        if turn % 8 == 3:
            start = rng.randrange(start, max(model) - 100)
            assert delete_below(wire, TOPIC, [(0, start)]) == {0: (0, start)}
            ok(wire.delete("doomed"))
            create(nodes[0], topic="doomed")
        if turn % 8 == 7:
            rng.choice(nodes).restart()
            wire = nodes[0].connect()
        kept = {offset: record for offset, record in model.items() if offset >= start}
        found = read(wire)
        assert found.items() <= kept.items() and table(found) == table(kept)
    live = {offset: record for offset, record in last_of_each_key(kept).items() if record.value is not None}
    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(lambda node: wait_for_records(node.connect(), live), nodes))
    assert fetch_over_http(nodes[-1]) == {offset: envelope_of(record) for offset, record in live.items()}
    assert not [line for node in nodes for line in node.log if "not compacted" in line]


@pytest.mark.full
def test_a_partition_that_another_broker_has_claimed_is_left_alone_until_the_claim_expires(start_node, database):
    store = {"DATABASE_URL": database}
    node = start_node(**store)
    wire = create(node, HELD)
    write(wire, put("a", "1"), put("a", "2"))
    # A claim that reaches further than 15 seconds does not count.
    claimed_s = time.monotonic()
    until_us = "(extract(epoch FROM now()) * 1000000)::int8 + 14000000"
    run_sql(node, store, f"UPDATE @partition SET compactor = 7, claimed_until_us = {until_us}")
    release(wire)
    wait_for_a_round(node)
    assert node.metric(REMOVED) == 0 or time.monotonic() - claimed_s > 14
    run_sql(node, store, "UPDATE @partition SET claimed_until_us = claimed_until_us - 14000000")
    wait_for_removal(node, 1)
    assert stored(node, store, "count(*)") == 2, "young rows are not merged"
