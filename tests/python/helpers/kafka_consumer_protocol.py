"""ConsumerGroupHeartbeat and ConsumerGroupDescribe, sent one by one. kafka-python has no classes for them."""

import io
import struct
import uuid
from types import SimpleNamespace

from conftest import eventually
from kafka_groups import Group, committed
from kafka_wire import GROUP, TOPIC, frame, ok, request

HEARTBEAT_KEY, DESCRIBE_KEY = 68, 69
LEAVING, AWAY = -1, -2

# A schema is a format of `struct`, str, bytes, UUID, a list with the schema of its items, a dictionary of fields, or a tuple
# with a dictionary that may be null. These are those of version 1.
IDS = [{"topic_id": uuid.UUID, "partitions": [">i"]}]
NAMED = {"topic_partitions": [{"topic_id": uuid.UUID, "topic_name": str, "partitions": [">i"]}]}
HEARTBEAT = {
    "group_id": str, "member_id": str, "member_epoch": ">i", "instance_id": str, "rack_id": str,
    "rebalance_timeout_ms": ">i", "subscribed_topic_names": [str], "subscribed_topic_regex": str,
    "server_assignor": str, "topic_partitions": IDS,
}
HEARTBEAT_ANSWER = {
    "throttle_time_ms": ">i", "error_code": ">h", "error_message": str, "member_id": str, "member_epoch": ">i",
    "heartbeat_interval_ms": ">i", "assignment": ({"topic_partitions": IDS},),
}
DESCRIBE = {"group_ids": [str], "include_authorized_operations": ">?"}
DESCRIBED_MEMBER = {
    "member_id": str, "instance_id": str, "rack_id": str, "member_epoch": ">i", "client_id": str, "client_host": str,
    "subscribed_topic_names": [str], "subscribed_topic_regex": str, "assignment": NAMED, "target_assignment": NAMED,
    "member_type": ">b",
}
DESCRIBE_ANSWER = {"throttle_time_ms": ">i", "groups": [{
    "error_code": ">h", "error_message": str, "group_id": str, "group_state": str, "group_epoch": ">i",
    "assignment_epoch": ">i", "assignor_name": str, "members": [DESCRIBED_MEMBER], "authorized_operations": ">i",
}]}


def varint(number):
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def write(schema, value):
    if isinstance(schema, dict):
        return b"".join(write(inner, value.get(name)) for name, inner in schema.items()) + b"\0"
    if isinstance(schema, str):
        return struct.pack(schema, value)
    if schema is uuid.UUID:
        return value.bytes
    if value is None:
        return b"\0"
    items = [bytes([byte]) for byte in value.encode()] if schema is str else [write(schema[0], item) for item in value]
    return varint(len(items) + 1) + b"".join(items)


def read_varint(stream):
    [byte] = stream.read(1)
    return byte if byte < 0x80 else byte & 0x7F | read_varint(stream) << 7


def read(schema, stream):
    if isinstance(schema, dict):
        fields = SimpleNamespace(**{name: read(inner, stream) for name, inner in schema.items()})
        assert read_varint(stream) == 0
        return fields
    if isinstance(schema, tuple):
        return read(schema[0], stream) if read(">b", stream) >= 0 else None
    if isinstance(schema, str):
        return struct.unpack(schema, stream.read(struct.calcsize(schema)))[0]
    if schema is uuid.UUID:
        return uuid.UUID(bytes=stream.read(16))
    if (length := read_varint(stream) - 1) < 0:
        return None
    if schema is bytes:
        return stream.read(length)
    return stream.read(length).decode() if schema is str else [read(schema[0], stream) for _ in range(length)]


def encode(key, version, schema, fields):
    return struct.pack(">hhih", key, version, 0, 4) + b"test\0" + write(schema, fields)


def encode_heartbeat(version=1, **fields):
    schema = {name: inner for name, inner in HEARTBEAT.items() if version > 0 or name != "subscribed_topic_regex"}
    return encode(HEARTBEAT_KEY, version, schema, {"rebalance_timeout_ms": -1, **fields})


