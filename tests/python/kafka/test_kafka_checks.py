"""Every batch is checked, whatever its codec and whatever came before it. Apache Kafka gets the same inputs."""

import gzip
import itertools
import random
import struct
import subprocess
import zlib

import pytest
from aiokafka import AIOKafkaProducer
from aiokafka.errors import MessageSizeTooLargeError
from confluent_kafka import KafkaError, Producer
from conftest import TIMEOUT_S, eventually
from crc32c import crc32c
from kafka_batches import GZIP, LZ4, SNAPPY, TIME_MS, ZSTD, Record, batch, encode_record
from kafka_clients import QUICK_START
from kafka_node import NODES
from kafka_wire import LARGEST_TIME, LATEST, Code, Wire, ok, produce_request, produced

from perf.lib.apache_kafka import ApacheKafka, java

UNKNOWN_SERVER_ERROR = -1
FAR_AHEAD_MS = 2**50
TOPIC_NUMBERS = itertools.count()


def pieces(data, size):
    return [data[at : at + size] for at in range(0, len(data), size)]


# These write the framings of the codecs around plain bytes. The clients in test_kafka_clients.py really compress.


def snappy(data):
    length, rest = bytearray(), len(data)
    while rest >= 0x80:
        length.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*length, rest, 63 << 2]) + struct.pack("<I", len(data) - 1) + data


def xerial(data):
    blocks = map(snappy, pieces(data, 32 << 10))
    return b"\x82SNAPPY\0\0\0\0\1\0\0\0\1" + b"".join(struct.pack(">I", len(block)) + block for block in blocks)


def lz4(data, descriptor=b"\x60\x40\x82"):
    blocks = (struct.pack("<I", len(block) | 1 << 31) + block for block in pieces(data, 64 << 10))
    return b"\x04\x22\x4d\x18" + descriptor + b"".join(blocks) + bytes(4)


def zstd(data, window_log=21):
    blocks = ((len(block) << 3).to_bytes(3, "little") + block for block in pieces(data, 128 << 10))
    return b"\x28\xb5\x2f\xfd\0" + bytes([window_log - 10 << 3]) + b"".join(blocks) + b"\1\0\0"


FRAMINGS = {
    "gzip": (GZIP, gzip.compress),
    "snappy": (SNAPPY, snappy),
    "xerial": (SNAPPY, xerial),
    "lz4": (LZ4, lz4),
    "zstd": (ZSTD, zstd),
}


def encoded(*records):
    return b"".join(encode_record(record, delta) for delta, record in enumerate(records))


def compressed(framing, *records, **fields):
    codec, compress = FRAMINGS[framing]
    return batch(*records, attributes=codec, body=compress(encoded(*records)), **fields)


def with_time_max(records, time_ms):
    rest = records[21:35] + struct.pack(">q", time_ms) + records[43:]
    return records[:17] + struct.pack(">I", crc32c(rest)) + rest


class Topic:
    """A new topic with one partition, and a connection that has produced a valid batch of every codec elsewhere."""

    def __init__(self, server, configs=None):
        self.name, self.wire = f"topic-{next(TOPIC_NUMBERS)}", Wire(server.port)
        self.is_apache = isinstance(server, ApacheKafka)
        for name in self.name, f"{self.name}-first":
            ok(self.wire.create(name, configs=configs, replication_factor=1))
            eventually("a leader", lambda name=name: self.wire.offset(LATEST, topic=name).error_code == 0)
        for framing in FRAMINGS:
            self.wire.append(compressed(framing, Record(b"a", b"key")), topic=f"{self.name}-first")

    def produce(self, records):
        return self.wire.produce(records, topic=self.name)

    def offset(self, time_ms=LATEST):
        return ok(self.wire.offset(time_ms, topic=self.name)).offset

    def values(self):
        return self.wire.values(topic=self.name)


@pytest.fixture(scope="module", params=["queen", pytest.param("apache", marks=pytest.mark.full)])
def server(request, tmp_path_factory, mode):
    if request.param == "apache":
        with ApacheKafka() as oracle:
            yield oracle
    else:
        node = NODES[mode](tmp_path_factory.mktemp("node"))
        yield node
        node.kill()
        assert not [line for line in node.log if "panicked" in line]


@pytest.fixture
def topic(server):
    return Topic(server)


@pytest.fixture(params=[10, 300_000], ids=["small", "large"])
def record(request):
    """A record whose batch is checked on the shard, and one whose batch is not."""
    return Record(random.Random(1).randbytes(request.param))


@pytest.mark.parametrize("framing", FRAMINGS)
def test_records_that_differ_from_their_header_are_refused(topic, framing, record):
    codec, compress = FRAMINGS[framing]
    two = encoded(record, record)
    for fault, (plain, count) in {
        "compressed twice": (compress(encoded(Record(b"hello"))), 1),
        "fewer than counted": (two, 1_000_000),
        "more than counted": (two, 1),
        "a byte behind the last": (two + b"\0", 2),
        "the last is cut short": (two[:-5], 2),
    }.items():
        answer = topic.produce(batch(attributes=codec, body=compress(plain), count=count))
        assert answer.error_code == Code.INVALID_RECORD, fault
    assert topic.offset() == 0
    ok(topic.produce(compressed(framing, record, record)))
    assert topic.offset() == 2


