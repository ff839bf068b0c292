"""Kafka's copier, Streams, Flink and Connect handle each record once, while they and the brokers are killed.

The killing lasts for the share of each test. Every kind of kill happens at least once.
"""

import contextlib
import itertools
import json
import random
import re
import time
import urllib.request

import pytest
from budget import share_s
from confluent_kafka import Producer
from conftest import TIMEOUT_S, free_ports
from kafka_applications import Reader, read_all
from kafka_batches import batch
from kafka_clients import BUILT, JARS
from kafka_node import WIDTH, new_name

from perf.lib.apache_kafka import VERSION

pytestmark = [pytest.mark.full, pytest.mark.early, pytest.mark.short_lease(1, 2, 3)]

WORDS = [f"word-{number}" for number in range(10)]
KILL_INTERVAL_S = 10
COPIER_LOT = 20_000


def turns(at_least=1):
    """Yields the numbers from 0 until the time is over."""
    deadline = time.monotonic() + share_s()
    return itertools.takewhile(lambda turn: turn < at_least or time.monotonic() < deadline, itertools.count())


def passes(seconds):
    """A probe that turns true after this time."""
    deadline = time.monotonic() + seconds
    return lambda: time.monotonic() >= deadline


def test_the_copier_copies_each_record_once_while_a_node_is_killed_every_ten_seconds(
    brokers, application, record_property
):
    source, output, name, sent = brokers.create_topic(1), brokers.create_topic(1), new_name(), []

    def start_copier(transaction_size):
        application.start(
            "org.apache.kafka.tools.TransactionalMessageCopier", "--broker-list", brokers.address,
            "--input-topic", source, "--input-partition", 0, "--output-topic", output, "--consumer-group", name,
            "--transactional-id", name, "--transaction-size", transaction_size, "--enable-random-aborts",
        )

    def start_lot():
        """The copier ends when it has copied what was there at its start. A transaction has several batches."""
        lot = [f"{number:020}" for number in range(len(sent), len(sent) + COPIER_LOT)]
        wire = brokers.connect()
        for at in range(0, COPIER_LOT, 1000):
            wire.append(batch(*map(str.encode, lot[at:at + 1000])), topic=source)
        sent.extend(lot)
        start_copier(50)

    with Reader(brokers, output) as reader:

        def copy_until(is_due):
            before = reader.count()

            def has_copied():
                if application.has_finished():
                    start_lot()
                return reader.count() > before and is_due()

            application.wait_for("more copies", has_copied)

        start_lot()
        is_due, kills = passes(0), 0
        for _ in turns(at_least=len(brokers.nodes)):
            copy_until(is_due)
            is_due, kills = passes(KILL_INTERVAL_S), kills + 1
            brokers.kill_next()
        copy_until(passes(0))
        start_copier(1000)
        application.wait_for("the end of the copier", application.has_finished)
        application.wait_for("all copies", lambda: reader.count() >= len(sent))
        assert reader.values == read_all(brokers, output) == [sent]
    aborted = len(read_all(brokers, output, "read_uncommitted")[0]) - len(sent)
    assert aborted > 0
    record_property("copied", f"{len(sent)} records and {aborted} aborted ones, over {kills} kills")


class Flow:
    """Feeds an application while it waits for something, and follows the committed output. `feed` sends a record."""

    def __init__(self, application, reader, feed):
        self.sent = 0
        self._application, self._reader, self._feed = application, reader, feed

    def run_until(self, what, probe):
        def step():
            self._feed(self.sent)
            self.sent += 1
            self._reader.count()
            return probe()

        return self._application.wait_for(what, step)

    def run(self):
        """Runs until the output has caught up, and then for a random time. So a kill meets a transaction anywhere."""
        sent_before = self.sent
        self.run_until("new output", lambda: self._reader.count() > sent_before)
        self.run_until("the next kill", passes(random.uniform(0.5, 2)))

    def finish(self):
        """Runs once more, and returns the output when it is complete."""
        self.run()
        self._application.wait_for(f"all {self.sent} records", lambda: self._reader.count() >= self.sent)
        self._application.kill()
        return self._reader.values


def numbered_word(index):
    """The words in turn, each with the number of times that it has come."""
    number, which = divmod(index, len(WORDS))
    return WORDS[which], number + 1


@contextlib.contextmanager
def counting(brokers, application, source, output):
    """A flow of records "WORD NUMBER". In the end the output has to be "WORD NUMBER NUMBER" for each, in order."""
    producer = Producer({
        "bootstrap.servers": brokers.address, "enable.idempotence": True, "linger.ms": 50,
        "reconnect.backoff.max.ms": 500, "log_level": 0,
    })

    def feed(index):
        word, number = numbered_word(index)
        producer.produce(source, f"{word} {number}", word)
        producer.poll(0)

    with Reader(brokers, output) as reader:
        flow = Flow(application, reader, feed)
        yield flow
        partitions = flow.finish()
    assert read_all(brokers, output) == partitions
    # The sort is stable, and all records of a word are in one partition.
    lines = sorted(itertools.chain(*partitions), key=lambda line: line.split()[0])
    assert lines == [f"{word} {number} {number}" for word, number in sorted(map(numbered_word, range(flow.sent)))]


