"""What a request with very many unknown topics costs. The listener has the same handlers; here its reads can be counted."""

import uuid

import pytest
from kafka_batches import batch
from kafka_facade_cell import Cell
from kafka_proxy import Proxy
from kafka_wire import LATEST, TOPIC, TOPIC_RESOURCE, metadata_request, new_topic, ok, request

NAMES = [f"unknown-{number}" for number in range(600)]
# The first hundred are read, and so are those that are asked for while the topics are listed.
CALLS_MAX = 200


def each(name="name", **fields):
    """The topic that exists comes last."""
    return [{name: topic, **fields} for topic in [*NAMES, TOPIC]]


def first_codes(topics, partitions="partitions"):
    return [getattr(topic, partitions)[0].error_code for topic in topics]


def codes(topics):
    return [topic.error_code for topic in topics]


ONE = [{"partition_index": 0}]
REQUESTS = {
    "Metadata": ({"topics": each(), "allow_auto_topic_creation": False}, lambda answer: codes(answer.topics)),
    "Produce": (
        {"version": 12, "acks": 1, "timeout_ms": 60_000, "topic_data": each(partition_data=[{"records": batch(b"a")}])},
        lambda answer: first_codes(answer.responses, "partition_responses"),
    ),
    "Fetch": (
        {"version": 12, "topics": each("topic", partitions=[{"partition_max_bytes": 1}])},
        lambda answer: first_codes(answer.responses),
    ),
    "ListOffsets": ({"topics": each(partitions=[{"timestamp": LATEST}])}, lambda answer: first_codes(answer.topics)),
    "OffsetCommit": ({"group_id": "g", "topics": each(partitions=ONE)}, lambda answer: first_codes(answer.topics)),
    "OffsetFetch": ({"groups": [{"group_id": "g", "topics": each(partition_indexes=[0])}]}, None),
    "DescribeConfigs": (
        {"resources": each("resource_name", resource_type=TOPIC_RESOURCE, configuration_keys=None)},
        lambda answer: codes(answer.results),
    ),
    "CreateTopics": ({"topics": [new_topic(name) for name in NAMES], "validate_only": True}, None),
    "DeleteTopics": ({"topics": each()}, lambda answer: codes(answer.responses)),
}


@pytest.fixture
def cell(start_node, start_facade):
    with Proxy(start_node(mode="http", QUEEN_TENANCY_HEADER="true").url) as proxy:
        yield Cell(proxy, start_facade)


def test_unknown_topics_are_not_read_one_by_one(cell):
    wire, calls = cell.brokers.wires[0], {}
    topic_id = ok(wire.describe()).topic_id

    def ask(name, message):
        before = len(cell.proxy.calls)
        answer = wire.ask(message)
        calls[name] = len(cell.proxy.calls) - before
        return answer

    assert codes(ask("ids", metadata_request([*(uuid.uuid4() for _ in NAMES), topic_id])).topics) == [100] * len(NAMES) + [0]
    for api, (fields, codes_of) in REQUESTS.items():
        answer = ask(api, request(api, **fields))
        assert codes_of is None or codes_of(answer) == [3] * len(NAMES) + [0], api
    assert max(calls.values()) < CALLS_MAX, calls


def test_a_request_with_many_unknown_topics_finds_those_that_it_creates_and_the_next_one_newer_ones(start_node):
    node = start_node(QUEEN_KAFKA_DEFAULT_PARTITIONS="1")
    wire = node.connect()
    assert set(codes(wire.ask(metadata_request(NAMES[:150])).topics)) == {3}
    ok(node.connect().create(NAMES[0]))
    ok(wire.describe(NAMES[0]))
    assert set(codes(wire.ask(metadata_request(NAMES[:150], create=True)).topics)) == {0}
