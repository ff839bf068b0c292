"""The differential run of kafka_differential/, and quick tests of what it has found."""

import pytest
from kafka_differential.known import KNOWN
from kafka_differential.run import Run, start_ours
from kafka_differential.servers import Reference
from kafka_node import create_ready, new_name
from kafka_wire import BROKER_RESOURCE, TOPIC_RESOURCE, Code, ok, request

SET, DELETE = 0, 1


@pytest.fixture(scope="module")
def reference():
    with Reference() as kafka:
        yield kafka


@pytest.mark.full
@pytest.mark.early
@pytest.mark.timeout(1200)
def test_every_difference_from_apache_kafka_is_listed_and_every_listed_one_occurs(reference, tmp_path):
    with start_ours(reference, tmp_path) as brokers:
        run = Run(brokers)
        run.all_episodes()
        run.look_for_unmet_entries()
    print(run.summary())
    assert not run.unknown, "\n".join(run.unknown_differences())
    assert not run.unmet_entries()
    assert not run.unsent_versions()


@pytest.mark.full
def test_postgresql_has_no_other_differences(reference, tmp_path, database):
    with start_ours(reference, tmp_path, DATABASE_URL=database) as brokers:
        run = Run(brokers)
        run.all_episodes(share=0.15)
    assert not run.unknown, "\n".join(run.unknown_differences())


@pytest.mark.full
def test_the_run_reports_a_difference_that_is_not_listed_and_an_entry_that_is_not_met(reference, tmp_path):
    with start_ours(reference, tmp_path) as brokers:
        run = Run(brokers, known=[entry for entry in KNOWN if "kept for ever" not in entry.reason])
        run.episode("Offsets-1-0")
    [difference] = run.unknown_differences()
    assert "configs[retention.ms].value: Kafka '604800000', ours '-1'" in difference
    assert any(entry.startswith("ApiVersions") for entry in run.unmet_entries())


def alter(wire, topic, configs, api="IncrementalAlterConfigs"):
    """Takes pairs of name and value, where None removes the config. Returns the error code."""
    changes = [{"name": name, "value": value} for name, value in configs]
    if api == "IncrementalAlterConfigs":
        changes = [{**change, "config_operation": DELETE if change["value"] is None else SET} for change in changes]
    resource = {"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configs": changes}
    return wire.ask(request(api, resources=[resource])).responses[0].error_code


def test_an_unknown_kind_of_offset_is_refused_and_not_taken_for_the_end(node):
    wire = node.connect()
    assert wire.offset(-9, topic=create_ready(wire, 1)).error_code == Code.UNSUPPORTED_VERSION


def test_a_broker_has_the_defaults_of_topics_among_its_configs(node):
    configs = node.connect().configs("0", kind=BROKER_RESOURCE)
    expected = {"message.max.bytes": "1048588", "log.cleanup.policy": "delete", "min.insync.replicas": "1"}
    assert expected.items() <= configs.items()


def test_the_least_lag_of_compaction_cannot_be_above_the_greatest(node):
    wire, least, greatest = node.connect(), "min.compaction.lag.ms", "max.compaction.lag.ms"
    assert wire.create(new_name(), configs={least: "2", greatest: "1"}).error_code == Code.INVALID_CONFIG
    topic = ok(wire.create(new_name(), configs={least: "2", greatest: "2"})).name
    assert alter(wire, topic, [(greatest, "1")]) == Code.INVALID_CONFIG
    assert alter(wire, topic, [(least, "4"), (greatest, "3")], "AlterConfigs") == Code.INVALID_CONFIG
    assert alter(wire, topic, [(least, "5"), (greatest, "6")]) == 0
    assert wire.configs(topic, keys=[least, greatest]) == {least: "5", greatest: "6"}


def test_a_config_of_an_older_kafka_can_be_removed_but_not_set(node):
    wire = node.connect()
    topic = create_ready(wire, 1)
    assert alter(wire, topic, [("message.format.version", "2.8")]) == Code.INVALID_CONFIG
    assert alter(wire, topic, [("message.format.version", None), ("retention.ms", "5000")]) == 0
    assert wire.configs(topic)["retention.ms"] == "5000"


def test_alter_configs_refuses_two_values_for_one_config(node):
    wire = node.connect()
    topic = create_ready(wire, 1)
    assert alter(wire, topic, [("retention.ms", "-1"), ("retention.ms", "5")], "AlterConfigs") == Code.INVALID_REQUEST
    assert wire.configs(topic)["retention.ms"] == "-1"


def test_a_request_with_both_a_name_and_an_id_deletes_no_topic(node):
    wire = node.connect()
    first, second = ok(wire.create("first")), ok(wire.create("second"))
    [refused] = wire.ask(request("DeleteTopics", topics=[{"name": first.name, "topic_id": second.topic_id}])).responses
    assert refused.error_code == Code.INVALID_REQUEST
    assert wire.topic_names() == ["first", "second"]
