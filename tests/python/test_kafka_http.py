"""Both protocols on one queue: what each sees of the other's messages, partitions and options."""

import contextlib
import json
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone

import pytest
from conftest import eventually
from kafka_batches import GZIP, TIME_MS, Record, batch, envelope, values
from kafka_wire import TOPIC, Code, fetched, ok

EPOCH = datetime.fromtimestamp(0, timezone.utc)


def created_ms(message):
    return (datetime.fromisoformat(message["createdAt"]) - EPOCH) // timedelta(milliseconds=1)


def acknowledge(node, message, status):
    fields = {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
    assert node.call("POST", "ack", {**fields, "group": "readers", "status": status})[0]["success"]


def dead_letters(node):
    return node.call("GET", f"dlq?queue={TOPIC}")["messages"]


@pytest.mark.parametrize("text", [b'{"a":1}', b'{ "z": 1.50, "a": "\\u00e9" }'])
def test_c13_an_http_message_arrives_as_its_json_text_with_the_time_of_its_commit(node, wire, text):
    node.call("POST", "push", b'{"items":[{"queue":"%s","partition":"0","payload":%s}]}' % (TOPIC.encode(), text))
    time_ms = created_ms(*node.pop())
    assert wire.records() == [Record(text, time_ms=time_ms)]
    assert [wire.offset(asked).offset for asked in (time_ms, time_ms + 1)] == [0, -1]


def test_c14_a_record_arrives_in_an_envelope_and_is_the_same_when_pushed_back(node, wire):
    headers = [{"k": "h", "v": "MQ=="}, {"k": "h", "v": "MQ=="}, {"k": 'a"', "v": None}]
    envelopes = {
        Record(b"\0\xff\xfe\xfb", b"key", (("h", b"1"), ("h", b"1"), ('a"', None))):
            {"h": headers, "k": "a2V5", "t": TIME_MS, "v": "AP/++w=="},
        Record(None, b"", time_ms=TIME_MS - 5): {"k": "", "t": TIME_MS - 5, "v": None},
        Record(b""): {"k": None, "t": TIME_MS, "v": ""},
    }
    wire.append(batch(*envelopes))
    popped = node.pop_data(len(envelopes))
    # As text, because the order of the keys counts.
    assert json.dumps(popped) == json.dumps(list(envelopes.values()))
    node.push(*popped, partition=1)
    assert wire.records(1) == list(envelopes)


def test_a_record_without_a_timestamp_has_none_in_its_envelope(node, wire):
    wire.append(batch(Record(b"a", time_ms=-1)))
    assert node.pop_data(1) == [{"k": None, "v": "YQ=="}]


def test_a_payload_that_only_resembles_an_envelope_arrives_as_json(node, wire):
    faults = [{"more": 1}, {"k": 1}, {"v": "not base64!"}, {"t": "today"}, {"h": [1]}]
    payloads = [{"v": "YQ=="}, *({**envelope(b"a"), **fault} for fault in faults)]
    node.push(*payloads)
    assert [json.loads(value) for value in wire.values()] == payloads


def test_records_are_leased_acknowledged_and_given_up_one_by_one(node, wire):
    wire.append(batch(b"a", b"b", b"c", attributes=GZIP))
    for value, status in (b"a", "completed"), (b"b", "failed"), (b"b", "dlq"), (b"c", "completed"):
        [message] = node.pop("batch=1&wait=true")
        assert message["data"] == envelope(value)
        assert created_ms(message) > TIME_MS
        acknowledge(node, message, status)
        assert message["transactionId"] == message["id"]
    assert node.pop() == []
    assert [letter["data"] for letter in dead_letters(node)] == [envelope(b"b")]


def test_both_protocols_write_one_partition_at_once_and_read_the_same_log(store, start_node):
    node = start_node(**store)
    ok(node.connect().create())

    def write(number):
        value = b"%d" % number
        return node.push(envelope(value)) if number % 2 else node.connect().append(batch(value)), value

    with ThreadPoolExecutor(8) as pool:
        written = sorted(pool.map(write, range(200)))
    node.restart()
    assert list(enumerate(node.connect().values())) == written
    expected = [envelope(value) for _, value in written]
    assert node.pop_data(len(written)) == expected
    [entry] = node.call("POST", "fetch", {"entries": [{"queue": TOPIC, "partition": "0", "offset": 0}]})["entries"]
    assert [(record["offset"], record["payload"]) for record in entry["records"]] == list(enumerate(expected))


def test_a_push_wakes_a_waiting_fetch(node, wire):
    wire.start_waiting({0: 0})
    node.push(1)
    assert values(fetched(wire.receive_soon())[0].records) == [b"1"]


def test_a_produce_wakes_a_waiting_pop(node, wire):
    wire.append(batch(b"first"))
    assert node.pop_data(1) == [envelope(b"first")]
    with ThreadPoolExecutor() as pool:
        popping = pool.submit(node.pop, "autoAck=true&wait=true&timeout=3600000")
        eventually("the pop to wait", lambda: node.metric("queen_parked_long_polls") >= 1)
        wire.append(batch(b"a"))
        assert [message["data"] for message in popping.result()] == [envelope(b"a")]


UNREADABLE_BATCHES = {
    "not gzip": lambda: batch(body=b"this is not gzip", count=3, attributes=GZIP),
    "wrong count": lambda: batch(b"a", b"b", count=3, attributes=GZIP),
    "above 64 MiB": lambda: batch(*[bytes(22 << 20)] * 3, attributes=GZIP),
}


@pytest.mark.parametrize("fault", UNREADABLE_BATCHES)
def test_a_batch_that_does_not_decode_becomes_one_dead_letter(node, wire, fault, tmp_path):
    unreadable = UNREADABLE_BATCHES[fault]()
    wire.append(batch(*[b"before"] * 70, attributes=GZIP))
    wire.append(batch(b"a", b"b", b"c"))
    wire.append(batch(b"after"))
    # Only earlier releases have stored such batches. A segment: format, form, length as a varint, and the bytes.
    node.stop()
    length = bytes(len(unreadable) >> shift & 0x7F | 0x80 for shift in (0, 7, 14)) + b"\0"
    with contextlib.closing(sqlite3.connect(tmp_path / "node-0/queen.db")) as database, database:
        data = b"\2\0" + length + (70).to_bytes(8, "big") + unreadable[8:]
        assert database.execute("UPDATE segment SET data = ?, body_sum = NULL WHERE base = 70", [data]).rowcount == 1
    node.restart()
    wire = node.connect()
    assert node.pop_data(71) == [envelope(b"before")] * 70 + [envelope(b"after")]
    [letter] = eventually("the dead letter", lambda: dead_letters(node))
    assert "70" in letter["errorMessage"] and "72" in letter["errorMessage"]
    assert wire.fetch(70, max_bytes=1).records[16:] == unreadable[16:]
    # The letter has no message that could be put back.
    assert node.call("POST", "dlq/redrive", {"queue": TOPIC})["redriven"] == 0
    assert (letter["data"], dead_letters(node), node.pop()) == (None, [letter], [])
    assert node.call("DELETE", f"dlq?queue={TOPIC}")["deleted"] == 1


def test_a_queue_is_as_wide_as_the_default_or_as_its_highest_numbered_partition(start_node):
    node = start_node(QUEEN_KAFKA_DEFAULT_PARTITIONS="4")
    wire = node.connect()
    for partition, width in ("1", 4), ("9", 10), ("020", 10), ("room-30", 10):
        node.push(1, partition=partition)
        assert wire.width() == width, partition
    assert (wire.values(8), wire.values(9)) == ([], [b"1"])


def test_a_partition_is_stored_only_once_it_has_a_record(node, wire):
    assert wire.values(1) == []
    wire.append(batch(b"a"), 2)
    assert [partition["name"] for partition in node.call("GET", f"resources/queues/{TOPIC}")["partitions"]] == ["2"]


def test_a_queue_whose_name_kafka_does_not_allow_is_not_listed(node, wire):
    node.push(1, queue="shop:orders")
    assert wire.topic_names() == [TOPIC]


def test_either_protocol_deletes_a_queue_for_both(node, wire):
    node.push(1, queue="pushed")
    wire.append(batch(b"a"))
    node.call("DELETE", f"resources/queues/{TOPIC}")
    assert wire.produce(batch(b"b")).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    ok(wire.delete("pushed"))
    assert node.call("GET", "resources/queues")["queues"] == []


def test_retention_set_over_http_is_described_and_leaves_kafkas_options_alone(node):
    wire = node.connect()
    ok(wire.create(width=7, configs={"retention.ms": "5000", "max.message.bytes": "2000"}))
    node.call("POST", "configure", {"queue": TOPIC, "options": {"retentionEnabled": True, "retentionSeconds": 90}})
    configs = wire.configs()
    assert (configs["retention.ms"], configs["max.message.bytes"], wire.width()) == ("90000", "2000", 7)
