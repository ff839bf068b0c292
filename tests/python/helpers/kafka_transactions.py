"""The requests of a transactional producer and of its readers, sent one by one."""

import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from conftest import eventually
from kafka.record import MemoryRecords
from kafka_batches import batch
from kafka_groups import Group
from kafka_node import new_name
from kafka_wire import RETRIED, Wire, ok, produce_request, produced, request, retried

# An attribute of a batch, a type of key in FindCoordinator, and the isolation levels.
TRANSACTIONAL, TRANSACTION_KEY = 16, 1
UNCOMMITTED, COMMITTED = 0, 1

# The newest versions of the older protocol, and of the one that raises the epoch with every end (KIP-890).
V1 = {"Produce": 11, "EndTxn": 4, "TxnOffsetCommit": 4}
V2 = {"Produce": 12, "EndTxn": 5, "TxnOffsetCommit": 5}


class Brokers:
    """Connections to some brokers, and the topic that a test uses there."""

    def __init__(self, servers: Iterable[Any], topic: str, password: str | None = None) -> None:
        self.servers, self.topic, self._password = list(servers), topic, password
        self.reconnect()

    def reconnect(self) -> None:
        self._by_port = {server.port: server.connect() for server in self.servers}
        self.wires: list[Wire] = list(self._by_port.values())
        self._coordinators: dict[tuple[str, int], Wire] = {}
        if self._password:
            for wire in self.wires:
                ok(wire.log_in(self._password))

    def coordinator(self, key: str, key_type: int = TRANSACTION_KEY) -> Wire:
        """Waits until the coordinator of a transactional id or a group is one of these brokers."""

        def find() -> Wire | None:
            answer = self.wires[0].ask(request("FindCoordinator", key_type=key_type, coordinator_keys=[key]))
            assert answer.coordinators[0].error_code in (0, *RETRIED), answer
            return self._by_port.get(answer.coordinators[0].port)

        if (key, key_type) not in self._coordinators:
            self._coordinators[key, key_type] = eventually("a coordinator", find)
        return self._coordinators[key, key_type]

    def new_group(self) -> Group:
        name = new_name()
        group = Group(self.coordinator(name, key_type=0), name)
        retried(group.describe)
        return group

    def values(self, partition: int = 0, isolation: int = COMMITTED) -> list[bytes]:
        """What a consumer gets of a partition. It has to be the same at all brokers."""
        first, *others = (consume(wire, self.topic, partition, isolation) for wire in self.wires)
        assert all(other == first for other in others)
        return first

    def stable_offset(self, group: Group, partition: int = 0, require_stable: bool = True) -> Any:
        question = {"group_id": group.name, "topics": [{"name": self.topic, "partition_indexes": [partition]}]}
        answer = self.coordinator(group.name, key_type=0).ask(
            request("OffsetFetch", groups=[question], require_stable=require_stable)
        )
        return ok(answer.groups[0]).topics[0].partitions[0]


def consume(wire: Wire, topic: str, partition: int, isolation: int) -> list[bytes]:
    """Reads a partition to its end as a client does, which skips markers and what the broker lists as aborted."""
    values: list[bytes] = []
    position = 0
    while True:
        answer = ok(wire.fetch(position, partition, topic=topic, isolation_level=isolation))
        if position >= (answer.last_stable_offset if isolation == COMMITTED else answer.high_watermark):
            assert not answer.records
            return values
        assert answer.records, "the position cannot reach the end"
        aborted = [(one.producer_id, one.first_offset) for one in answer.aborted_transactions or ()]
        for one in MemoryRecords(answer.records):
            begun = [(producer, first) for producer, first in aborted if producer == one.producer_id]
            begun = [(producer, first) for producer, first in begun if first <= one.base_offset]
            if one.is_control_batch:
                aborted = [entry for entry in aborted if entry not in begun]
            elif not begun:
                values += [record.value for record in one]
            position = one.next_offset


