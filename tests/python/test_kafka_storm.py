"""Three groups, with either protocol, read 2,000 records a second, while nodes are stopped, killed and paused."""

import collections
import contextlib
import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from budget import ByShare
from confluent_kafka import Producer
from conftest import TIMEOUT_S, eventually
from kafka_cluster import CLUSTER_WIDTH, TTL_S, wait_for_coordinator, without
from kafka_consumers import QUICK_RECONNECT, SHORT_SESSION_S, addresses, wait_for_shares
from kafka_group_servers import GROUPS
from kafka_groups import Group, committed
from kafka_members import MEMBER_PROGRAMS, check_one_owner_at_a_time, partitions_of, wait_for_balance
from kafka_wire import TOPIC

pytestmark = pytest.mark.short_lease(1, 2, 3)

PRODUCERS, RECORDS_PER_S = 2, 2000


@contextlib.contextmanager
def stopped(node):
    assert node.stop() == 0
    yield
    node.restart()


@contextlib.contextmanager
def killed(node):
    node.kill()
    yield
    node.restart()


def paused(node):
    return node.frozen()


def produce(nodes, numbers, per_s=RECORDS_PER_S):
    """Sends each number when it is due. All have to be acknowledged."""
    errors, started = [], time.monotonic()
    producer = Producer({
        "bootstrap.servers": addresses(nodes), "enable.idempotence": True, "linger.ms": 100, **QUICK_RECONNECT,
        "delivery.report.only.error": True, "on_delivery": lambda error, _: errors.append(error), "log_level": 2,
    })
    for number in numbers:
        while time.monotonic() < started + number / per_s:
            producer.poll(0.05)
        producer.produce(TOPIC, str(number), partition=number % CLUSTER_WIDTH)
    assert (producer.flush(TIMEOUT_S), errors) == (0, [])


class OffsetMonitor:
    """Checks that no node answers a committed offset below one that any node has answered before."""

    def __init__(self):
        self.offsets = {name: {} for name in GROUPS}

    def check(self, wire):
        for name, before in self.offsets.items():
            answer = Group(wire, name).fetch_offsets()
            if answer.error_code == 0:
                self.offsets[name] = now = committed(answer)
                assert all(now.get(partition, -1) >= before[partition] for partition in before), (name, before, now)
        return self.offsets

    def watch(self, nodes, seconds):
        wires, deadline = [node.connect() for node in nodes.values()], time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.check(random.choice(wires))
            time.sleep(0.05)


def disturb(cluster, monitor, deadline, meanwhile=lambda: None):
    """Causes faults until the deadline. Some end before the TTL, and some after it."""
    faults = itertools.cycle([stopped, killed, paused])
    while time.monotonic() < deadline:
        fault, node_id, seconds = next(faults), random.choice(list(cluster)), random.uniform(0, 2 * TTL_S)
        print(f"{time.strftime('%X')} node {node_id} is {fault.__name__} for {seconds:.1f} s")
        meanwhile()
        with fault(cluster[node_id]):
            monitor.watch(without(cluster, node_id), seconds)
        monitor.watch(cluster, random.uniform(0, 2 * TTL_S))


def check_one_owner_per_generation(consumers):
    owners = collections.Counter(
        (generation, partition)
        for consumer in consumers for generation, share in consumer.history.assignments.items() for partition in share
    )
    assert set(owners.values()) == {1}, owners.most_common(3)


def disturb_once_in_each_way(cluster, monitor, _deadline):
    """Each node has one fault, which lasts until the others have taken over."""
    for fault, node_id in zip([stopped, killed, paused], random.sample(list(cluster), 3)):
        print(f"{time.strftime('%X')} node {node_id} is {fault.__name__}")
        with fault(cluster[node_id]):
            others = without(cluster, node_id)
            wires = [node.connect() for node in others.values()]
            eventually("the others to take over", lambda: all(
                monitor.check(wire) and wire.broker_ids() == sorted(others) for wire in wires
            ) or time.sleep(0.05))
            monitor.watch(others, 1)
        wait_for_coordinator(cluster)
        monitor.watch(cluster, 0.5)


