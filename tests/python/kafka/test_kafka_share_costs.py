"""A job, an ack and a join cost the same beside many others."""

import collections
import concurrent.futures
import contextlib
import http.client
import json
import os
import resource
import urllib.parse

import pytest
from confluent_kafka import Producer
from conftest import TIMEOUT_S, eventually
from job_site import ack_of
from kafka_batches import Record, batch, decode
from kafka_compaction import HELD, read, release
from kafka_shares import ACCEPT, RELEASE, ShareGroup, Worker, acquired, message, parts
from kafka_wire import Code, frame, ok, retried
from message_leases import BOUND, Parallel

from perf.lib.harness.postgres import query

on_queen = pytest.mark.parametrize("share_server", ["sqlite", "postgres"], indirect=True)
FETCHED_BYTES = "queen_kafka_fetched_bytes_total"
PRODUCERS = {
    "none": {}, "gzip": {"enable.idempotence": True}, "snappy": {}, "lz4": {"transactional.id": "cut"}, "zstd": {},
}


def produce(group, count):
    """Writes a batch with each codec, of values that shrink by half. Returns the values."""
    values = []
    for codec, config in PRODUCERS.items():
        producer = Producer({"bootstrap.servers": group.server.address, "compression.type": codec, "linger.ms": 5000} | config)
        if is_transactional := "transactional.id" in config:
            producer.init_transactions()
            producer.begin_transaction()
        producer.list_topics(group.topic)
        for _ in range(count):
            values.append(os.urandom(50).hex())
            producer.produce(group.topic, values[-1], partition=0, headers={"codec": codec})
        assert producer.flush(TIMEOUT_S) == 0
        if is_transactional:
            producer.commit_transaction()
    return values


def sent_records(answer):
    """The records of an answer, which must be just the acquired ones."""
    records = dict(decode(parts(answer)[0].records))
    assert records.keys() == acquired(answer).keys()
    return records


@on_queen
def test_only_acquired_records_are_sent_whatever_the_codec(share_server):
    group = ShareGroup(share_server)
    values, worker, records = produce(group, 200), Worker(group), {}
    while len(records) < len(values):
        records |= sent_records(worker.fetch(max_records=30, max_wait_ms=1000 * TIMEOUT_S))
    assert [record.value.decode() for record in records.values()] == values
    assert [record.headers for record in records.values()][::200] == [(("codec", name.encode()),) for name in PRODUCERS]
    again = list(records)[::70]
    assert worker.ack(*((offset, offset, RELEASE) for offset in again)) == 0
    assert sent_records(worker.fetch()) == {offset: records[offset] for offset in again}


@on_queen
def test_only_acquired_records_of_a_compacted_batch_are_sent(share_server):
    group = ShareGroup(share_server, topic_configs=HELD)
    keys = [b"%d" % number if number % 3 else b"same" for number in range(30)]
    group.wire.append(batch(*(Record(b"%d" % at, key) for at, key in enumerate(keys))), topic=group.topic)
    release(group.wire, group.topic)
    eventually("compaction", lambda: len(read(group.wire, group.topic)) == 21)
    worker = Worker(group)
    sent = [(at, int(record.value)) for _ in range(7) for at, record in sent_records(worker.fetch(max_records=3)).items()]
    assert sent == [(offset, offset) for offset in range(30) if offset % 3 or offset == 27]


@on_queen
@pytest.mark.parametrize("name", ["confluent-kafka", pytest.param("kafka-clients", marks=pytest.mark.full)])
def test_a_client_that_polls_one_record_at_a_time_is_sent_each_once(share_server, start_member, monkeypatch, name):
    group, before = ShareGroup(share_server), share_server.metric(FETCHED_BYTES)
    values = produce(group, 20)
    monkeypatch.setenv("KAFKA_POLL_RECORDS", "1")
    member = start_member(name, share_server, topic=group.topic, group=group.name, protocol="share")
    eventually("all records", lambda: len(member.values) >= len(values))
    assert member.values == values
    assert 150 < (share_server.metric(FETCHED_BYTES) - before) / len(values) < 200


