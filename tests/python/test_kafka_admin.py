"""Administration: partitions, configs, what the broker lacks, and the requests of consoles and Terraform."""

import os
import time

import pytest
from confluent_kafka import KafkaException, Producer
from conftest import TIMEOUT_S
from kafka_batches import GZIP, batch
from kafka_configs import change_config, replace_configs
from kafka_groups import Group
from kafka_node import WIDTH
from kafka_wire import BROKER_RESOURCE, EARLIEST, GROUP, TOPIC, TOPIC_RESOURCE, VERSIONS, Code, ok, request

SET, DELETE, APPEND, SUBTRACT = range(4)
TRANSACTION_KEY, SHARE_KEY = 1, 2
ANY_ACL = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}
READ_ACL = {
    "resource_type": TOPIC_RESOURCE, "resource_name": TOPIC, "resource_pattern_type": 3,
    "principal": "User:ann", "host": "*", "operation": 3, "permission_type": 3,
}
# The source of a config that was set on its topic.
TOPIC_SOURCE = 1


def own_configs(wire, **options):
    configs = ok(wire.describe_configs(**options)).configs
    return {config.name: config.value for config in configs if config.config_source == TOPIC_SOURCE}


def log_sizes(wire, topics=None, version=None):
    [directory] = ok(wire.ask(request("DescribeLogDirs", version, topics=topics))).results
    [topic] = [topic for topic in ok(directory).topics if topic.name == TOPIC]
    return {partition.partition_index: partition.partition_size for partition in topic.partitions}


def test_a_topic_grows_in_every_version_and_keeps_its_width(node, wire):
    for width, version in enumerate(VERSIONS["CreatePartitions"], WIDTH + 1):
        ok(wire.grow(width, version=version))
        wire.append(batch(b"a"), width - 1)
    ok(wire.grow(20))
    ok(wire.grow(30, validate_only=True))
    node.restart()
    assert node.connect().width() == 20


def test_a_count_that_is_no_increase_is_refused_in_the_words_of_kafka(wire):
    fewer = "The topic orders currently has 3 partition(s); {} would not be an increase.".format
    for count, message in (3, "Topic already has 3 partition(s)."), (2, fewer(2)), (0, fewer(0)):
        answer = wire.grow(count, assignments=[{"broker_ids": [9]}])
        assert (answer.error_code, answer.error_message) == (Code.INVALID_PARTITIONS, message)
    assert wire.grow(4, "unknown").error_code == Code.UNKNOWN_TOPIC_OR_PARTITION


def test_alter_configs_resets_what_it_does_not_name(wire):
    for version in VERSIONS["AlterConfigs"]:
        ok(replace_configs(wire, "max.message.bytes", "100", version=version))
        assert wire.produce(batch(bytes(100))).error_code == Code.MESSAGE_TOO_LARGE
        ok(replace_configs(wire, "segment.ms", "60000", version=version))
        assert own_configs(wire) == {"segment.ms": "60000"}
        wire.append(batch(bytes(100)))


@pytest.mark.parametrize("version", VERSIONS["IncrementalAlterConfigs"])
def test_an_incremental_change_touches_only_what_it_names(wire, version):
    ok(change_config(wire, SET, "segment.ms", "60000", version=version))
    for operation, value, result in (
        (SET, "compact", "compact"), (APPEND, "delete", "compact,delete"), (SUBTRACT, "delete", "compact"),
        (DELETE, None, "delete"),
    ):
        ok(change_config(wire, operation, "cleanup.policy", value, version=version))
        assert wire.configs()["cleanup.policy"] == result
    assert own_configs(wire) == {"segment.ms": "60000"}


def test_a_change_that_is_invalid_or_only_validated_has_no_effect(wire):
    for change in (APPEND, "retention.ms", "1"), (SET, "retention.ms", "-2"), (SET, "unknown", "1"):
        assert change_config(wire, *change).error_code == Code.INVALID_CONFIG
    ok(change_config(wire, SET, "retention.ms", "1000", validate_only=True))
    assert own_configs(wire) == {}


def test_log_append_time_replaces_the_time_of_the_producer(wire):
    ok(change_config(wire, SET, "message.timestamp.type", "LogAppendTime"))
    started_s = time.time()
    times_ms = [ok(wire.produce(batch(b"a", attributes=codec))).log_append_time_ms for codec in (0, GZIP)]
    assert [record.time_ms for record in wire.records()] == times_ms
    assert started_s - 1 < times_ms[0] / 1000 < time.time() + 1
    assert ok(wire.offset(times_ms[0])).offset == 0


def test_acls_are_disabled_in_the_words_of_kafka(wire):
    for version in VERSIONS["DescribeAcls"]:
        described = wire.ask(request("DescribeAcls", version, **ANY_ACL))
        [created] = wire.ask(request("CreateAcls", version, creations=[READ_ACL])).results
        [deleted] = wire.ask(request("DeleteAcls", version, filters=[ANY_ACL])).filter_results
        assert described.error_code == created.error_code == deleted.error_code == Code.SECURITY_DISABLED
        assert described.error_message == "No Authorizer is configured on the broker"
        assert created.error_message == deleted.error_message == "No Authorizer is configured."
        assert wire.ask(request("CreateAcls", version, creations=[])).results == []


