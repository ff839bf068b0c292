"""What wakes a share fetch, what limits it, and how long its session lasts."""

import concurrent.futures
import time

import pytest
from conftest import eventually
from kafka_batches import batch
from kafka_cluster import patient_settings, wait_for_coordinator
from kafka_rights import GROUP, READ, SETTINGS, TOPIC, AclSessions, Rule
from kafka_shares import ACCEPT, LIMIT, REJECT, RELEASE, RESET, SHORT_LOCK, ShareGroup, Worker, acquired, parts
from kafka_wire import Code, ok

FETCHES = 'queen_kafka_requests_total{api="ShareFetch"}'
DELIVERIES = 'queen_delivery_seconds_count{kind="durable"}'
on_queen = pytest.mark.parametrize("share_server", ["sqlite", "postgres"], indirect=True)


def woken(node, workers, cause, **fields):
    """The answers to fetches that have arrived before `cause` is called. It must end their waits."""
    before = node.metric(FETCHES)
    with concurrent.futures.ThreadPoolExecutor(len(workers)) as pool:
        waiting = [pool.submit(worker.fetch, max_wait_ms=30_000, **fields) for worker in workers]
        eventually("the fetches", lambda: node.metric(FETCHES) == before + len(workers))
        cause()
        return [one.result(timeout=25) for one in waiting]


def letters(node, group):
    return node.call("GET", f"dlq?queue={group.topic}&consumerGroup={group.name}")["messages"]


@on_queen
def test_the_first_batch_of_a_partition_wakes_as_many_members_as_it_has_records(share_server):
    group = ShareGroup(share_server, {RESET: "latest"})
    ok(group.wire.grow(1024, group.topic))
    workers = [Worker(group) for _ in range(5)]
    for worker in workers:
        ok(worker.fetch(topics=worker.topics(dict.fromkeys(range(1024), ()))))
    for first in 0, 5:
        answers = woken(share_server, workers, lambda: group.append(5, 700), max_records=1)
        assert sorted(offset for answer in answers for offset in acquired(answer, 700)) == [*range(first, first + 5)]


def test_an_expiry_wakes_a_fetch_and_the_last_attempt_comes_alone(node):
    group = ShareGroup(node, SHORT_LOCK | {LIMIT: "2"}).append(2)
    worker = Worker(group)
    worker.take(2)
    assert [acquired(*woken(node, [worker], lambda: None)) for _ in range(2)] == [{0: 2}, {1: 2}]
    eventually("dead letters", lambda: not acquired(worker.fetch()) and len(letters(node, group)) == 2)


def test_what_another_broker_appends_or_releases_wakes_a_fetch(start_node, database):
    nodes = {number: start_node(**patient_settings(database, number)) for number in (1, 2)}
    wait_for_coordinator(nodes)
    group = ShareGroup(nodes[1])
    here, there = (Worker(group, node.connect()).open() for node in nodes.values())
    for offset in 0, 1:
        assert acquired(*woken(nodes[2], [there], lambda: group.append(1))) == {offset: 1}
    assert acquired(*woken(nodes[1], [here], lambda: there.ack((1, 1, RELEASE)))) == {1: 2}


def test_a_session_of_more_partitions_than_one_fetch_covers_reaches_them_all(node):
    group = ShareGroup(node)
    ok(group.wire.grow(9000, group.topic))
    worker = Worker(group.append(1, 8999))
    ok(worker.fetch(topics=worker.topics(dict.fromkeys(range(9000), ())), max_records=0))
    assert worker.take(1, partition=8999) == {0: 1}


@on_queen
def test_a_wide_session_that_has_found_nothing_waits_for_all_its_partitions_at_once(share_server):
    group = ShareGroup(share_server)
    ok(group.wire.grow(5000, group.topic))
    worker, other = Worker(group), Worker(group).open()
    for _ in range(2):
        ok(worker.fetch(topics=worker.topics(dict.fromkeys(range(1, 5000), ()))))
    began_s = time.monotonic()
    ok(worker.fetch(topics=[], max_wait_ms=300))
    assert time.monotonic() - began_s >= 0.29
    group.append(1, 0)
    [answer] = woken(share_server, [worker], lambda: group.append(1, 4999), topics=[])
    assert (list(parts(answer)), acquired(answer, 4999)) == ([4999], {0: 1})
    ok(worker.fetch((0, 0, RELEASE), partition=4999, max_records=0))
    assert (acquired(worker.fetch(topics=[]), 4999), other.take(1)) == ({0: 2}, {0: 1})
    ok(group.wire.delete(group.topic))
    eventually("an error", lambda: any(one.error_code for one in parts(worker.fetch(topics=[])).values()))


