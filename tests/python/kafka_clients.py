"""Runs the published Kafka clients through the programs in tests/kafka, whose README.md describes the command line."""

import os
import subprocess
import sys

import pytest
from conftest import TIMEOUT_S
from kafka_wire import GROUP, TOPIC

from perf.lib import apache_kafka
from perf.lib.need import target_dir
from perf.lib.place import ROOT

SOURCE, BUILT = ROOT / "tests/kafka", target_dir() / "kafka"
JARS = BUILT / f"jars-{apache_kafka.VERSION}"
QUICK_START = "-XX:TieredStopAtLevel=1"


def java_client(jar):
    return ["java", QUICK_START, "-cp", f"{jar}:{JARS}/*:{BUILT}/java", "Client"]


ALWAYS_INSTALLED = {
    "kcat": [SOURCE / "kcat"],
    "confluent-kafka": [sys.executable, SOURCE / "python/with_confluent_kafka.py"],
    "kafka-python": [sys.executable, SOURCE / "python/with_kafka_python.py"],
    "aiokafka": [sys.executable, SOURCE / "python/with_aiokafka.py"],
}
PROGRAMS = {
    **ALWAYS_INSTALLED,
    "kafka-clients": java_client(JARS / f"kafka-clients-{apache_kafka.VERSION}.jar"),
    "kafka-clients-3.6": java_client(BUILT / "kafka-clients-3.6.2.jar"),
    "kafka-clients-2.1": java_client(BUILT / "kafka-clients-2.1.1.jar"),
    **{name: [BUILT / name] for name in ("franz-go", "kafka-go", "sarama", "sarama-1.45")},
    "rskafka": [BUILT / "rust/debug/rskafka-client"],
    "kafkajs": ["node", BUILT / "node/kafkajs.mjs"],
    "platformatic": ["node", BUILT / "node/platformatic.mjs"],
}

# Who runs a command that a client lacks.
SUBSTITUTES = {
    ("kcat", "create"): "confluent-kafka",
    ("rskafka", "consume"): "kcat",
    **{(name, "read"): "kcat" for name in ("kafkajs", "platformatic", "kafka-go", "sarama", "sarama-1.45")},
}


def with_clients(*names):
    """Runs a test with each of these clients, or with all, as its argument `name`."""
    return pytest.mark.parametrize("name", [
        name if name in ALWAYS_INSTALLED else pytest.param(name, marks=pytest.mark.full) for name in names or PROGRAMS
    ])


class ClientFailed(Exception):
    """A client exited with an error. The text is what it printed."""


class Client:
    """A client of a node. `options` are the variables of README.md, in lower case and without their prefix."""

    def __init__(self, name, node, **options):
        options = {"bootstrap": node.address, "ca": node.ca, "username": "orders-service", **options}
        self._name = name
        self._environment = os.environ | {f"KAFKA_{key.upper()}": value for key, value in options.items() if value}

    def create(self, partitions):
        self._run("create", partitions)

    def produce(self, records):
        """Sends pairs of key and value."""
        self._run("produce", text="".join(f"{key} {value}\n" for key, value in records))

    def read(self, partitions, count):
        """The pairs of key and value by partition. Checks their offsets and headers."""
        logs = {}
        for line in self._run("read", partitions, count).splitlines():
            partition, offset, key, value, *headers = line.split()
            log = logs.setdefault(int(partition), [])
            assert (int(offset), headers) == (len(log), ["origin=test"]), line
            log.append((key, value))
        return logs

    def consume(self, count):
        """The next values of GROUP, sorted. The client commits them and leaves."""
        return sorted(self._run("consume", GROUP, count).splitlines())

    def copy(self, topic, group, output, partitions, ends):
        """Copies the next record of the group in a transaction for each of `ends`, which are "commit" or "abort"."""
        self._run("copy", group, output, partitions, ",".join(ends), topic=topic)

    def _run(self, command, *arguments, text="", topic=TOPIC):
        program = PROGRAMS[SUBSTITUTES.get((self._name, command), self._name)]
        try:
            return subprocess.run(
                [*program, command, topic, *map(str, arguments)],
                env=self._environment, input=text.encode(), capture_output=True, check=True, timeout=2 * TIMEOUT_S,
            ).stdout.decode()
        except subprocess.CalledProcessError as error:
            raise ClientFailed((error.stderr + error.stdout[-2000:]).decode()) from None
        except subprocess.TimeoutExpired as error:
            pytest.fail(f"{self._name} did not finish `{command}`:\n{(error.stderr or b'').decode()}")
