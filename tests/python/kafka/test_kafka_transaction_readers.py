"""What readers get of Kafka's transactions: pops, fetches, lists, Rembus's subscribers and `read_committed`.

Most tests run on one broker with SQLite, and on two with PostgreSQL, of which one is written to and the other is read.
"""

import base64
import contextlib
import os
import time
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from conftest import TIMEOUT_S, eventually
from deployment import deployed
from kafka.record import MemoryRecords
from kafka_batches import TIME_MS, envelope
from kafka_node import Node, new_name
from kafka_wire import EARLIEST, LARGEST_TIME, LATEST, Code, fetched, ok, request
from rembus_link import ACK, OK, PUBLICATION, Link

READ_COMMITTED = 1
MARKER = "marker"

# For what the log decides by itself, whichever store it has.
postgres_only_in_full = pytest.mark.parametrize(
    "brokers", ["sqlite", pytest.param("postgres", marks=pytest.mark.full)], indirect=True
)


def text_of(payload):
    return base64.b64decode(payload["v"]).decode()


def texts(messages):
    return [text_of(message["data"]) for message in messages]


class Brokers:
    """The broker that is written to, the one that is read, and two transactional producers."""

    def __init__(self, writer, reader):
        self.writer, self.reader = writer, reader
        settings = {"bootstrap.servers": writer.address, "log_level": 0}
        self.producers = [Producer({**settings, "transactional.id": new_name()}) for _ in range(2)]
        for producer in self.producers:
            # Otherwise it waits for a timer before it looks for its coordinator.
            producer.list_topics(timeout=TIMEOUT_S)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda producer: producer.init_transactions(TIMEOUT_S), self.producers))


class Topic:
    """A new topic with one partition."""

    def __init__(self, brokers):
        self.name, self.writer, self.reader = new_name(), brokers.writer, brokers.reader
        self._idle, self._open = list(brokers.producers), []
        ok(self.writer.connect().create(self.name))
        for producer in self._idle:
            producer.list_topics(self.name, TIMEOUT_S)

    def begin(self, *values):
        """Begins a transaction with these records, and returns its producer."""
        producer = self._idle.pop()
        self._open.append(producer)
        producer.begin_transaction()
        self.send(producer, *values)
        return producer

    def send(self, producer, *values):
        for value in values:
            producer.produce(self.name, value, partition=0, timestamp=TIME_MS)
        assert producer.flush(TIMEOUT_S) == 0

    def end(self, producer, commits=True):
        (producer.commit_transaction if commits else producer.abort_transaction)(TIMEOUT_S)
        self._open.remove(producer)
        self._idle.append(producer)

    def commit(self, *values):
        self.end(self.begin(*values))

    def abort(self, *values):
        self.end(self.begin(*values), commits=False)

    def abort_all(self):
        for producer in list(self._open):
            self.end(producer, commits=False)

    def push(self, text):
        return self.writer.push(envelope(text.encode()), queue=self.name)

    def configure(self, **options):
        self.reader.call("POST", "configure", {"queue": self.name, "options": options})

    def pop(self, query="autoAck=true", group="readers", mode="all", scope=""):
        route = f"pop/queue/{self.name}{scope}?group={group}&subscriptionMode={mode}&{query}"
        return (self.reader.call("GET", route) or {"messages": []})["messages"]

    def ack(self, message, status="completed", node=None):
        fields = {name: message[name] for name in ("transactionId", "partitionId", "leaseId", "consumerGroup")}
        [result] = (node or self.reader).call("POST", "ack", {**fields, "status": status})
        return result

    def fetch(self, offset, **fields):
        entries = [{"queue": self.name, "partition": "0", "offset": offset}]
        [entry] = self.reader.call("POST", "fetch", {"entries": entries, **fields})["entries"]
        return entry

    def fetched(self, offset=0, **fields):
        return [text_of(record["payload"]) for record in self.fetch(offset, **fields)["records"]]

    def seek(self, **target):
        self.reader.call("POST", f"consumer-groups/readers/queues/{self.name}/partitions/0/seek", target)

    def progress(self):
        """The depth of the group `readers`, its lag, and the number of messages that it has consumed."""
        depth = self.reader.call("GET", f"resources/queues/{self.name}/depth?group=readers")["pending"]
        [partition] = self.reader.call("GET", "consumer-groups/readers")[self.name]["partitions"]
        return depth, partition["offsetLag"], partition["totalConsumed"]

    def dead_letters(self):
        return texts(self.reader.call("GET", f"dlq?queue={self.name}")["messages"])

    def offset(self, time_ms, **fields):
        return ok(self.reader.connect().offset(time_ms, topic=self.name, **fields)).offset

    def consume(self, offset=0, isolation_level=READ_COMMITTED, **fields):
        """The offsets and values in one answer to a Fetch."""
        answer = ok(self.reader.connect().fetch(offset, topic=self.name, isolation_level=isolation_level, **fields))
        assert not answer.aborted_transactions
        return contents(answer)


