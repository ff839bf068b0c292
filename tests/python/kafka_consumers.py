"""Members of consumer groups that keep running while a test acts.

Each is a process, so that it can be killed after the test. librdkafka may abort or hang if it is closed during a rebalance.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_wire import GROUP, TOPIC

# The short session is for members that are meant to expire, or may.
SESSION_S, SHORT_SESSION_S, HEARTBEAT_S = 45, 6, 0.3
QUICK_RECONNECT = {"reconnect.backoff.max.ms": 200, "topic.metadata.refresh.interval.ms": 2000}
MEMBER_CONFIG = {
    "auto.offset.reset": "earliest",
    "session.timeout.ms": SESSION_S * 1000,
    "heartbeat.interval.ms": int(HEARTBEAT_S * 1000),
}


class History:
    """What a consumer has done."""

    def __init__(self):
        self.numbers, self.partitions, self.revoked = [], set(), set()
        # A generation is its number and its leader, because each new coordinator counts from 1.
        self.generation, self.assignments = None, {}
        self.commit_errors = set()

    def add(self, kind, value):
        if kind == "read":
            self.numbers += value
        elif kind == "commit_error":
            self.commit_errors.add(value)
        elif kind == "joined":
            self.generation = tuple(value)
        elif kind == "assigned":
            self.partitions = self.assignments[self.generation] = self.partitions.union(value)
        else:
            self.partitions, self.revoked = self.partitions.difference(value), self.revoked.union(value)


class Consumer:
    """Runs kafka_member.py on TOPIC. `config` has librdkafka's names, with underscores for dots."""

    def __init__(self, events_path, *nodes, **config):
        config = {
            "bootstrap.servers": addresses(nodes), "group.id": GROUP, **QUICK_RECONNECT, **MEMBER_CONFIG,
            **{name.replace("_", "."): value for name, value in config.items()},
        }
        command = [sys.executable, Path(__file__).with_name("kafka_member.py"), TOPIC, json.dumps(config)]
        with events_path.open("w") as output:
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output)
        self._events, self._partial_line, self._history = events_path.open(), "", History()

    @property
    def history(self):
        """Includes every record that the consumer has committed by now."""
        assert not self._process.poll(), "the consumer has crashed"
        *lines, self._partial_line = (self._partial_line + self._events.read()).split("\n")
        for line in lines:
            self._history.add(*json.loads(line))
        return self._history

    def stop(self):
        self._process.stdin.close()
        assert self._process.wait(TIMEOUT_S) == 0

    def kill(self):
        with self._process, self._events:
            self._process.kill()


def addresses(nodes):
    return ",".join(node.address for node in nodes)


def wait_for_shares(consumers, width):
    """Waits until each consumer has a partition, and each partition one consumer."""

    def are_shared():
        shares = [consumer.history.partitions for consumer in consumers]
        return all(shares) and sorted(partition for share in shares for partition in share) == list(range(width))

    eventually("an owner for each partition", are_shared)


def append_numbers(wire):
    """Adds one record to each partition. The numbers in the topic count from 0."""
    ends = wire.ends()
    for partition, end in ends.items():
        wire.append(batch(b"%d" % (end * len(ends) + partition)), partition)


def check_progress(group, consumers, may_repeat=False):
    """Adds records and waits for their commit. The consumers must then have read the whole topic exactly once.

    `may_repeat` forgives repeats up to now. A coordinator with a short lease may lose it between a read and its commit.
    """
    append_numbers(group.wire)
    ends = group.wire.ends()
    eventually("commits up to the end", lambda: group.offsets() == ends)
    if may_repeat:
        seen = set()
        for history in (consumer.history for consumer in consumers):
            history.numbers = list(set(history.numbers) - seen)
            seen.update(history.numbers)
    numbers = [number for consumer in consumers for number in consumer.history.numbers]
    assert sorted(numbers) == list(range(sum(ends.values())))


@pytest.fixture
def start_consumer(start_node, tmp_path):
    """Starts consumers that are killed after the test, before the nodes are."""
    consumers = []

    def start(*nodes, **config):
        consumers.append(Consumer(tmp_path / f"consumer-{len(consumers)}", *nodes, **config))
        return consumers[-1]

    yield start
    for consumer in consumers:
        consumer.kill()