def test_max_bytes_holds_after_the_first_batch(node):
    group = ShareGroup(node).append(2).append(2)
    node.push("a", "b", queue=group.topic)
    worker = Worker(group)
    assert [list(acquired(worker.fetch(max_bytes=1))) for _ in range(4)] == [[0, 1], [2, 3], [4], [5]]


def test_a_session_that_is_opened_anew_outlasts_its_old_connection(node):
    group = ShareGroup(node).append(2)
    worker = Worker(group)
    worker.take(2)
    old, worker.wire = worker.wire, node.connect()
    assert worker.ack((1, 1, RELEASE)) == 0
    worker.open()
    old.socket.close()
    node.wait_for_connections(2)
    assert (worker.take(1), worker.ack((0, 0, RELEASE))) == ({1: 2}, 0)


def test_a_connection_has_at_most_100_sessions(node):
    group = ShareGroup(node)
    workers = [Worker(group, group.wire).open() for _ in range(100)]
    assert Worker(group, group.wire).fetch().error_code == 133
    ok(workers[0].acknowledge(epoch=-1))
    ok(Worker(group, group.wire).fetch())


def test_a_stop_answers_the_acks_of_a_waiting_fetch_and_leaves_the_rest_locked(start_node, store):
    node = start_node(**store)
    group = ShareGroup(node).append(2)
    worker = Worker(group)
    worker.take(2)
    [answer] = woken(node, [worker], node.stop, topics=worker.topics({0: [(0, 0, ACCEPT)]}))
    assert parts(answer)[0].ack_code == 0
    node.restart()
    worker.wire = node.connect()
    assert (acquired(Worker(group).fetch()), worker.open().ack((1, 1, ACCEPT))) == ({}, 0)


def test_during_maintenance_acks_count_and_nothing_is_acquired(node):
    worker = Worker(ShareGroup(node).append(2))
    worker.take(1)
    node.call("POST", "system/maintenance/pop", {"enabled": True})
    answer = worker.fetch((0, 0, RELEASE))
    assert (parts(answer)[0].ack_code, acquired(answer)) == (0, {})
    [answer] = woken(node, [worker], lambda: node.call("POST", "system/maintenance/pop", {"enabled": False}))
    assert acquired(answer) == {0: 2, 1: 1}


def test_only_first_deliveries_are_measured(node):
    worker = Worker(ShareGroup(node))
    ok(worker.fetch())
    worker.group.append(3)
    assert (len(worker.take(3)), worker.ack((0, 2, RELEASE)), len(worker.take(3))) == (3, 0, 3)
    assert node.metric(DELIVERIES) == 3


def test_a_redrive_for_one_group_reaches_only_its_members(node):
    group, other = ShareGroup(node).append(1), ShareGroup(node)
    other.topic_id = group.topic_id
    worker = Worker(group)
    assert (worker.take(1), worker.ack((0, 0, REJECT))) == ({0: 1}, 0)
    node.call("POST", "dlq/redrive", {"queue": group.topic, "consumerGroup": group.name, "groupOnly": True})
    group.append(1)
    assert (list(worker.take(2)), worker.values[1], list(Worker(other).take(2))) == ([1, 2], b"0", [0, 2])


def test_rejects_whose_dead_letters_take_several_writes_all_apply(start_node):
    node = start_node(QUEEN_HTTP_MAX_ANSWER_BYTES=str(1 << 20))
    group = ShareGroup(node)
    for _ in range(4):
        group.wire.append(batch(bytes(900_000)), topic=group.topic)
    worker = Worker(group)
    worker.take(4)
    assert (worker.ack((0, 3, REJECT)), len(letters(node, group))) == (0, 4)


@pytest.fixture
def limited(start_node):
    """A site, and a member that may only read its group and its topic."""
    site = AclSessions(start_node(**SETTINGS))
    group = ShareGroup(site.node, wire=site.admin)
    site.set_rules(Rule(READ, GROUP, group.name), Rule(READ, TOPIC, group.topic))
    return site, Worker(group, site.user).open()


def test_a_member_beyond_its_quota_acknowledges_and_acquires_nothing(limited):
    site, worker = limited
    site.operator.set_quota("test", consumerByteRate=1)
    worker.group.append(1000)
    worker.take(2)
    answer = worker.fetch((0, 0, ACCEPT))
    assert (answer.throttle_time_ms, parts(answer)[0].ack_code, acquired(answer)) == (30_000, 0, {})


def test_a_waiting_fetch_gets_nothing_that_is_written_after_a_revocation(limited):
    site, worker = limited
    [answer] = woken(site.node, [worker], lambda: (site.set_rules(), worker.group.append(1)))
    refusals = Code.GROUP_AUTHORIZATION_FAILED, Code.TOPIC_AUTHORIZATION_FAILED
    assert (answer.error_code or parts(answer)[0].error_code) in refusals
    assert list(Worker(worker.group, site.admin).take(1)) == [0]
