"""docs/kafka/moving.md is true: with its settings, MirrorMaker 2 moves topics and groups from Apache Kafka."""

import re

import pytest
from conftest import eventually
from kafka_batches import GZIP, TIME_MS, Record, batch
from kafka_clients import QUICK_START, Client
from kafka_groups import Group
from kafka_wire import LATEST, TOPIC, Wire, ok, request

from perf.lib.apache_kafka import ApacheKafka, java
from perf.lib.harness.children import Child
from perf.lib.place import ROOT

PAGE = (ROOT / "docs/kafka/moving.md").read_text()
WEEK_MS = "604800000"
TOPICS = {
    TOPIC: (3, {}),
    "clicks": (12, {"retention.ms": "86400000", "retention.bytes": "1073741824", "max.message.bytes": "2000000"}),
    "prices": (1, {"cleanup.policy": "compact"}),
}
# Kafka no longer has the first records of each partition, so offsets differ at Queen.
RECORDS, DELETED, BEHIND_AT = 300, 40, 250


def record(partition, number):
    return Record(f"{partition}-{number}".encode(), b"%d" % number, (("origin", b"test"),), TIME_MS + number)


def until_ok(ask, *arguments, **options):
    """Apache Kafka takes a moment to open a new partition."""
    eventually(f"success of {ask.__name__}", lambda: ask(*arguments, **options).error_code == 0)


def fill(wire):
    for topic, (width, configs) in TOPICS.items():
        ok(wire.create(topic, width, configs))
    for topic, (width, _) in TOPICS.items():
        for partition in range(width):
            until_ok(wire.offset, LATEST, partition, topic=topic)
            records = (record(partition, number) for number in range(RECORDS))
            wire.append(batch(*records, attributes=GZIP), partition, topic=topic)
    topics = [{"name": TOPIC, "partitions": [{"partition_index": n, "offset": DELETED} for n in range(3)]}]
    for partition in wire.ask(request("DeleteRecords", 2, topics=topics, timeout_ms=30_000)).topics[0].partitions:
        ok(partition)
    for group, offset in (Group(wire), RECORDS), (Group(wire, "behind"), BEHIND_AT):
        until_ok(group.coordinator)
        until_ok(group.commit, dict.fromkeys(range(3), offset))


def start_mirror_maker(kafka, node, directory):
    [properties] = re.findall(r"```properties\n(.*?)```", PAGE, re.DOTALL)
    file = directory / "mm2.properties"
    file.write_text(properties.replace("kafka-1:9092", kafka.address).replace("queen-1:9092", node.address))
    return Child("MirrorMaker", java("org.apache.kafka.connect.mirror.MirrorMaker", file, options=[QUICK_START]))


def alter_retention(wire, topic, value):
    """Sets `retention.ms`, or with None deletes it."""
    change = {"name": "retention.ms", "config_operation": int(value is None), "value": value}
    resources = [{"resource_type": 2, "resource_name": topic, "configs": [change]}]
    ok(wire.ask(request("IncrementalAlterConfigs", resources=resources)).responses[0])


def test_deleting_the_retention_of_a_topic_gives_it_the_default_unless_it_had_none(start_node):
    node = start_node(QUEEN_KAFKA_DEFAULT_RETENTION_MS=WEEK_MS)
    wire = node.connect()
    ok(wire.create("plain"))
    ok(wire.create("own", configs={"retention.ms": "5000"}))
    node.push(1, queue="pushed")
    for topic, expected in ("plain", WEEK_MS), ("own", WEEK_MS), ("pushed", "-1"):
        alter_retention(wire, topic, None)
        assert wire.configs(topic)["retention.ms"] == expected


@pytest.mark.full
def test_topics_and_groups_arrive_and_consumers_go_on_at_queen(start_node, tmp_path):
    [command] = re.findall(r"^(.*) queen --kafka queen-1:9092$", PAGE, re.MULTILINE)
    node = start_node(flag_host="127.0.0.1", **dict(setting.split("=") for setting in command.split()))
    # The records are older than its retention, so its clean-up must not start.
    with ApacheKafka({"log.initial.task.delay.ms": 3_600_000}) as kafka:
        source = Wire(kafka.port)
        fill(source)
        topics_before = source.topic_names()
        with start_mirror_maker(kafka, node, tmp_path) as mirror:
            mirror.wait_until(lambda: "Kafka MirrorMaker started" in mirror.output_text())
            wire = node.connect()
            mirror.wait_until(lambda: set(TOPICS) <= set(wire.topic_names()))
            mirror.wait_until(lambda: Group(wire).offsets() == dict.fromkeys(range(3), RECORDS - DELETED))

            # A change shows that MirrorMaker has set all configs once more since it created the topics.
            alter_retention(source, "clicks", "172800000")
            mirror.wait_until(lambda: wire.configs("clicks")["retention.ms"] == "172800000")
            log = mirror.output_text()
        assert source.topic_names() == topics_before
    print(log)

    for topic, (width, configs) in TOPICS.items():
        assert wire.width(topic) == width
        assert wire.configs(topic).items() >= {(k, v) for k, v in configs.items() if k != "retention.ms"}
        for partition in range(width):
            numbers = range(DELETED if topic == TOPIC else 0, RECORDS)
            assert wire.records(partition, topic=topic) == [record(partition, number) for number in numbers]
    assert all(offset <= BEHIND_AT - DELETED for offset in Group(wire, "behind").offsets().values())
    assert {name for name in wire.topic_names() if not name.endswith(".internal")} == {*TOPICS, "heartbeats"}

    for partition in range(3):
        wire.append(batch(record(partition, RECORDS)), partition)
    assert Client("kafka-clients", node).consume(3) == [f"{partition}-{RECORDS}" for partition in range(3)]
    assert wire.configs()["retention.ms"] == WEEK_MS
