"""Neighbours that speak Kafka's protocol."""

import functools
import itertools
import random
import struct

from ...harness.children import Failed
from .. import kafka
from ..kafka import array, ask, partitions, request, sized, string
from ..link import Link, expect
from ..row import Row, Step, chunks, in_turn
from ..servers import Kafka, Needs, Queen, Server, until
from . import durable

WIDTH_MAX = 100_000
# The layout of a partition in the responses to Produce and ListOffsets.
OFFSETS = ">4xh16x"
_numbers = itertools.count()


@functools.cache
def megabyte() -> bytes:
    """A batch of 1,000 records."""
    return kafka.batch((b"", random.randbytes(991)) for _ in range(1000))


class Topic:
    """A new topic, and a connection."""

    def __init__(self, server: Server, width: int = 1, name: str = "", is_cached: bool = False) -> None:
        self.link, self.width, self.name = server.link(server.kafka_port), width, name or f"topic-{next(_numbers)}"
        configs = [("write.caching", "true")] if is_cached else []
        expect(ask(self.link, kafka.create_topics([self.name], width, configs)), string(self.name) + b"\0\0")
        if isinstance(server, Kafka):
            server.running.callback(kafka.delete_topic, self.link, self.name)
            # It responds before the partitions have leaders.
            ends = kafka.list_offsets(self.name, width)
            until(lambda: not any(kafka.errors(ask(self.link, ends), self.name, OFFSETS)))

    def asking(self, built: bytes, layout: str, in_flight: int = 1) -> Step:
        """A step whose responses have no error in any partition."""

        def step() -> None:
            for _ in range(in_flight):
                self.link.send(built)
            for _ in range(in_flight):
                kafka.check(kafka.response(self.link), self.name, layout, self.width)

        return step

    def producing(self, batch: bytes, in_flight: int = 1) -> Step:
        return self.asking(kafka.produce(self.name, batch, self.width), OFFSETS, in_flight)

    def marking(self) -> Step:
        """A step that writes one small record to each partition."""
        return self.producing(kafka.batch([(b"", b"<record>")]))


def produce(server: Server, size: int) -> Step:
    return Topic(server).producing(megabyte(), size)


def cached(queen: Queen, size: int) -> Step:
    return Topic(queen, is_cached=True).producing(kafka.batch((b"", random.randbytes(991)) for _ in range(16)), size)


def pipeline(server: Server, size: int) -> Step:
    return Topic(server).producing(kafka.batch([(b"", bytes(100))]), size)


def compressed(server: Server, size: int) -> Step:
    records = ((b"", b'{"state":"paid","n":%d}' % (n % 10) * 20) for n in range(size))
    return Topic(server).producing(kafka.batch(records, is_compressed=True))


def wide_produce(server: Server, size: int) -> Step:
    step = Topic(server, size).marking()
    step()
    return step


