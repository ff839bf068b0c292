"""Kafka's messages as dictionaries, written and read by the schemas in Apache Kafka's own jar.

kafka-python has no classes for the newest APIs, and forgives answers that a strict client would refuse.
Fields have the schemas' names in snake case. Those that a version lacks are left out, and missing ones get defaults.
"""

import functools
import io
import json
import re
import struct
import uuid
import zipfile
from typing import NamedTuple

from perf.lib.apache_kafka import VERSION, jars

NO_ID = uuid.UUID(int=0)
NUMBERS = {"bool": ">?", "int8": ">b", "int16": ">h", "int32": ">i", "int64": ">q"}


class Field(NamedTuple):
    name: str
    # A primitive type, the fields of a structure, or a list with one of these for an array.
    kind: object
    is_nullable: bool
    default: object
    tag: object


@functools.cache
def schema(name):
    with zipfile.ZipFile(jars() / f"kafka-clients-{VERSION}.jar") as jar:
        return json.loads(re.sub(r"(?m)^\s*//.*$", "", jar.read(f"common/message/{name}.json").decode()))


@functools.cache
def api_names():
    """The names of all APIs, by key."""
    with zipfile.ZipFile(jars() / f"kafka-clients-{VERSION}.jar") as jar:
        names = re.findall(r"common/message/(\w+)Request\.json", " ".join(jar.namelist()))
    return {schema(f"{name}Request")["apiKey"]: name for name in names}


def includes(versions, version):
    """Whether a range such as `3+`, `0-7`, `2` or `none` has this version."""
    if versions == "none":
        return False
    first, _, last = versions.replace("+", "-32767").partition("-")
    return int(first) <= version <= int(last or first)


def default_of(field, kind):
    given = field.get("default")
    if given == "null":
        return None
    if isinstance(kind, (list, tuple)):
        return [] if isinstance(kind, list) else {}
    if kind == "bool":
        return str(given).lower() == "true"
    if kind in NUMBERS:
        return int(str(given or 0), 0)
    return {"string": given or "", "uuid": NO_ID}.get(kind, b"")


class Message:
    """One version of a request or a response."""

    def __init__(self, name, version):
        self._schema, self._version = schema(name), version
        self.is_flexible = includes(self._schema["flexibleVersions"], version)
        self.fields = self._fields_of(self._schema["fields"])

    def _fields_of(self, listed):
        common = {one["name"]: one["fields"] for one in self._schema.get("commonStructs", ())}
        fields = []
        for field in listed:
            if includes(field["versions"], self._version):
                element = field["type"].removeprefix("[]")
                inner = field.get("fields") or common.get(element)
                kind = self._fields_of(inner) if inner else element
                kind = [kind] if field["type"].startswith("[]") else kind
                name = re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", field["name"]).lower()
                is_nullable = includes(field.get("nullableVersions", "none"), self._version)
                fields.append(Field(name, kind, is_nullable, default_of(field, kind), field.get("tag")))
        return tuple(fields)

    def trim(self, value, kind=None):
        """What this version carries of a value, with the defaults filled in. No request here has tagged fields."""
        kind = self.fields if kind is None else kind
        if value is None or isinstance(kind, str):
            return value
        if isinstance(kind, list):
            return [self.trim(item, kind[0]) for item in value]
        return {one.name: self.trim(value.get(one.name, one.default), one.kind) for one in kind if one.tag is None}

    def write(self, value, kind=None, is_nullable=False):
        """Takes what `trim` has returned."""
        kind = self.fields if kind is None else kind
        if isinstance(kind, tuple):
            if value is None:
                return b"\xff"
            parts = (self.write(value[one.name], one.kind, one.is_nullable) for one in kind if one.tag is None)
            return b"\1" * is_nullable + b"".join(parts) + b"\0" * self.is_flexible
        if isinstance(kind, list):
            return self._length(value, ">i") + b"".join(self.write(item, kind[0]) for item in value or ())
        if kind in NUMBERS:
            return struct.pack(NUMBERS[kind], value)
        if kind == "uuid":
            return value.bytes
        data = value.encode() if isinstance(value, str) else value
        return self._length(data, ">h" if kind == "string" else ">i") + (data or b"")

    def _length(self, value, form):
        length = -1 if value is None else len(value)
        return unsigned_varint(length + 1) if self.is_flexible else struct.pack(form, length)

    def read(self, stream, kind=None, is_nullable=False):
        kind = self.fields if kind is None else kind
        if isinstance(kind, tuple):
            return None if is_nullable and read_number(stream, ">b") < 0 else self._read_structure(stream, kind)
        if kind == "uuid":
            return uuid.UUID(bytes=stream.read(16))
        if not isinstance(kind, list) and kind in NUMBERS:
            return read_number(stream, NUMBERS[kind])
        length = (
            read_varint(stream) - 1 if self.is_flexible else read_number(stream, ">h" if kind == "string" else ">i")
        )
        if length < 0:
            assert is_nullable, "null in a field that must not be null"
            return None
        if isinstance(kind, list):
            return [self.read(stream, kind[0]) for _ in range(length)]
        return stream.read(length).decode() if kind == "string" else stream.read(length)

    def _read_structure(self, stream, fields):
        value = {one.name: self.read(stream, one.kind, one.is_nullable) for one in fields if one.tag is None}
        tagged = {}
        for _ in range(read_varint(stream) if self.is_flexible else 0):
            tag = read_varint(stream)
            tagged[tag] = io.BytesIO(stream.read(read_varint(stream)))
        for one in fields:
            if one.tag in tagged:
                value[one.name] = self.read(tagged.pop(one.tag), one.kind, one.is_nullable)
            elif one.tag is not None:
                value[one.name] = self.trim(one.default, one.kind)
        assert not tagged, "a tag that this version does not have"
        return value


message = functools.cache(Message)


def unsigned_varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + unsigned_varint(number >> 7)


def read_varint(stream):
    [byte] = stream.read(1)
    return byte if byte < 128 else byte & 127 | read_varint(stream) << 7


def read_number(stream, form):
    return struct.unpack(form, stream.read(struct.calcsize(form)))[0]


def encode(api, version, fields):
    """A request with its header."""
    request = message(f"{api}Request", version)
    header = struct.pack(">hhih4s", schema(f"{api}Request")["apiKey"], version, 0, 4, b"test")
    return header + b"\0" * request.is_flexible + request.write(request.trim(fields))


def decode(api, version, payload):
    """An answer with its header, which has to fill its frame."""
    response = message(f"{api}Response", version)
    stream = io.BytesIO(payload[5 if response.is_flexible and api != "ApiVersions" else 4 :])
    answer = response.read(stream)
    assert not stream.read(), f"bytes behind the answer to {api} {version}"
    return answer
