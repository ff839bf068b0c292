"""The two brokers of the run, and connections to them."""

import contextlib
import itertools
import select
import time

from conftest import TIMEOUT_S, free_ports
from credentials import token
from kafka_node import Oracle
from kafka_wire import TOPIC_RESOURCE, Code, Wire, frame

from .codec import api_names, decode, encode

# The width of a topic for which none is given.
DEFAULT_WIDTH = 2
# Without any join delay, our first generation would also wait for those who have only fetched a member id.
JOIN_DELAY_MS = 1
SETTINGS = {"QUEEN_KAFKA_DEFAULT_PARTITIONS": str(DEFAULT_WIDTH), "QUEEN_KAFKA_GROUP_JOIN_DELAY_MS": str(JOIN_DELAY_MS)}
PASSWORD = token(role="admin")

# The APIs whose changes Apache Kafka's controller acknowledges before its broker knows of them.
CONTROLLER_APIS = ("CreateTopics", "DeleteTopics", "CreatePartitions", "AlterConfigs", "IncrementalAlterConfigs")


def wait_until(what, condition):
    """Asks more often than `eventually`, because a run waits thousands of times."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"gave up waiting for {what}"
        time.sleep(0.001)


class Connection:
    """Opens again after the broker has closed it."""

    def __init__(self, port):
        self._port, self._wire = port, None

    def send(self, api, version, fields):
        self._wire = self._wire or Wire(self._port)
        with contextlib.suppress(ConnectionError):
            self._wire.socket.sendall(frame(encode(api, version, fields)))

    def has_answer(self, within_s=0):
        return bool(select.select([self._wire.socket], [], [], within_s)[0])

    def receive(self, api, version):
        """None if the broker closes the connection instead."""
        try:
            return decode(api, version, self._wire.receive_frame())
        except ConnectionError:
            self.close()
            return None

    def ask(self, api, version, **fields):
        self.send(api, version, fields)
        return self.receive(api, version)

    def close(self):
        if self._wire:
            self._wire.socket.close()
        self._wire = None


def listed_versions(port):
    """The versions of each API that a broker lists."""
    with contextlib.closing(Connection(port)) as connection:
        listed = connection.ask("ApiVersions", 0)["api_keys"]
    return {api_names()[one["api_key"]]: range(one["min_version"], one["max_version"] + 1) for one in listed}


class Reference(Oracle):
    """Apache Kafka with our node id, and without delays. At `sasl_port` it asks for PASSWORD."""

    def __init__(self):
        self.sasl_port, self._controller_port = free_ports(2)
        super().__init__()
        self._connection = Connection(self.port)
        self._marks = itertools.count(1)
        try:
            self._warm_up()
        except BaseException:
            self.close()
            raise

    def _format_storage(self, properties):
        controller = f"127.0.0.1:{self._controller_port}"
        listeners = f"CLIENT://{self.address},SASL://127.0.0.1:{self.sasl_port}"
        login = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_test="{PASSWORD}";'
        return super()._format_storage(
            {
                **properties,
                "node.id": 0,
                "controller.quorum.voters": f"0@{controller}",
                "listeners": f"{listeners},CONTROLLER://{controller}",
                "advertised.listeners": listeners,
                "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,CLIENT:PLAINTEXT,SASL:SASL_PLAINTEXT",
                "sasl.enabled.mechanisms": "PLAIN",
                "listener.name.sasl.plain.sasl.jaas.config": login,
                "connection.failed.authentication.delay.ms": 0,
                "num.partitions": DEFAULT_WIDTH,
                "offsets.topic.num.partitions": 1,
                "transaction.state.log.num.partitions": 1,
                "group.initial.rebalance.delay.ms": JOIN_DELAY_MS,
                "group.coordinator.append.linger.ms": 0,
                "controller.quorum.append.linger.ms": 0,
            }
        )

    def _warm_up(self):
        ask = self._connection.ask
        ask(
            "CreateTopics",
            7,
            topics=[{"name": "mark", "num_partitions": 1, "replication_factor": 1}],
            timeout_ms=60_000,
        )
        for key_type in 0, 1:
            wait_until(
                "a coordinator",
                lambda key_type=key_type: not ask("FindCoordinator", 3, key_type=key_type)["error_code"],
            )
        wait_until("groups", lambda: ask("Heartbeat", 0, group_id="mark")["error_code"] == Code.UNKNOWN_MEMBER_ID)
        producer = {"transactional_id": "mark", "transaction_timeout_ms": 60_000}
        wait_until("transactions", lambda: not ask("InitProducerId", 0, **producer)["error_code"])

    def settle(self, api, request):
        """Waits for what Apache Kafka does after it has answered this request."""
        if api in CONTROLLER_APIS:
            # It shows a change before it has applied all of it, but applies one change after the other.
            self._pass_mark()
            self._pass_mark()
        elif api in ("EndTxn", "InitProducerId") and request["transactional_id"]:
            wait_until("the markers", lambda: not self._state_of(request["transactional_id"]).startswith("Prepare"))

    def wait_for_topic(self, name):
        request = {"topics": [{"name": name}], "allow_auto_topic_creation": False}
        wait_until("a topic", lambda: not self._connection.ask("Metadata", 4, **request)["topics"][0]["error_code"])
        self._pass_mark()

    def _state_of(self, name):
        answer = self._connection.ask("DescribeTransactions", 0, transactional_ids=[name])
        return answer["transaction_states"][0]["transaction_state"]

    def _pass_mark(self):
        ask, mark = self._connection.ask, {"name": "retention.bytes", "value": str(next(self._marks))}
        resources = [
            {
                "resource_type": TOPIC_RESOURCE,
                "resource_name": "mark",
                "configs": [mark],
                "configuration_keys": [mark["name"]],
            }
        ]
        ask("IncrementalAlterConfigs", 1, resources=resources)
        wait_until(
            "the controller's changes",
            lambda: (
                ask("DescribeConfigs", 4, resources=resources)["results"][0]["configs"][0]["value"] == mark["value"]
            ),
        )
