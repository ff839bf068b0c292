"""What Kafka and HTTP clients share: groups, partitions of any name, and plain payloads."""

import json
import urllib.error
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import eventually
from kafka_batches import Record, batch, envelope
from kafka_clients import Client
from kafka_groups import Group
from kafka_wire import GROUP, TOPIC, Code, ok

SEEK = f"consumer-groups/{GROUP}/queues/{TOPIC}/partitions/0/seek"


def pop(node, query="batch=100"):
    return [message["data"] for message in node.pop(f"autoAck=true&{query}", GROUP)]


def test_c15_a_queue_with_five_named_partitions_is_a_topic_with_five_partitions(node):
    for number in range(1, 6):
        node.push(number, partition=f"room-{number}")
    assert node.connect().width() == 5
    assert Client("confluent-kafka", node).consume(5) == list("12345")
    assert pop(node) == []


def test_ranks_follow_the_order_of_creation_and_outlast_a_restart(store, start_node):
    node = start_node(**store)
    node.push(0, partition="zebra")
    node.push(1, partition="ant")
    assert node.connect().width() == 2
    node.push(2, partition="7")
    node.restart()
    wire = node.connect()
    assert [wire.values(rank) for rank in range(wire.width())] == [[b"0"], [b"1"], [b"2"]]
    assert (wire.append(batch(b"a"), 1), node.push("b", partition="ant")) == (1, 2)
    assert wire.produce(batch(b"a"), 3).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION


def test_a_queue_that_is_declared_ranked_starts_with_the_default_partition_and_grows(node):
    node.configure(kafkaPartitions="ranked")
    wire = node.connect()
    assert (wire.width(), wire.append(batch(b"a"))) == (1, 0)
    assert [message["partition"] for message in node.pop()] == ["Default"]
    node.push(1, partition="room")
    eventually("a second partition", lambda: wire.width() == 2)
    assert wire.values(1) == [b"1"]


def test_a_queue_that_is_declared_numbered_hides_its_named_partitions(node):
    node.configure(kafkaPartitions="numbered")
    node.push(1, partition="room")
    wire = node.connect()
    assert (wire.width(), wire.values()) == (1024, [])


def test_c16_a_group_goes_on_over_http_where_it_stopped_over_kafka(node, wire):
    node.push(1, 2, 3, 4)
    assert Client("confluent-kafka", node).consume(2) == ["1", "2"]
    assert pop(node) == [3, 4]


def test_c16_a_group_goes_on_over_kafka_where_it_stopped_over_http(node, wire):
    node.push(1, 2, 3, 4)
    assert pop(node, "batch=2") == [1, 2]
    assert Client("confluent-kafka", node).consume(2) == ["3", "4"]
    assert pop(node) == []


@pytest.mark.parametrize("since, start", [("all", 0), ("new", 1)])
def test_c16_where_http_has_popped_nothing_the_offset_is_the_start_of_the_group(store, start_node, since, start):
    node = start_node(**store)
    group, other = Group(node.connect()), Group(node.connect(), "only-kafka")
    for partition in 0, 1:
        node.push("old", partition=partition)
    node.call("GET", f"pop/queue/{TOPIC}?group={GROUP}&subscriptionMode={since}&batch=1&wait=false")
    for partition in 0, 1, 2:
        node.push("pending", partition=partition)
    assert group.offsets() == {0: start, 1: start, 2: 0}
    for committer in group, other:
        ok(committer.commit({0: 2}))
    assert (group.offsets(), other.offsets()) == ({0: 2, 1: start, 2: 0}, {0: 2})


def test_c17_http_shows_the_kind_members_state_and_lag_of_a_kafka_group(node, group):
    def view():
        [row] = node.call("GET", "consumer-groups")
        return [row[field] for field in ("name", "kind", "members", "state", "totalLag")]

    node.push(1, 2, 3)
    ok(group.enter().commit({0: 1}))
    assert view() == [GROUP, "kafka", 1, "Stable", 2]
    assert node.call("GET", f"consumer-groups/{GROUP}")[TOPIC]["kind"] == "kafka"
    ok(group.commit({0: 99}))
    ok(group.leave())
    assert (view(), pop(node)) == ([GROUP, "kafka", 0, "Empty", 0], [])


def test_http_neither_pops_nor_seeks_beside_kafka_members_unless_it_takes_over(node, group):
    node.push(1, 2)
    ok(group.enter().commit({0: 1}))
    for call in lambda: pop(node), lambda: node.call("POST", SEEK, {"offset": 0}):
        with pytest.raises(urllib.error.HTTPError) as refusal:
            call()
        assert (refusal.value.code, json.load(refusal.value)["code"]) == (409, "kafka_members")
    assert pop(node, "takeover=true") == [2]


def test_a_waiting_pop_is_refused_when_its_group_gets_a_kafka_member(node, group):
    with ThreadPoolExecutor() as pool:
        popping = pool.submit(pop, node, "wait=true&timeout=3600000")
        eventually("the pop to wait", lambda: node.metric("queen_parked_long_polls") >= 1)
        group.enter()
        node.push(1)
        assert popping.exception().code == 409


def test_http_moves_and_deletes_the_offsets_of_a_kafka_group(node, group):
    node.push(1, 2, 3)
    ok(group.commit({0: 3, 1: 0}))
    node.call("POST", SEEK, {"offset": 1})
    assert group.offsets() == {0: 1, 1: 0}
    node.call("DELETE", f"consumer-groups/{GROUP}")
    assert group.offsets() == {}


def test_a_reader_or_a_queue_can_ask_for_plain_values_instead_of_envelopes(node, wire):
    wire.append(batch(Record(b'{"a":1}', b"key", (("origin", b"test"),)), b"text", b"\xff", None))
    plain = [{"a": 1}, "text", {"$base64": "/w=="}, None]
    messages = node.pop("batch=4&kafka=plain")
    assert [message["data"] for message in messages] == plain
    assert messages[0]["key"] == "key" and messages[0]["headers"] and messages[0]["producedAt"]
    route = "messages/{partitionId}/{transactionId}".format(**messages[1])
    assert [node.call("GET", route + query)["data"] for query in ("", "?kafka=plain")] == [envelope(b"text"), "text"]
    fetched = node.call("POST", "fetch?kafka=plain", {"entries": [{"queue": TOPIC, "partition": "0", "offset": 0}]})
    assert [record["payload"] for record in fetched["entries"][0]["records"]] == plain
    node.configure(kafkaPayload="plain")
    assert pop(node) == plain
