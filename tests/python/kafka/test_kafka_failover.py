"""Where librdkafka's records go when one broker of a mesh dies, hangs or loses its database."""

import contextlib

from confluent_kafka import Producer
from conftest import TIMEOUT_S, eventually
from holding_proxy import HoldingProxy
from kafka_batches import values
from kafka_cluster import OWNER, cluster_settings, wait_for_coordinator
from kafka_groups import Group
from kafka_wire import TOPIC, ok

from perf.lib.harness.broker import mesh_settings

# This lease outlasts every wait of a test.
LONG_LEASE = {"QUEEN_KAFKA_CLUSTER_TTL_MS": "120000"}


def start_pair(start_node, urls, **settings):
    members = zip((1, OWNER), urls, mesh_settings(["queen-1", f"queen-{OWNER}"], lists_itself=True), strict=True)
    nodes = {n: start_node(**cluster_settings(url, n) | mesh | settings) for n, url, mesh in members}
    eventually("a mesh", lambda: all(len(node.get("/status")["mesh"]["members"]) == 2 for node in nodes.values()))
    ok(wait_for_coordinator(nodes).wire.create(width=2))
    return nodes


def leaders(wire):
    return {partition.leader_id for partition in ok(wire.describe()).partitions}


def deliver(producer, value):
    for partition in (0, 1):
        producer.produce(TOPIC, value, partition=partition)
    assert producer.flush(TIMEOUT_S) == 0


def start_producer(node):
    producer = Producer({"bootstrap.servers": node.address, "enable.idempotence": True})
    deliver(producer, b"before")
    return producer


def check_delivery(producer, wire):
    deliver(producer, b"after")
    assert [values(ok(wire.fetch(0, partition)).records) for partition in (0, 1)] == [[b"before", b"after"]] * 2


def test_a_hung_or_killed_broker_loses_its_partitions_before_its_lease_ends_and_keeps_its_groups(database, start_node):
    nodes = start_pair(start_node, [database] * 2, **LONG_LEASE)
    wire, producer = nodes[1].connect(), start_producer(nodes[OWNER])
    with nodes[OWNER].frozen():
        eventually("other leaders", lambda: leaders(wire) == {1})
        assert (wire.broker_ids(), ok(Group(wire).coordinator()).node_id) == ([1, OWNER], OWNER)
    eventually("the old leaders", lambda: leaders(wire) == {1, OWNER})
    nodes[OWNER].kill()
    check_delivery(producer, wire)
    assert ok(Group(wire).coordinator()).node_id == OWNER


def is_served(node):
    with contextlib.suppress(OSError):
        return node.connect().broker_ids()


def test_a_broker_without_its_database_sends_clients_away_only_while_another_has_it(database, start_node):
    with HoldingProxy(database) as first, HoldingProxy(database) as second:
        nodes = start_pair(start_node, [first.url, second.url])
        producer = start_producer(nodes[OWNER])
        second.close()
        check_delivery(producer, nodes[1].connect())
        eventually("closed connections", lambda: not is_served(nodes[OWNER]))
        first.close()
        eventually("open connections", lambda: is_served(nodes[OWNER]))