ONE = encoded(Record(b"hello"))
BROKEN_FRAMINGS = {
    "gzip without its trailer": (GZIP, gzip.compress(ONE)[:-8]),
    "gzip with a wrong checksum": (GZIP, gzip.compress(ONE)[:-8] + struct.pack("<II", 0, len(ONE))),
    "zlib as gzip": (GZIP, zlib.compress(ONE)),
    "snappy that is cut short": (SNAPPY, snappy(ONE)[:-1]),
    "xerial that is cut short": (SNAPPY, xerial(ONE)[:-1]),
    "lz4 without its end": (LZ4, lz4(ONE)[:-4]),
    "lz4 with linked blocks": (LZ4, lz4(ONE, b"\x40\x40\xc0")),
    "lz4 with a wrong header checksum": (LZ4, lz4(ONE, b"\x60\x40\x1a")),
    "zstd without its last block": (ZSTD, zstd(ONE)[:-3]),
    "zstd with bytes behind it": (ZSTD, zstd(ONE) + b"more bytes"),
    "zstd with a window of 256 MiB": (ZSTD, zstd(ONE, 28)),
    **{f"plain records as {name}": (codec, ONE) for name, (codec, _) in FRAMINGS.items()},
}


def test_what_a_codec_cannot_read_is_refused(topic):
    answers = {
        fault: topic.produce(batch(attributes=codec, body=body, count=1)).error_code
        for fault, (codec, body) in BROKEN_FRAMINGS.items()
    }
    codes = {Code.INVALID_RECORD, UNKNOWN_SERVER_ERROR} if topic.is_apache else {Code.INVALID_RECORD}
    assert {fault: code for fault, code in answers.items() if code not in codes} == {}


def test_several_members_of_gzip_and_several_frames_of_zstd_are_taken(topic):
    for codec, compress in FRAMINGS["gzip"], FRAMINGS["zstd"]:
        ok(topic.produce(batch(attributes=codec, body=compress(ONE[:5]) + compress(ONE[5:]), count=1)))


def test_zstd_may_declare_the_window_of_level_22(server, record):
    topic = Topic(server)
    for wire in topic.wire, Wire(server.port):
        wire.append(batch(record, attributes=ZSTD, body=zstd(encoded(record), 27)), topic=topic.name)
    assert topic.offset() == 2


@pytest.mark.full
def test_java_produces_with_zstd_at_level_22(server, topic):
    command = java(
        "org.apache.kafka.tools.ConsoleProducer", "--bootstrap-server", server.address, "--topic", topic.name, "--sync",
        "--compression-codec", "zstd", "--producer-property", "compression.zstd.level=22", options=[QUICK_START],
    )  # fmt: skip
    subprocess.run(command, input=b"hello\n", check=True, timeout=TIMEOUT_S)
    assert topic.offset() == 1


def test_http_reads_zstd_with_the_window_of_level_22(node, wire):
    wire.append(batch(attributes=ZSTD, body=zstd(ONE, 27), count=1))
    assert [message["data"] for message in node.pop("autoAck=true&kafka=plain")] == ["hello"]


@pytest.mark.parametrize("framing", FRAMINGS)
@pytest.mark.parametrize("declared_ms", [-1, TIME_MS, TIME_MS + 900], ids=["unset", "too early", "too late"])
def test_a_search_by_time_goes_by_the_records_and_not_by_their_header(topic, framing, declared_ms):
    ok(topic.produce(with_time_max(compressed(framing, Record(b"first")), -1)))
    records = [Record(b"a", time_ms=TIME_MS + ms) for ms in (0, 100, 200)]
    ok(topic.produce(with_time_max(compressed(framing, *records), declared_ms)))
    ok(topic.produce(batch(Record(b"last", time_ms=TIME_MS + 300))))
    assert [topic.offset(TIME_MS + ms) for ms in (0, 100, 101, 201, 301)] == [0, 2, 3, 4, -1]
    assert topic.offset(LARGEST_TIME) == 4


def named(answer):
    assert all(error.batch_index_error_message for error in answer.record_errors)
    return answer.error_code, [error.batch_index for error in answer.record_errors]


@pytest.mark.parametrize("codec", [0, GZIP])
def test_a_refusal_names_every_bad_record(server, codec):
    topic = Topic(server, {"cleanup.policy": "compact"})
    good, keyless, late = Record(b"a", b"key"), Record(b"a"), Record(b"a", b"key", time_ms=FAR_AHEAD_MS)
    for records, expected in [
        ((keyless, good, keyless, keyless), (Code.INVALID_RECORD, [0, 2, 3])),
        ((good, late, good, late), (Code.INVALID_TIMESTAMP, [1, 3])),
        ((keyless, good, late), (Code.INVALID_TIMESTAMP, [0, 2])),
    ]:
        # The header does not give the late ones away.
        assert named(topic.produce(with_time_max(batch(*records, attributes=codec), TIME_MS))) == expected


