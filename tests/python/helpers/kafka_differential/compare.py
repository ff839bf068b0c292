"""Finds the differences between two answers, field by field.

Left out are only what no two brokers share: ids that a broker draws (they have to correspond, see `Ids`), its port,
its clock, the wording of errors and of documentation, the order of lists, and how partitions are grouped by topic.
"""

import struct
import time
from typing import NamedTuple

from crc32c import crc32c
from kafka_batches import CONTROL

from .codec import NO_ID

MISSING, PRESENT, NOW = "<missing>", "<present>", "<now>"
STARTED_MS = int(time.time() * 1000)

# The fields that hold an id which a broker draws, with the kind of that id.
DRAWN = {
    "producer_id": "producer", "producer_id_filters": "producer", "v3_and_below_producer_id": "producer",
    "topic_id": "topic", "member_id": "member", "leader": "member", "session_id": "session", "port": "port",
    "cluster_id": "cluster",
}
# The values with which each kind says "none".
NO_IDS = {
    "topic": (NO_ID,), "producer": (-1,), "member": ("", None), "session": (0,), "port": (-1, 0), "cluster": ("", None),
}
TIMES = (
    "timestamp", "log_append_time_ms", "last_timestamp", "transaction_start_time_ms", "max_time_ms", "base_time_ms",
)
TEXTS = ("error_message", "batch_index_error_message")
PARTITION_LISTS = ("partitions", "partition_responses", "partition_result", "results_by_partition")
# An element of a list is known by the first of these fields that it has a value in.
KEYS = (
    "name", "topic", "topic_name", "resource_name", "group_id", "transactional_id", "key", "api_key", "partition_index",
    "partition", "partition_id", "index", "base_offset", "batch_index", "member_id", "producer_id", "topic_id",
)


class Difference(NamedTuple):
    # Such as `topics[orders].partitions[0].error_code`.
    place: str
    kafka: object
    ours: object
    # The structures that hold the two values.
    in_kafka: dict
    in_ours: dict

    def __str__(self):
        return f"{self.place}: Kafka {self.kafka!r:.200}, ours {self.ours!r:.200}"


class Ids:
    """Which of our ids stands for which of Apache Kafka's. Two ids correspond from when they first share a place."""

    def __init__(self):
        self._ours, self._kafkas = {}, {}

    def correspond(self, field, kafka, ours):
        kind = DRAWN[field]
        if kafka in NO_IDS[kind] or ours in NO_IDS[kind]:
            return kafka == ours
        if (kind, kafka) not in self._ours and (kind, ours) not in self._kafkas:
            self._ours[kind, kafka], self._kafkas[kind, ours] = ours, kafka
        return self._ours.get((kind, kafka)) == ours

    def ours(self, field, value):
        return self._ours.get((DRAWN[field], value), value) if field in DRAWN else value

    def kafkas(self, field, value):
        return self._kafkas.get((DRAWN[field], value), value) if field in DRAWN else value


def differences(kafka, ours, ids, place=""):
    """Compares two structures. If their error codes differ, the rest of them says nothing."""
    codes = [name for name in kafka if name.endswith("error_code") and kafka[name] != ours[name]]
    # Lists come last, because their elements may be known by the ids beside them.
    for name in codes or sorted(kafka, key=lambda name: isinstance(kafka[name], list)):
        left, right = kafka[name], ours[name]
        if isinstance(left, dict) and isinstance(right, dict):
            yield from differences(left, right, ids, f"{place}{name}.")
        elif isinstance(left, list) and isinstance(right, list) and any(isinstance(one, dict) for one in left + right):
            for key, one, other in pair_up(by_topic(left), by_topic(right), ids):
                if one is None or other is None:
                    sides = (MISSING, PRESENT) if one is None else (PRESENT, MISSING)
                    yield Difference(f"{place}{name}[{key}]", *sides, one or {}, other or {})
                else:
                    yield from differences(one, other, ids, f"{place}{name}[{key}].")
        elif not agree(name, left, right, kafka, ids):
            yield Difference(place + name, clocked(name, left), clocked(name, right), kafka, ours)