def contents(answer):
    found = []
    for batch in MemoryRecords(answer.records or b""):
        assert batch.validate_crc()
        found += [(record.offset, MARKER if batch.is_control_batch else record.value.decode()) for record in batch]
    return found


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def brokers(request, tmp_path_factory):
    with deployed(Node, request.param, tmp_path_factory, RETENTION_INTERVAL_MS="200") as deployment:
        brokers = Brokers(*deployment.start_pair())
        yield brokers
        brokers.producers.clear()


@pytest.fixture
def topic(brokers):
    topic = Topic(brokers)
    yield topic
    topic.abort_all()


def interleave(topic):
    """Writes a0 b0 push a1 b1, aborts b, commits a, aborts x and commits c. Returns what counts, by offset."""
    first, second = topic.begin("a0"), topic.begin("b0")
    topic.push("push")
    topic.send(first, "a1")
    topic.send(second, "b1")
    topic.end(second, commits=False)
    topic.end(first)
    topic.abort("x0", "x1")
    topic.commit("c0")
    return [(0, "a0"), (2, "push"), (3, "a1"), (10, "c0")]


def test_every_reader_gets_the_committed_records_in_order_and_nothing_else(topic):
    expected = interleave(topic)
    entry = topic.fetch(0)
    assert [(record["offset"], text_of(record["payload"])) for record in entry["records"]] == expected
    assert entry["highWatermark"] == 11
    assert topic.fetched(4) == ["c0"]
    for group, scope in ("readers", ""), ("pinned", "/partition/0"):
        messages = topic.pop(group=group, scope=scope)
        assert [(message["offset"], text_of(message["data"])) for message in messages] == expected
    assert (topic.progress(), topic.dead_letters()) == ((0, 0, 4), [])
    assert topic.consume() == [*expected, (11, MARKER)]
    assert [offset for offset, _ in topic.consume(isolation_level=0)] == list(range(12))

    pages = [topic.reader.call("GET", f"messages?queue={topic.name}&limit=2&offset={skip}") for skip in (0, 2, 4)]
    assert [texts(page["messages"]) for page in pages] == [["c0", "a1"], ["push", "a0"], []]


def test_only_a_committed_record_can_be_inspected_or_acknowledged(topic):
    topic.commit("a")
    [message] = topic.pop("")
    topic.abort("aborted")
    topic.begin("open")
    inspect_message = f"messages/{message['partitionId']}/"
    assert text_of(topic.reader.call("GET", inspect_message + message["id"])["payload"]) == "a"
    [newest] = topic.reader.call("GET", f"messages?queue={topic.name}")["messages"]
    assert newest["id"] == message["id"]
    for offset in range(1, 5):
        hidden = {**message, "transactionId": message["id"][:-1] + str(offset)}
        assert "unresolvable" in topic.ack(hidden)["error"]
        with pytest.raises(urllib.error.HTTPError, match="404"):
            topic.reader.call("GET", inspect_message + hidden["transactionId"])


def test_readers_wait_before_an_open_transaction_and_wake_at_its_commit(topic):
    topic.push("before")
    producer = topic.begin("open")
    topic.push("behind")
    assert (topic.fetched(), topic.fetch(0)["highWatermark"]) == (["before"], 1)
    assert (texts(topic.pop()), topic.pop(), topic.progress()) == (["before"], [], (0, 0, 1))
    assert (topic.consume(), topic.consume(2)) == ([(0, "before")], [])
    wire = topic.reader.connect()
    wire.start_waiting({0: 1}, topic=topic.name, isolation_level=READ_COMMITTED)
    with ThreadPoolExecutor() as pool:
        popping = pool.submit(topic.pop, "autoAck=true&wait=true&timeout=3600000")
        eventually("the pop to wait", lambda: topic.reader.metric("queen_parked_long_polls") == 1)
        fetching = pool.submit(topic.fetched, 1, maxWaitMs=30_000)
        # A waiting pop usually claims a push in the commit that stores it.
        topic.push("late")
        topic.end(producer)
        # An answer that has had to read many times ends with what is cached.
        assert texts(popping.result() + topic.pop()) == ["open", "behind", "late"]
        assert fetching.result()[0] == "open"
    # This Fetch began before the fetch over HTTP, so neither has waited to its end.
    assert contents(fetched(wire.receive_soon())[0])[0] == (1, "open")


