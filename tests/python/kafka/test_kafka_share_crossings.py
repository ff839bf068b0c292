"""Share groups where they meet the rest of Queen, and where they differ from Apache Kafka's."""

import concurrent.futures
import socket
import urllib.error

import pytest
from conftest import eventually
from kafka_batches import Record, batch, envelope
from kafka_cluster import patient_settings, wait_for_coordinator
from kafka_compaction import HELD, release
from kafka_groups import Group
from kafka_retention import HOUR_MS, delete_below
from kafka_rights import ALL, GROUP, READ, SETTINGS, TOPIC, AclSessions, Rule, add_rules
from kafka_shares import (
    ACCEPT,
    APIS,
    INVALID_RECORD_STATE,
    LIMIT,
    LOCK_MS,
    REJECT,
    RELEASE,
    SESSION_NOT_FOUND,
    ShareGroup,
    Worker,
    acquired,
    advertised,
    parts,
)
from kafka_transactions import Brokers, Producer
from kafka_wire import FETCH_WAIT_MAX_S, Code, ok, retried
from store_features import OFF, ROUTE

UNFINISHED_MAX = 2000
on_queen = pytest.mark.parametrize("share_server", ["sqlite", "postgres"], indirect=True)


@on_queen
def test_every_member_has_all_partitions_and_max_records_always_holds(share_server):
    group = ShareGroup(share_server, width=2).append(10)
    first, second = group.worker(), group.worker()
    assert first.assigned == second.assigned == {(group.topic_id, 0), (group.topic_id, 1)}
    assert (first.take(1, acquire_mode=0), second.take(1, is_older=True)) == ({0: 1}, {1: 1})


@on_queen
def test_a_waiting_fetch_gets_a_new_record_and_a_released_one(share_server):
    group = ShareGroup(share_server).append(10)
    worker, other = group.worker(), Worker(group).open()
    worker.take(10)
    for cause, expected in (lambda: group.append(1), {10: 1}), (lambda: worker.ack((3, 3, RELEASE)), {3: 2}):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            waiting = pool.submit(other.fetch, max_wait_ms=FETCH_WAIT_MAX_S * 1000)
            assert not concurrent.futures.wait([waiting], 0.1).done
            cause()
            assert acquired(waiting.result(FETCH_WAIT_MAX_S - 5)) == expected


@on_queen
def test_a_disconnect_during_a_waiting_fetch_releases_the_records(share_server):
    group = ShareGroup(share_server).append(2)
    worker = group.worker()
    worker.take(2)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        pool.submit(worker.fetch, (0, 0, ACCEPT), max_wait_ms=FETCH_WAIT_MAX_S * 1000)
        group.wait_for_lag(1)
        worker.wire.socket.shutdown(socket.SHUT_RDWR)
    assert acquired(Worker(group).fetch(max_wait_ms=(FETCH_WAIT_MAX_S - 5) * 1000)) == {1: 2}


@on_queen
def test_a_forgotten_partition_is_released(share_server):
    group = ShareGroup(share_server).append(1)
    worker = group.worker()
    worker.take(1)
    assert not acquired(worker.fetch(topics=[], forgotten=[{"topic_id": group.topic_id, "partitions": [0]}]))
    assert list(Worker(group).take(1)) == [0]


@on_queen
def test_rejected_and_exhausted_records_are_dead_letters(share_server):
    group = ShareGroup(share_server, {LIMIT: "2"}).append(4)
    worker = group.worker()
    worker.take(4)
    assert worker.ack((0, 3, REJECT, ACCEPT, REJECT, RELEASE)) == 0
    assert (worker.take(1), worker.ack((3, 3, RELEASE)), group.lag()) == ({3: 2}, 0, 0)
    letters = share_server.call("GET", f"dlq?queue={group.topic}&consumerGroup={group.name}")["messages"]
    assert sorted(letter["data"]["v"] for letter in letters) == sorted(envelope(one)["v"] for one in (b"0", b"2", b"3"))


@on_queen
def test_pushes_reach_members_and_pops_get_409_until_they_have_left(share_server):
    group = ShareGroup(share_server)
    share_server.push(10, 11, 12, queue=group.topic)
    worker, pop = group.worker(), f"pop/queue/{group.topic}?consumerGroup={group.name}&autoAck=true&batch=1"

    def popped():
        try:
            return share_server.call("GET", pop)
        except urllib.error.HTTPError as error:
            return error.code

    assert (worker.take(3), worker.values) == ({0: 1, 1: 1, 2: 1}, {0: b"10", 1: b"11", 2: b"12"})
    eventually("a refusal", lambda: popped() == 409)
    assert worker.ack((0, 0, ACCEPT), (2, 2, ACCEPT)) == 0
    worker.leave()
    messages = eventually("a message", lambda: isinstance(answer := popped(), dict) and answer["messages"])
    assert [message["data"] for message in messages] == [11]


@on_queen
def test_only_committed_records_are_acquired(share_server):
    group = ShareGroup(share_server).append(1)
    worker, producer = group.worker(), Producer(Brokers([share_server], group.topic)).start()
    producer.send(b"aborted")
    group.append(1)
    assert (worker.take(1, max_records=9), acquired(worker.fetch())) == ({0: 1}, {})
    producer.finish(commits=False)
    assert producer.send(b"committed") == 4
    producer.finish()
    assert worker.take(2, max_records=9) == {2: 1, 4: 1}
    assert parts(worker.fetch((0, 0, ACCEPT), (2, 2, ACCEPT), (4, 4, ACCEPT)))[0].ack_code == 0
    group.wait_for_lag(0)