def agree(name, kafka, ours, structure, ids):
    if name in TEXTS:
        # sarama takes any text for an error.
        return structure.get("error_code") != 0 or bool(kafka) or not ours
    if name == "documentation":
        return bool(kafka) == bool(ours)
    if name in DRAWN:
        return ids.correspond(name, kafka, ours)
    if isinstance(kafka, list) and isinstance(ours, list):
        return sorted(kafka) == sorted(ours)
    return clocked(name, kafka) == clocked(name, ours)


def clocked(name, value):
    return NOW if name in TIMES and STARTED_MS <= value <= time.time() * 1000 + 1000 else value


def by_topic(elements):
    """Makes one element of those that only name a topic and list some of its partitions, as every client does."""
    field = next((name for name in PARTITION_LISTS if elements and name in elements[0]), None)
    if not field or not set(elements[0]) <= {field, "name", "topic", "topic_id"}:
        return elements
    merged = {}
    for element in elements:
        topic = tuple(value for name, value in element.items() if name != field)
        merged.setdefault(topic, {**element, field: []})[field] += element[field]
    return [element for element in merged.values() if element[field]]


def pair_up(kafka, ours, ids):
    """Yields the key and both elements. One that the other list lacks has None beside it."""

    def key_of(element, translate):
        return next((translate(name, element[name]) for name in KEYS if element.get(name) is not None), "")

    rest = [(key_of(element, ids.kafkas), element) for element in ours]
    unmatched = []
    for element in kafka:
        key = key_of(element, lambda _name, value: value)
        alike = [entry for entry in rest if entry[0] == key]
        if alike:
            # A request may name a thing twice.
            entry = next((one for one in alike if one[1].get("error_code") == element.get("error_code")), alike[0])
            rest.remove(entry)
            yield key, element, entry[1]
        else:
            unmatched.append((key, element))
    if len(unmatched) == len(rest) and all("member_id" in element for _, element in rest):
        # Members can be listed before they are told their ids. Their ids begin with their names.
        for (key, element), (_, other) in zip(
            *(sorted(side, key=lambda entry: entry[0]) for side in (unmatched, rest))
        ):
            yield key, {**element, "member_id": ""}, {**other, "member_id": ""}
        return
    yield from ((key, element, None) for key, element in unmatched)
    yield from ((key, None, element) for key, element in rest)


HEADER = struct.Struct(">qiibIhiqqqhii")
HEADER_FIELDS = (
    "base_offset", "length", "leader_epoch", "magic", "crc", "attributes", "last_offset_delta", "base_time_ms",
    "max_time_ms", "producer_id", "producer_epoch", "base_sequence", "count",
)


def batches(data):
    """The batches in a partition of a Fetch answer. Apache Kafka may end with a part of one, which clients drop."""
    found = []
    while data and len(data) >= HEADER.size:
        batch = dict(zip(HEADER_FIELDS, HEADER.unpack_from(data)))
        end = batch.pop("length") + 12
        if end > len(data):
            break
        # The checksum covers the producer's id.
        batch["crc"] = batch["crc"] == crc32c(data[21:end])
        found.append({**batch, "body": data[HEADER.size : end]})
        data = data[end:]
    return found


def without_aborted(found, aborted):
    """What a consumer of committed records keeps of these batches. It has no use for markers."""
    kept, waiting, dropping = [], list(aborted or ()), set()
    for batch in found:
        last_offset = batch["base_offset"] + batch["last_offset_delta"]
        dropping |= {one["producer_id"] for one in waiting if one["first_offset"] <= last_offset}
        waiting = [one for one in waiting if one["first_offset"] > last_offset]
        if batch["attributes"] & CONTROL:
            dropping.discard(batch["producer_id"])
        elif batch["producer_id"] not in dropping:
            kept.append(batch)
    return kept