def join(group, count):
    return [Worker(group, group.wire).join() for _ in range(count)]


@pytest.mark.parametrize("members", [100, pytest.param(2000, marks=pytest.mark.full)])
def test_members_of_a_large_group_come_and_go_for_little_wal_and_outlast_a_crash(start_node, store, members):
    node = start_node(**store, QUEEN_KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS="600000")
    group = ShareGroup(node)
    workers = join(group, members)
    if url := store.get("DATABASE_URL"):
        # The server logs for other databases too, so the cheapest of several tries counts.
        def wal_bytes(cause):
            before = query(url, "SELECT pg_current_wal_insert_lsn()")
            cause()
            return int(query(url, f"SELECT pg_current_wal_insert_lsn() - '{before}'"))

        def come_and_go():
            workers.extend(join(group, 1))
            ok(workers.pop(0).beat(epoch=-1))
            for worker in workers[:20]:
                ok(worker.beat())

        assert any(wal_bytes(come_and_go) < 3000 for _ in range(20))
    gone = workers.pop()
    ok(gone.beat(epoch=-1))
    ok(workers[0].beat())
    node.restart()
    group.wire = node.connect()
    assert {one.member_id for one in ok(retried(group.describe)).members} == {worker.id for worker in workers}
    for worker in gone, *workers:
        worker.wire = group.wire
    assert gone.beat(epoch=1).error_code == Code.UNKNOWN_MEMBER_ID
    assert {worker.beat().error_code for worker in workers} == {0}


@pytest.fixture(params=[2500, pytest.param(10_000, marks=pytest.mark.full)])
def workers(request):
    """A number of workers that have a socket each."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    return request.param


def test_workers_that_ack_at_once_over_http_wait_for_the_store(start_node, store, workers):
    node = start_node(**store)
    jobs, messages = Parallel(node.url).create(), []
    for partition, first in enumerate(range(0, workers, BOUND)):
        jobs.push_many(min(BOUND, workers - first), str(partition))
    while len(messages) < workers:
        messages += jobs.await_pop(batch=500)
    with contextlib.ExitStack() as stack:
        address = urllib.parse.urlsplit(node.url).netloc
        connections = [stack.enter_context(contextlib.closing(http.client.HTTPConnection(address))) for _ in messages]
        for connection in connections:
            connection.request("GET", "/livez")
            connection.getresponse().read()
        with node.frozen():
            for connection, one in zip(connections, messages, strict=True):
                connection.request("POST", "/api/v1/ack", json.dumps(ack_of(one)))
        responses = [connection.getresponse() for connection in connections]
        assert collections.Counter(response.status for response in responses) == {200: workers}
        assert all(json.load(response)[0]["success"] for response in responses)


@pytest.mark.full
@pytest.mark.parametrize("workers", [2500], indirect=True)
def test_members_that_ack_at_once_wait_for_the_store(start_node, store, workers):
    node = start_node(**store)
    group = ShareGroup(node, width=workers // 500)

    def hold_one(partition):
        worker = Worker(group)
        [offset] = worker.take(1, partition)
        return worker, partition, offset

    for partition in range(group.width):
        group.append(500, partition)
    with concurrent.futures.ThreadPoolExecutor(50) as pool:
        members = list(pool.map(hold_one, [*range(group.width)] * 500))
    with node.frozen():
        for worker, partition, offset in members:
            topics = worker.topics({partition: [(offset, offset, ACCEPT)]})
            asked, _ = message("ShareAcknowledge", group_id=group.name, member_id=worker.id, epoch=worker.epoch, topics=topics)
            worker.wire.socket.sendall(frame(asked))
    for worker, *_ in members:
        with worker.wire.socket:
            worker.wire.receive_frame()
    assert [group.lag(partition) for partition in range(group.width)] == [0] * group.width
