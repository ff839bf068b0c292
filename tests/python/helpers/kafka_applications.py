"""What the tests of exactly-once applications share: brokers to kill, a JVM to restart, and a reader of the output."""

import itertools
import time

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from kafka_clients import JARS, QUICK_START
from kafka_cluster import wait_for_coordinator, without
from kafka_node import create_ready

from perf.lib.harness.children import Child

SMALL_JVM = [QUICK_START, "-XX:+UseSerialGC", "-Xmx384m"]
# A JVM may take most of a minute to start on a busy machine, and then has to wait for its predecessor's timeouts.
WAIT_MAX_S = 180


class Brokers:
    """One broker or a cluster. `nodes` holds them by id."""

    ca = None

    def __init__(self, nodes):
        self.nodes = nodes
        self.first = next(iter(nodes.values()))
        self.address = ",".join(node.address for node in nodes.values())
        self._turns = itertools.cycle(nodes)

    def connect(self):
        return self.first.connect()

    def create_topic(self, width):
        """Returns the name of a new topic."""
        return create_ready(self.connect(), width)

    def kill_next(self):
        """Kills the node whose turn it is, and restarts it once the others have taken over."""
        node_id = next(self._turns)
        self._kill(self.nodes[node_id])
        if others := without(self.nodes, node_id):
            wait_for_coordinator(others)
        self.nodes[node_id].restart()

    def kill_all(self):
        """Kills all nodes, and then restarts them."""
        for node in self.nodes.values():
            self._kill(node)
        for node in self.nodes.values():
            node.restart()

    @staticmethod
    def _kill(node):
        node.kill()
        assert not [line for line in node.log if "panicked" in line]


@pytest.fixture(params=["sqlite", "cluster"])
def brokers(request, mode):
    """A node on SQLite, or three on PostgreSQL. A test that kills none may also ask for "apache"."""
    if request.param == "cluster":
        return Brokers(request.getfixturevalue("cluster"))
    return Brokers({0: request.getfixturevalue("node" if request.param == "sqlite" else "group_oracle")})


with_oracle = pytest.mark.parametrize("brokers", ["sqlite", "cluster", "apache"], indirect=True)


class Application:
    """A JVM that a test starts, kills and starts again."""

    def __init__(self):
        self._child = None

    def start(self, main_class, *arguments, classes=f"{JARS}/*"):
        """Starts the JVM, after killing the last one."""
        self.kill()
        self._child = Child(main_class, ["java", *SMALL_JVM, "-cp", classes, main_class, *arguments])

    def kill(self):
        if self._child:
            # pytest shows this if the test fails.
            print(self.output())
            self._child.kill()
            self._child = None

    def output(self):
        return self._child.output_text()

    def has_finished(self):
        """Whether it has exited. An exit with an error fails the test."""
        status = self._child.process.poll()
        assert not status, f"{self._child.name} exited with {status}:\n{self.output()[-4000:]}"
        return status == 0

    def wait_for(self, what, probe):
        """Calls `probe` until it returns a true value, and returns that. Fails as soon as the JVM does."""
        deadline = time.monotonic() + WAIT_MAX_S
        while not (found := probe()):
            self.has_finished()
            assert time.monotonic() < deadline, f"timed out after {WAIT_MAX_S} s waiting for {what}"
            time.sleep(0.02)
        return found


@pytest.fixture
def application():
    application = Application()
    yield application
    application.kill()


class Reader:
    """librdkafka, reading a topic from its beginning. `values` has a list for each partition."""

    def __init__(self, brokers, topic, isolation="read_committed"):
        self.values = [[] for _ in range(brokers.connect().width(topic))]
        self._at_end = set()
        self._consumer = Consumer({
            "bootstrap.servers": brokers.address, "group.id": "unused", "enable.auto.commit": False,
            "isolation.level": isolation, "enable.partition.eof": True, "auto.offset.reset": "error",
            "fetch.wait.max.ms": 100, "reconnect.backoff.max.ms": 500, "log_level": 0,
        })
        self._consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(len(self.values))])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._consumer.close()

    def count(self, timeout_s=0):
        """Takes what has arrived, and returns the number of all records so far."""
        while (record := self._consumer.poll(timeout_s)) is not None:
            if not record.error():
                self.values[record.partition()].append(record.value().decode())
            else:
                assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
                self._at_end.add(record.partition())
        return sum(map(len, self.values))

    def read_to_end(self):
        deadline = time.monotonic() + WAIT_MAX_S
        while len(self._at_end) < len(self.values):
            assert time.monotonic() < deadline, f"only the partitions {self._at_end} came to an end"
            self.count(timeout_s=0.02)
        return self.values


def read_all(brokers, topic, isolation="read_committed"):
    """The values that a new consumer gets now, in a list for each partition."""
    with Reader(brokers, topic, isolation) as reader:
        return reader.read_to_end()
