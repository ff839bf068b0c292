"""Record batches: builds them, valid or not, and reads them."""

import base64
import gzip
import struct
from typing import NamedTuple, Optional

from crc32c import crc32c
from kafka.record import MemoryRecords
from kafka.record.util import encode_varint

# Attributes of a batch.
GZIP, SNAPPY, LZ4, ZSTD, CONTROL = 1, 2, 3, 4, 32
TIME_MS = 1_760_000_000_000


class Record(NamedTuple):
    value: Optional[bytes]
    key: Optional[bytes] = None
    headers: tuple = ()
    time_ms: int = TIME_MS


def varint(number):
    encoded = bytearray()
    encode_varint(number, encoded.append)
    return bytes(encoded)


def with_length(data):
    return varint(-1) if data is None else varint(len(data)) + data


def encode_record(record, offset_delta=0, base_time_ms=TIME_MS):
    fields = [b"\0", varint(record.time_ms - base_time_ms), varint(offset_delta)]
    fields += [with_length(record.key), with_length(record.value), varint(len(record.headers))]
    fields += [with_length(name.encode()) + with_length(value) for name, value in record.headers]
    return with_length(b"".join(fields))


def batch(*records, attributes=0, producer=-1, epoch=0, sequence=-1, magic=2, count=None, last_delta=None, body=None):
    """A batch of records or bare values. The last four arguments replace the true fields; the checksum stays right."""
    records = [record if isinstance(record, Record) else Record(record) for record in records]
    times = [record.time_ms for record in records] or [TIME_MS]
    if body is None:
        body = b"".join(encode_record(record, delta, times[0]) for delta, record in enumerate(records))
        body = gzip.compress(body) if attributes == GZIP else body
    count = len(records) if count is None else count
    last_delta = count - 1 if last_delta is None else last_delta
    epoch = -1 if producer == -1 else epoch
    rest = struct.pack(">hiqqqhii", attributes, last_delta, times[0], max(times), producer, epoch, sequence, count)
    rest += body
    return struct.pack(">qiibI", 0, len(rest) + 9, -1, magic, crc32c(rest)) + rest


def decode(data):
    """The pairs of offset and record in the batches of a Fetch answer."""
    for one in MemoryRecords(data):
        assert one.validate_crc()
        for record in one:
            yield record.offset, Record(record.value, record.key, tuple(record.headers), record.timestamp)


def values(data):
    return [record.value for _, record in decode(data)]


def envelope(value):
    """What an HTTP consumer sees of `Record(value)`."""
    return {"k": None, "t": TIME_MS, "v": base64.b64encode(value).decode()}
