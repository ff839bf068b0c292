"""Three nodes that form a mesh without a database."""

import json
import urllib.request

import pytest
from conftest import TIMEOUT_S, Broker, eventually, free_ports

IDS = ["queen-1", "queen-2", "queen-3"]
# No member counts as dead because the machine has stalled.
PATIENT = {"QUEEN_EPHEMERAL_MEMBER_TTL_MS": "600000", "QUEEN_SYNC_DEAD_THRESHOLD_MS": "600000"}


def call(node, route, body=None):
    """The JSON of the response of an ephemeral route."""
    data = body and json.dumps(body).encode()
    with urllib.request.urlopen(f"{node.url}/api/v1/ephemeral/{route}", data, TIMEOUT_S) as response:
        return json.load(response)


def is_connected(node):
    """Whether every shard of a node sees all members and reaches them."""
    status = node.get("/status")
    shards = [shard for shard in status["shards"] if shard["role"] == "data"]
    knows_all = [member["id"] for member in status["mesh"]["members"]] == IDS
    if not knows_all or any(shard["membersVersion"] != status["mesh"]["membersVersion"] for shard in shards):
        return False
    # The kernel chooses the shard of a connection. 16 requests reach all shards.
    return all(not node.get("/api/v1/ephemeral/queues?cluster=true")["failed"] for _ in range(16))


@pytest.fixture
def nodes(tmp_path):
    """Three nodes without a database that are peers of each other."""
    ports, started = free_ports(3), []
    try:
        for node_id, port in zip(IDS, ports):
            peers = ",".join(f"127.0.0.1:{other}" for other in ports if other != port)
            started.append(Broker(tmp_path / node_id, settings={
                "QUEEN_SERVER_ID": node_id,
                "QUEEN_MESH_PORT": str(port),
                "QUEEN_MESH_BIND_ADDR": "127.0.0.1",
                "QUEEN_MESH_PEERS": peers,
                "QUEEN_SYNC_SECRET": "what all of them know",
                **PATIENT,
            }))
        for node in started:
            eventually("all members", lambda node=node: is_connected(node))
        yield started
    finally:
        for node in started:
            node.kill()
            print("".join(node.log))