def test_streams_counts_right_while_brokers_and_the_application_are_killed_in_turns(
    brokers, application, tmp_path, record_property
):
    source, output, kills = brokers.create_topic(WIDTH), brokers.create_topic(WIDTH), 0

    def start():
        classes = f"{BUILT}/kafka-streams-{VERSION}.jar:{JARS}/*:{BUILT}/java"
        application.start("StreamsCount", brokers.address, source, output, tmp_path / "state", classes=classes)

    with counting(brokers, application, source, output) as flow:
        start()
        for _ in turns():
            for kill in brokers.kill_next, start:
                flow.run()
                kill()
                kills += 1
    record_property("counted", f"{flow.sent} words, over {kills} kills")


# With the first, the sink finds open transactions by trying one id after another. With the second, it lists them.
@pytest.mark.parametrize("naming", ["INCREMENTING", "POOLING"])
def test_flink_counts_right_over_restarts_from_checkpoints(brokers, application, tmp_path, naming, record_property):
    source, output, directory = brokers.create_topic(WIDTH), brokers.create_topic(WIDTH), tmp_path / "checkpoints"
    stall = directory / "stall"

    def checkpoints():
        """The complete ones, by number."""
        with contextlib.suppress(FileNotFoundError):
            return {int(file.parent.name.removeprefix("chk-")): file for file in directory.glob("*/chk-*/_metadata")}
        return {}

    def start(*checkpoint):
        classes = f"{BUILT}/flink:{BUILT}/flink/*"
        application.start("FlinkCount", brokers.address, source, output, naming, directory, *checkpoint, classes=classes)

    def resume():
        application.kill()
        stall.unlink(missing_ok=True)
        start(max(checkpoints().items())[1])

    with counting(brokers, application, source, output) as flow:
        start()
        flow.run()
        # The job dies between a checkpoint and its commit, and so does a broker.
        stall.touch()
        stalled = flow.run_until("a stall", lambda: re.search(r"stalled after checkpoint (\d+)\n", application.output()))
        flow.run_until("its checkpoint", lambda: int(stalled[1]) in checkpoints())
        application.kill()
        brokers.kill_next()
        assert read_all(brokers, output) != read_all(brokers, output, "read_uncommitted")
        resume()
        for _ in turns():
            for kill in brokers.kill_next, resume:
                flow.run()
                kill()
    record_property("counted", f"{flow.sent} words, over {max(checkpoints())} checkpoints")


class Connect:
    """One worker in distributed mode, with exactly-once sources."""

    def __init__(self, brokers, application, directory):
        self._application, self._file = application, directory / "worker.properties"
        self._url = f"http://127.0.0.1:{free_ports(1)[0]}"
        name = new_name()
        properties = {
            "bootstrap.servers": brokers.address, "group.id": name, "listeners": self._url,
            "exactly.once.source.support": "enabled", "offset.flush.interval.ms": 500,
            **{f"{kind}.storage.topic": f"{name}-{kind}" for kind in ("config", "offset", "status")},
            **{f"{kind}.converter": "org.apache.kafka.connect.storage.StringConverter" for kind in ("key", "value")},
            # These only shorten a start.
            "plugin.discovery": "service_load", "session.timeout.ms": 6000, "heartbeat.interval.ms": 1000,
        }
        self._file.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))

    def start(self):
        classes = f"{BUILT}/connect-file-{VERSION}.jar:{JARS}/*"
        self._application.start("org.apache.kafka.connect.cli.ConnectDistributed", self._file, classes=classes)
        self._application.wait_for("a healthy worker", self._is_healthy)

    def call(self, route, body=None):
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(f"{self._url}/{route}", data, {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=2 * TIMEOUT_S) as response:
            return json.load(response)

    def _is_healthy(self):
        with contextlib.suppress(OSError):
            return self.call("health")["status"] == "healthy"
        return False


def test_connect_keeps_its_connector_over_restarts_of_everything_and_runs_it_exactly_once(
    brokers, application, tmp_path, record_property
):
    output, path, connect = brokers.create_topic(1), tmp_path / "lines", Connect(brokers, application, tmp_path)
    config = {
        "name": "lines", "connector.class": "FileStreamSource", "file": str(path), "topic": output,
        # A transaction lasts for offset.flush.interval.ms, so one is open most of the time.
        "exactly.once.support": "required", "transaction.boundary": "interval",
    }
    with path.open("w", buffering=1) as file, Reader(brokers, output) as reader:
        flow = Flow(application, reader, lambda index: print(index, file=file))
        connect.start()
        connect.call("connectors", {"name": "lines", "config": config})
        for _ in turns():
            flow.run()
            application.kill()
            brokers.kill_all()
            connect.start()
            assert connect.call("connectors/lines/config") == config
        assert flow.finish() == read_all(brokers, output) == [list(map(str, range(flow.sent)))]
    aborted = len(read_all(brokers, output, "read_uncommitted")[0]) - flow.sent
    record_property("copied", f"{flow.sent} lines and {aborted} aborted ones")
