"""Metadata, and how topics are created, described and deleted."""

from kafka_batches import batch
from kafka_node import WIDTH
from kafka_wire import BROKER_RESOURCE, LATEST, TOPIC, VERSIONS, Code, metadata_request, new_topic, ok, request

INTERNAL_NAMES = ["__consumer_offsets", "__transaction_state", "__cluster_metadata", "__share_group_state"]


def test_the_cluster_is_one_broker_at_the_advertised_address(start_node):
    wire = start_node(QUEEN_KAFKA_ADVERTISED_ADDR="kafka.example.com:9093").connect()
    questions = [metadata_request([]), *(request("DescribeCluster", n) for n in VERSIONS["DescribeCluster"])]
    for answer in map(wire.ask, questions):
        assert [broker[:4] for broker in answer.brokers] == [[0, "kafka.example.com", 9093, None]]
        assert (answer.cluster_id, answer.controller_id) == ("queen", 0)


def test_metadata_describes_topics_in_every_version(wire):
    for version in VERSIONS["Metadata"]:
        assert wire.topic_names(version=version) == [TOPIC]
        topic = ok(wire.describe(version=version))
        assert not topic.is_internal and topic.authorized_operations is None
        assert sorted(partition.partition_index for partition in topic.partitions) == list(range(WIDTH))
        for one in topic.partitions:
            assert (ok(one).leader_id, one.replica_nodes, one.isr_nodes, one.offline_replicas) == (0, [0], [0], [])
            assert one.leader_epoch == (0 if version >= 7 else -1)
    assert wire.ask(metadata_request([])).topics == []


def test_metadata_creates_a_topic_only_if_it_may_and_describes_it_at_once(wire):
    assert wire.describe("new").error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert wire.topic_names() == [TOPIC]
    assert len(ok(wire.describe("new", create=True)).partitions) == 1024
    assert len(ok(wire.describe("of-an-old-client", version=3)).partitions) == 1024


def test_an_illegal_name_is_invalid_for_admin_requests_and_unknown_for_data(wire):
    for name in ("", ".", "..", "a b", "a/b", "é", "x" * 250):
        for answer in wire.describe(name, create=True), wire.create(name), wire.describe_configs(name):
            assert answer.error_code == Code.INVALID_TOPIC, name
        for answer in wire.produce(batch(b"a"), topic=name), wire.fetch(topic=name), wire.offset(LATEST, topic=name):
            assert answer.error_code == Code.UNKNOWN_TOPIC_OR_PARTITION, name
    ok(wire.create("x" * 249))


def test_only_the_names_of_kafkas_internal_topics_are_reserved(wire):
    ok(wire.create("__debezium-heartbeat.shop"))
    for name in INTERNAL_NAMES:
        assert wire.describe(name).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
        assert wire.create(name).error_code == Code.INVALID_TOPIC
        assert wire.describe(name, create=True).error_code != 0


def test_topics_are_created_and_deleted_in_every_version(wire):
    for creating, deleting in zip(VERSIONS["CreateTopics"], VERSIONS["DeleteTopics"]):
        ok(wire.create("new", 5, version=creating))
        assert wire.width("new") == 5
        ok(wire.delete("new", version=deleting))
        assert wire.delete("new", version=deleting).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION


def test_a_created_topic_is_answered_with_its_id_width_and_configs(wire):
    created = ok(wire.create("new", -1, {"retention.ms": "5000"}, replication_factor=3))
    assert created.topic_id == wire.describe("new").topic_id
    assert (created.num_partitions, created.replication_factor) == (1024, 1)
    assert ("retention.ms", "5000") in [(config.name, config.value) for config in created.configs]


