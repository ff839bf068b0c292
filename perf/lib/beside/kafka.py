"""Kafka's requests, in old versions that Apache Kafka 4 still serves, because their fields have fixed sizes."""

import functools
import gzip
import struct
import time
from collections.abc import Iterable

from ..harness.children import Failed
from .link import Link, expect

TIMEOUT = struct.pack(">i", 60_000)
CRC_TABLE = [functools.reduce(lambda crc, _: crc >> 1 ^ 0x82F63B78 * (crc & 1), range(8), byte) for byte in range(256)]


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def sized(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


def array(items: Iterable[bytes]) -> bytes:
    listed = list(items)
    return struct.pack(">i", len(listed)) + b"".join(listed)


def partitions(topic: str, count: int, fields: bytes = b"") -> bytes:
    """A list of one topic with its first partitions, each followed by the same fields."""
    return array([string(topic) + array(struct.pack(">i", index) + fields for index in range(count))])


def request(api_key: int, version: int, *fields: bytes) -> bytes:
    return sized(struct.pack(">hhi", api_key, version, 0) + string("perf") + b"".join(fields))


def response(link: Link) -> bytes:
    """The next response, without its size and correlation id."""
    return link.read(int.from_bytes(link.read(8)[:4], "big") - 4)


def ask(link: Link, built: bytes) -> bytes:
    link.send(built)
    return response(link)


def errors(answer: bytes, topic: str, layout: str) -> list[int]:
    """The error codes of a topic's partitions. `layout` is the `struct` format of one, with all else as padding."""
    expect(answer, string(topic))
    rest = answer.partition(string(topic))[2]
    size = int.from_bytes(rest[:4], "big") * struct.calcsize(layout)
    return [code for (code,) in struct.iter_unpack(layout, rest[4 : 4 + size])]


def check(answer: bytes, topic: str, layout: str, count: int) -> None:
    codes = errors(answer, topic, layout)
    if codes != [0] * count:
        raise Failed(f"{len(codes)} of {count} partitions were answered, with the error codes {sorted(set(codes))[:5]}")


def varint(number: int) -> bytes:
    """The zigzag encoding of a number that is not negative."""
    rest, data = number << 1, bytearray()
    while rest > 127:
        data.append(rest & 127 | 128)
        rest >>= 7
    return bytes([*data, rest])


def batch(records: Iterable[tuple[bytes, bytes]], is_compressed: bool = False) -> bytes:
    """A record batch of these keys and values."""
    bodies = [
        b"\0\0" + varint(index) + varint(len(key)) + key + varint(len(value)) + value + b"\0"
        for index, (key, value) in enumerate(records)
    ]
    data, now_ms = b"".join(varint(len(body)) + body for body in bodies), int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", is_compressed, len(bodies) - 1, now_ms, now_ms, -1, -1, -1, len(bodies))
    checked += gzip.compress(data, 1) if is_compressed else data
    crc = 0xFFFFFFFF
    for byte in checked:
        crc = CRC_TABLE[crc & 255 ^ byte] ^ crc >> 8
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc ^ 0xFFFFFFFF) + checked


def produce(topic: str, records: bytes, width: int = 1) -> bytes:
    """Writes the batch to each partition, with acks=all."""
    return request(0, 3, struct.pack(">hh", -1, -1), TIMEOUT, partitions(topic, width, sized(records)))


def fetch(topic: str, offset: int, bytes_max: int, width: int = 1) -> bytes:
    limits = struct.pack(">iiiib", -1, 500, 1, bytes_max, 0)
    return request(1, 4, limits, partitions(topic, width, struct.pack(">qi", offset, bytes_max)))


def list_offsets(topic: str, width: int, timestamp_ms: int = -1) -> bytes:
    return request(2, 1, struct.pack(">i", -1), partitions(topic, width, struct.pack(">q", timestamp_ms)))


def create_topics(topics: list[str], width: int, configs: Iterable[tuple[str, str]] = ()) -> bytes:
    # One replica and no assignments.
    fields = struct.pack(">ihi", width, 1, 0) + array(string(name) + string(value) for name, value in configs)
    return request(19, 2, array(string(name) + fields for name in topics), TIMEOUT, b"\0")


def delete_topic(link: Link, topic: str) -> None:
    expect(ask(link, request(20, 1, array([string(topic)]), TIMEOUT)), string(topic) + b"\0\0")
