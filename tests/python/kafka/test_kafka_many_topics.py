"""Requests about many topics, assignments to brokers, and what the broker says about itself."""

import struct

import pytest
from conftest import TIMEOUT_S, eventually
from credentials import token
from kafka_groups import Group
from kafka_node import OPERATOR, SASL, create_ready, new_name, wait_for_width
from kafka_wire import BROKER_RESOURCE, TOPIC_RESOURCE, Code, metadata_request, new_topic, ok, request

CHANGES_MAX = 10_000
CLUSTER_ACTION = 9
THROTTLING_QUOTA_EXCEEDED = 89


def names(count):
    prefix = new_name()[:8]
    return [f"{prefix}-{number:05}" for number in range(count)]


def codes(parts):
    return [part.error_code for part in parts]


def change(wire, api, **fields):
    return wire.ask(request(api, timeout_ms=TIMEOUT_S * 1000, **fields))


def create_all(wire, topics, width=1):
    return codes(change(wire, "CreateTopics", topics=[new_topic(name, width) for name in topics]).topics)


def delete_all(wire, topics):
    return codes(change(wire, "DeleteTopics", topics=[{"name": name} for name in topics]).responses)


def check_changes(wire, count):
    topics, done = names(count), [0] * count
    assert create_all(wire, topics) == done
    wider = [{"name": name, "count": 2, "assignments": None} for name in topics]
    assert codes(change(wire, "CreatePartitions", topics=wider).results) == done
    retention = [{"name": "retention.ms", "config_operation": 0, "value": "60000"}]
    resources = [{"resource_type": TOPIC_RESOURCE, "resource_name": name, "configs": retention} for name in topics]
    assert codes(wire.ask(request("IncrementalAlterConfigs", resources=resources)).responses) == done
    wait_for_width(wire, topics[-1], 2)
    eventually("the config", lambda: wire.configs(topics[-1])["retention.ms"] == "60000")
    assert delete_all(wire, topics) == done
    eventually("the deletion", lambda: not set(topics) & set(wire.topic_names()))


def test_one_request_creates_grows_configures_or_deletes_150_topics(either_broker):
    check_changes(either_broker.connect(), 150)


@pytest.mark.full
def test_one_request_changes_ten_thousand_topics(start_node, store):
    wire = start_node(**store).connect()
    wire.socket.settimeout(5 * TIMEOUT_S)
    check_changes(wire, CHANGES_MAX)


@pytest.mark.full
def test_topics_beyond_ten_thousand_have_to_be_sent_again(start_node):
    wire, topics = start_node(QUEEN_KAFKA_DEFAULT_PARTITIONS="1").connect(), names(CHANGES_MAX + 1)
    question = metadata_request(topics, create=True)
    assert sorted(codes(wire.ask(question).topics)) == [0] * CHANGES_MAX + [Code.LEADER_NOT_AVAILABLE]
    assert codes(wire.ask(question).topics) == [0] * len(topics)
    assert delete_all(wire, topics) == [0] * CHANGES_MAX + [THROTTLING_QUOTA_EXCEEDED]


def test_one_metadata_request_creates_150_topics(start_node):
    wire = start_node(QUEEN_KAFKA_DEFAULT_PARTITIONS="1").connect()
    assert codes(wire.ask(metadata_request(names(150), create=True)).topics) == [0] * 150


def test_one_request_deletes_150_groups(either_broker):
    wire, groups = either_broker.connect(), names(150)
    # Apache Kafka first has to create the topic of its coordinator.
    eventually("a coordinator", lambda: Group(wire).coordinator().error_code == 0)

    def delete():
        return codes(wire.ask(request("DeleteGroups", groups_names=groups)).results)

    eventually("an answer for each", lambda: delete() == [Code.GROUP_ID_NOT_FOUND] * 150)


def widths_in_the_list(wire):
    """The list of all topics, read by hand: kafka-python takes seconds for as many partitions."""
    wire.send(metadata_request(None, version=0))
    data, at = wire.receive_frame(), 4

    def take(layout):
        nonlocal at
        values = struct.unpack_from(layout, data, at)
        at += struct.calcsize(layout)
        return values[0]

    for _ in range(take(">i")):
        take(f">{take('>4xh')}s4x")
    widths = {}
    for _ in range(take(">i")):
        name = take(f">{take('>2xh')}s").decode()
        widths[name] = take(">i")
        # Each partition has one replica.
        at += 26 * widths[name]
    assert at == len(data)
    return widths