class Producer:
    """A transactional producer. The methods in the first part send one request and return its answer."""

    def __init__(self, brokers: Brokers, versions: Mapping[str, int] = V1, name: str | None = None) -> None:
        self.brokers, self.versions, self.name = brokers, dict(versions), new_name() if name is None else name
        self.id, self.epoch = -1, -1
        self._sequences: dict[tuple[int, int, int], int] = {}
        self._added: set[int] = set()

    def _identity(self) -> dict[str, Any]:
        return {"transactional_id": self.name, "producer_id": self.id, "producer_epoch": self.epoch}

    def _request(self, api: str, version: int | None, **fields: Any) -> Any:
        return request(api, self.versions.get(api) if version is None else version, **fields)

    def _ask(self, message: Any, wire: Wire | None) -> Any:
        return (wire or self.brokers.coordinator(self.name)).ask(message)

    def init(self, timeout_ms: int = 60_000, version: int | None = None, wire: Wire | None = None) -> Any:
        """InitProducerId, with the id and the epoch that it has so far."""
        fields = {**self._identity(), "transaction_timeout_ms": timeout_ms}
        return self._ask(self._request("InitProducerId", version, **fields), wire)

    def add_partitions(self, *partitions: int, version: int | None = None, wire: Wire | None = None) -> list[int]:
        """Returns the error code of each."""
        fields = {**self._identity(), "topics": [{"name": self.brokers.topic, "partitions": list(partitions)}]}
        fields = {f"v3_and_below_{name}": value for name, value in fields.items()}
        [topic] = self._ask(self._request("AddPartitionsToTxn", version, **fields), wire).results_by_topic_v3_and_below
        codes = {one.partition_index: one.partition_error_code for one in topic.results_by_partition}
        return [codes[partition] for partition in partitions]

    def add_group(self, group: Group, version: int | None = None, wire: Wire | None = None) -> Any:
        return self._ask(self._request("AddOffsetsToTxn", version, **self._identity(), group_id=group.name), wire)

    def produce_request(
        self, values: Sequence[bytes], partition: int = 0, version: int | None = None, attributes: int = TRANSACTIONAL,
        in_flight: int = 0,
    ) -> Any:
        """`in_flight` is the number of records before these that have no answer yet."""
        sequence = self._sequences.get((self.id, self.epoch, partition), 0) + in_flight
        records = batch(*values, attributes=attributes, producer=self.id, epoch=self.epoch, sequence=sequence)
        message = produce_request({partition: records}, self.brokers.topic, version or self.versions["Produce"])
        message.transactional_id = self.name
        return message

    def produce(self, *values: bytes, partition: int = 0, **options: Any) -> Any:
        """The partitions take turns among the brokers."""
        wire = self.brokers.wires[partition % len(self.brokers.wires)]
        answer = produced(wire.ask(self.produce_request(values, partition, **options)))[partition]
        if answer.error_code == 0:
            key = self.id, self.epoch, partition
            self._sequences[key] = self._sequences.get(key, 0) + len(values)
        return answer

    def stage(
        self, group: Group, offset: int, version: int | None = None, wire: Wire | None = None, metadata: str = "",
        partition: int = 0, **member: Any,
    ) -> Any:
        """TxnOffsetCommit, for the member that `group` is."""
        offsets = [{"partition_index": partition, "committed_offset": offset, "committed_metadata": metadata}]
        message = self._request(
            "TxnOffsetCommit", version, **self._identity(), group_id=group.name,
            **{"member_id": group.member_id, "generation_id": group.generation, **member},
            topics=[{"name": self.brokers.topic, "partitions": offsets}],
        )
        return (wire or self.brokers.coordinator(group.name, key_type=0)).ask(message).topics[0].partitions[0]

    def end_request(self, commits: bool, version: int | None = None) -> Any:
        return self._request("EndTxn", version, **self._identity(), committed=commits)

    def end(self, commits: bool, version: int | None = None, wire: Wire | None = None) -> Any:
        return self._ask(self.end_request(commits, version), wire)

    def describe(self, wire: Wire | None = None) -> Any:
        return self._ask(request("DescribeTransactions", transactional_ids=[self.name]), wire).transaction_states[0]

    # Steps that have to succeed.

    def start(self, timeout_ms: int = 60_000) -> Producer:
        answer = ok(retried(lambda: self.init(timeout_ms)))
        self.id, self.epoch = answer.producer_id, answer.producer_epoch
        self._added.clear()
        return self

    def send(self, *values: bytes, partition: int = 0) -> int:
        """Writes a batch in the transaction, and returns its offset."""
        offset: int = ok(self._add_and_produce(values, partition)).base_offset
        return offset

    def _add_and_produce(self, values: Sequence[bytes], partition: int) -> Any:
        if self.versions["Produce"] < V2["Produce"] and partition not in self._added:
            eventually("the partition", lambda: self.add_partitions(partition)[0] not in RETRIED)
            self._added.add(partition)
        return retried(lambda: self.produce(*values, partition=partition))

    def abandon(self, value: bytes, timeout_ms: int, partition: int = 0) -> tuple[int, float]:
        """Writes a batch in a transaction that times out soon. Returns its offset, and the earliest time of the abort.

        If the timeout runs out before the batch is written, the next transaction gets a longer one.
        """
        while True:
            self.id, self.epoch = -1, -1
            self.start(timeout_ms)
            due_s = time.monotonic() + timeout_ms / 1000
            answer = self._add_and_produce([value], partition)
            if answer.error_code == 0 or time.monotonic() < due_s:
                return ok(answer).base_offset, due_s
            timeout_ms *= 4

    def send_offset(self, group: Group, offset: int, **options: Any) -> None:
        if self.versions["TxnOffsetCommit"] < V2["TxnOffsetCommit"]:
            ok(retried(lambda: self.add_group(group)))
        ok(retried(lambda: self.stage(group, offset, **options)))

    def finish(self, commits: bool = True) -> None:
        self.go_on(ok(retried(lambda: self.end(commits))))
        # Apache Kafka answers before it writes the markers.
        self.wait_for("CompleteCommit" if commits else "CompleteAbort")

    def go_on(self, ended: Any) -> None:
        """Takes the answer to EndTxn."""
        if self.versions["EndTxn"] >= V2["EndTxn"]:
            self.id, self.epoch = ended.producer_id, ended.producer_epoch
        self._added.clear()

    def wait_for(self, state: str) -> None:
        eventually(f"the state {state}", lambda: self.describe().transaction_state == state)

    def clone(self) -> Producer:
        """Another process that has saved the id and the epoch."""
        other = Producer(self.brokers, self.versions, self.name)
        other.id, other.epoch = self.id, self.epoch
        return other
