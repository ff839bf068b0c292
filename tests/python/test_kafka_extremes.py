"""Valid but extreme requests of one Kafka client do no harm to the others."""

import gzip
import os

from kafka_batches import batch, varint, with_length
from kafka_groups import Group
from kafka_node import MEMORY_MAX_MIB, WIDTH
from kafka_wire import TOPIC, Code, ok, produce_request, produced


def test_offsets_beyond_the_end_leave_nothing_pending_for_http(start_node, store):
    node = start_node(**store)
    wire = node.connect()
    ok(wire.create(width=WIDTH))
    wire.append(batch(b"a"))
    offsets, group = dict.fromkeys(range(WIDTH), 2**63 - 1), Group(wire)
    group.commit(offsets)
    assert group.offsets() == offsets
    assert node.call("GET", "resources/overview")["messages"]["pending"] == 0


def test_a_refused_commit_creates_no_partition(node, wire):
    group = Group(wire)
    group.member_id, group.generation = "stranger", 1
    assert group.commit({0: 5}).error_code
    assert node.call("GET", f"resources/queues/{TOPIC}")["partitions"] == []


def test_joins_that_wait_leave_the_memory_for_requests_to_others(start_node):
    node = start_node(QUEEN_KAFKA_MAX_BUFFERED_BYTES=str(2**20), QUEEN_KAFKA_GROUP_JOIN_DELAY_MS="600000")
    groups = [Group(node.connect(), version=1) for _ in range(8)]
    for group in groups:
        group.send_join(rebalance_timeout_ms=600_000, protocols=[{"name": "range", "metadata": bytes(2**20)}])
    wire = node.connect()
    ok(wire.create())
    assert wire.append(batch(bytes(500_000))) == 0


def test_an_http_fetch_of_both_formats_gets_by_with_a_small_cache(start_node):
    node = start_node(QUEEN_LOG_CACHE_BYTES=str(2**20))
    wire = node.connect()
    ok(wire.create(width=8))
    for partition in [*range(8)] * 2:
        wire.append(batch(*[os.urandom(90_000)] * 10), partition)
        node.push("x" * 700_000, partition=partition)
    entries = [{"queue": TOPIC, "partition": str(partition), "offset": 0} for partition in range(8)]
    assert any(entry["records"] for entry in node.call("POST", "fetch", {"entries": entries})["entries"])


def test_a_produce_request_with_more_partitions_than_fit_in_memory_is_told_the_remedy(start_node):
    wire, width = start_node(mode="shards", QUEEN_LOG_CACHE_BYTES=str(2**20)).connect(), 20_001
    ok(wire.create(width=width))
    answers = produced(wire.ask(produce_request(dict.fromkeys(range(width), batch(b"a"))))).values()
    [(code, message)] = {(answer.error_code, answer.error_message) for answer in answers}
    assert code == Code.NOT_ENOUGH_REPLICAS and "send fewer, or raise QUEEN_LOG_CACHE_BYTES" in message
    assert wire.append(batch(b"a")) == 0


def test_millions_of_headers_are_not_put_into_an_envelope(node, wire):
    # Just beyond the limit of 96 MiB for envelopes, at 20 bytes each. A debug build needs seconds for them.
    headers = 5_500_000
    record = with_length(b"\0\0\0\1" + with_length(os.urandom(9000)) + varint(headers) + b"\0\1" * headers)
    wire.append(batch(attributes=1, count=1, body=gzip.compress(record)))
    node.push("behind it")
    assert node.pop_data(1) == ["behind it"]
    assert node.peak_memory_mib() < MEMORY_MAX_MIB