def test_a_batch_is_filled_from_many_transactions_and_its_ack_leaves_nothing_pending(topic):
    for number in range(6):
        topic.commit(f"{number}a", f"{number}b")
        topic.abort("aborted")
    first = topic.pop("batch=9")
    assert texts(first) == [f"{number}{letter}" for number in range(6) for letter in "ab"][:9]
    assert topic.ack(first[-1], node=topic.writer)["leaseReleased"]
    rest = topic.pop("batch=100")
    assert texts(rest) == ["4b", "5a", "5b"]
    assert topic.ack(rest[-1])["leaseReleased"]
    assert (topic.progress(), topic.pop(), topic.dead_letters()) == ((0, 0, 12), [], [])


@postgres_only_in_full
def test_an_ack_passes_the_marker_before_an_open_transaction(topic):
    topic.commit("a")
    topic.begin("open")
    topic.push("behind")
    [message] = topic.pop("batch=1")
    assert topic.ack(message)["leaseReleased"]
    assert topic.progress() == (0, 0, 1)


@postgres_only_in_full
def test_failures_count_against_messages_and_never_against_what_lies_between_them(topic):
    topic.configure(retryLimit=1, deliveryLimit=2)
    topic.abort("x")
    for value in "abc":
        topic.commit(value)
        topic.abort("x")
    for attempt in 1, 2:
        messages = topic.pop("")
        assert (texts(messages), messages[0]["deliveryAttempt"]) == (["a", "b", "c"] if attempt == 1 else ["a"], attempt)
        assert topic.ack(messages[0], "failed")["dlq"] == (attempt == 2)
    second, third = topic.pop("")
    assert topic.ack(second, "dlq")["dlq"]
    assert "committed" in topic.ack({**second, "leaseId": None}, "failed")["error"]
    [third] = topic.pop("")
    assert topic.ack(third)["success"]
    assert (sorted(topic.dead_letters()), topic.progress()) == (["a", "b"], (0, 0, 3))


@postgres_only_in_full
def test_a_conflating_group_gets_the_newest_record_that_is_committed_and_stable(topic):
    topic.commit("old", "new")
    topic.abort("x")
    topic.abort("x")
    producer = topic.begin("open")
    topic.push("behind")
    [message] = topic.pop("conflation=true")
    assert texts([message]) == ["new"]
    assert topic.ack(message)["conflated"] == 1
    assert (topic.pop("conflation=true"), topic.progress()[:2]) == ([], (0, 0))
    topic.end(producer)
    assert texts(topic.pop("conflation=true")) == ["behind"]


@postgres_only_in_full
def test_a_delayed_record_behind_aborted_ones_comes_when_it_is_due(topic):
    topic.abort("x")
    topic.configure(delayedProcessing=1)
    start = time.monotonic()
    topic.commit("a")
    assert texts(topic.pop("autoAck=true&wait=true&timeout=3600000")) == ["a"]
    assert time.monotonic() - start > 0.9


def test_a_group_that_starts_during_a_transaction_gets_all_of_it(topic):
    topic.commit("old")
    producer = topic.begin("first")
    assert topic.pop(group="new", mode="new") == topic.pop(group="pinned", mode="new", scope="/partition/0") == []
    topic.seek(toEnd=True)
    now = datetime.now(UTC).isoformat()
    topic.send(producer, "second")
    topic.end(producer)
    for group in "new", "pinned", "readers":
        assert texts(topic.pop("autoAck=true&wait=true", group)) == ["first", "second"], group
    topic.seek(timestamp=now)
    assert texts(topic.pop()) == ["first", "second"]


@postgres_only_in_full
def test_a_seek_into_aborted_records_goes_on_behind_them(topic):
    topic.abort("x", "y", "z")
    topic.commit("a")
    topic.seek(offset=1)
    assert (texts(topic.pop()), topic.progress()) == (["a"], (0, 0, 1))


