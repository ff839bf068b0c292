"""Members of consumer groups that keep running while a test acts: confluent-kafka, each in a thread."""

import contextlib
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka
import pytest
from conftest import eventually
from kafka_batches import batch
from kafka_wire import GROUP, TOPIC

SESSION_S, HEARTBEAT_S, COMMIT_INTERVAL_S = 6, 0.3, 0.3
QUICK_RECONNECT = {"reconnect.backoff.max.ms": 200, "topic.metadata.refresh.interval.ms": 2000}
MEMBER_CONFIG = {
    "auto.offset.reset": "earliest",
    "session.timeout.ms": SESSION_S * 1000,
    "heartbeat.interval.ms": int(HEARTBEAT_S * 1000),
}
JOINED = re.compile(r"JoinGroup response: GenerationId (\d+), Protocol \S+, LeaderId ([^\s,]+)")


class Consumer:
    """Reads numbers from TOPIC and commits them. `config` has librdkafka's names, with underscores for dots."""

    def __init__(self, *nodes, **config):
        self.numbers, self.partitions, self.revoked = [], set(), set()
        # A generation is its number and its leader, because each new coordinator counts from 1.
        self.generation, self.assignments = None, {}
        self.stopping = threading.Event()
        self._client = confluent_kafka.Consumer({
            "bootstrap.servers": addresses(nodes), "group.id": GROUP, "enable.auto.commit": False,
            "debug": "cgrp", "logger": self, **QUICK_RECONNECT, **MEMBER_CONFIG,
            **{name if callable(value) else name.replace("_", "."): value for name, value in config.items()},
        })
        self._running = ThreadPoolExecutor(1).submit(self._run)

    def stop(self):
        self.stopping.set()
        self._running.result()

    def log(self, _level, template, *arguments):
        """Receives the client's log, which alone names the leader."""
        if joined := JOINED.search(template % arguments):
            self.generation = joined.groups()

    def _run(self):
        with contextlib.closing(self._client):
            self._client.subscribe([TOPIC], on_assign=self._assign, on_revoke=self._revoke)
            while not self.stopping.is_set():
                self._read_until(time.monotonic() + COMMIT_INTERVAL_S)
                self._commit()

    def _read_until(self, deadline):
        while time.monotonic() < deadline:
            record = self._client.poll(0.1)
            if record is None:
                continue
            if record.error():
                print(record.error())
            else:
                self.numbers.append(int(record.value()))

    def _commit(self):
        # A commit fails if nothing is new, and during a rebalance or a failover.
        with contextlib.suppress(confluent_kafka.KafkaException):
            self._client.commit(asynchronous=False)

    def _assign(self, _client, added):
        self.partitions = self.partitions | {one.partition for one in added}
        self.assignments[self.generation] = self.partitions

    def _revoke(self, _client, removed):
        self._commit()
        partitions = {one.partition for one in removed}
        self.partitions, self.revoked = self.partitions - partitions, self.revoked | partitions


def addresses(nodes):
    return ",".join(node.address for node in nodes)


def wait_for_shares(consumers, width):
    """Waits until each consumer has a partition, and each partition one consumer."""

    def are_shared():
        shares = [consumer.partitions for consumer in consumers]
        return all(shares) and sorted(partition for share in shares for partition in share) == list(range(width))

    eventually("an owner for each partition", are_shared)


def append_numbers(wire):
    """Adds one record to each partition. The numbers in the topic count from 0."""
    ends = wire.ends()
    for partition, end in ends.items():
        wire.append(batch(b"%d" % (end * len(ends) + partition)), partition)


def check_progress(group, consumers):
    """Adds records and waits for their commit. The consumers must then have read the whole topic exactly once."""
    append_numbers(group.wire)
    ends = group.wire.ends()
    eventually("commits up to the end", lambda: group.offsets() == ends)
    assert sorted(number for consumer in consumers for number in consumer.numbers) == list(range(sum(ends.values())))


@pytest.fixture
def start_consumer(start_node):
    """Starts consumers that stop after the test, before the nodes do."""
    consumers = []

    def start(*nodes, **config):
        consumers.append(Consumer(*nodes, **config))
        return consumers[-1]

    yield start
    for consumer in consumers:
        consumer.stopping.set()
    for consumer in consumers:
        consumer.stop()
