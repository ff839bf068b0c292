"""Requests that change one topic at the same time end as if one had come after the other."""

import pytest
from kafka_wire import TOPIC_RESOURCE, Code, delete_request, metadata_request, new_topic, ok, request

ROUNDS = 10
SET = 0


@pytest.fixture
def wires(store, start_node):
    """Two connections. On PostgreSQL they go to two brokers."""
    first = start_node(**store)
    return first.connect(), (start_node(**store) if store else first).connect()


def at_once(wires, *messages):
    for wire, message in zip(wires, messages):
        wire.send(message)
    return [wire.receive() for wire in wires]


def set_config(topic, name, value):
    configs = [{"name": name, "config_operation": SET, "value": value}]
    return request("IncrementalAlterConfigs", resources=[{"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configs": configs}])


def test_changes_of_one_topic_take_turns(wires):
    for number in range(ROUNDS):
        topic = f"topic-{number}"
        ok(wires[0].create(topic, 1, {"cleanup.policy": "compact", "retention.ms": "1000"}))
        for answer in at_once(wires, set_config(topic, "retention.ms", "-1"), set_config(topic, "cleanup.policy", "delete")):
            ok(answer.responses[0])
        configs = wires[0].configs(topic)
        assert (configs["cleanup.policy"], configs["retention.ms"]) == ("delete", "-1")

        grow = request("CreatePartitions", topics=[{"name": topic, "count": 5, "assignments": None}], timeout_ms=10_000)
        assert sorted(answer.results[0].error_code for answer in at_once(wires, grow, grow)) == [0, Code.INVALID_PARTITIONS]
        deleted = at_once(wires, delete_request(topic), delete_request(topic))
        assert sorted(answer.responses[0].error_code for answer in deleted) == [0, Code.UNKNOWN_TOPIC_OR_PARTITION]


def test_a_topic_is_new_to_its_creator_while_others_look_for_it(node):
    wires = [node.connect() for _ in range(4)]
    for number in range(10 * ROUNDS):
        topic = f"topic-{number}"
        create = request("CreateTopics", topics=[new_topic(topic)], timeout_ms=10_000)
        ok(at_once(wires, create, *[metadata_request([topic])] * 3)[0].topics[0])
