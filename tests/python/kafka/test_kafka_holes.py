"""What readers get of a compacted topic: its offsets have holes, and its rows are merged.

The tests run on one broker with SQLite, and on two with PostgreSQL, of which one is written to and the other is read.
"""

import base64
import contextlib
import struct
import time
import urllib.error
from datetime import datetime

import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka import Producer as ConfluentProducer
from conftest import TIMEOUT_S, eventually, eventually_async
from deployment import deployed
from kafka.record import MemoryRecords
from kafka_batches import CONTROL, TIME_MS, Record, batch
from kafka_clients import Client, with_clients
from kafka_compaction import HELD, envelope_of, read, release, stored
from kafka_facade import Facade
from kafka_groups import Group
from kafka_node import Node, new_name
from kafka_retention import run_sql
from kafka_transactions import COMMITTED, UNCOMMITTED, Brokers, Producer
from kafka_wire import EARLIEST, LARGEST_TIME, LATEST, ok
from rembus_link import ACK, OK, PUBLICATION, Link

# Of the topic that the fixture `thinned` writes.
LEFT, END = [2, 5, 6, 8, 11, 12, 13, 14], 17


def record(key, offset):
    return Record(b"v%d" % offset, key.encode(), (), TIME_MS + offset)


def offsets(messages):
    return [message["offset"] for message in messages]


def identities(messages):
    return [[message[name] for name in ("offset", "id", "transactionId", "createdAt", "data")] for message in messages]


def count_records(wire, topic):
    """By the headers of the batches: kafka-python lacks most codecs."""
    data, count = ok(wire.fetch(topic=topic)).records, 0
    while data:
        length, attributes, records = struct.unpack_from(">8xi9xh34xi", data)
        count += 0 if attributes & CONTROL else records
        data = data[12 + length:]
    return count


class Topic:
    """A new topic with one partition, whose compaction waits for `compact`."""

    def __init__(self, servers, **configs):
        self.writer, self.reader, self.store = servers
        self.name, self.wire = new_name(), self.writer.connect()
        ok(self.wire.create(self.name, 1, HELD | configs))
        options = {"dedupWindowSeconds": 0, "retryLimit": 0}
        self.writer.call("POST", "configure", {"queue": self.name, "options": options})

    def produce(self, *records):
        self.wire.append(batch(*records), topic=self.name)

    def push(self, *payloads, ids=None):
        items = [{"queue": self.name, "partition": "0", "payload": payload} for payload in payloads]
        for item, own in zip(items, ids or (), strict=False):
            item["transactionId"] = own
        self.writer.call("POST", "push", {"items": items})

    def abort(self, *records):
        producer = Producer(Brokers([self.writer], self.name)).start()
        producer.send(*records)
        producer.finish(commits=False)

    def age(self):
        """PostgreSQL's rows are merged when they are a minute old. The reader must not have seen them yet."""
        if self.store:
            run_sql(self.writer, self.store, f"""
                UPDATE @segment SET stamp_us = stamp_us - 61000000 WHERE partition_id IN (
                    SELECT p.id FROM @partition p JOIN @queue q ON q.id = p.queue_id WHERE q.name = '{self.name}')""")

    def compact(self, left):
        """Returns when the reader's cache has lost what was removed, in both formats."""
        release(self.wire, self.name)
        wire = self.reader.connect()

        def is_compacted():
            time.sleep(0.1)
            return count_records(wire, self.name) == len(left) and offsets(self.fetch(0)["records"]) == left

        eventually(f"only the offsets {left}", is_compacted)

    def pop(self, group, query="autoAck=true&batch=100", mode="subscriptionMode=all"):
        route = f"pop/queue/{self.name}?consumerGroup={group}&{mode}&{query}"
        return (self.reader.call("GET", route) or {"messages": []})["messages"]

    def ack(self, message, status="completed"):
        fields = {name: message[name] for name in ("transactionId", "partitionId", "leaseId", "consumerGroup")}
        [result] = self.reader.call("POST", "ack", {**fields, "status": status})
        assert result["success"], result
        return result

    def fetch(self, offset):
        entries = [{"queue": self.name, "partition": "0", "offset": offset}]
        return self.reader.call("POST", "fetch", {"entries": entries})["entries"][0]

    def depth(self, group):
        return self.reader.call("GET", f"resources/queues/{self.name}/depth?group={group}")["pending"]

    def dead_letters(self):
        return self.reader.call("GET", f"dlq?queue={self.name}")["messages"]

    def listed(self, query):
        return self.reader.call("GET", f"messages?queue={self.name}&{query}")["messages"]