def cold_reader(server: Server, size: int) -> Step:
    topic = Topic(server)
    topic.producing(megabyte(), 96)()
    offsets = itertools.cycle(range(0, (97 - size) * 1000, size * 1000))

    def step() -> None:
        offset, left = next(offsets), size
        while left > 0:
            answer = ask(topic.link, kafka.fetch(topic.name, offset, left * len(megabyte())))
            if not (batches := len(answer) // len(megabyte())):
                raise Failed(f"no batch at offset {offset}: {answer[:100]!r}")
            offset, left = offset + batches * 1000, left - batches

    return step


def wide_fetch(server: Server, size: int) -> Step:
    topic = Topic(server, size)
    topic.marking()()
    built = kafka.fetch(topic.name, 0, 32 << 20, size)
    return lambda: expect(ask(topic.link, built), b"<record>", size)


def fetch_pushed(queen: Queen, size: int) -> Step:
    topic = Topic(queen, name="n")
    for chunk in chunks(size):
        durable.pushing(queen, [{"queue": "n", "partition": "0", "payload": "<record>" + "x" * 92}] * len(chunk))()
    built = kafka.fetch("n", 0, 32 << 20)
    return lambda: expect(ask(topic.link, built), b"<record>", size)


def pop_produced(queen: Queen, size: int) -> Step:
    Topic(queen, name="n").producing(megabyte(), size)()
    return durable.popping_again(queen, size * 1000)


def metadata(server: Server, size: int) -> Step:
    topic = Topic(server, size)
    built = request(3, 1, array([string(topic.name)]))
    entry = b"\0\0" + string(topic.name) + struct.pack(">?i", False, size)
    return lambda: expect(ask(topic.link, built), entry)


def list_offsets(server: Server, size: int) -> Step:
    topic = Topic(server, size)
    topic.marking()()
    return in_turn(*(topic.asking(kafka.list_offsets(topic.name, size, at_ms), OFFSETS) for at_ms in (-1, 1)))


def commits(server: Server, size: int) -> Step:
    topic = Topic(server, size)
    topic.marking()()
    # No generation, no member and no retention.
    head = string("g") + struct.pack(">ihq", -1, 0, -1)
    built = [request(8, 2, head, partitions(topic.name, size, struct.pack(">qh", offset, 0))) for offset in (0, 1)]
    fetch = topic.asking(request(9, 1, string("g"), partitions(topic.name, size)), ">14xh")
    return in_turn(*(topic.asking(commit, ">4xh") for commit in built), fetch)


def creating(link: Link, numbers: range) -> Step:
    built = kafka.create_topics([f"{number}-topic" for number in numbers], 8)
    return lambda: expect(ask(link, built), b"-topic\0\0", len(numbers))


def create_topics(server: Server, size: int) -> Step:
    return creating(server.link(server.kafka_port), range(size))


def describe(server: Server, size: int) -> Step:
    link, everything = server.link(server.kafka_port), struct.pack(">i", -1)
    for chunk in chunks(size, 100):
        creating(link, chunk)()
    configs = request(32, 1, array(b"\2" + string(f"{n}-topic") + everything for n in range(size)), b"\0")
    asked = (request(3, 1, everything), b"-topic"), (configs, b"cleanup.policy"), (request(35, 1, everything), b"-topic")

    def step() -> None:
        for built, mark in asked:
            expect(ask(link, built), mark, size)

    return step


def delete_records(server: Server, size: int) -> Step:
    topic = Topic(server, size)
    topic.marking()()
    return topic.asking(request(21, 0, partitions(topic.name, size, struct.pack(">q", -1)), kafka.TIMEOUT), ">12xh")


def transactions(server: Server, size: int) -> Step:
    topic = Topic(server, size)
    topic.marking()()
    producer = string("t") + ask(topic.link, request(22, 0, string("t"), kafka.TIMEOUT))[6:16]
    add = topic.asking(request(24, 0, producer, partitions(topic.name, size)), ">4xh")
    return in_turn(add, lambda: expect(ask(topic.link, request(26, 0, producer, b"\1")), bytes(6)))


def join(server: Server, size: int) -> Step:
    subscription = b"\0\0" + array([string(Topic(server).name)]) + sized(bytes(1000))
    protocols = string("consumer") + array([string("range") + sized(subscription)])
    built = request(11, 1, string("g"), kafka.TIMEOUT, kafka.TIMEOUT, string(""), protocols)
    links = [server.link(server.kafka_port) for _ in range(size)]

    def step() -> None:
        for link in links:
            link.send(built)
        for link in links:
            expect(kafka.response(link)[:2], b"\0\0")

    return step


QUICK_JOIN = Needs(settings={"QUEEN_KAFKA_GROUP_JOIN_DELAY_MS": "500"})

ROWS = [
    Row("kafka-produce", "Kafka, {} batches of 1 MB in flight", produce, 5, 8, is_kafka=True),
    Row("kafka-cached", "write caching, {} batches of 16 KB in flight", cached, 5, 375),
    Row("kafka-pipeline", "{} pipelined Produce requests", pipeline, 200, 5, is_kafka=True),
    Row("kafka-gzip", "gzip batches of {} records", compressed, 10_000, 5, size_max=80_000, is_kafka=True),
    Row("kafka-wide-produce", "Produce to {} partitions", wide_produce, 500, 5, is_kafka=True),
    Row("kafka-cold", "cold Kafka reads of {} MB", cold_reader, 8, 8, 32, durable.SMALL_CACHE, is_kafka=True),
    Row("kafka-wide-fetch", "Fetch from {} partitions", wide_fetch, 1000, 10, size_max=4096, is_kafka=True),
    Row("kafka-list-offsets", "ListOffsets of {} partitions, also by time", list_offsets, 1000, 4, is_kafka=True),
    Row("kafka-fetch-pushed", "Fetch of {} messages that came over HTTP", fetch_pushed, 10_000, 5, size_max=30_000),
    Row("kafka-pop", "HTTP pops of {} MB of Kafka's records", pop_produced, 4, 4, size_max=4),
    Row("kafka-metadata", "Metadata of {} partitions", metadata, 50_000, 5, size_max=WIDTH_MAX),
    Row("kafka-commits", "two commits and a fetch of {} offsets", commits, 1000, 4, is_atomic=True),
    Row("kafka-transactions", "Kafka transactions in {} partitions", transactions, 500, 4, is_atomic=True),
    Row("kafka-describe", "metadata, configs and sizes of {} topics", describe, 1000, 2, size_max=10_000),
    Row("kafka-create", "creating {} topics", create_topics, 1000, size_max=10_000),
    Row("kafka-delete-records", "DeleteRecords in {} partitions", delete_records, 5000, is_cleanup=True),
    Row("kafka-join", "{} members that join a group", join, 1000, size_max=4000, needs=QUICK_JOIN),
]
