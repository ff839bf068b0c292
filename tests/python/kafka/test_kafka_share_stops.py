"""A broker that stops or returns costs the records of share groups no delivery."""

import concurrent.futures

import pytest
from conftest import eventually
from kafka_cluster import patient_settings, wait_for_coordinator
from kafka_shares import ACCEPT, LIMIT, RELEASE, ShareGroup, Worker, acquired, parts
from kafka_wire import ok

WIDTH = 8


def end_session(worker, how, partitions):
    if how == "close":
        ok(worker.acknowledge(epoch=-1))
    elif how == "forget":
        ok(worker.fetch(topics=[], max_records=0, forgotten=[{"topic_id": worker.group.topic_id, "partitions": partitions}]))
    else:
        worker.wire.socket.close()


def test_a_record_stays_locked_through_three_restarts(start_node, store):
    node = start_node(**store)
    group = ShareGroup(node, {LIMIT: "2"}).append(1)
    holder = Worker(group)
    holder.take(1)
    for _ in range(3):
        assert node.stop() == 0
        node.restart()
        holder.wire = node.connect()
        assert (acquired(Worker(group).fetch()), acquired(holder.fetch(epoch=0))) == ({}, {})
    assert (holder.ack((0, 0, RELEASE)), Worker(group).take(1)) == (0, {0: 2})


def test_members_that_go_while_the_broker_drains_keep_their_records(start_node, store):
    node = start_node(**store, QUEEN_DRAIN_MS="60000")
    group = ShareGroup(node).append(3)
    holders = {how: Worker(group) for how in ("disconnect", "close", "forget")}
    assert [holder.take(1) for holder in holders.values()] == [{0: 1}, {1: 1}, {2: 1}]
    node.process.terminate()
    node.wait_for_log("draining")
    for how, holder in holders.items():
        end_session(holder, how, [0])
    node.wait_for_connections(3)
    assert not acquired(Worker(group).fetch())
    for offset, holder in enumerate(holders.values()):
        holder.wire = node.connect()
        assert holder.open().ack((offset, offset, ACCEPT)) == 0


def test_every_record_that_is_acquired_during_a_stop_reaches_its_member(start_node, store):
    node = start_node(**store)
    group, taken = ShareGroup(node).append(1900), []

    def work(worker):
        with pytest.raises(ConnectionError):
            while True:
                taken.extend(acquired(worker.fetch(max_records=1, max_wait_ms=500)))

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        working = pool.map(work, [Worker(group) for _ in range(8)])
        eventually("some records", lambda: len(taken) > 20)
        assert node.stop() == 0
        list(working)
    node.restart()
    assert acquired(Worker(group).fetch(max_records=2000)) == dict.fromkeys(set(range(1900)) - set(taken), 1)


@pytest.mark.parametrize("how", ["close", "forget", "disconnect"])
def test_a_member_that_follows_a_leader_to_a_returning_broker_keeps_its_records_there(start_node, database, how):
    # The first broker is slow to notice the second.
    first = start_node(**patient_settings(database, 1) | {"QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS": "5000"})
    wait_for_coordinator({1: first})
    group = ShareGroup(first, width=WIDTH)
    holder = Worker(group)
    for partition in range(WIDTH):
        group.append(1, partition)
        holder.take(1, partition)
    second = start_node(**patient_settings(database, 2))
    wire = second.connect()
    eventually("both brokers", lambda: wire.broker_ids() == [1, 2])
    moved = {one.partition_index for one in ok(wire.describe(group.topic)).partitions if one.leader_id == 2}
    end_session(holder, how, list(range(WIDTH)))
    other = Worker(group)
    assert [other.take(1, partition) for partition in set(range(WIDTH)) - moved] == [{0: 2}] * (WIDTH // 2)
    holder.wire = wire
    acked = parts(holder.open().acknowledge(topics=holder.topics({partition: [(0, 0, ACCEPT)] for partition in moved})))
    assert {partition: one.error_code for partition, one in acked.items()} == dict.fromkeys(moved, 0)