@postgres_only_in_full
def test_a_consumer_reaches_a_stable_offset_that_follows_aborted_records(topic):
    topic.commit("a")
    aborted = topic.begin("x", "y")
    topic.begin("open")
    topic.end(aborted, commits=False)
    assert topic.offset(LATEST, isolation_level=READ_COMMITTED) == 4
    assert topic.consume() == [(0, "a"), (3, MARKER)]
    settings = {"bootstrap.servers": topic.reader.address, "group.id": new_name(), "enable.partition.eof": True}
    with contextlib.closing(Consumer({**settings, "fetch.wait.max.ms": 10})) as consumer:
        consumer.list_topics(topic.name, TIMEOUT_S)
        consumer.assign([TopicPartition(topic.name, 0, 0)])
        record, end = consumer.poll(TIMEOUT_S), consumer.poll(TIMEOUT_S)
        assert (record.value(), end.error().name(), end.offset()) == (b"a", "_PARTITION_EOF", 4)


def test_a_search_by_time_finds_no_marker(topic):
    topic.commit("a")
    assert [topic.offset(time_ms) for time_ms in (TIME_MS, TIME_MS + 1, LARGEST_TIME)] == [0, -1, 0]


def test_deleting_records_stops_at_an_open_transaction_and_says_so(topic):
    def delete_below(offset):
        topics = [{"name": topic.name, "partitions": [{"partition_index": 0, "offset": offset}]}]
        [answer] = topic.writer.connect().ask(request("DeleteRecords", topics=topics, timeout_ms=30_000)).topics
        return answer.partitions[0].error_code, answer.partitions[0].low_watermark

    topic.abort("x", "y")
    producer = topic.begin("a", "b")
    assert (delete_below(1), topic.consume(1)) == ((0, 1), [(2, MARKER)])
    assert [delete_below(offset) for offset in (4, LATEST, 6)] == [(0, 3), (0, 3), (Code.OFFSET_OUT_OF_RANGE, -1)]
    topic.end(producer)
    assert texts(topic.pop("autoAck=true&wait=true")) == ["a", "b"]


def test_retention_stops_at_an_open_transaction(topic):
    topic.push("old")
    producer = topic.begin("open")
    for _ in range(3):
        topic.push("behind")
    topic.configure(retentionBytes=1)
    assert eventually("the first message to go", lambda: topic.offset(EARLIEST)) == 1
    topic.end(producer)
    eventually("the transaction to go", lambda: topic.offset(EARLIEST) > 1)


@pytest.mark.parametrize("is_durable", [True, False])
async def test_a_subscriber_that_comes_during_a_transaction_gets_all_that_is_committed(topic, is_durable):
    producer = topic.begin("a")
    link = await Link.open(topic.reader, new_name())
    assert (await link.command("subscribe", topic.name, **({"msg_from": 1e18} if is_durable else {})))[2] == OK
    await link.command("reactive", status=True)
    topic.abort("x")
    topic.send(producer, "b")
    topic.end(producer)
    topic.commit("c")
    for expected in "abc":
        frame = await link.receive_kind(PUBLICATION)
        assert text_of(frame[-1][0]) == expected
        if is_durable:
            await link.send(ACK, frame[1])
    await link.socket.close()


def test_readers_get_through_an_aborted_transaction_that_is_larger_than_the_cache(start_node):
    node = start_node(QUEEN_LOG_CACHE_BYTES=str(1 << 20))
    topic = Topic(Brokers(node, node))
    topic.commit("a")
    topic.abort(*(os.urandom(100_000) for _ in range(120)))
    topic.commit("b")
    node.restart()
    assert (topic.fetched(0)[0], topic.fetched(1)) == ("a", ["b"])
    for expected in "ab":
        [message] = topic.pop("batch=1")
        assert (texts([message]), topic.ack(message)["leaseReleased"]) == ([expected], True)
    assert (topic.progress(), topic.dead_letters()) == ((0, 0, 2), [])
    assert texts(node.call("GET", f"messages?queue={topic.name}")["messages"]) == ["b", "a"]
    answers = [topic.consume()]
    while answers[-1][-1][0] < 124:
        answers.append(topic.consume(answers[-1][-1][0] + 1))
    assert len(answers) > 1, "one answer does not read all of it"
    assert [value for answer in answers for _, value in answer if value != MARKER] == ["a", "b"]


@pytest.mark.full
def test_a_broker_with_a_small_cache_takes_the_ack_of_a_batch_around_many_aborted_records(database, start_node):
    node = start_node(DATABASE_URL=database)
    topic = Topic(Brokers(node, node))
    topic.commit("a")
    topic.abort(*(os.urandom(100_000) for _ in range(25)))
    topic.commit("b")
    assert topic.fetched(1) == ["b"]
    messages = topic.pop("")
    assert texts(messages) == ["a", "b"]
    small = start_node(DATABASE_URL=database, QUEEN_LOG_CACHE_BYTES=str(1 << 20))
    assert topic.ack(messages[-1], node=small)["leaseReleased"]
