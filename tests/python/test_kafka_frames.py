"""Frames and versions, and input that is meant to do harm."""

import gzip
import random
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from budget import ByShare
from conftest import TIMEOUT_S, eventually
from kafka_batches import GZIP, LZ4, SNAPPY, ZSTD, Record, batch, encode_record
from kafka_consumer_protocol import SAMPLES
from kafka_groups import SAMPLE_FIELDS
from kafka_node import MEMORY_MAX_MIB
from kafka_wire import (
    LATEST, MESSAGES, TOPIC, VERSIONS, Code, Wire, configs_request, delete_request, encode, fetch_request, frame,
    header, metadata_request, new_topic, offset_request, ok, produce_request, request, retried,
)

PRODUCE, FETCH, METADATA, API_VERSIONS = 0, 1, 3, 18
HTTP_REQUEST = b"GET / HTTP/1.1\r\nHost: queen\r\n\r\n"
TLS_HELLO = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(506)


def with_unknown_tags(count):
    """An ApiVersions request whose header has tagged fields of one byte each."""
    tags = bytes([count]) + b"".join(bytes([tag, 1, 0]) for tag in range(count))
    return frame(header(API_VERSIONS, 3) + tags + b"\x02a\x021\0")


BAD_FRAMES = {
    "negative length": struct.pack(">i", -1),
    "empty": frame(b""),
    "above 100 MiB": struct.pack(">i", (100 << 20) + 1),
    "half a header": frame(b"\0\x03\0"),
    "unknown API": frame(header(999, 0)),
    "version too new": frame(header(METADATA, 99) + bytes(20)),
    "version too old": frame(header(FETCH, 3) + bytes(20)),
    "version that is only advertised": frame(header(PRODUCE, 2) + b"\0\x01" + bytes(8)),
    "body cut short": frame(encode(fetch_request({0: 0}))[:-9]),
    "huge array": frame(header(METADATA, 1) + struct.pack(">i", 2**31 - 1)),
    "huge compact array": frame(header(METADATA, 9) + b"\0\xff\xff\xff\xff\x07"),
    "null where an array is required": frame(header(PRODUCE, 3) + struct.pack(">hhii", -1, 1, 0, -1)),
    "varint of six bytes": frame(header(METADATA, 9) + b"\0\x81\x80\x80\x80\x80\0" + bytes(4)),
    "65 tags": with_unknown_tags(65),
    "tag longer than the frame": frame(header(METADATA, 9) + b"\x01\0\x7f"),
    "HTTP": HTTP_REQUEST,
    "TLS": TLS_HELLO,
}


def check_unharmed(node):
    wire = node.connect()
    wire.append(batch(b"alive"), 2)
    assert wire.values(2)[-1] == b"alive"
    assert node.peak_memory_mib() < MEMORY_MAX_MIB


def test_api_versions_lists_what_is_served_and_produce_from_version_0(wire):
    # Old versions of librdkafka do not compress unless Produce 0 is listed.
    ranges = {**VERSIONS, "Produce": range(VERSIONS["Produce"].stop)}
    expected = {(MESSAGES[f"{api}Request"].API_KEY, versions[0], versions[-1]) for api, versions in ranges.items()}
    for version in VERSIONS["ApiVersions"]:
        answer = ok(wire.ask(request("ApiVersions", version, client_software_name="any text!")))
        assert expected - {tuple(entry) for entry in answer.api_keys} == set()


def test_a_newer_api_versions_is_refused_in_version_0_and_the_connection_stays(wire):
    wire.socket.sendall(frame(header(API_VERSIONS, 5) + b"\0whatever a later version holds"))
    assert wire.receive_frame() == struct.pack(">ihihhh", 0, Code.UNSUPPORTED_VERSION, 1, API_VERSIONS, 0, 4)
    ok(wire.ask(request("ApiVersions", 0)))


def test_unknown_tags_are_skipped_in_a_frame_that_arrives_byte_by_byte(wire):
    for byte in with_unknown_tags(64):
        assert wire.stays_silent(0.001)
        wire.socket.sendall(bytes([byte]))
    ok(MESSAGES["ApiVersionsResponse"].decode(wire.receive_frame(), 3, header=True))


def test_answers_leave_in_the_order_of_their_requests(wire):
    slow = [fetch_request({1: 0}, max_wait_ms=20), produce_request({0: batch(b"a")})]
    questions = [*slow, request("ApiVersions", 0), metadata_request([TOPIC])] * 10
    wire.send(*questions)
    numbers = [wire.receive().header.correlation_id for _ in questions]
    assert numbers == sorted(numbers)


