"""Three nodes that form a mesh without a database."""

import json
import re
import urllib.request

import pytest
from conftest import TIMEOUT_S, eventually

from perf.lib.harness.broker import mesh_settings

IDS = ["queen-1", "queen-2", "queen-3"]
# No member counts as dead because the machine has stalled.
PATIENT = {"QUEEN_EPHEMERAL_MEMBER_TTL_MS": "600000", "QUEEN_SYNC_DEAD_THRESHOLD_MS": "600000"}


def call(node, route, body=None):
    """The JSON of the response of an ephemeral route."""
    data = body and json.dumps(body).encode()
    with urllib.request.urlopen(f"{node.url}/api/v1/ephemeral/{route}", data, TIMEOUT_S) as response:
        return json.load(response)


def metric(url, name, key=None):
    """The sum over its labels."""
    request = urllib.request.Request(f"{url}/metrics/prometheus", headers={"authorization": f"Bearer {key}"} if key else {})
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
        values = re.findall(rf"(?m)^{name}(?:{{.*}})? (\S+)$", response.read().decode())
    assert values, name
    return sum(map(float, values))


def is_meshed(get, ids):
    """Whether every shard of a broker sees these members and reaches them. `get` asks that broker."""
    status = get("/status")
    versions = {shard["membersVersion"] for shard in status["shards"] if shard["role"] == "data"}
    knows_all = [member["id"] for member in status["mesh"]["members"]] == ids and versions == {status["mesh"]["membersVersion"]}
    # The kernel chooses the shard of a connection. 16 requests reach all shards.
    return knows_all and not any(get("/api/v1/ephemeral/queues?cluster=true")["failed"] for _ in range(16))


def is_connected(node):
    return is_meshed(node.get, IDS)


@pytest.fixture
def nodes(start_node):
    """Three nodes without a database that are peers of each other."""
    started = [start_node("http", **mesh, **PATIENT) for mesh in mesh_settings(IDS)]
    for node in started:
        eventually("all members", lambda node=node: is_connected(node))
    return started