def test_librdkafka_reports_each_bad_record(server):
    topic, errors = Topic(server, {"cleanup.policy": "compact"}), []
    producer = Producer({"bootstrap.servers": server.address, "linger.ms": 30_000, "batch.num.messages": 4})
    producer.list_topics(topic.name, TIMEOUT_S)
    for key in None, b"key", None, b"key":
        producer.produce(topic.name, b"a", key, on_delivery=lambda error, _: errors.append(error.code()))
    eventually("the reports", lambda: producer.poll(0.01) is not None and len(errors) == 4)
    assert errors == [KafkaError.INVALID_RECORD, KafkaError._INVALID_DIFFERENT_RECORD] * 2


@pytest.mark.parametrize("framing", FRAMINGS)
def test_records_with_wrong_offset_deltas_are_named(wire, framing):
    """Apache Kafka would write the batch anew. This broker stores batches as they came."""
    codec, compress = FRAMINGS[framing]
    plain = b"".join(encode_record(Record(b"a"), delta) for delta in (0, 2, 2, -1))
    wire.append(compressed(framing, Record(b"a")))
    assert named(wire.produce(batch(attributes=codec, body=compress(plain), count=4))) == (Code.INVALID_RECORD, [1, 3])


def test_a_response_names_10000_bad_records_and_then_one_of_each_batch(wire):
    records = batch(attributes=GZIP, body=gzip.compress(encode_record(Record(None), -1) * 6000), count=6000)
    answers = produced(wire.ask(produce_request(dict.fromkeys(range(3), records))))
    assert [len(answer.record_errors) for answer in answers.values()] == [6000, 4000, 1]


def test_small_and_large_batches_of_a_connection_keep_their_order(node, wire):
    values = [b"%d" % number + bytes(300_000 if number % 3 == 0 else 0) for number in range(12)]
    wire.send(*(produce_request({0: batch(value, attributes=GZIP)}) for value in values))
    assert [ok(produced(wire.receive())[0]).base_offset for _ in values] == list(range(12))
    assert wire.values() == values


def test_the_time_of_the_checks_is_a_metric(node, wire):
    wire.append(batch(bytes(300_000), attributes=GZIP))
    assert node.metric("queen_kafka_check_seconds_total") > 0


SMALL_BATCHES = {"max.message.bytes": "1000", "cleanup.policy": "compact"}
REFUSED_FOR_GOOD = {
    "too large": (Record(bytes(2000), b"key"), Code.MESSAGE_TOO_LARGE),
    "no key": (Record(b"a"), Code.INVALID_RECORD),
    "late": (Record(b"a", b"key", time_ms=FAR_AHEAD_MS), Code.INVALID_TIMESTAMP),
}


@pytest.mark.parametrize("fault", REFUSED_FOR_GOOD)
@pytest.mark.parametrize("is_pipelined", [False, True], ids=["in turns", "pipelined"])
def test_only_a_producers_first_batches_may_be_skipped_after_their_refusal(server, fault, is_pipelined):
    topic, (bad, code) = Topic(server, SMALL_BATCHES), REFUSED_FOR_GOOD[fault]
    good, producer = Record(b"a", b"key"), topic.wire.new_producer()
    steps = [
        (0, bad, code), (1, bad, code), (2, good, 0),
        # A repetition, a batch from before the first that is stored, and a gap.
        (2, good, 0), (0, good, Code.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (3, bad, code), (4, good, Code.OUT_OF_ORDER_SEQUENCE_NUMBER), (3, good, 0),
    ]  # fmt: skip
    requests = [produce_request({0: batch(one, producer=producer, sequence=n)}, topic.name) for n, one, _ in steps]
    if is_pipelined:
        topic.wire.send(*requests)
    answers = [topic.wire.receive() if is_pipelined else topic.wire.ask(request) for request in requests]
    assert [produced(answer)[0].error_code for answer in answers] == [code for _, _, code in steps]
    assert topic.offset() == 2


def test_a_batch_does_not_overtake_a_first_one_that_will_come_again(node, wire):
    first, second = (batch(b"%d" % sequence, producer=7, sequence=sequence) for sequence in (0, 1))
    node.call("POST", "system/maintenance", {"enabled": True})
    assert wire.produce(first).error_code == Code.NOT_ENOUGH_REPLICAS
    node.call("POST", "system/maintenance", {"enabled": False})
    assert wire.produce(second).error_code == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert [wire.append(first), wire.append(second)] == [0, 1]


async def test_aiokafkas_idempotent_producer_goes_on_after_a_record_that_is_too_large(server):
    topic = Topic(server, {"max.message.bytes": "1000"})
    async with AIOKafkaProducer(bootstrap_servers=server.address, enable_idempotence=True) as producer:
        with pytest.raises(MessageSizeTooLargeError):
            await producer.send_and_wait(topic.name, bytes(2000))
        for value in b"a", b"b":
            await producer.send_and_wait(topic.name, value)
    assert topic.values() == [b"a", b"b"]
