"""What was acknowledged is there once: after kills, with two brokers, without the database, beside an older broker."""

import contextlib
import os
import threading
import urllib.error
from concurrent.futures import ThreadPoolExecutor

import pytest
from budget import ByShare
from confluent_kafka import Producer
from conftest import TIMEOUT_S, eventually
from kafka_batches import GZIP, batch, envelope, values
from kafka_node import WIDTH
from kafka_wire import TOPIC, Code, fetched, ok, produce_request
from outages import outage


def test_c6_a_batch_whose_answer_was_lost_is_recognised_after_a_restart(store, start_node):
    node = start_node(**store)
    reader, dying = node.connect(), node.connect()
    ok(reader.create())
    reader.append(batch(b"before"))
    repeated = batch(b"a", b"b", producer=dying.new_producer(), sequence=0)
    dying.send(produce_request({0: repeated}))
    eventually("the batch", lambda: len(reader.values()) == 3)
    dying.socket.close()
    node.push(envelope(b"after"))
    node.restart()
    wire = node.connect()
    assert wire.append(repeated) == 1
    assert wire.values() == [b"before", b"a", b"b", b"after"]


def test_c8_a_producer_that_changes_brokers_after_every_batch_leaves_no_gap_and_no_repeat(database, start_node):
    one, other = (start_node(DATABASE_URL=database).connect() for _ in range(2))
    ok(one.create())
    producer, sent = one.new_producer(), [b"%d" % number for number in range(100)]
    for sequence, value in enumerate(sent):
        records = batch(value, producer=producer, sequence=sequence)
        assert one.append(records) == sequence
        if sequence % 3 == 0:
            assert other.append(records) == sequence
        one, other = other, one
    eventually("the whole log at both brokers", lambda: one.values() == other.values() == sent)


def test_a_fetch_finds_what_another_broker_has_written(database, start_node):
    writer, reader = (start_node(DATABASE_URL=database).connect() for _ in range(2))
    ok(writer.create())
    reader.start_waiting({0: 0})
    writer.append(batch(b"a"))
    assert values(fetched(reader.receive_soon())[0].records) == [b"a"]
    writer.append(batch(b"b"))
    assert reader.fetch(2).error_code == 0, "an offset that another broker has reached is not out of range"


class Load:
    """An idempotent producer that sends numbered records to all partitions, and notes what is acknowledged."""

    def __init__(self, node, codec):
        self.codec, self.acknowledged, self.stopping = codec, [], threading.Event()
        self._producer = Producer({
            "bootstrap.servers": node.address, "enable.idempotence": True, "compression.type": codec,
            "batch.num.messages": 20, "linger.ms": 1, "reconnect.backoff.max.ms": 100, "retry.backoff.max.ms": 100,
        })

    def run(self):
        sent = 0
        while not self.stopping.is_set():
            if len(self._producer) < 300:
                self._producer.produce(TOPIC, f"{self.codec} {sent:09}", partition=sent % WIDTH, on_delivery=self._note)
                sent += 1
            else:
                self._producer.poll(0.1)
        self._producer.flush(TIMEOUT_S)
        assert len(self.acknowledged) == sent

    def wait_for_progress(self):
        goal = len(self.acknowledged) + 1000
        eventually("more acknowledgements", lambda: len(self.acknowledged) > goal)

    def _note(self, error, record):
        assert error is None
        self.acknowledged.append((record.partition(), record.offset(), record.value()))


@pytest.mark.parametrize("kills", [3, pytest.param(ByShare(0.5, 6), marks=pytest.mark.full)])
def test_after_kills_under_load_each_record_is_there_once_in_order_at_its_offset(store, start_node, kills):
    node = start_node(**store)
    ok(node.connect().create(width=WIDTH))
    loads = [Load(node, codec) for codec in ("none", "gzip")]
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as at_end:
        for load in loads:
            at_end.callback(pool.submit(load.run).result)
            at_end.callback(load.stopping.set)
        for _ in range(kills):
            for load in loads:
                load.wait_for_progress()
            node.restart()
    wire = node.connect()
    stored = [(partition, *record) for partition in range(WIDTH) for record in enumerate(wire.values(partition))]
    assert stored == sorted(record for load in loads for record in load.acknowledged)
    for load in loads:
        in_log_order = [(partition, value) for partition, _, value in sorted(load.acknowledged)]
        assert in_log_order == sorted(in_log_order)


def test_without_its_database_a_broker_answers_with_codes_that_clients_retry(database, start_node):
    node = start_node(DATABASE_URL=database)
    first, second = (batch(b"%d" % sequence, producer=7, sequence=sequence) for sequence in range(2))
    ok(node.connect().create())
    node.connect().append(first)
    # After the restart the broker knows the topic, but has none of its records in memory.
    node.restart()
    wire = node.connect()
    ok(wire.describe())
    with outage(database), ThreadPoolExecutor() as pool:
        fetch = pool.submit(node.connect().fetch)
        look_up = pool.submit(node.connect().offset, 0)
        creation = pool.submit(node.connect().describe, "new", create=True)
        assert wire.produce(second).error_code in (Code.NOT_ENOUGH_REPLICAS, Code.NOT_ENOUGH_REPLICAS_AFTER_APPEND)
        assert fetch.result().error_code == Code.NOT_LEADER_OR_FOLLOWER
        assert look_up.result().error_code in (Code.NOT_LEADER_OR_FOLLOWER, Code.LEADER_NOT_AVAILABLE)
        assert creation.result().error_code == Code.LEADER_NOT_AVAILABLE
    eventually("an accepted batch", lambda: wire.produce(second).error_code == 0)
    assert wire.values() == [b"0", b"1"]


@pytest.mark.full
def test_an_older_broker_passes_no_batch_and_reads_everything_once_after_its_upgrade(database, start_node):
    older = start_node(program=os.environ["QUEEN_OLDER_BIN"], DATABASE_URL=database)
    older.push("first")
    newer = start_node(DATABASE_URL=database)
    newer.push("second")
    assert older.pop_data(2) == ["first", "second"]

    wire = newer.connect()
    newer.push("before")
    wire.append(batch(b"a", b"b", producer=7, sequence=0))
    older.push("between")
    wire.append(batch(b"c", attributes=GZIP, producer=7, sequence=2))
    newer.push("after")
    popped = []
    for size in 1, 1, 100:
        with contextlib.suppress(urllib.error.HTTPError):
            popped += [message["data"] for message in older.pop(f"autoAck=true&wait=true&timeout=2000&batch={size}")]
    assert popped in ([], ["before"])

    assert older.stop() == 0
    older.restart()
    expected = ["before", envelope(b"a"), envelope(b"b"), "between", envelope(b"c"), "after"]
    assert popped + older.pop_data(len(expected) - len(popped)) == expected
    assert older.pop() == newer.pop() == []
