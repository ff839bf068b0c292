"""Published clients in share groups, and Kafka's tool for them."""

import concurrent.futures
import subprocess
import threading

import pytest
from confluent_kafka import Producer
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_clients import QUICK_START
from kafka_cluster import wait_for_coordinator
from kafka_members import SHARE_PROGRAMS
from kafka_shares import ACCEPT, LIMIT, LOCK_MS, ShareGroup
from kafka_transactions import Brokers
from kafka_wire import Code

from perf.lib.apache_kafka import SHARE_VERSION, java


@pytest.mark.parametrize("name", [
    "confluent-kafka", *(pytest.param(name, marks=pytest.mark.full) for name in ("kafka-clients", "franz-go")),
])
def test_a_client_accepts_releases_and_rejects(share_server, start_member, name):
    group = ShareGroup(share_server, {LIMIT: "3"})
    group.wire.append(batch(b"a", b"release", b"reject", b"b"), topic=group.topic)
    member = start_member(name, share_server, topic=group.topic, group=group.name, protocol="share")
    eventually("all deliveries", lambda: member.values.count("release") == 3)
    group.wait_for_lag(0)
    member.stop()
    assert sorted(member.values) == ["a", "b", "reject", *["release"] * 3]
    eventually("an empty group", lambda: group.describe().group_state == "Empty")


def produce_until(stopping, nodes, group, written):
    producer = Producer({"bootstrap.servers": ",".join(node.address for node in nodes), "enable.idempotence": True})
    while not stopping.wait(0.01):
        written.append(str(len(written)))
        producer.produce(group.topic, written[-1], partition=len(written) % group.width)
    assert producer.flush(TIMEOUT_S) == 0


@pytest.mark.full
@pytest.mark.parametrize("name", SHARE_PROGRAMS)
@pytest.mark.parametrize("brokers", ["node", "cluster"])
def test_clients_lose_nothing_across_a_rolling_restart(request, start_member, record_property, brokers, name):
    started = request.getfixturevalue(brokers)
    nodes = list(started.values()) if brokers == "cluster" else [started]
    group, written, stopping = ShareGroup(nodes[0], {LOCK_MS: "5000"}, width=6), [], threading.Event()
    members = [start_member(name, *nodes, topic=group.topic, group=group.name, protocol="share") for _ in range(2)]

    def read():
        return [value for member in members for value in member.values]

    def wait_for_progress():
        for member in members:
            goal = len(member.values) + 20
            eventually("more records", lambda member=member, goal=goal: len(member.values) >= goal)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        producing = pool.submit(produce_until, stopping, nodes, group, written)
        try:
            for node in nodes:
                wait_for_progress()
                assert node.stop() == 0
                node.restart()
                if brokers == "cluster":
                    wait_for_coordinator(started)
            wait_for_progress()
        finally:
            stopping.set()
    producing.result()
    eventually("every record", lambda: set(read()) == set(written))
    group.wire = Brokers(nodes, group.topic).coordinator(group.name, key_type=0)
    for partition in range(group.width):
        group.wait_for_lag(0, partition)
    assert nodes[0].call("GET", f"dlq?queue={group.topic}")["messages"] == []
    record_property("delivered again", f"{len(read()) - len(written)} of {len(written)}")


@pytest.mark.full
def test_kafkas_tools_list_describe_reset_and_delete(share_server):
    group = ShareGroup(share_server).append(10)

    def run(arguments, tool="consumer.group.ShareGroupCommand"):
        words = "--bootstrap-server", share_server.address, *arguments.split()
        command = java(f"org.apache.kafka.tools.{tool}", *words, options=[QUICK_START], version=SHARE_VERSION)
        output = subprocess.check_output(command, text=True, timeout=2 * TIMEOUT_S)
        print(output)
        return [line.split() for line in output.splitlines() if line]

    def row(arguments):
        header, *rows = run(arguments)
        [found] = [one for one in rows if one[0] == group.name]
        return dict(zip(header, found, strict=True))

    named = f"--group {group.name}"
    run(f"--alter {named} --add-config {LIMIT}=7", tool="ConfigCommand")
    assert f"{LIMIT}=7" in [line[0] for line in run(f"--describe {named}", tool="ConfigCommand")]
    worker = group.worker()
    worker.take(4)
    assert worker.ack((0, 3, ACCEPT)) == 0
    assert row(f"--describe {named} --members")["ASSIGNMENT"] == f"{group.topic}:0"
    worker.leave()
    assert row("--list --state")["STATE"] == "Empty"
    assert row(f"--describe {named}")["LAG"] == "6"
    assert row(f"--reset-offsets --execute {named} --topic {group.topic} --to-latest")["NEW-OFFSET"] == "10"
    assert group.lag() == 0
    run(f"--delete-offsets {named} --topic {group.topic}")
    assert group.describe_offsets() == {}
    run(f"--delete {named}")
    assert group.describe().error_code == Code.GROUP_ID_NOT_FOUND
