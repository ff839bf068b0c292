"""What is special to topics, produce and fetch when they go through Queen's HTTP routes."""

import gzip
import os
import select
import signal
import socket
import struct

import pytest
from conftest import eventually
from kafka.record import MemoryRecords
from kafka_batches import GZIP, TIME_MS, Record, batch, decode, encode_record
from kafka_facade import Facade
from kafka_keys import keys, put
from kafka_node import HttpNode, new_name
from kafka_proxy import ADMIN, CONFIGURE, CONSUME, FETCH, PRODUCE, PUSH, READ, Proxy, error, throttled
from kafka_transactions import COMMITTED, Brokers, Producer, consume
from kafka_wire import (
    EARLIEST,
    LATEST,
    TOPIC,
    TOPIC_RESOURCE,
    Code,
    fetch_request,
    fetched,
    ok,
    produce_request,
    produced,
    request,
)

BODY_BYTES_MAX = 256 << 10
PUSH_ITEMS_MAX = 20_000
PUSHES_IN_FLIGHT_MAX = 16
DEFAULT_WIDTH = 6
BROKEN = error(500, "The database has gone", "internal")


@pytest.fixture(scope="module")
def queen(tmp_path_factory):
    with HttpNode(tmp_path_factory.mktemp("queen"), QUEEN_MAX_BODY_BYTES=str(BODY_BYTES_MAX)) as broker:
        yield broker


@pytest.fixture(scope="module")
def proxy(queen):
    with Proxy(queen.url) as proxy:
        yield proxy


@pytest.fixture(scope="module")
def facade(proxy):
    with Facade(proxy.url, QUEEN_KAFKA_SASL="plain", QUEEN_KAFKA_DEFAULT_PARTITIONS=str(DEFAULT_WIDTH)) as facade:
        yield facade


@pytest.fixture
def key(proxy):
    return proxy.issue()


@pytest.fixture
def wire(facade, key):
    return facade.connect(key.token)


@pytest.fixture
def topic(wire):
    """A topic of four partitions. The broker knows no tenants, so each test has its own."""
    name = new_name()
    ok(wire.create(name, 4))
    return name


def zipped(*values, **options):
    body = gzip.compress(b"".join(encode_record(Record(value), delta) for delta, value in enumerate(values)), 1)
    return batch(body=body, count=len(values), attributes=GZIP, **options)


def pipeline(wire, topic, batches):
    """Sends a request for each batch at once, and returns the answers for partition 0."""
    wire.send(*(produce_request({0: one}, topic) for one in batches))
    return [produced(wire.receive())[0] for _ in batches]


def test_pushes_that_wait_for_uploads_leave_room_for_plain_topics(proxy, start_facade):
    facade = start_facade(proxy.url, QUEEN_KAFKA_SASL="plain", QUEEN_DATA_CPUS=str(min(os.sched_getaffinity(0))))

    def overtakes():
        key, plain, direct = proxy.issue(), new_name(), [new_name() for _ in range(PUSHES_IN_FLIGHT_MAX)]
        wire, waiting = facade.connect(key.token), []
        for name in plain, *direct:
            ok(wire.create(name, 1, {"direct.writes": str(name != plain)}))
        with key.answered(None, PUSH):
            for name in direct:
                waiting.append(facade.connect(key.token))
                waiting[-1].send(produce_request({0: batch(b"a")}, name))
            eventually("all pushes", lambda: len(proxy.calls_of(key, PUSH)) >= len(direct))
        is_stored = wire.produce(batch(b"b"), topic=plain).error_code == 0
        return is_stored and not select.select([one.socket for one in waiting], [], [], 0)[0]

    # On a stalled machine, the waiting pushes may time out first.
    assert any(overtakes() for _ in range(3))


def test_a_batch_that_does_not_fit_one_push_is_too_large_and_the_others_are_stored(wire, topic):
    batches = {
        0: zipped(bytes(BODY_BYTES_MAX)),
        1: batch(b"a"),
        2: zipped(*[b""] * (PUSH_ITEMS_MAX + 1)),
        3: batch(b"b"),
    }
    answers = produced(wire.ask(produce_request(batches, topic)))
    assert [answers[index].error_code for index in range(4)] == [Code.MESSAGE_TOO_LARGE, 0, Code.MESSAGE_TOO_LARGE, 0]
    assert [wire.values(index, topic=topic) for index in range(4)] == [[], [b"a"], [], [b"b"]]