@pytest.mark.parametrize("fault", BAD_FRAMES)
def test_c38_a_bad_frame_closes_its_connection_and_nothing_else(node, wire, fault):
    wire.socket.sendall(BAD_FRAMES[fault])
    assert wire.gets_closed()
    check_unharmed(node)


def test_c38_a_mistake_that_a_client_repeats_is_not_logged_each_time(node):
    for _ in range(20):
        wire = node.connect()
        wire.socket.sendall(TLS_HELLO)
        assert wire.gets_closed()
    node.stop()
    # Each of the two shards may log it.
    assert len([line for line in node.log if "TLS" in line and "127.0.0.1" in line]) in (1, 2)


def test_c38_control_bytes_in_names_do_not_reach_the_log(start_node):
    node = start_node(LOG_LEVEL="trace")
    wire, name = node.connect(), "\x1b[31m\nforged"
    wire.ask(request("ApiVersions", client_software_name=name, client_software_version=name))
    wire.create(name)
    wire.delete(name)
    wire.socket.sendall(frame(struct.pack(">hhih", 999, 0, 0, len(name)) + name.encode()))
    assert wire.gets_closed()
    node.stop()
    assert not [line for line in node.log if "\x1b" in line or line.startswith("forged")]


def test_c38_a_declared_length_reserves_no_memory(node, wire):
    connections = [node.connect() for _ in range(50)]
    for connection in connections:
        ok(connection.ask(request("ApiVersions", 0)))
        connection.socket.sendall(struct.pack(">i", 99 << 20) + header(PRODUCE, 7))
    check_unharmed(node)
    assert all(connection.stays_silent(0) for connection in connections)


