"""A broker with a Kafka listener, and the fixtures of the Kafka tests."""

import contextlib
import json
import os
import sqlite3
import ssl
import subprocess
import urllib.request
import uuid

import pytest
from conftest import TIMEOUT_S, Broker, eventually, free_ports
from credentials import SECRET, certify, token
from deployment import Deployment
from kafka_facade import Facade, is_listening, peak_memory_mib
from kafka_wire import LATEST, TOPIC, Wire, ok

from perf.lib.apache_kafka import ApacheKafka
from perf.lib.harness.broker import address_settings, kafka_settings
from perf.lib.harness.children import free_port, frozen

# The number of partitions of the topic that the fixture `wire` creates.
WIDTH = 3
MEMORY_MAX_MIB = 224
SASL = {"QUEEN_KAFKA_SASL": "plain", "JWT_ENABLED": "true", "JWT_SECRET": SECRET, "QUEEN_TENANCY_HEADER": "true"}
OPERATOR = token(role="admin")
# A broker and a facade both read these.
SHARED_SETTINGS = ("LOG_LEVEL", "RUST_LOG", "QUEEN_LOG_JSON", "QUEEN_DATA_CPUS")


class Node(Broker):
    """A broker that keeps its Kafka address when it restarts. `ca` is the authority of its certificate, if any."""

    def __init__(self, data_dir, ca=None, program=None, flag_host=None, **settings):
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.ca = ca
        arguments = ["--kafka", f"{flag_host}:{self.port}"] if flag_host else []
        listener = {} if flag_host else kafka_settings(self.port)
        settings = {**listener, "QUEEN_KAFKA_GROUP_JOIN_DELAY_MS": "0", **settings}
        super().__init__(data_dir, settings=settings, program=program, arguments=arguments)

    def restart(self, program=None, **settings):
        """It begins with an empty log."""
        self.kill()
        self.earlier_log = [*self.earlier_log, *self.log]
        self.log.clear()
        super().restart(program, **settings)

    def connect(self, password=None):
        wire = Wire(self.port, self.ca and ssl.create_default_context(cafile=self.ca))
        if password:
            ok(wire.log_in(password))
        return wire

    def wait_for_connections(self, count):
        eventually(f"{count} Kafka connections", lambda: self.get("/status")["kafka"]["connections"] == count)

    def call(self, method, route, body=None):
        """Sends an HTTP request as an operator and returns the JSON of the response. Bytes are sent as they are."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {OPERATOR}"}
        request = urllib.request.Request(f"{self.url}/api/v1/{route}", data, headers, method=method)
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
            return json.loads(response.read() or "null")

    def configure(self, **options):
        self.call("POST", "configure", {"queue": TOPIC, "options": options})

    def push(self, *payloads, partition=0, queue=TOPIC):
        """Pushes over HTTP and returns the first offset."""
        items = [{"queue": queue, "partition": str(partition), "payload": payload} for payload in payloads]
        return self.call("POST", "push", {"items": items})[0]["offset"]

    def pop(self, query="autoAck=true", group="readers"):
        popped = self.call("GET", f"pop/queue/{TOPIC}?consumerGroup={group}&subscriptionMode=all&{query}")
        return popped["messages"] if popped else []

    def metric(self, name):
        """The sum of a metric's samples."""
        with urllib.request.urlopen(f"{self.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
            return sum(float(line.split()[-1]) for line in response if line.startswith(name.encode()))

    def pop_data(self, count):
        """Pops and acknowledges until it has `count` messages, and returns their data."""
        data = []
        while len(data) < count:
            messages = self.pop("autoAck=true&wait=true&timeout=3600000&batch=1000")
            assert messages, f"only {len(data)} of {count} messages arrived"
            data += [message["data"] for message in messages]
        return data

    def stored_bytes(self):
        """Stops the broker and returns the size of all segments in its embedded store."""
        self.stop()
        with contextlib.closing(sqlite3.connect(self.data_dir / "queen.db")) as database:
            return database.execute("SELECT sum(coalesce(bytes, length(data))) FROM segment").fetchone()[0]

    def peak_memory_mib(self):
        return peak_memory_mib(self.pid)


class HttpNode(Node):
    """A broker without a Kafka port. It keeps its HTTP port and its log when it restarts, as facades need it to."""

    def __init__(self, data_dir, program=None, **settings):
        Broker.__init__(self, data_dir, settings={"PORT": str(free_port()), **settings}, program=program)

    restart = Broker.restart


class FacadeNode(Node):
    """A `broker` and a `facade` in front of it, which stop, freeze and restart together, and share one log."""

    def __init__(self, data_dir, ca=None, program=None, **settings):
        own = {name: settings.pop(name) for name in list(settings) if name.startswith(("QUEEN_KAFKA_", "QUEEN_TOKEN"))}
        shared = {name: settings[name] for name in SHARED_SETTINGS if name in settings}
        self.broker = HttpNode(data_dir, program, **settings)
        self.url, self.output, self.ca, self.data_dir = self.broker.url, self.broker.output, ca, data_dir
        try:
            self.facade = Facade(self.url, ca, output=self.output, **own, **shared)
        except BaseException:
            self.broker.kill()
            raise
        self.port, self.address, self.settings = self.facade.port, self.facade.address, self.facade.settings

    def restart(self):
        self.facade.kill()
        self.broker.restart()
        self.facade.restart()

    def stop(self):
        statuses = self.facade.stop(), self.broker.stop()
        return statuses[0] or statuses[1]

    def kill(self):
        self.facade.kill()
        self.broker.kill()

    @contextlib.contextmanager
    def frozen(self):
        with self.facade.frozen(), self.broker.frozen():
            yield

    def peak_memory_mib(self):
        return self.facade.peak_memory_mib()


class ChildNode(HttpNode):
    """A broker that runs the facade as its child. With `QUEEN_URL=""` the broker tells the child where it listens.

    With `wait=False` the child may not listen yet.
    """

    def __init__(self, data_dir, ca=None, program=None, wait=True, **settings):
        self.port, http_port = free_ports(2)
        self.address, self.ca, self._waits = f"127.0.0.1:{self.port}", ca, wait
        assert "PORT" not in settings or "QUEEN_URL" in settings, "the child has to reach this broker"
        defaults = {
            "QUEEN_KAFKA_EMBEDDED": "true", "QUEEN_KAFKA_GROUP_JOIN_DELAY_MS": "0", **address_settings(self.port),
            "PORT": str(http_port), "QUEEN_URL": f"http://127.0.0.1:{http_port}",
        }
        super().__init__(data_dir, program, **defaults | settings)

    def child_pid(self):
        return eventually("a child", lambda: self.get("/status")["kafka"].get("pid"))

    def kill(self):
        was_running = self.is_running()
        super().kill()
        if was_running:
            eventually("the child to end with its broker", lambda: not is_listening(self.port))

    @contextlib.contextmanager
    def frozen(self):
        with frozen(self.child_pid()), super().frozen():
            yield

    def peak_memory_mib(self):
        return peak_memory_mib(self.child_pid())

    def wait_until_serving(self):
        super().wait_until_serving()
        self.wait_until_ready(lambda: not self._waits or is_listening(self.port))


NODES = {"shards": Node, "facade": FacadeNode, "child": ChildNode, "http": HttpNode}


@pytest.fixture(scope="module")
def mode():
    """How `start_node` serves Kafka by default. kafka_modes.py varies it."""
    return "shards"


@pytest.fixture
def start_node(tmp_path, mode):
    """Starts nodes that are killed after the test. A panic in one of them fails the test."""
    with Deployment(Node, tmp_path) as deployment:
        yield lambda mode=mode, **options: deployment.start(kind=NODES[mode], **options)


@pytest.fixture
def boot_error(tmp_path):
    """Starts a broker whose boot has to fail, and returns its log."""

    def boot(**settings):
        environment = {"PORT": "0", "QUEEN_DATA_DIR": tmp_path, **kafka_settings(free_port()), **settings}
        ended = subprocess.run(
            os.environ["QUEEN_BIN"], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S
        )
        assert ended.returncode > 0 and "panicked" not in ended.stderr
        return ended.stderr

    return boot


@pytest.fixture
def node(start_node):
    return start_node()


@pytest.fixture
def wire(node):
    """A connection to `node`, on which TOPIC exists with WIDTH partitions."""
    wire = node.connect()
    ok(wire.create(width=WIDTH))
    return wire


@pytest.fixture
def secure_node(start_node, tmp_path):
    """A node with TLS, SASL and tenants."""
    certify(tmp_path)
    tls = {"QUEEN_KAFKA_TLS_CERT": tmp_path / "broker.pem", "QUEEN_KAFKA_TLS_KEY": tmp_path / "key.pem"}
    return start_node(ca=tmp_path / "ca.pem", **tls, **SASL)


@pytest.fixture(params=["sqlite", "postgres"])
def store(request):
    """The settings for each of the two databases."""
    return {"DATABASE_URL": request.getfixturevalue("database")} if request.param == "postgres" else {}


class Oracle(ApacheKafka):
    """Apache Kafka, which a test connects to as to a node."""

    def __init__(self, properties=None, **options):
        # The tests' records are older than its retention, so its clean-up must not start.
        super().__init__({"log.initial.task.delay.ms": 3_600_000, **(properties or {})}, **options)

    def _format_storage(self, properties):
        # It only shows this config if it is set.
        return super()._format_storage({"advertised.listeners": f"CLIENT://{self.address}", **properties})

    def connect(self):
        return Wire(self.port)


@pytest.fixture(scope="module")
def apache_kafka():
    """Apache Kafka, which the tests of a module share. So each of them needs names of its own."""
    with Oracle() as oracle:
        yield oracle


@pytest.fixture(params=["node", pytest.param("apache_kafka", marks=pytest.mark.full)])
def either_broker(request, mode):
    return request.getfixturevalue(request.param)


def new_name():
    return uuid.uuid4().hex


def wait_for_width(wire, topic, width):
    """Apache Kafka answers a change of a topic before the partitions have their leaders."""
    for index in range(width):
        eventually("a leader", lambda: wire.offset(LATEST, index, topic=topic).error_code == 0)
    assert wire.width(topic) == width


def create_ready(wire, width):
    """Creates a topic that takes records at once, and returns its name."""
    name = new_name()
    ok(wire.create(name, width))
    wait_for_width(wire, name, width)
    return name