def test_the_log_directory_has_the_size_of_each_partition_and_no_address(store, start_node, mode):
    # A facade stores values as base64.
    size = 1100 if mode == "shards" else 1400
    wire = start_node(**store).connect()
    ok(wire.create(width=2))
    wire.append(batch(os.urandom(1000)))
    for version in VERSIONS["DescribeLogDirs"]:
        assert log_sizes(wire, version=version) == {0: pytest.approx(size, abs=100), 1: 0}
    [directory] = wire.ask(request("DescribeLogDirs", topics=None)).results
    assert directory.log_dir.isalpha()


def test_leader_epoch_0_ends_at_the_high_watermark(wire):
    def end(version, **epochs):
        topics = [{"topic": TOPIC, "partitions": [{"partition": 0, **epochs}]}]
        [answer] = wire.ask(request("OffsetForLeaderEpoch", version, topics=topics)).topics[0].partitions
        return answer.error_code, answer.leader_epoch, answer.end_offset

    wire.append(batch(b"a", b"b"))
    for version in VERSIONS["OffsetForLeaderEpoch"]:
        assert [end(version, leader_epoch=epoch) for epoch in (0, 1)] == [(0, 0, 2), (0, -1, -1)]
        assert end(version, current_leader_epoch=1) == (Code.UNKNOWN_LEADER_EPOCH, -1, -1)


def test_no_partition_needs_an_election(wire):
    for version in VERSIONS["ElectLeaders"]:
        answer = wire.ask(request("ElectLeaders", version, topic_partitions=[{"topic": TOPIC, "partitions": [0]}]))
        assert answer.replica_election_results[0].partition_result[0].error_code == Code.ELECTION_NOT_NEEDED


def test_transactions_that_are_off_are_refused_for_good(start_node):
    node = start_node(QUEEN_STORE_FEATURES="none")
    wire = node.connect()
    group = Group(wire)
    with pytest.raises(KafkaException, match="TRANSACTIONAL_ID_AUTHORIZATION_FAILED"):
        Producer({"bootstrap.servers": node.address, "transactional.id": "a"}).init_transactions(TIMEOUT_S)
    producer_id = wire.ask(request("InitProducerId", transactional_id="a"))
    for answer in producer_id, group.coordinator(key_type=TRANSACTION_KEY):
        assert answer.error_code == Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED


def test_there_is_no_coordinator_of_share_state(group):
    assert group.coordinator(key_type=SHARE_KEY).error_code == Code.INVALID_REQUEST


# The consoles ask the same questions. AKHQ and kafka-ui use kafka-clients 3, and Redpanda Console uses franz-go.
@pytest.mark.parametrize("metadata_version, group_version, log_topics", [
    pytest.param(12, 5, None, id="AKHQ"),
    pytest.param(12, 8, None, id="kafka-ui"),
    pytest.param(13, 9, [{"topic": TOPIC, "partitions": list(range(WIDTH))}], id="Redpanda Console"),
])
def test_a_console_finds_brokers_topics_and_groups(wire, group, metadata_version, group_version, log_topics):
    wire.append(batch(b"a", b"b"))
    ok(group.enter().commit({0: 1}))

    cluster = ok(wire.ask(request("DescribeCluster", include_cluster_authorized_operations=True)))
    assert wire.broker_ids() == [cluster.controller_id]
    assert wire.configs(str(cluster.controller_id), kind=BROKER_RESOURCE)
    assert wire.ask(request("DescribeAcls", **ANY_ACL)).error_code == Code.SECURITY_DISABLED

    assert TOPIC in wire.topic_names(version=metadata_version)
    assert wire.configs(keys=["cleanup.policy"]) == {"cleanup.policy": "delete"}
    assert (ok(wire.offset(EARLIEST)).offset, wire.ends()) == (0, {0: 2, 1: 0, 2: 0})
    assert log_sizes(wire, log_topics).keys() == {0, 1, 2}
    assert ok(wire.ask(request("ListPartitionReassignments", topics=None))).topics == []

    viewed = Group(wire, version=group_version)
    assert (wire.group_names(), ok(viewed.coordinator()).node_id) == ([GROUP], cluster.controller_id)
    assert (len(ok(viewed.describe()).members), viewed.offsets()) == (1, {0: 1})


def test_terraform_reads_back_exactly_what_it_has_applied(node):
    wire, configs = node.connect(), {"cleanup.policy": "delete", "retention.ms": "86400000", "segment.ms": "20000"}

    def state():
        partitions = ok(wire.describe(version=7)).partitions
        return len(partitions), len(partitions[0].replica_nodes), own_configs(wire, version=1)

    ok(wire.create(width=2, configs=configs, replication_factor=1, version=2))
    assert state() == (2, 1, configs)
    ok(replace_configs(wire, "retention.ms", "-1", version=0))
    ok(wire.grow(4, version=0))
    reassignments = request("ListPartitionReassignments", topics=[{"name": TOPIC, "partition_indexes": [0, 1]}])
    assert ok(wire.ask(reassignments)).topics == []
    assert state() == (4, 1, {"retention.ms": "-1"})
    ok(wire.delete(version=1))
    assert wire.describe(version=7).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
