"""A queue with a partition for each order, and when its mapping to Kafka's partitions can still be changed."""

import time
from uuid import uuid4

import kafka_shares as shares
import kafka_wire
import pytest
from confluent_kafka import Consumer
from conftest import eventually
from kafka_batches import batch
from kafka_consumer_protocol import Member
from kafka_groups import Group
from kafka_members import QUICK_HEARTBEATS
from kafka_wire import GROUP, LATEST, TOPIC, Code, fetch_request, fetched, metadata_request, ok
from store_features import OFF, ROUTE

FENCED_LEADER_EPOCH = 74


def pass_a_millisecond():
    """A partition of the same millisecond as a join counts as later."""
    time.sleep(0.002)


def mapping(node, queue=TOPIC, **options):
    return node.call("POST", "configure", {"queue": queue, "options": options})["options"].get("kafkaPartitions")


def identity(described):
    return described.topic_id, described.partitions[0].leader_epoch


@pytest.mark.parametrize("path", ["shards", "facade", "postgres"])
def test_a_group_starts_at_the_beginning_of_the_partitions_that_are_made_after_its_first_join(request, start_node, path):
    store = {"DATABASE_URL": request.getfixturevalue("database")} if path == "postgres" else {}
    node = start_node(mode="facade" if path == "facade" else "shards", **store)
    node.push("old", partition="order-0")
    pass_a_millisecond()
    wire = node.connect()
    classic, stranger = Group(wire).enter(), Group(wire, "stranger")
    Member(wire, "newer").enter()
    node.push("new", partition="order-1")
    node.push("removed", "new", partition="order-2")
    cut = [{"name": TOPIC, "partitions": [{"partition_index": 2, "offset": 1}]}]
    ok(wire.ask(kafka_wire.request("DeleteRecords", topics=cut, timeout_ms=60_000)).topics[0].partitions[0])
    assert stranger.offsets(range(3)) == {0: -1, 1: -1, 2: -1}
    assert classic.offsets(range(4)) == Group(wire, "newer").offsets(range(4)) == {0: -1, 1: 0, 2: 1, 3: -1}
    ok(classic.commit({1: 1}))
    assert classic.offsets() == {1: 1, 2: 1}

    ok(classic.leave())
    node.push("meanwhile", partition="order-3")
    pass_a_millisecond()
    node.restart()
    # On PostgreSQL, another broker knows it too.
    classic = Group((start_node(**store) if store else node).connect()).enter()
    assert classic.offsets(range(4)) == {0: -1, 1: 1, 2: 1, 3: 0}
    ok(classic.leave())
    ok(classic.delete())
    assert classic.offsets(range(4)) == dict.fromkeys(range(4), -1)


def test_a_later_partition_of_a_numbered_topic_has_no_offset(node, group):
    group.enter()
    node.push(1, partition=1)
    assert group.offsets([1]) == {1: -1}


@pytest.mark.full
@pytest.mark.parametrize("mode", ["shards", "facade"])
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_running_consumer_that_resets_to_the_latest_offset_gets_every_new_order(start_node, protocol):
    node = start_node(**QUICK_HEARTBEATS)
    node.push("old", partition="old")
    consumer = Consumer({
        "bootstrap.servers": node.address, "group.id": GROUP, "group.protocol": protocol, "auto.offset.reset": "latest",
        "topic.metadata.refresh.interval.ms": 200,
    })
    consumer.subscribe([TOPIC])
    values = set()

    def poll():
        values.update(record.value() for record in consumer.consume(100, 0.1) if not record.error())
        return values

    eventually("an assignment", lambda: poll() or consumer.assignment())
    for number in range(20):
        node.push(number, partition=f"order-{number}")
    eventually("all orders", lambda: len(poll()) >= 20)
    consumer.close()
    assert values == {b"%d" % number for number in range(20)}


def test_a_share_group_gets_the_new_partitions_of_a_topic_that_was_remapped(node):
    group = shares.ShareGroup(node, {shares.RESET: "latest"})
    assert mapping(node, group.topic, kafkaPartitions="ranked") == "ranked"
    group.topic_id = ok(group.wire.describe(group.topic)).topic_id
    node.push("old", partition="old", queue=group.topic)
    pass_a_millisecond()
    worker = group.worker()
    assert not shares.acquired(worker.fetch())
    node.push("new", partition="new", queue=group.topic)
    assert (worker.take(1, partition=1), worker.values) == ({0: 1}, {0: b'"new"'})
    acknowledged = ok(worker.acknowledge(topics=worker.topics({1: [(0, 0, shares.ACCEPT)]})))
    assert (acknowledged.responses[0].topic_id, shares.parts(acknowledged)[1].error_code) == (group.topic_id, 0)


