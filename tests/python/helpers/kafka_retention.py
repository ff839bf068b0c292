"""Topics with configs, the deletion of their records, and two brokers of which one runs retention."""

import contextlib
import sqlite3
import uuid

import pytest
from conftest import eventually
from kafka_wire import LATEST, TOPIC_RESOURCE, ok, request
from store_features import catch_up

from perf.lib.harness.broker import mesh_settings
from perf.lib.harness.postgres import query

SET, DELETE = 0, 1
HOUR_MS = "3600000"


def delete_below(wire, topic, offsets, version=None):
    """`offsets` are pairs of partition and offset. Returns the error code and the start of each partition."""
    topics = [{"name": topic, "partitions": [{"partition_index": index, "offset": at} for index, at in offsets]}]
    [answer] = wire.ask(request("DeleteRecords", version, topics=topics, timeout_ms=30_000)).topics
    return {one.partition_index: (one.error_code, one.low_watermark) for one in answer.partitions}


def alter(wire, topic, name, value, operation=SET):
    configs = [{"name": name, "config_operation": operation, "value": value}]
    resources = [{"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configs": configs}]
    ok(wire.ask(request("IncrementalAlterConfigs", resources=resources)).responses[0])


def create(wire, width=1, configs=None, name=None):
    """Creates a topic, and returns its name once it can be used."""
    topic = name or f"topic-{uuid.uuid4()}"
    created = wire.ask(request("CreateTopics", timeout_ms=30_000, topics=[{
        "name": topic, "num_partitions": width, "replication_factor": -1,
        "configs": [{"name": key, "value": value} for key, value in (configs or {}).items()],
    }]))
    ok(created.topics[0])
    eventually("leaders", lambda: not any(wire.offset(LATEST, at, topic=topic).error_code for at in range(width)))
    return topic


def run_sql(node, store, statement):
    """Runs a statement on the node's database, and returns its first value as text. `@` stands for the schema."""
    if store:
        return query(store["DATABASE_URL"], statement.replace("@", "queen."))
    catch_up(node)
    with contextlib.closing(sqlite3.connect(node.data_dir / "queen.db")) as file, file:
        return "".join(str(row[0]) for row in file.execute(statement.replace("@", "")))


@pytest.fixture
def pair(database, start_node):
    """Two brokers with a mesh. Only the first runs retention, and neither polls the database for long."""
    shared = {"DATABASE_URL": database, "QUEEN_CACHE_REFRESH_INTERVAL_MS": HOUR_MS, "POP_WAIT_MAX_INTERVAL_MS": HOUR_MS}
    first, second = (shared | mesh for mesh in mesh_settings(["queen-0", "queen-1"]))

    def is_linked(node):
        stats = node.get("/internal/api/shared-state/stats")
        return stats["servers_alive"] == 1 and all(peer["connected"] for peer in stats["peers"])

    nodes = start_node(**first, RETENTION_INTERVAL_MS="100"), start_node(**second, RETENTION_INTERVAL_MS=HOUR_MS)
    eventually("the mesh", lambda: all(map(is_linked, nodes)))
    return nodes