def encode_describe(*names):
    return encode(DESCRIBE_KEY, 1, DESCRIBE, {"group_ids": names, "include_authorized_operations": False})


def ask(wire, payload, schema):
    wire.socket.sendall(frame(payload))
    stream = io.BytesIO(wire.receive_frame()[5:])
    answer = read(schema, stream)
    assert stream.read() == b""
    return answer


def describe(wire, name=GROUP):
    return ask(wire, encode_describe(name), DESCRIBE_ANSWER).groups[0]


def pairs(assignment):
    return {(topic.topic_id, index) for topic in assignment.topic_partitions for index in topic.partitions}


# Requests that reach a group, for fuzzing.
SAMPLES = [encode_describe("fuzzed"), *(
    encode_heartbeat(
        version, group_id="fuzzed", member_id="a", member_epoch=epoch, instance_id="i", rebalance_timeout_ms=1,
        subscribed_topic_names=[TOPIC], subscribed_topic_regex="o.{1,9}s", server_assignor="range", topic_partitions=[],
    )
    for version in (0, 1) for epoch in (0, 1, AWAY)
)]


class Member:
    """A member with `group.protocol=consumer`. `assigned` is what it was last told: pairs of topic id and index."""

    def __init__(self, wire, name=GROUP, instance_id=None):
        self.wire, self.name, self.instance_id = wire, name, instance_id
        self.id, self.epoch, self.assigned = str(uuid.uuid4()), 0, set()

    def send(self, **fields):
        """Sends a heartbeat, and takes no note of the answer."""
        identity = {"group_id": self.name, "member_id": self.id, "instance_id": self.instance_id}
        return ask(self.wire, encode_heartbeat(**identity | {"member_epoch": self.epoch} | fields), HEARTBEAT_ANSWER)

    def beat(self, **fields):
        answer = self.send(**fields)
        if answer.error_code == 0:
            self.id, self.epoch = answer.member_id or self.id, answer.member_epoch
            self.assigned = pairs(answer.assignment) if answer.assignment else self.assigned
        return answer

    def join(self, **fields):
        first = {"rebalance_timeout_ms": 300_000, "subscribed_topic_names": [TOPIC], "topic_partitions": []}
        return self.beat(**{"member_epoch": 0, **first, **fields})

    def enter(self, **fields):
        ok(self.join(**fields))
        return self

    def owned(self):
        """What it was last told, as the field of a request."""
        topics = {topic for topic, _ in self.assigned}
        return [{"topic_id": one, "partitions": [n for of, n in self.assigned if of == one]} for one in topics]

    def confirm(self):
        """Says that it reads just what it was last told."""
        return self.beat(topic_partitions=self.owned())

    def leave(self, epoch=LEAVING):
        return self.send(member_epoch=epoch)

    def indexes(self):
        return sorted(index for _, index in self.assigned)

    def describe(self):
        return describe(self.wire, self.name)

    def as_committer(self, epoch=None):
        """A `Group` that commits as this member."""
        group = Group(self.wire, self.name)
        group.member_id, group.generation = self.id, self.epoch if epoch is None else epoch
        return group

    def fetch_offsets(self, **fields):
        question = {"group_id": self.name, "member_id": self.id, "member_epoch": self.epoch, "topics": None, **fields}
        return self.wire.ask(request("OffsetFetch", groups=[question])).groups[0]

    def offsets(self):
        return committed(ok(self.fetch_offsets()))


def settle(*members, partitions=None):
    """Lets members follow what they are told until their group is stable, with so many partitions if that is given.
    No two of them are ever told to read the same one."""

    def is_settled():
        for member in members:
            ok(member.confirm())
            told = [partition for one in members for partition in one.assigned]
            assert len(told) == len(set(told))
        return ok(members[0].describe()).group_state == "Stable" and partitions in (None, len(told))

    eventually("a stable group", is_settled)