def look(wire, topic):
    """Sends the requests that only look."""
    indexes = [{"name": topic, "partition_indexes": [0]}]
    ok(wire.offset(LATEST, topic=topic))
    ok(wire.describe_configs(topic))
    wire.topic_names()
    wire.ask(kafka_wire.request("OffsetFetch", groups=[{"group_id": GROUP, "topics": indexes}]))
    wire.ask(kafka_wire.request("DescribeProducers", topics=indexes))
    wire.ask(kafka_wire.request("OffsetForLeaderEpoch", topics=[{"topic": topic, "partitions": [{"partition": 0}]}]))
    wire.ask(kafka_wire.request("DescribeTopicPartitions", topics=[{"name": topic}], cursor=None))
    wire.ask(kafka_wire.request("DescribeLogDirs", topics=None))
    return identity(ok(wire.describe(topic)))


@pytest.mark.parametrize("mode", ["shards", "facade"])
def test_looking_leaves_the_mapping_open_and_a_change_brings_a_new_id_and_epoch(start_node):
    node = start_node(QUEEN_KAFKA_DEFAULT_PARTITIONS="2")
    wire = node.connect()
    node.push("numbered", partition="1")
    node.push("named", partition="eu")
    seen = [look(wire, TOPIC)]
    assert (mapping(node, kafkaPartitions="numbered"), look(wire, TOPIC)) == ("numbered", seen[0])
    for wanted in "ranked", "numbered", "ranked":
        assert mapping(node, kafkaPartitions=wanted) == wanted
        seen.append(look(wire, TOPIC))
    ids, epochs = zip(*seen, strict=True)
    assert (len(set(ids)), epochs) == (4, (0, 1, 2, 3))
    [listed] = wire.ask(metadata_request(None)).topics
    assert identity(listed) == seen[-1]
    assert wire.codes_for(ids[0]) == wire.codes_for(ids[1]) == {Code.UNKNOWN_TOPIC_ID}

    def fetch(epoch):
        message = fetch_request({1: 0}, ids[-1], version=13)
        message.topics[0].partitions[0].current_leader_epoch = epoch
        return fetched(wire.ask(message))[1]

    assert fetch(2).error_code == FENCED_LEADER_EPOCH
    assert b"named" in ok(fetch(3)).records
    node.restart()
    assert (mapping(node, kafkaPartitions="numbered"), look(node.connect(), TOPIC)) == ("ranked", seen[-1])

    # A producer may have seen its width, so a push does not change the mapping of an empty queue.
    wire = node.connect()
    mapping(node, "empty")
    before = look(wire, "empty")
    node.push(1, partition="order-1", queue="empty")
    assert (look(wire, "empty"), wire.width("empty")) == (before, 2)
    assert mapping(node, "empty", kafkaPartitions="ranked") == "ranked"
    assert wire.values(topic="empty") == [b"1"]
    after = look(wire, "empty")
    assert after[0] != before[0] and after[1] > before[1]

    # A list shows this one as ranked, and stores nothing.
    node.push(1, partition="order-1", queue="listed")
    [before] = [topic for topic in wire.ask(metadata_request(None)).topics if topic.name == "listed"]
    assert mapping(node, "listed", kafkaPartitions="numbered") == "numbered"
    assert look(wire, "listed")[0] != before.topic_id


USES = {
    "produce": lambda wire: wire.append(batch(b"a")),
    "fetch": lambda wire: ok(wire.fetch(min_bytes=0)),
    "commit": lambda wire: ok(Group(wire).commit({0: 0})),
    "join": lambda wire: ok(Group(wire, "classic").enter().leave()),
    "heartbeat": lambda wire: Member(wire, str(uuid4())).enter(),
    "pattern": lambda wire: Member(wire, str(uuid4())).enter(subscribed_topic_names=[], subscribed_topic_regex="ord.*"),
}


@pytest.mark.parametrize("mode", ["shards", "facade"])
def test_each_use_fixes_the_mapping(node):
    wire = node.connect()
    for name, use in USES.items():
        for create in lambda: ok(wire.create()), node.configure:
            create()
            before = identity(ok(wire.describe()))
            use(wire)
            assert mapping(node, kafkaPartitions="ranked") == "numbered", name
            assert identity(ok(wire.describe())) == before, name
            ok(wire.delete())


def test_without_the_store_feature_a_look_fixes_the_mapping(start_node):
    node = start_node(**OFF)
    wire = node.connect()
    node.push(1)
    before = look(wire, TOPIC)
    node.call("PUT", ROUTE, {"enable": ["kafka-remapping"]})
    assert (mapping(node, kafkaPartitions="ranked"), look(wire, TOPIC)) == ("numbered", before)
    node.push(1, queue="later")
    look(wire, "later")
    eventually("the feature", lambda: mapping(node, "later", kafkaPartitions="ranked") == "ranked")