def test_batches_that_do_not_fit_one_push_together_take_several(wire, topic):
    values = [bytes([index]) * (BODY_BYTES_MAX // 2) for index in range(4)]
    answers = produced(wire.ask(produce_request(dict(enumerate(map(zipped, values))), topic)))
    assert [ok(answer).base_offset for answer in answers.values()] == [0] * 4
    assert [wire.values(index, topic=topic) for index in range(4)] == [[value] for value in values]


@pytest.mark.parametrize("acks", [0, -1])
def test_batches_keep_their_order_behind_one_that_is_held_and_share_its_push(proxy, key, wire, topic, acks):
    values = [b"%d" % number for number in range(12)]
    with key.answered(throttled(0.1), PUSH, times=2):
        wire.send(*(produce_request({0: batch(value)}, topic, acks=acks) for value in values))
        if acks:
            assert [ok(produced(wire.receive())[0]).base_offset for _ in values] == list(range(len(values)))
        assert wire.values(topic=topic) == values
    assert [call.status for call in proxy.calls_of(key, PUSH)[:3]] == [429, 429, 201]
    assert len(proxy.calls_of(key, PUSH)) < len(values)


@pytest.mark.parametrize("end", ["close", "reset", pytest.param("stop", marks=pytest.mark.full)])
def test_batches_without_acks_that_wait_behind_a_push_outlast_their_connection(
    queen, proxy, start_facade, key, wire, topic, end
):
    facade = start_facade(proxy.url, QUEEN_TOKEN=key.token)
    producer, values = facade.connect(), [b"%d" % number for number in range(8)]
    producer.append(batch(values[0]), topic=topic)
    with queen.frozen():
        # The facade reads one write at once, so it has all batches when it pushes the first.
        producer.send(
            *(produce_request({0: zipped(value.ljust(BODY_BYTES_MAX // 2))}, topic, acks=0) for value in values[1:])
        )
        eventually("the first push", lambda: len(proxy.calls_of(key, PUSH)) > 1)
        if end == "stop":
            os.kill(facade.pid, signal.SIGTERM)
        else:
            producer.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", end == "reset", 0))
            producer.socket.close()
    eventually("all records", lambda: ok(wire.offset(LATEST, topic=topic)).offset == len(values))
    assert [value.strip() for value in wire.values(topic=topic)] == values


def test_no_batch_of_a_producer_overtakes_one_that_is_in_doubt(key, wire, topic):
    producer = wire.new_producer()
    batches = [batch(b"%d" % sequence, producer=producer, sequence=sequence) for sequence in range(3)]
    with key.answered(BROKEN, PUSH, times=1):
        assert wire.produce(batches[0], topic=topic).error_code == Code.NOT_ENOUGH_REPLICAS_AFTER_APPEND
    assert {answer.error_code for answer in pipeline(wire, topic, batches[1:])} == {Code.OUT_OF_ORDER_SEQUENCE_NUMBER}
    assert [ok(answer).base_offset for answer in pipeline(wire, topic, batches)] == [0, 1, 2]


def test_a_repeated_batch_is_recognised_on_any_connection(facade, key, wire, topic):
    repeated = batch(b"a", b"b", producer=wire.new_producer(), sequence=0)
    wire.append(batch(b"first"), topic=topic)
    assert {facade.connect(key.token).append(repeated, topic=topic) for _ in range(12)} == {1}
    assert wire.values(topic=topic) == [b"first", b"a", b"b"]


def test_a_batch_that_is_held_does_not_bring_its_deleted_topic_back(queen, proxy, key, wire, topic):
    with key.answered(throttled(0.1), PUSH):
        wire.send(produce_request({0: batch(b"a")}, topic))
        eventually("the push", lambda: proxy.calls_of(key, PUSH))
        queen.call("DELETE", f"resources/queues/{topic}")
    assert produced(wire.receive())[0].error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert topic not in [queue["name"] for queue in queen.call("GET", "resources/queues")["queues"]]


def test_a_width_is_in_the_queue_and_in_its_key_until_the_topic_is_deleted(queen, wire, topic):
    def widths():
        stored = queen.call("GET", f"resources/queues/{topic}?view=topic")["queue"]
        value = keys(queen, f"qk:topiccfg:{topic}")[f"qk:topiccfg:{topic}"]["value"]
        assert value["qid"] == stored["id"]
        return stored["options"]["kafkaWidth"], value["partitions"]

    assert widths() == (4, 4)
    ok(wire.grow(9, topic))
    assert widths() == (9, 9)
    ok(wire.delete(topic))
    assert not keys(queen, f"qk:topiccfg:{topic}")


@pytest.mark.parametrize("is_its_own", [True, False])
def test_a_queue_without_a_width_gets_that_of_its_key(queen, proxy, facade, wire, is_its_own):
    name = new_name()
    queue_id = queen.call("POST", "configure", {"queue": name})["queueId"]
    other_id = queue_id[:-12] + "0" * 12
    put(
        queen, f"qk:topiccfg:{name}", {"qid": queue_id if is_its_own else other_id, "set": {}, "at": 1, "partitions": 3}
    )
    width = 3 if is_its_own else DEFAULT_WIDTH
    # Those who may not read the key, or not configure, decide nothing.
    assert facade.connect(proxy.issue(PRODUCE, READ).token).width(name) == DEFAULT_WIDTH
    assert facade.connect(proxy.issue(CONSUME, READ).token).width(name) == width
    assert wire.width(name) == width
    assert facade.connect(proxy.issue(PRODUCE, READ).token).width(name) == width


def test_keys_that_may_not_configure_write_and_read_a_queue_with_named_partitions(queen, proxy, facade):
    name, producer, consumer = new_name(), proxy.issue(PRODUCE, READ), proxy.issue(CONSUME, READ)
    for room in "room-b", "room-a":
        queen.push(room, partition=room, queue=name)
    reader = facade.connect(consumer.token)
    assert (reader.width(name), reader.values(0, topic=name)) == (2, [b'"room-b"'])
    reader.send(fetch_request({1: 1}, name, max_wait_ms=30_000))
    assert facade.connect(producer.token).append(batch(b"late"), 1, topic=name) == 1
    assert [record.value for _, record in decode(fetched(reader.receive_soon())[1].records)] == [b"late"]
    assert all(len(proxy.calls_of(key, CONFIGURE)) <= 2 for key in (producer, consumer)), "a refusal is remembered"


def test_a_producer_learns_of_a_change_that_was_made_elsewhere(queen, wire, topic):
    large = batch(bytes(2000))
    wire.append(large, topic=topic)
    queen.call("POST", "configure", {"queue": topic, "options": {"kafkaConfigs": {"max.message.bytes": "1000"}}})
    eventually("the new limit", lambda: wire.produce(large, topic=topic).error_code == Code.MESSAGE_TOO_LARGE)


def test_an_idle_consumer_of_many_partitions_makes_no_calls_and_wakes_for_a_new_one(queen, proxy, key, wire):
    name, width = new_name(), 1100
    ok(wire.create(name, width))
    idle = fetch_request(dict.fromkeys(range(width), 0), name, max_wait_ms=20)
    ok(wire.ask(idle))
    eventually(
        "the long poll", lambda: [call for call in proxy.calls_of(key, FETCH) if b'"maxWaitMs":30000' in call.body]
    )
    before = len(proxy.calls_of(key))
    for _ in range(5):
        ok(wire.ask(idle))
    assert len(proxy.calls_of(key)) <= before + 1
    wire.start_waiting(dict.fromkeys(range(width), 0), topic=name)
    queen.push("new", partition=width - 1, queue=name)
    assert [index for index, one in fetched(wire.receive_soon()).items() if one.records] == [width - 1]


@pytest.mark.full
def test_a_fetch_reads_more_partitions_than_one_call_takes(queen, wire):
    name, width = new_name(), 1030
    queen.call("POST", "push", {"items": [{"queue": name, "partition": str(n), "payload": n} for n in range(width)]})

    def read_all():
        answers = fetched(ok(wire.ask(fetch_request(dict.fromkeys(range(width), 0), name))))
        return all(one.records for one in answers.values()) and answers

    answers = eventually("all partitions in one answer", read_all)
    assert [[record.value for _, record in decode(answers[n].records)] for n in (0, 1024)] == [[b"0"], [b"1024"]]


def test_a_search_by_time_passes_records_without_a_timestamp(wire, topic):
    for time_ms in -1, TIME_MS:
        wire.append(batch(Record(b"a", time_ms=time_ms)), topic=topic)
    assert [ok(wire.offset(time_ms, topic=topic)).offset for time_ms in (0, TIME_MS, TIME_MS + 1)] == [1, 1, -1]


def test_a_consumer_gets_past_the_markers_and_aborted_records_of_a_listener(start_node, start_facade):
    node = start_node(mode="shards")
    ok(node.connect().create(width=1))
    producer = Producer(Brokers([node], TOPIC)).start()
    for value, commits in (b"kept", True), (b"lost", False), (b"also kept", True), (b"also lost", False):
        producer.send(value)
        producer.finish(commits)
    wire = start_facade(node.url).connect()
    eventually("the last marker", lambda: ok(wire.offset(LATEST, isolation_level=COMMITTED)).offset == 8)
    assert consume(wire, TOPIC, 0, COMMITTED) == [b"kept", b"also kept"]
    [marker] = MemoryRecords(ok(wire.fetch(5)).records)
    assert (marker.is_control_batch, marker.base_offset) == (True, 7)


@pytest.fixture
def older(start_node):
    """A facade in front of the last release whose routes knew nothing of topics."""
    return start_node(mode="facade", program=os.environ["QUEEN_BEFORE_FACADE_BIN"], QUEEN_KAFKA_DEFAULT_PARTITIONS="6")


def set_config(wire, name, value):
    configs = [{"name": name, "config_operation": 0, "value": value}]
    resources = [{"resource_type": TOPIC_RESOURCE, "resource_name": TOPIC, "configs": configs}]
    return wire.ask(request("IncrementalAlterConfigs", resources=resources)).responses[0]


def delete_records(wire, offset):
    topics = [{"name": TOPIC, "partitions": [{"partition_index": 0, "offset": offset}]}]
    return wire.ask(request("DeleteRecords", topics=topics, timeout_ms=30_000)).topics[0].partitions[0]


@pytest.mark.full
def test_an_older_queen_serves_topics_by_polling_and_the_log_says_once_what_it_lacks(older):
    wire, reader = older.connect(), older.connect()
    ok(wire.create(width=3, configs={"retention.ms": "3600000"}))
    assert wire.create().error_code == Code.TOPIC_ALREADY_EXISTS
    ok(wire.grow(4))
    ok(set_config(wire, "max.message.bytes", "5000"))
    assert (wire.width(), wire.configs()["retention.ms"], wire.configs()["max.message.bytes"]) == (4, "3600000", "5000")
    for offset in 0, 1:
        reader.start_waiting({3: offset})
        wire.append(batch(b"a"), 3)
        assert fetched(reader.receive_soon())[3].records
    records = [Record(b"%d" % n, b"key", (("h", b"v"),), TIME_MS + 10 * n) for n in range(9)]
    wire.append(batch(*records))
    assert wire.records() == records
    assert [ok(wire.offset(time_ms)).offset for time_ms in (EARLIEST, LATEST, TIME_MS + 35, TIME_MS + 99)] == [
        0,
        9,
        4,
        -1,
    ]
    assert [wire.fetch(*at).error_code for at in ((10, 0), (0, 1), (1, 1))] == [
        Code.OFFSET_OUT_OF_RANGE,
        0,
        Code.OFFSET_OUT_OF_RANGE,
    ]
    assert [delete_records(wire, 1).error_code for _ in range(2)] == [Code.TOPIC_AUTHORIZATION_FAILED] * 2
    older.push("a", partition="room", queue="named")
    assert (wire.topic_names(), wire.width("named"), wire.values(topic="named")) == (
        sorted([TOPIC, "named"]),
        1,
        [b'"a"'],
    )
    ok(wire.delete())
    assert wire.produce(batch(b"a")).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert older.facade.stop() == 0
    assert [
        sum(text in line for line in older.log) for text in ("polls for records", "bisects", "DeleteRecords is refused")
    ] == [1] * 3


@pytest.mark.full
def test_queen_may_be_upgraded_under_a_facade_and_takes_its_widths_and_configs_over(older):
    wire = older.connect()
    ok(wire.create(width=3, configs={"max.message.bytes": "5000"}))
    wire.append(batch(b"a", b"b"))
    wire.start_waiting({0: 2})
    older.broker.restart()
    eventually("the upgraded Queen", lambda: older.connect().describe().error_code == 0)
    options = older.call("GET", f"resources/queues/{TOPIC}?view=topic")["queue"]["options"]
    assert (options["kafkaWidth"], options["kafkaConfigs"]) == (3, {"max.message.bytes": "5000"})
    wire = older.connect()
    assert (wire.append(batch(b"c")), wire.values()) == (2, [b"a", b"b", b"c"])
    assert ok(delete_records(wire, 1)).low_watermark == 1


@pytest.mark.full
def test_an_administrator_is_told_if_an_older_queen_could_not_keep_the_width_of_a_new_topic(start_node, start_facade):
    queen = start_node(mode="http", program=os.environ["QUEEN_BEFORE_FACADE_BIN"], QUEEN_TENANCY_HEADER="true")
    with Proxy(queen.url) as proxy:
        facade = start_facade(proxy.url, QUEEN_KAFKA_SASL="plain", QUEEN_KAFKA_DEFAULT_PARTITIONS="6")
        wire = facade.connect(proxy.issue(ADMIN, READ).token)
        ok(wire.create("usual", width=6))
        refused = wire.create(width=3)
        assert refused.error_code == Code.TOPIC_AUTHORIZATION_FAILED and "consume" in refused.error_message
