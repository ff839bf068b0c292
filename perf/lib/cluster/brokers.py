"""Brokers of a cluster with default timings, and requests to them."""

import contextlib
import http.client
import json
import re
from collections.abc import Sequence
from typing import Any

from ..harness.broker import MESH_SECRET, Broker, local_settings, member_settings, peer_list
from ..harness.children import HOST, Failed, free_ports
from .row import Bench


class Member(Broker):
    """It keeps its ports when it starts again."""

    def __init__(self, bench: Bench, number: int, settings: dict[str, str]) -> None:
        self._running, name = bench.running, f"queen-{number}"
        self.port, self.mesh_port, self.kafka_port = free_ports(3, bench.running)
        own = local_settings(bench.directory / str(self.port), self.port) | member_settings(name, self.mesh_port)
        # The brokers share their cores.
        own |= {"QUEEN_SPIN_US": "0", "QUEEN_SYNC_SECRET": MESH_SECRET}
        own |= {"QUEEN_KAFKA_NODE_ID": str(number)} if "DATABASE_URL" in settings else {}
        super().__init__(name, [bench.broker, "--kafka", f"{HOST}:{self.kafka_port}"], own | settings)

    def list_peers(self, ports: Sequence[int]) -> None:
        self.settings["QUEEN_MESH_PEERS"] = peer_list(ports)

    def start(self) -> None:
        super().start()
        self._running.callback(self.kill)

    def is_ready(self) -> bool:
        return self.ask("/readyz")[0] == 200

    def ask(self, path: str, body: object = None, timeout_s: float = 60) -> tuple[int, bytes]:
        """A GET, or with a body a POST. A relative path is below /api/v1. The status is 0 if no response has come."""
        target = path if path.startswith("/") else f"/api/v1/{path}"
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port, timeout=timeout_s)) as connection:
            try:
                connection.request("POST" if body else "GET", target, json.dumps(body) if body else None)
                response = connection.getresponse()
                return response.status, response.read()
            except (OSError, http.client.HTTPException) as error:
                return 0, repr(error).encode()

    def call(self, path: str, body: object = None) -> Any:
        """The JSON of a response that has to be a success."""
        status, answer = self.ask(path, body)
        if status // 100 != 2 or b'"success":false' in answer:
            raise Failed(f"{path} at {self.name}: status {status}, {answer[:300]!r}")
        return json.loads(answer or "{}")

    def push(self, queue: str, partition: str = "Default") -> None:
        self.call("push", {"items": [{"queue": queue, "partition": partition, "payload": 1}]})

    def pop(self, queue: str, query: str = "") -> dict[str, str]:
        """Pops a durable message, and returns the body of its ack."""
        if not (messages := self.call(f"pop/queue/{queue}?batch=1&{query}").get("messages")):
            raise Failed(f"a pop of {queue} at {self.name} has got no message")
        return {name: messages[0][name] for name in ("transactionId", "partitionId", "leaseId")} | {"status": "completed"}

    def wait_for_kafka_nodes(self, count: int) -> None:
        self.wait_until(lambda: self.metric("queen_kafka_nodes") == count)

    def metric(self, name: str) -> float:
        """The sum over its labels."""
        text = self.ask("/metrics/prometheus")[1].decode()
        return sum(map(float, re.findall(rf"(?m)^{name}(?:{{.*}})? (\S+)$", text)))


def planned(bench: Bench, count: int, **settings: str) -> list[Member]:
    """Brokers that have not started yet. As in the manual, all have the same list of peers."""
    brokers = [Member(bench, number + 1, settings) for number in range(count)]
    if count > 1:
        for broker in brokers:
            broker.list_peers([peer.mesh_port for peer in brokers])
    return brokers


def started(brokers: list[Member]) -> list[Member]:
    """Returns once all are ready, and those with a mesh know each other."""
    for broker in brokers:
        broker.start()
    for broker in brokers:
        broker.wait_until(broker.is_ready)
        if len(brokers) > 1 and "QUEEN_SYNC_ENABLED" not in broker.settings:
            broker.wait_for_members(member.name for member in brokers)
    return brokers