@pytest.fixture(scope="module", params=["sqlite", pytest.param("postgres", marks=pytest.mark.full)])
def servers(request, tmp_path_factory):
    """The broker that is written to, the one that is read, and the settings of their database."""
    with deployed(Node, request.param, tmp_path_factory) as deployment:
        yield *deployment.start_pair(), deployment.settings
    assert not [line for node in deployment.nodes for line in node.log if " lost " in line]


@pytest.fixture(scope="module")
def thinned(servers):
    """A topic with holes at its start, in batches, between pushes and at its end. `before` has what is left, as it was."""
    topic = Topic(servers)
    topic.produce(record("a", 0), record("b", 1), record("stays", 2), record("c", 3))
    topic.push(envelope_of(record("a", 4)), envelope_of(record("p", 5)), ids=["gone", "mine"])
    topic.push({"no": "key"}, envelope_of(record("b", 7)))
    time.sleep(0.002)
    topic.push(envelope_of(record("q", 8)))
    topic.abort(record("a", 9))
    topic.produce(record("a", 11))
    time.sleep(0.002)
    topic.produce(record("b", 12), record("c", 13))
    topic.produce(record("d", 14))
    topic.abort(record("d", 15))
    topic.age()
    topic.before = [message for message in topic.pop("before") if message["offset"] in LEFT]
    topic.compact(LEFT)
    assert stored(topic.writer, topic.store, "count(*)", topic.name) <= 4
    return topic


def test_a_group_gets_what_is_left_with_the_ids_and_times_that_it_had(thinned):
    assert offsets(thinned.before) == LEFT
    assert identities(thinned.pop("all")) == identities(thinned.before)
    for offset in LEFT:
        [message] = thinned.pop("single", "batch=1")
        assert (message["offset"], thinned.ack(message)["leaseReleased"]) == (offset, True)
    assert thinned.pop("single") == thinned.dead_letters() == []
    assert thinned.depth("single") == thinned.depth("all") == 0
    assert thinned.reader.call("GET", "consumer-groups/single")[thinned.name]["partitions"][0]["totalConsumed"] == 8


def test_a_fetch_from_any_offset_gets_what_follows(thinned):
    wire = thinned.reader.connect()
    for start in range(END):
        later, entry = [offset for offset in LEFT if offset >= start], thinned.fetch(start)
        assert (offsets(entry["records"]), entry["logStartOffset"]) == (later, 0)
        for isolation in COMMITTED, UNCOMMITTED:
            answer = ok(wire.fetch(start, topic=thinned.name, isolation_level=isolation, partition_max_bytes=1))
            [first] = MemoryRecords(answer.records)
            found = [] if first.is_control_batch else [one.offset for one in first if one.offset >= start]
            assert found[:1] == later[:1]
            assert first.next_offset == (found[-1] + 1 if found else END)