@on_queen
def test_one_held_record_does_not_stop_the_partition(share_server):
    group = ShareGroup(share_server).append(3001)
    holder, worker = group.worker(), Worker(group)
    holder.take(1)
    for first in 1, 1001, 2001:
        assert (min(worker.take(1000)), worker.ack((first, first + 999, ACCEPT))) == (first, 0)
    assert (group.describe_offsets()[0].start_offset, group.lag()) == (0, 1)


@on_queen
@pytest.mark.parametrize("removal", ["deletion", "compaction"])
def test_delivery_stops_at_the_bound_and_resumes_when_the_records_are_removed(share_server, removal):
    group = ShareGroup(share_server, topic_configs=HELD if removal == "compaction" else None)
    for count in UNFINISHED_MAX, 1:
        group.wire.append(batch(*[Record(b"value", b"key")] * count), topic=group.topic)
    holder, worker = group.worker(), Worker(group)
    holder.take(UNFINISHED_MAX)
    assert not acquired(worker.fetch())
    if removal == "compaction":
        release(group.wire, group.topic)
    else:
        delete_below(group.wire, group.topic, [(0, UNFINISHED_MAX)])
    assert (worker.take(1), holder.ack((0, UNFINISHED_MAX - 1, ACCEPT))) == ({UNFINISHED_MAX: 1}, 0)


def test_configs_acks_and_acquisitions_outlast_a_crash(start_node, store):
    node = start_node(**store)
    group = ShareGroup(node).append(4)
    worker = group.worker()
    worker.take(3)
    assert worker.ack((1, 2, ACCEPT, RELEASE)) == 0
    node.restart()
    group.wire, worker.wire, other = node.connect(), node.connect(), Worker(group)
    ok(retried(group.describe))
    assert (group.configs()[LOCK_MS], other.take(2)) == (HOUR_MS, {2: 2, 3: 1})
    assert worker.fetch().error_code == SESSION_NOT_FOUND
    assert (worker.open().ack((0, 0, ACCEPT)), group.lag()) == (0, 2)


def test_two_brokers_share_a_partition(start_node, database):
    nodes = {number: start_node(**patient_settings(database, number)) for number in (1, 2)}
    wait_for_coordinator(nodes)
    group = ShareGroup(nodes[1]).append(4)
    here, there = (Worker(group, node.connect()) for node in nodes.values())
    eventually("the topic", lambda: there.wire.describe(group.topic).error_code == 0)
    assert [one.take(1) for one in (here, there, here, there)] == [{offset: 1} for offset in range(4)]
    assert (here.ack((3, 3, ACCEPT)), here.ack((2, 2, RELEASE))) == (INVALID_RECORD_STATE, 0)
    assert there.take(1) == {2: 2}


def test_each_fetch_and_ack_needs_its_rights_and_a_session_belongs_to_its_user(start_node):
    site = AclSessions(start_node(**SETTINGS))
    group = ShareGroup(site.node, wire=site.admin).append(3)
    of_group, of_topic = Rule(READ, GROUP, group.name), Rule(READ, TOPIC, group.topic)
    site.set_rules(of_group, of_topic)
    worker = Worker(group, site.user).join()
    worker.take(1)
    assert group.alter_configs({LIMIT: "3"}, wire=site.user).error_code == Code.GROUP_AUTHORIZATION_FAILED

    stranger = Worker(group, site.node.connect(site.operator.add_user("other").key))
    add_rules(site.admin, *(Rule(ALL, kind, "*", principal="User:other") for kind in (GROUP, TOPIC)))
    stranger.id = worker.id
    for epoch in worker.epoch, -1:
        assert stranger.acknowledge((0, 0, ACCEPT), epoch=epoch).error_code == SESSION_NOT_FOUND
    assert stranger.open().ack((0, 0, ACCEPT)) == INVALID_RECORD_STATE

    site.set_rules(of_group)
    refused = parts(worker.fetch(topics=[]))[0]
    assert (refused.error_code, worker.ack((0, 0, ACCEPT))) == (Code.TOPIC_AUTHORIZATION_FAILED,) * 2
    assert not refused.records and not refused.acquired
    site.set_rules(of_topic)
    assert {worker.fetch().error_code, worker.acknowledge((0, 0, ACCEPT)).error_code} == {Code.GROUP_AUTHORIZATION_FAILED}
    assert group.lag() == 3


def test_share_groups_are_advertised_once_the_feature_is_on(start_node):
    node = start_node(**OFF)
    assert advertised(node.connect()) == {}
    node.call("PUT", ROUTE, {"enable": ["shared-leases"]})
    eventually("the requests", lambda: advertised(node.connect()).keys() == APIS.keys())
    assert ShareGroup(node).append(1).worker().take(1) == {0: 1}


@on_queen
def test_a_commit_at_a_facade_does_not_move_a_share_group_of_that_name(share_server, start_facade):
    group = ShareGroup(share_server).append(9)
    worker = group.worker()
    worker.take(2)
    stranger = Group(start_facade(share_server.url).connect(), group.name)
    ok(retried(lambda: stranger.commit({0: 8}, topic=group.topic)))
    assert group.lag() == 9
    worker.ack((0, 1, ACCEPT))
    group.wait_for_lag(7)


def test_a_facade_does_not_advertise_share_groups(start_node):
    assert advertised(start_node("facade").connect()) == {}