@pytest.mark.parametrize("seconds, members, per_s, faults", [
    pytest.param(ByShare(1, 20), 10, RECORDS_PER_S, disturb, id="long", marks=pytest.mark.full),
    pytest.param(12, 2, 500, disturb_once_in_each_way, id="three_faults"),
])
@pytest.mark.early
def test_in_a_storm_every_record_is_processed_and_no_offset_goes_back(
    cluster, start_consumer, seconds, members, per_s, faults
):
    nodes, monitor, numbers = cluster.values(), OffsetMonitor(), range(seconds * per_s)
    config = {"session_timeout_ms": SHORT_SESSION_S * 1000}
    groups = []
    for name in GROUPS:
        groups.append([start_consumer(*nodes, group_id=name, **config) for _ in range(members)])
        wait_for_shares(groups[-1], CLUSTER_WIDTH)
    with ThreadPoolExecutor() as pool:
        producers = [pool.submit(produce, nodes, numbers[first::PRODUCERS], per_s) for first in range(PRODUCERS)]
        faults(cluster, monitor, time.monotonic() + seconds)
    for producer in producers:
        producer.result()
    wire = wait_for_coordinator(cluster).wire
    ends = {partition: len(numbers[partition::CLUSTER_WIDTH]) for partition in range(CLUSTER_WIDTH)}
    # On a busy machine the members fall behind, and may take any time as long as they commit.
    while (before := dict(monitor.check(wire))) != dict.fromkeys(GROUPS, ends):
        eventually(f"a commit after {before}", lambda: monitor.check(wire) != before)
    assert wire.ends() == ends
    for consumers in groups:
        assert not set(numbers).difference(*(consumer.history.numbers for consumer in consumers))
        check_one_owner_per_generation(consumers)


@pytest.mark.full
@pytest.mark.parametrize("seconds", [ByShare(1, 20)])
def test_in_a_storm_with_the_consumer_protocol_no_partition_has_two_owners(cluster, start_member, seconds):
    """Each group has one of the clients. Just before each fault, one member of each leaves and a new one starts."""
    nodes, monitor, numbers = cluster.values(), OffsetMonitor(), range(seconds * RECORDS_PER_S)
    clients = dict(zip(GROUPS, random.sample(list(MEMBER_PROGRAMS), len(GROUPS)), strict=True))
    print(clients)
    groups = {name: [start_member(client, *nodes, group=name) for _ in range(4)] for name, client in clients.items()}
    for members in groups.values():
        wait_for_balance(members, partitions_of(CLUSTER_WIDTH))

    def replace_members():
        for name, members in groups.items():
            members[-4].begin_to_stop()
            members.append(start_member(clients[name], *nodes, group=name))

    with ThreadPoolExecutor() as pool:
        producers = [pool.submit(produce, nodes, numbers[first::PRODUCERS]) for first in range(PRODUCERS)]
        disturb(cluster, monitor, time.monotonic() + seconds, replace_members)
    for producer in producers:
        producer.result()
    wire = wait_for_coordinator(cluster).wire
    ends = {partition: len(numbers[partition::CLUSTER_WIDTH]) for partition in range(CLUSTER_WIDTH)}
    # A member whose leave was lost in a fault keeps its partitions for its session.
    deadline = time.monotonic() + 45 + 2 * TIMEOUT_S
    while monitor.check(wire) != dict.fromkeys(GROUPS, ends):
        assert time.monotonic() < deadline, monitor.offsets
        time.sleep(0.1)
    assert wire.ends() == ends
    for members in groups.values():
        assert not set(map(str, numbers)).difference(*(member.values for member in members))
        check_one_owner_at_a_time(members)
