"""Three nodes on one PostgreSQL."""


import pytest
from conftest import eventually
from kafka_groups import Group
from kafka_wire import Code, ok

from perf.lib.harness.postgres import query

TTL_S = 3
# A node keeps this lease on a busy machine, and a test can still wait for its end.
LONG_TTL_S = 30
CLUSTER_WIDTH = 12
# The node that rendezvous hashing chooses for GROUP.
OWNER = 2


def cluster_settings(database, node_id):
    return {
        "DATABASE_URL": database, "QUEEN_KAFKA_NODE_ID": str(node_id),
        "QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS": "500", "QUEEN_KAFKA_CLUSTER_TTL_MS": str(TTL_S * 1000),
    }


def patient_settings(database, node_id):
    """For a node whose lease is not meant to end."""
    return cluster_settings(database, node_id) | {"QUEEN_KAFKA_CLUSTER_TTL_MS": str(LONG_TTL_S * 1000)}


def without(nodes, node_id):
    return {other: node for other, node in nodes.items() if other != node_id}


def wait_for_coordinator(nodes):
    """Waits until these nodes list just each other and agree on one that serves GROUP. Returns the group there."""
    groups = {node_id: Group(node.connect()) for node_id, node in nodes.items()}

    def served_group():
        if any(group.wire.broker_ids() != sorted(nodes) for group in groups.values()):
            return None
        owner, *rivals = {group.coordinator().node_id for group in groups.values()}
        group = not rivals and groups.get(owner)
        return group and group.describe().error_code in (0, Code.GROUP_ID_NOT_FOUND) and group

    return eventually(f"a coordinator among the nodes {sorted(nodes)}", served_group)


def kill_and_expire(nodes, node_id):
    """Kills a node and ends its lease, without waiting for that."""
    nodes[node_id].kill()
    query(nodes[node_id].settings["DATABASE_URL"], f"DELETE FROM queen.kafka_node WHERE id = {node_id}")


def pytest_configure(config):
    config.addinivalue_line("markers", "short_lease(*ids): these nodes of the fixture `cluster` have a lease of TTL_S")


@pytest.fixture
def cluster(request, database, start_node):
    """The nodes by id. TOPIC exists with CLUSTER_WIDTH partitions."""
    short = [node_id for mark in request.node.iter_markers("short_lease") for node_id in mark.args]
    nodes = {n: start_node(**(cluster_settings if n in short else patient_settings)(database, n)) for n in (1, 2, 3)}
    ok(wait_for_coordinator(nodes).wire.create(width=CLUSTER_WIDTH))
    return nodes
