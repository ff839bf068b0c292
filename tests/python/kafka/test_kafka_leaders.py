"""Which broker or facade of a cluster leads a partition, and what the others say of one that has stopped."""

from collections import Counter

import pytest
from conftest import eventually
from kafka_cluster import OWNER, patient_settings, wait_for_coordinator, without
from kafka_groups import Group
from kafka_keys import NAMESPACE, put
from kafka_wire import metadata_request, new_topic, ok, request

from perf.lib.harness.postgres import query

TOPICS = {f"topic-{number}": 9 if number % 2 else 3 for number in range(20)}
FACADE = {"QUEEN_TOKEN": "any", "QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS": "500", "QUEEN_KAFKA_CLUSTER_TTL_MS": "120000"}


class Listeners:
    def __init__(self, request):
        self._database, self._start = request.getfixturevalue("database"), request.getfixturevalue("start_node")

    def start(self, node_id):
        return self._start(**patient_settings(self._database, node_id))

    def register_older(self):
        now_us = "extract(epoch FROM now()) * 1000000"
        query(self._database, f"INSERT INTO queen.kafka_node VALUES ('queen', 3, '127.0.0.1', 1, 12345, 0, 600000000, {now_us})")

    def remove_older(self):
        query(self._database, "DELETE FROM queen.kafka_node WHERE id = 3")


class Facades:
    def __init__(self, request):
        self._queen, self._start = request.getfixturevalue("start_node")(mode="http"), request.getfixturevalue("start_facade")

    def start(self, node_id):
        return self._start(self._queen.url, QUEEN_KAFKA_NODE_ID=str(node_id), **FACADE)

    def register_older(self):
        row = {"nodeId": 3, "host": "127.0.0.1", "port": 1, "incarnation": "0123456789abcdef", "ttlMs": 600_000}
        put(self._queen, "qk:node:queen:3", row)

    def remove_older(self):
        self._queen.call("POST", "kv", [{"op": "delete", "ns": NAMESPACE, "key": "qk:node:queen:3"}])


@pytest.fixture(params=[Listeners, Facades])
def site(request):
    return request.param(request)


def leaders(wire):
    topics = wire.ask(metadata_request(list(TOPICS))).topics
    return {topic.name: [one.leader_id for one in ok(topic).partitions] for topic in topics}


def are_even(by_topic):
    return all(max(Counter(ids).values()) == len(ids) // 3 for ids in by_topic.values())


def test_leaders_are_even_unless_an_older_node_is_registered(site):
    nodes = {node_id: site.start(node_id) for node_id in (1, 2)}
    wire = wait_for_coordinator(nodes).wire
    created = wire.ask(request("CreateTopics", topics=[new_topic(name, width) for name, width in TOPICS.items()]))
    assert {topic.error_code for topic in created.topics} == {0}
    site.register_older()
    eventually("the older node", lambda: wire.broker_ids() == [1, 2, 3])
    assert not are_even(leaders(wire))

    site.remove_older()
    nodes[3] = site.start(3)
    wait_for_coordinator(nodes)
    wires = {node_id: node.connect() for node_id, node in nodes.items()}
    eventually("even leaders", lambda: all(are_even(leaders(one)) for one in wires.values()))
    agreed = leaders(wire)
    for node_id, one in wires.items():
        assert leaders(one) == agreed
        [page] = one.ask(request("DescribeTopicPartitions", topics=[{"name": "topic-1"}])).topics
        assert [partition.leader_id for partition in page.partitions] == agreed["topic-1"]
        [directory] = one.ask(request("DescribeLogDirs", topics=None)).results
        own = {topic.name: [partition.partition_index for partition in topic.partitions] for topic in directory.topics}
        assert own == {name: [index for index, leader in enumerate(ids) if leader == node_id] for name, ids in agreed.items()}


def test_the_others_know_before_the_port_of_a_stopping_coordinator_closes(site):
    nodes = {node_id: site.start(node_id) for node_id in (1, 2, 3)}
    wait_for_coordinator(nodes)
    groups = [Group(node.connect()) for node in without(nodes, OWNER).values()]
    assert nodes[OWNER].stop() == 0
    assert OWNER not in [ok(group.coordinator()).node_id for group in groups]
    eventually("its end in the lists", lambda: all(group.wire.broker_ids() == [1, 3] for group in groups))
