"""A Kafka record stays what it was through a dead letter, a redrive and compaction."""

import urllib.request

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import TIME_MS, Record, batch, encode_record
from kafka_compaction import HELD, read, release
from kafka_wire import LARGEST_TIME, TOPIC, ok


def give_up_and_redrive(node):
    [message] = node.pop("batch=1&wait=true")
    lease = {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
    assert node.call("POST", "ack", {**lease, "group": "readers", "status": "dlq"})[0]["success"]
    [letter] = node.call("GET", f"dlq?queue={TOPIC}")["messages"]
    assert letter["data"] == message["data"]
    assert node.call("POST", "dlq/redrive", {"queue": TOPIC})["redriven"] == 1
    return message["data"]


def test_a_redrive_keeps_the_bytes_of_a_header_name_that_is_not_utf_8(node, wire):
    record = Record(b"\xff", b"", (("a??", b"\0"), ("b", None), ("b", b"")))
    encoded = encode_record(record).replace(b"a??", b"a\xff\xfe")
    wire.append(batch(record, body=encoded))
    for offset in 1, 2:
        assert give_up_and_redrive(node)["h"][0] == {"k": "a\ufffd\ufffd", "v": "AA=="}
        assert ok(wire.fetch(offset)).records.endswith(encoded)


def test_a_redriven_record_is_found_by_its_own_timestamp(node, wire):
    wire.append(batch(b"a"))
    give_up_and_redrive(node)
    assert ok(wire.offset(TIME_MS + 1)).offset == -1


@pytest.mark.parametrize("query", ["kafka=plain", "kafka=envelope"])
def test_the_list_of_dead_letters_says_that_it_ignores_the_parameter_kafka(node, query):
    with urllib.request.urlopen(f"{node.url}/api/v1/dlq?{query}", timeout=TIMEOUT_S) as response:
        assert response.headers.get("x-queen-ignored", "").startswith("kafka (")


@pytest.mark.parametrize("path", ["facade", "shards"])
def test_a_record_without_a_timestamp_is_not_the_latest_after_compaction(start_node, path):
    wire = start_node(mode=path).connect()
    ok(wire.create(configs=HELD))
    for key, time_ms in (b"a", TIME_MS - 1), (b"a", TIME_MS), (b"b", -1), (b"c", TIME_MS - 2):
        wire.append(batch(Record(b"value", key, time_ms=time_ms)))

    def found():
        return [(answer.offset, answer.timestamp) for answer in map(wire.offset, (LARGEST_TIME, TIME_MS + 1))]

    assert found() == [(1, TIME_MS), (-1, -1)]
    release(wire)
    eventually("compaction", lambda: 0 not in read(wire))
    assert found() == [(1, TIME_MS), (-1, -1)]