def test_all_of_210_topics_with_1024_partitions_are_listed(node):
    wire, topics = node.connect(), names(210)
    for some in topics[:70], topics[70:140], topics[140:]:
        assert create_all(wire, some, 1024) == [0] * 70
    assert widths_in_the_list(node.connect()) == dict.fromkeys(topics, 1024)
    last = cursor(topics[-1])
    page = wire.ask(request("DescribeTopicPartitions", topics=[], response_partition_limit=1, cursor=last))
    assert [topic.name for topic in page.topics] == topics[-1:]
    [directory] = wire.ask(request("DescribeLogDirs", topics=[{"topic": topics[-1], "partitions": [5, 1024]}])).results
    assert [(topic.name, len(topic.partitions)) for topic in directory.topics] == [(topics[-1], 1)]


def cursor(topic):
    return type(request("DescribeTopicPartitions")).Cursor(topic_name=topic, partition_index=0)


@pytest.mark.full
def test_the_list_of_all_topics_ends_where_a_frame_is_full(node):
    assert create_all(node.connect(), names(40), 100_000) == [0] * 40
    assert len(widths_in_the_list(node.connect())) == 100_000_000 // (26 * 100_000)
    assert node.peak_memory_mib() < 224


def assigned(*partitions, indexes=None):
    pairs = zip(indexes or range(len(partitions)), partitions, strict=True)
    return [{"partition_index": index, "broker_ids": brokers} for index, brokers in pairs]


def test_an_assignment_to_live_brokers_gives_as_many_partitions_as_it_has_entries(either_broker):
    wire, topic = either_broker.connect(), new_name()
    live = wire.broker_ids()
    created = ok(wire.create(topic, -1, assignments=assigned(live, live, live, indexes=[2, 0, 1])))
    assert (created.num_partitions, created.replication_factor) == (3, 1)
    wait_for_width(wire, topic, 3)
    ok(wire.grow(5, topic, [{"broker_ids": live}] * 2))
    wait_for_width(wire, topic, 5)


def test_a_wrong_assignment_is_refused(either_broker):
    wire = either_broker.connect()
    live, topic = wire.broker_ids(), create_ready(wire, 1)
    for brokers in [99], [], live * 2:
        assert wire.create(new_name(), -1, assignments=assigned(brokers)).error_code == Code.INVALID_REPLICA_ASSIGNMENT
        assert wire.grow(2, topic, [{"broker_ids": brokers}]).error_code == Code.INVALID_REPLICA_ASSIGNMENT
    for indexes in [0, 0], [0, 2], [1, 2], [-1, 0]:
        refused = wire.create(new_name(), -1, assignments=assigned(live, live, indexes=indexes))
        assert refused.error_code == Code.INVALID_REPLICA_ASSIGNMENT
    assert wire.grow(3, topic, [{"broker_ids": live}]).error_code == Code.INVALID_REPLICA_ASSIGNMENT
    for width, replicas in (1, -1), (-1, 1):
        refused = wire.create(new_name(), width, replication_factor=replicas, assignments=assigned(live))
        assert refused.error_code == Code.INVALID_REQUEST


def test_the_configs_of_a_broker_have_its_advertised_address(either_broker):
    wire = either_broker.connect()
    with_address = wire.configs(str(*wire.broker_ids()), kind=BROKER_RESOURCE, keys=["advertised.listeners"])
    assert with_address["advertised.listeners"].endswith(f"://{either_broker.address}")


def test_the_advertised_listener_names_the_security_protocol(secure_node):
    configs = secure_node.connect(OPERATOR).configs("0", kind=BROKER_RESOURCE)
    assert configs["advertised.listeners"] == f"SASL_SSL://{secure_node.address}"


def cluster_operations(wire):
    cluster = ok(wire.ask(request("DescribeCluster", include_cluster_authorized_operations=True)))
    return set(cluster.authorized_operations)


def test_without_tokens_every_operation_is_authorized(either_broker):
    wire = either_broker.connect()
    assert cluster_operations(wire) == {5, 7, 8, CLUSTER_ACTION, 10, 11, 12}
    topic = wire.describe(create_ready(wire, 1), include_topic_authorized_operations=True)
    assert set(topic.authorized_operations) == {3, 4, 5, 6, 7, 8, 10, 11}
    group = Group(wire)
    eventually("a coordinator", lambda: group.coordinator().error_code == group.fetch_offsets().error_code == 0)
    question = request("DescribeGroups", groups=[group.enter().name], include_authorized_operations=True)
    assert set(wire.ask(question).groups[0].authorized_operations) == {3, 6, 8, 10, 11}


def test_only_an_administrator_has_the_cluster_action(start_node):
    node = start_node(**SASL)
    assert CLUSTER_ACTION in cluster_operations(node.connect(OPERATOR))
    assert CLUSTER_ACTION not in cluster_operations(node.connect(token(role="read-write")))
