"""A seeded mix of writes, tombstones, aborts and kills on a topic that is compacted all the while.

A reader from offset 0 builds the table of the model, over Kafka and over HTTP, and finds each record at the offset that its
writer was told. `QUEEN_HOLES_SEED` runs one seed.
"""

import base64
import os
import random
import time

import pytest
from conftest import eventually
from kafka_batches import GZIP, Record, batch
from kafka_compaction import EAGER, age_rows, envelope_of, read, stored
from kafka_node import new_name
from kafka_transactions import Brokers, Producer
from kafka_wire import LATEST, TOPIC, ok

KEYS = 30
SEEDS = [int(os.environ["QUEEN_HOLES_SEED"])] if "QUEEN_HOLES_SEED" in os.environ else [1, 2]


def table(pairs):
    last = dict(pair for _, pair in sorted(pairs.items()))
    return {key: value for key, value in last.items() if value is not None}


def pair_in(envelope):
    return tuple(envelope[name] and base64.b64decode(envelope[name]) for name in "kv")


def consume(node):
    return {offset: (record.key, record.value) for offset, record in read(node.connect()).items()}


def fetch(node):
    found, offset = {}, 0
    while True:
        entries = [{"queue": TOPIC, "partition": "0", "offset": offset, "maxBytes": 2000}]
        records = node.call("POST", "fetch", {"entries": entries})["entries"][0]["records"]
        if not records:
            return found
        found |= {record["offset"]: pair_in(record["payload"]) for record in records}
        offset = records[-1]["offset"] + 1


def pop(node):
    found, group = {}, new_name()
    while messages := node.pop("batch=20", group):
        found |= {message["offset"]: pair_in(message["data"]) for message in messages}
        fields = "transactionId", "partitionId", "leaseId"
        acks = [{name: message[name] for name in fields} | {"status": "completed"} for message in messages]
        results = node.call("POST", "ack/batch", {"consumerGroup": group, "acknowledgments": acks})
        assert all(result["success"] for result in results), results
    return found


def mergeable_rows(node, store):
    """The rows before the newest snapshot of the producers. Appends depend on the others, so those stay as they are."""
    is_snapshot = "substr(tail, 2, 1) <> decode('00', 'hex')" if store else "substr(tail, 2, 1) IS NOT x'00'"
    snapshot_base = stored(node, store, f"max(base) FILTER (WHERE {is_snapshot})")
    return stored(node, store, f"count(*) FILTER (WHERE base < {snapshot_base})")


class World:
    """Brokers on one database. `model` has the key and the value of each committed record, by offset."""

    def __init__(self, start_node, store, seed):
        self.rng, self.store, self.model = random.Random(seed), store, {}
        self.nodes = [start_node(**store) for _ in range(2 if store else 1)]
        ok(self.nodes[0].connect().create(TOPIC, 1, EAGER | {"delete.retention.ms": "3000"}))
        self.nodes[0].configure(dedupWindowSeconds=0)
        self.produce(self.nodes[0])

    def records(self):
        values = (self.rng.randbytes(20) if self.rng.random() < 0.8 else None for _ in range(self.rng.randint(1, 12)))
        return [Record(value, b"key-%d" % self.rng.randrange(KEYS)) for value in values]

    def note(self, base, records):
        self.model |= {base + at: (record.key, record.value) for at, record in enumerate(records)}

    def produce(self, node):
        records = self.records()
        self.note(node.connect().append(batch(*records, attributes=self.rng.choice([0, GZIP]))), records)

    def push(self, node):
        records = self.records()
        self.note(node.push(*map(envelope_of, records)), records)

    def transact(self, node):
        """Another write, and perhaps a kill, comes in the middle."""
        brokers = Brokers([node], TOPIC)
        producer, records, commits = Producer(brokers).start(), self.records(), self.rng.random() < 0.5
        base = producer.send(*records)
        self.rng.choice([self.produce, self.push, self.push, self.kill])(node)
        brokers.reconnect()
        producer.finish(commits)
        if commits:
            self.note(base, records)

    def kill(self, node):
        if self.store and self.rng.random() < 0.5:
            for each in self.nodes:
                each.kill()
            age_rows(self.store, node)
            for each in self.nodes:
                each.restart()
        else:
            node.restart()

    def wait(self, _node):
        """Lets compaction catch up, and caches grow old."""
        time.sleep(self.rng.random())

    def check(self, node, way=None):
        """Returns what a reader has found. One that is slower than tombstones last may have missed some."""
        end = max(ok(each.connect().offset(LATEST)).offset for each in self.nodes)
        eventually("the broker to know the end", lambda: ok(node.connect().offset(LATEST)).offset >= end)
        started = time.monotonic()
        found = (way or self.rng.choice([consume, fetch, pop]))(node)
        assert found.items() <= self.model.items()
        assert table(found) == table(self.model) or time.monotonic() - started > 3
        return found

    def run(self, steps):
        actions = {self.produce: 8, self.push: 6, self.transact: 3, self.kill: 1, self.wait: 2, self.check: 5}
        for action in self.rng.choices(list(actions), actions.values(), k=steps):
            action(self.rng.choice(self.nodes))


def test_readers_build_the_table_of_the_model_while_a_topic_is_compacted(start_node):
    world = World(start_node, {}, SEEDS[0])
    world.run(steps=40)
    for way in consume, fetch, pop:
        eventually("a hole", lambda way=way: len(world.check(world.nodes[0], way)) < len(world.model) or time.sleep(0.1))


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_after_any_mix_only_the_live_records_are_left_at_their_offsets(start_node, store, seed):
    world = World(start_node, store, seed)
    world.run(steps=250)
    last = {key: offset for offset, (key, _) in sorted(world.model.items())}
    live = {offset: world.model[offset] for key, offset in last.items() if key in table(world.model)}
    for node in world.nodes:
        for way in consume, fetch, pop:
            eventually("only live records", lambda node=node, way=way: world.check(node, way) == live or time.sleep(0.2))
    assert mergeable_rows(world.nodes[0], store) < 100
    assert world.nodes[0].call("GET", f"dlq?queue={TOPIC}")["messages"] == []
    assert not [line for node in world.nodes for line in node.log if " lost " in line]