def test_a_time_is_found_inside_a_merged_row(thinned):
    wire = thinned.reader.connect()
    times = [EARLIEST, LATEST, TIME_MS, TIME_MS + 3, TIME_MS + 6, LARGEST_TIME]
    # The message without an envelope has the time of its push.
    assert [ok(wire.offset(time_ms, topic=thinned.name)).offset for time_ms in times] == [0, END, 2, 5, 6, 6]
    thinned.pop("seeker")
    for message in thinned.before:
        since = message["createdAt"]
        later = [other["offset"] for other in thinned.before if other["createdAt"] >= since]
        thinned.reader.call("POST", f"consumer-groups/seeker/queues/{thinned.name}/seek", {"timestamp": since})
        assert offsets(thinned.pop("seeker")) == later
        assert offsets(thinned.pop(new_name(), mode=f"subscriptionFrom={since}")) == later


def test_lists_and_searches_show_what_is_left(thinned):
    pages = [thinned.listed(f"limit=3&offset={skip}") for skip in (0, 3, 6, 9)]
    newest_first = thinned.before[::-1]
    assert [len(page) for page in pages] == [3, 3, 2, 0]
    assert [one["id"] for page in pages for one in page] == [message["id"] for message in newest_first]
    partition = thinned.before[0]["partitionId"]
    for message in thinned.before:
        found = thinned.reader.call("GET", f"messages/{partition}/{message['transactionId']}")
        assert (found["id"], found["payload"]) == (message["id"], message["data"])
        stored_at = [datetime.fromisoformat(one["createdAt"]).timestamp() for one in (found, message)]
        assert stored_at[0] == pytest.approx(stored_at[1], abs=0.001, rel=0)
    with pytest.raises(urllib.error.HTTPError, match="404"):
        thinned.reader.call("GET", f"messages/{partition}/gone")


def test_a_conflating_group_gets_the_newest_message_that_is_left(thinned):
    [message] = thinned.pop("newest", "conflation=true")
    assert (message["offset"], thinned.ack(message)["conflated"]) == (14, 7)
    assert (thinned.pop("newest", "conflation=true"), thinned.depth("newest")) == ([], 0)


async def test_a_durable_subscriber_gets_and_acknowledges_what_is_left(thinned):
    link = await Link.open(thinned.reader, name := new_name())
    assert (await link.command("subscribe", thinned.name, msg_from=1e18))[2] == OK
    await link.command("reactive", status=True)
    for message in thinned.before:
        frame = await link.receive_kind(PUBLICATION)
        assert frame[-1][0] == message["data"]
        await link.send(ACK, frame[1])
    await eventually_async("the acks", lambda: thinned.depth(name) == 0)
    await link.socket.close()


def test_the_facade_takes_a_consumer_through_the_holes(thinned):
    with Facade(thinned.reader.url) as facade:
        assert read(facade.connect(), thinned.name) == read(thinned.reader.connect(), thinned.name)


@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
def test_the_position_of_librdkafka_reaches_the_end(thinned, isolation):
    settings = {"group.id": new_name(), "isolation.level": isolation, "enable.partition.eof": True}
    with contextlib.closing(Consumer({"bootstrap.servers": thinned.reader.address, **settings})) as consumer:
        consumer.assign([TopicPartition(thinned.name, 0, 0)])
        *messages, last = (consumer.poll(TIMEOUT_S) for _ in range(len(LEFT) + 1))
        assert [message.offset() for message in messages] == LEFT
        assert (last.error().code(), last.offset()) == (KafkaError._PARTITION_EOF, END)