def test_c38_a_client_that_never_reads_its_answers_takes_bounded_memory(node, wire):
    wire.append(batch(bytes(1_000_000)))
    requests = frame(encode(fetch_request({0: 0}))) * 10_000
    wire.socket.settimeout(1)
    with pytest.raises(socket.timeout):
        for _ in range((MEMORY_MAX_MIB << 20) // len(requests)):
            wire.socket.sendall(requests)
    check_unharmed(node)


def test_c38_compression_bombs_are_refused(node, wire):
    bombs = {
        GZIP: gzip.compress(bytes(1 << 20)) * 900,
        # These two only declare gigabytes.
        SNAPPY: b"\xff\xff\xff\xff\x07\0a",
        LZ4: b"\x04\x22\x4d\x18\x60\x70\x73\xff\xff\xff\x7f",
        # Each block repeats one byte for 128 KiB.
        ZSTD: b"\x28\xb5\x2f\xfd\0\x58" + b"\x02\0\x10\0" * 100_000 + b"\x01\0\0",
    }
    for codec, body in bombs.items():
        answer = wire.produce(batch(body=body, count=1, attributes=codec))
        assert answer.error_code in (Code.MESSAGE_TOO_LARGE, Code.INVALID_RECORD, Code.CORRUPT_MESSAGE), codec
    check_unharmed(node)


def test_c38_silent_connections_count_against_the_maximum(start_node):
    node = start_node(QUEEN_KAFKA_MAX_CONNECTIONS="16")
    silent = [node.connect() for _ in range(16)]
    node.wait_for_connections(16)
    with pytest.raises(ConnectionError):
        node.connect().ask(request("ApiVersions"))
    silent.pop().socket.close()
    node.wait_for_connections(15)
    ok(node.connect().ask(request("ApiVersions")))


@pytest.mark.full
def test_c38_connections_that_stall_are_closed_and_idle_ones_are_not(node, wire, secure_node, time_factor):
    started = time.monotonic()
    silent, without_tls, half_a_frame = node.connect(), Wire(secure_node.port), node.connect()
    without_login = secure_node.connect()
    for connection in half_a_frame, without_login:
        ok(connection.ask(request("ApiVersions", 0)))
    half_a_frame.socket.sendall(with_unknown_tags(0)[:-1])
    for connection, limit_s in (silent, 10), (without_tls, 10), (half_a_frame, 30), (without_login, 30):
        assert connection.gets_closed(TIMEOUT_S)
        assert limit_s - 1 < time.monotonic() - started < limit_s + 15 * time_factor
    ok(wire.describe())


def mutate(data, chance):
    """Replaces a few bytes, often with a value at the end of a type, and sometimes changes the length."""
    data = bytearray(data)
    for _ in range(chance.randint(1, 3)):
        at, size = chance.randrange(len(data)), chance.choice([1, 1, 2, 4, 8])
        new = chance.choice([chance.randbytes(size), b"\xff" * 8, bytes(8), b"\x7f" + b"\xff" * 7, b"\x80" + bytes(7)])
        data[at:at + (size if chance.random() < 0.9 else chance.randrange(20))] = new[:size]
    return bytes(data)


def valid_requests(topic_id, producer_id):
    """An encoded request for each version of each API. None of them creates or deletes a topic."""
    new_topics = [new_topic(configs={"retention.ms": "1"})]
    records = batch(b"a", producer=7, sequence=0)
    producer = {"transactional_id": "fuzzed", "producer_id": producer_id}
    added = {**producer, "topics": [{"name": TOPIC, "partitions": [1]}]}
    samples = {
        **SAMPLE_FIELDS,
        "InitProducerId": {"transactional_id": "other", "transaction_timeout_ms": 1000},
        "AddPartitionsToTxn": {f"v3_and_below_{name}": value for name, value in added.items()},
        "AddOffsetsToTxn": {**producer, "group_id": "empty"},
        "TxnOffsetCommit": {**producer, **SAMPLE_FIELDS["OffsetCommit"]},
        "EndTxn": {**producer, "committed": True},
        "DescribeProducers": {"topics": [{"name": TOPIC, "partition_indexes": [0]}]},
        "DescribeTransactions": {"transactional_ids": ["fuzzed"]},
        "ListTransactions": {"state_filters": ["Ongoing"], "producer_id_filters": [producer_id]},
    }
    builders = {
        "Produce": lambda n: produce_request({0: records}, topic_id if n >= 13 else TOPIC, n),
        "Fetch": lambda n: fetch_request({0: 0, 1: 0}, topic_id if n >= 13 else TOPIC, n, min_bytes=0),
        "ListOffsets": lambda n: offset_request(LATEST, version=n),
        "Metadata": lambda n: metadata_request([TOPIC], n),
        "CreateTopics": lambda n: request("CreateTopics", n, topics=new_topics, validate_only=True),
        "DeleteTopics": lambda n: delete_request("unknown", n),
        "DescribeConfigs": lambda n: configs_request(keys=["retention.ms"], version=n),
    }
    return [
        encode(builders[api](n) if api in builders else request(api, n, **samples.get(api, {})))
        for api in VERSIONS for n in VERSIONS[api]
    ] + SAMPLES


def send_fuzzed_frames(node, corpus, count, seed):
    observer, chance, sent = node.connect(), random.Random(seed), 0
    while sent < count:
        wire = node.connect()
        # A close resets the connection, so that closed connections do not use up the ports.
        wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        wire.socket.settimeout(0.02)
        with wire.socket:
            try:
                while sent < count:
                    sent += 1
                    valid = chance.choice(corpus)
                    wire.socket.sendall(frame(valid[:4] + mutate(valid[4:], chance)))
                    wire.receive_frame()
            except ConnectionError:
                pass
            except socket.timeout:
                # The frame may be a request that waits or a Produce without acks, but the broker must not hang.
                ok(observer.describe())


@pytest.mark.parametrize("count", [5000, pytest.param(ByShare(1000, 10_000), marks=pytest.mark.full)])
def test_c38_fuzzed_frames_leave_the_broker_alive_and_small(start_node, count):
    node, senders = start_node(QUEEN_KAFKA_DEFAULT_PARTITIONS="1"), 8
    init = request("InitProducerId", transactional_id="fuzzed", transaction_timeout_ms=60_000)
    wire = node.connect()
    corpus = valid_requests(ok(wire.create(width=3)).topic_id, ok(retried(lambda: wire.ask(init))).producer_id)
    with ThreadPoolExecutor(senders) as pool:
        list(pool.map(lambda seed: send_fuzzed_frames(node, corpus, count // senders, seed), range(senders)))
    check_unharmed(node)


def test_c38_fuzzed_records_with_a_right_checksum_do_not_block_http_consumers(node, wire):
    chance, record = random.Random(38), encode_record(Record(b"a value", b"a key", (("name", b"text"),)))
    codes = [wire.produce(batch(body=mutate(record, chance), count=1)).error_code for _ in range(500)]
    assert {0} < set(codes) <= {0, Code.INVALID_RECORD, Code.CORRUPT_MESSAGE, Code.INVALID_TIMESTAMP}
    node.push("the end")
    eventually("the last message", lambda: "the end" in [message["data"] for message in node.pop()])
    check_unharmed(node)
