"""Ways to take PostgreSQL away for a while, and a producer that keeps sending through an outage."""

import contextlib
import functools
import subprocess
import threading
import urllib.parse
from pathlib import Path

from confluent_kafka import Producer
from conftest import TIMEOUT_S, assert_private, eventually
from kafka_node import WIDTH
from kafka_wire import TOPIC

from perf.lib.harness.postgres import SCRIPT, query


@contextlib.contextmanager
def outage(database):
    """Ends the connections to a database, and refuses new ones meanwhile."""
    server, _, name = database.rpartition("/")
    run = functools.partial(query, f"{server}/template1")
    run(f"ALTER DATABASE {name} ALLOW_CONNECTIONS false")
    run(f"SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE datname = '{name}'")
    yield
    run(f"ALTER DATABASE {name} ALLOW_CONNECTIONS true")


class Postgres:
    """Stops and starts the server of the fixture `own_server`."""

    def __init__(self, url):
        assert_private(url)
        self.url = url
        self._data = Path(self.run("SHOW data_directory"))

    def run(self, statement):
        return query(self.url, statement)

    @contextlib.contextmanager
    def stopped(self, mode="fast"):
        self._control("stop", "-m", mode)
        try:
            yield
        finally:
            self._start()

    @contextlib.contextmanager
    def away(self, node, mode="fast"):
        with self.stopped(mode):
            eventually("the broker to notice", lambda: not node.state()["bufferStats"]["dbHealthy"])
            yield
        eventually("the database", lambda: node.state()["bufferStats"]["dbHealthy"])

    def make_standby(self):
        """From its next start on."""
        (self._data / "standby.signal").touch()

    def promote(self):
        """Waits until it runs, and makes it a primary with a new timeline."""
        eventually("the promotion", lambda: query(self.url, "SELECT pg_promote()", may_fail=True))

    def _start(self):
        self._control("start", "-l", self._data / "../log", "-o", f"-p {urllib.parse.urlsplit(self.url).port}")

    def _control(self, *arguments):
        command = [SCRIPT, "exec", "pg_ctl", "-D", self._data, *arguments]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S)


class Load:
    """librdkafka sends numbers from `first` on, and notes what is acknowledged and what fails."""

    def __init__(self, node, first, is_idempotent):
        self.first, self.acknowledged, self.errors, self.stopping = first, [], [], threading.Event()
        self._config = {
            "bootstrap.servers": node.address, "enable.idempotence": is_idempotent, "batch.num.messages": 20,
            "retry.backoff.max.ms": 200, "error_cb": self._note_error,
        }

    def run(self):
        # It ends with this call. Otherwise it would go on dialling a port that a later test may get.
        producer, sent = Producer(self._config), 0
        while not self.stopping.is_set():
            if len(producer) < 1000:
                for number in range(self.first + sent, self.first + sent + 10):
                    producer.produce(TOPIC, str(number), partition=number % WIDTH, on_delivery=self._note)
                sent += 10
            self.stopping.wait(0.01)
            producer.poll(0)
        producer.flush(TIMEOUT_S)
        assert (self.errors, len(self.acknowledged)) == ([], sent)

    def wait_for_progress(self):
        goal = len(self.acknowledged) + 200
        eventually("more acknowledgements", lambda: self.errors or len(self.acknowledged) > goal)
        assert not self.errors

    def _note(self, error, record):
        if error:
            self.errors.append(error)
        else:
            self.acknowledged.append((record.partition(), record.offset(), record.value()))

    def _note_error(self, error):
        if error.fatal():
            self.errors.append(error)