def test_a_topic_that_is_refused_or_only_validated_changes_nothing(wire):
    ok(wire.create("new", validate_only=True))
    for fields, code in [
        ({"name": TOPIC, "width": 9}, Code.TOPIC_ALREADY_EXISTS),
        ({"width": 0}, Code.INVALID_PARTITIONS),
        ({"configs": {"retention.ms": "-2"}}, Code.INVALID_CONFIG),
        ({"configs": {"retention.ms": "soon"}}, Code.INVALID_CONFIG),
        ({"configs": {"min.insync.replicas": "0"}}, Code.INVALID_CONFIG),
        ({"configs": {"cleanup.policy": "tidy"}}, Code.INVALID_CONFIG),
        ({"configs": {"max.message.bytes": str((64 << 20) + 1)}}, Code.INVALID_CONFIG),
        ({"width": 100_001}, Code.INVALID_PARTITIONS),
        ({"width": -1, "assignments": [{"partition_index": 0, "broker_ids": [9]}]}, Code.INVALID_REPLICA_ASSIGNMENT),
    ]:
        for validate_only in True, False:
            assert wire.create(**{"name": "new", **fields}, validate_only=validate_only).error_code == code, fields
    assert (wire.topic_names(), wire.width()) == ([TOPIC], WIDTH)


def test_an_unknown_config_is_named_in_a_short_and_printable_message(wire):
    refused = wire.create("new", configs={"no.such.config\n\x1b" + "é" * 500: "1"})
    assert refused.error_code == Code.INVALID_CONFIG and "no.such.config" in refused.error_message
    assert refused.error_message.isprintable() and len(refused.error_message.encode()) <= 255


def test_a_name_that_a_request_repeats_is_refused_and_the_others_are_created(wire):
    answer = wire.ask(request("CreateTopics", topics=[new_topic(name) for name in ("twice", "once", "twice")]))
    assert {(topic.name, topic.error_code) for topic in answer.topics} == {("twice", Code.INVALID_REQUEST), ("once", 0)}
    assert wire.topic_names() == ["once", TOPIC]


def test_a_topic_that_is_created_again_is_empty_and_its_old_id_is_unknown(wire):
    old = wire.describe().topic_id
    assert wire.describe(old).name == TOPIC
    wire.append(batch(b"old"))
    ok(wire.delete(old))
    assert ok(wire.create()).topic_id != old
    assert wire.codes_for(old) == {Code.UNKNOWN_TOPIC_ID}
    assert wire.values() == []


def test_id_width_and_configs_survive_a_restart(store, start_node):
    node = start_node(**store)
    configs = {"retention.ms": "3600000", "max.message.bytes": "2000", "segment.ms": "60000"}
    created = ok(node.connect().create(width=7, configs=configs))
    node.restart()
    wire = node.connect()
    assert (wire.describe().topic_id, wire.width(), wire.configs(keys=list(configs))) == (created.topic_id, 7, configs)


def test_default_configs_are_described_in_every_version(wire):
    defaults = {
        "retention.ms": "-1", "cleanup.policy": "delete", "max.message.bytes": "1048588", "min.insync.replicas": "1",
        "message.timestamp.type": "CreateTime", "compression.type": "producer",
    }
    for version in VERSIONS["DescribeConfigs"]:
        assert wire.configs(keys=list(defaults), version=version) == defaults
    assert wire.configs(keys=[]).items() == wire.configs(keys=None).items() >= defaults.items()


def test_configs_without_effect_are_kept_and_say_so(wire):
    kept = {"min.insync.replicas": "2", "segment.bytes": "52428800", "unclean.leader.election.enable": "true"}
    ok(wire.create("new", configs=kept))
    assert wire.configs("new", keys=list(kept)) == kept
    for config in wire.describe_configs("new", keys=list(kept)).configs:
        assert "no effect here" in config.documentation


def test_only_existing_topics_and_this_broker_have_configs(wire):
    assert wire.describe_configs("unknown").error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    codes = [wire.describe_configs(name, kind=BROKER_RESOURCE).error_code for name in ("", "0", "7")]
    assert codes == [0, 0, Code.INVALID_REQUEST]
    broker_logger = 8
    assert wire.describe_configs("0", kind=broker_logger).error_code == Code.INVALID_REQUEST
