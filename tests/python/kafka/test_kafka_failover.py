"""Where a client's records go when one broker of a mesh dies, hangs or loses its database."""

import contextlib
import os
import subprocess
import time

import pytest
from confluent_kafka import Producer
from conftest import TIMEOUT_S, eventually
from holding_proxy import HoldingProxy
from kafka_batches import values
from kafka_clients import PROGRAMS
from kafka_cluster import OWNER, cluster_settings, wait_for_coordinator, without
from kafka_groups import Group
from kafka_wire import TOPIC, Code, ok
from mesh_nodes import PATIENT

from perf.lib.harness.broker import mesh_settings

# This lease outlasts every wait of a test.
LONG_LEASE = {"QUEEN_KAFKA_CLUSTER_TTL_MS": "120000"}


def start_mesh(start_node, urls, **settings):
    ids = range(1, len(urls) + 1)
    members = zip(ids, urls, mesh_settings([f"queen-{n}" for n in ids], lists_itself=True), strict=True)
    nodes = {n: start_node(**cluster_settings(url, n) | mesh | settings) for n, url, mesh in members}
    eventually("a mesh", lambda: all(len(node.get("/status")["mesh"]["members"]) == len(urls) for node in nodes.values()))
    ok(wait_for_coordinator(nodes).wire.create(width=len(urls)))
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
    nodes = start_mesh(start_node, [database] * 2, **LONG_LEASE)
    wire, producer = nodes[1].connect(), start_producer(nodes[OWNER])
    with nodes[OWNER].frozen():
        eventually("other leaders", lambda: leaders(wire) == {1})
        assert (wire.broker_ids(), Group(wire).coordinator().error_code) == ([1], Code.COORDINATOR_NOT_AVAILABLE)
    eventually("the old leaders", lambda: leaders(wire) == {1, OWNER})
    assert ok(Group(wire).coordinator()).node_id == OWNER
    nodes[OWNER].kill()
    eventually("other leaders", lambda: leaders(wire) == {1})
    check_delivery(producer, nodes[1].connect())
    assert Group(wire).describe().error_code == Code.NOT_COORDINATOR


def test_a_dead_broker_loses_its_groups_and_frees_its_id_at_once(database, start_node):
    nodes = start_mesh(start_node, [database] * 3, **LONG_LEASE, **PATIENT)
    producer = start_producer(nodes[OWNER])
    nodes[OWNER].kill()
    check_delivery(producer, nodes[1].connect())
    wait_for_coordinator(without(nodes, OWNER))
    nodes[OWNER].start()
    assert ok(wait_for_coordinator(nodes).coordinator()).node_id == OWNER


def test_a_producer_leaves_a_hung_broker_and_that_stores_none_of_its_old_requests_when_it_wakes(database, start_node):
    nodes = start_mesh(start_node, [database] * 2, **LONG_LEASE, QUEEN_EPHEMERAL_MEMBER_TTL_MS="2000", QUEEN_SYNC_HEARTBEAT_MS="100")
    # It has no idempotence, and no timeout that ends within the test.
    producer = Producer({"bootstrap.servers": nodes[1].address, "socket.timeout.ms": 300_000, "request.timeout.ms": 300_000})
    sent, idle = [b"first"], nodes[1].connect()
    deliver(producer, sent[0])

    def has_caught_up():
        sent.append(b"%d" % len(sent))
        for partition in (0, 1):
            producer.produce(TOPIC, sent[-1], partition=partition)
        return producer.flush(0.2) == 0

    with nodes[OWNER].frozen():
        eventually("all records", has_caught_up)
        assert idle.fetch(0, 0).error_code == Code.NOT_LEADER_OR_FOLLOWER
        assert ok(nodes[1].connect().fetch(0, 0)), "a new connection has new metadata"
        # Its pause has to outlast the TTL, which began with its last heartbeat.
        time.sleep(0.5)
    eventually("the old leaders", lambda: leaders(idle) == {1, OWNER})
    eventually("its return", lambda: nodes[OWNER].connect().broker_ids() == [1, OWNER])
    assert [sorted(values(ok(idle.fetch(0, partition)).records)) for partition in (0, 1)] == [sorted(sent)] * 2


@pytest.mark.full
@pytest.mark.each_runs
@pytest.mark.parametrize("fault", ["kill", "hang"])
def test_a_java_producer_and_group_go_on_without_their_coordinator_and_each_record_is_read_once(database, start_node, start_member, fault):
    nodes = start_mesh(start_node, [database] * 3, QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS="2000", QUEEN_KAFKA_CLUSTER_TTL_MS="10000")
    member, sent = start_member("kafka-clients", nodes[1], protocol="eager"), []
    environment = os.environ | {"KAFKA_BOOTSTRAP": nodes[1].address}

    def is_served_since(first):
        """These keys are of all partitions."""
        for key in "abcdefghij":
            sent.append(f"{len(sent)}")
            print(key, sent[-1], file=producer.stdin, flush=True)
        return set(sent[first : first + 10]) <= set(member.values)

    with contextlib.ExitStack() as stack:
        producer = stack.enter_context(subprocess.Popen([*PROGRAMS["kafka-clients"], "produce", TOPIC], env=environment, stdin=subprocess.PIPE, text=True))
        stack.callback(producer.kill)
        eventually("the first records", lambda: is_served_since(0))
        with nodes[OWNER].frozen() if fault == "hang" else contextlib.nullcontext(nodes[OWNER].kill()):
            first = len(sent)
            eventually("new records", lambda: is_served_since(first))
            group = wait_for_coordinator(without(nodes, OWNER))
            eventually("all commits", lambda: sum(group.offsets().values()) == len(sent))
        producer.stdin.close()
        assert producer.wait(TIMEOUT_S) == 0
    eventually("all records", lambda: set(member.values) == set(sent))
    assert sum(nodes[1].connect().ends().values()) == len(sent)


def is_served(node):
    with contextlib.suppress(OSError):
        return node.connect().broker_ids()


def test_a_broker_without_its_database_sends_clients_away_only_while_another_has_it(database, start_node):
    with HoldingProxy(database) as first, HoldingProxy(database) as second:
        nodes = start_mesh(start_node, [first.url, second.url])
        producer = start_producer(nodes[OWNER])
        second.close()
        check_delivery(producer, nodes[1].connect())
        eventually("closed connections", lambda: not is_served(nodes[OWNER]))
        first.close()
        eventually("open connections", lambda: is_served(nodes[OWNER]))