def test_a_message_that_is_removed_under_its_lease_can_be_acknowledged_and_never_comes_back(servers):
    topic = Topic(servers)
    topic.produce(record("a", 0), record("stays", 1), record("a", 2))
    topic.push(envelope_of(record("a", 3)), ids=["own"])
    groups = "completed", "failed", "dlq", "one-by-one", "expired"
    leased = {group: topic.pop(group, f"batch=4&leaseSeconds={1 if group == 'expired' else 600}") for group in groups}
    topic.produce(record("a", 4))
    topic.compact([1, 4])

    assert [topic.ack(message)["leaseReleased"] for message in leased["one-by-one"]] == [False, False, False, True]
    topic.ack(leased["completed"][1])
    assert topic.ack(leased["completed"][3])["leaseReleased"]
    for status in "failed", "dlq":
        topic.ack(leased[status][0], status)
    again = {group: offsets(topic.pop(group, "autoAck=true&batch=100&wait=true")) for group in groups}
    # Without retries, a second delivery is the last, and comes alone.
    again["expired"] += offsets(topic.pop("expired", "autoAck=true&batch=100&wait=true"))
    assert again == {"completed": [4], "one-by-one": [4], "failed": [1, 4], "dlq": [1, 4], "expired": [1, 4]}
    assert topic.dead_letters() == []


@pytest.mark.full
def test_a_cached_value_does_not_outlive_its_tombstone(servers):
    topic = Topic(servers, **{"delete.retention.ms": "0"})
    topic.produce(record("a", 0), record("stays", 1))
    wire = topic.reader.connect()
    assert list(read(wire, topic.name)) == offsets(topic.fetch(0)["records"]) == [0, 1]
    topic.produce(Record(None, b"a"))
    release(topic.wire, topic.name)
    # The row of the tombstone ends up without a message, in itself or merged. The reader is left alone until then.
    eventually("the tombstone to go", lambda: topic.writer.call("GET", f"messages?queue={topic.name}")["total"] == 1)
    assert list(read(wire, topic.name)) == offsets(topic.fetch(0)["records"]) == [1]


CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


@pytest.fixture(scope="module")
def of_every_codec(servers):
    """A topic in which batches of each codec have lost every other record, with a hole at its end. `left` has the values."""
    topic = Topic(servers)
    topic.left = {}
    for number, codec in enumerate(CODECS):
        settings = {"bootstrap.servers": topic.writer.address, "compression.type": codec, "linger.ms": 100_000}
        producer = ConfluentProducer(settings)
        producer.list_topics(topic.name, TIMEOUT_S)
        for offset in range(20 * number, 20 * number + 20):
            value = f"{offset}-{codec * 50}"
            producer.produce(topic.name, value, str(offset // 2), partition=0, headers={"origin": "test"})
            topic.left |= {offset: value} if offset % 2 else {}
        assert producer.flush(TIMEOUT_S) == 0
    topic.abort(record("x", 100))
    topic.compact(list(topic.left))
    batches = MemoryRecords(ok(topic.wire.fetch(topic=topic.name)).records)
    assert {one.compression_type for one in batches} == set(range(len(CODECS)))
    return topic


@pytest.mark.full
@with_clients("kcat", "confluent-kafka", "kafka-clients", "kafka-clients-3.6", "kafka-clients-2.1", "franz-go")
def test_clients_read_thinned_batches_of_every_codec(of_every_codec, name):
    topic = of_every_codec
    lines = Client(name, topic.reader)._run("read", 1, len(topic.left), topic=topic.name).splitlines()
    assert {int(line.split()[1]): line.split()[3] for line in lines} == topic.left


@pytest.mark.full
def test_the_position_of_the_java_consumer_reaches_the_end(of_every_codec):
    topic, group = of_every_codec, new_name()
    Client("kafka-clients", topic.reader)._run("consume", group, len(topic.left), topic=topic.name)
    assert Brokers([topic.reader], topic.name).stable_offset(Group(topic.reader.connect(), group)).committed_offset == 102


@pytest.mark.full
@with_clients("confluent-kafka", "kafka-clients", "franz-go")
def test_a_reader_of_committed_records_goes_from_hole_to_hole(thinned, name):
    output = new_name()
    ok(thinned.wire.create(output, 1))
    Client(name, thinned.writer).copy(thinned.name, new_name(), output, 1, ["commit", "abort", "commit"])
    expected = [base64.b64decode(message["data"]["v"]) for message in thinned.before[:2]]
    assert Brokers([thinned.writer], output).values() == expected
