"""The type, the configs and the offsets of share groups: through restarts, at two brokers, and with rights."""

import concurrent.futures
import time

from conftest import eventually
from kafka_cluster import patient_settings, wait_for_coordinator
from kafka_consumer_protocol import Member
from kafka_groups import Group
from kafka_rights import (
    ALL,
    CLUSTER,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    GROUP,
    SETTINGS,
    TOPIC,
    AclSessions,
    Rule,
    list_resources,
)
from kafka_shares import GROUP_RESOURCE, LIMIT, LOCK_MS, RESET, ShareGroup, Worker, call, parts
from kafka_wire import BROKER_RESOURCE, TOPIC_RESOURCE, Code, ok, request, retried

from perf.lib.harness.postgres import query

POLICY_VIOLATION = 44


def resources(wire, *types):
    return {(one.resource_type, one.resource_name) for one in ok(wire.ask(list_resources(*types))).config_resources}


def positions(group):
    return {index: (one.start_offset, one.lag) for index, one in group.describe_offsets().items()}


def test_members_and_the_type_of_an_empty_group_outlast_a_restart(start_node, store):
    node = start_node(**store, QUEEN_KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS="300000")
    live, empty, of_consumers = ShareGroup(node), ShareGroup(node), ShareGroup(node)
    worker = Worker(live).join()
    ok(Worker(empty).join().beat(epoch=-1))
    consumer = Member(of_consumers.wire, of_consumers.name)
    ok(consumer.join())
    ok(consumer.leave())
    node.restart()
    worker.wire = wire = node.connect()
    assert (ok(worker.beat()).assignment, worker.member_epoch) == (None, 1)
    for refused in retried(Member(wire, empty.name).join), Worker(of_consumers).beat():
        assert (refused.error_code, "group.id" in refused.error_message) == (Code.GROUP_ID_NOT_FOUND, True)
    for group in empty, of_consumers:
        ok(Group(wire, group.name).delete())
    ok(retried(Member(wire, empty.name).join))
    Worker(of_consumers).join()


def test_a_group_that_only_commits_offsets_stays_one_of_consumers(share_server):
    group = ShareGroup(share_server).append(2)
    consumers = Group(group.wire, group.name)
    ok(consumers.commit({0: 1}, topic=group.topic))
    assert [Worker(group).beat().error_code, group.alter_offset(0).error_code] == [Code.GROUP_ID_NOT_FOUND] * 2
    ok(consumers.commit({0: 2}, topic=group.topic))


def test_changes_of_configs_at_two_brokers_at_once_all_count(start_node, database):
    nodes = {number: start_node(**patient_settings(database, number)) for number in (1, 2)}
    wait_for_coordinator(nodes)
    group, wires = ShareGroup(nodes[1]), [node.connect() for node in nodes.values()]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for number in range(2, 12):
            changes = {LIMIT: f"{number}"}, {LOCK_MS: f"{number}000"}
            list(pool.map(lambda change, wire: ok(group.alter_configs(change, wire=wire)), changes, wires))
            for wire in wires:
                assert wire.configs(group.name, kind=GROUP_RESOURCE).items() >= (changes[0] | changes[1]).items()


def test_a_group_is_a_config_resource_until_alter_configs_removes_all(share_server):
    group = ShareGroup(share_server)
    listed = GROUP_RESOURCE, group.name
    assert {listed, (TOPIC_RESOURCE, group.topic)} <= resources(group.wire)
    assert [kind for kind, _ in resources(group.wire, BROKER_RESOURCE)] == [BROKER_RESOURCE]
    assert group.wire.ask(list_resources(99)).error_code == Code.UNSUPPORTED_VERSION
    bare = {"resource_type": GROUP_RESOURCE, "resource_name": group.name, "configs": []}
    ok(group.wire.ask(request("AlterConfigs", resources=[bare])).responses[0])
    eventually("the default", lambda: group.configs()[RESET] == "latest")
    eventually("the end of the resource", lambda: listed not in resources(group.wire, GROUP_RESOURCE))


def test_at_most_10000_groups_have_configs(start_node, database):
    group = ShareGroup(start_node(DATABASE_URL=database))
    query(database, """INSERT INTO queen.key_value (tenant, namespace, key, version, value, updated_us)
        SELECT tenant, namespace, key || n, version, value, updated_us FROM queen.key_value, generate_series(1, 9999) n
        WHERE key LIKE 'group-configs/%'""")
    ok(group.alter_configs({LIMIT: "3"}))
    group.name = "another"
    refused = group.alter_configs({LIMIT: "3"})
    assert refused.error_code == POLICY_VIOLATION and "10000 groups" in refused.error_message


def test_offsets_that_are_not_set_follow_the_reset_config(start_node, store):
    group = ShareGroup(start_node(**store), {RESET: "latest"}, width=3).append(4, partition=1).append(4)
    # The end of a topic is a time in whole milliseconds.
    time.sleep(0.05)
    assert parts(group.alter_offset(-1))[0].error_code == Code.INVALID_REQUEST
    for _ in range(2):
        # The second time, the cursor is at this offset already, and has a delivery to forget.
        ok(parts(group.alter_offset(1))[0])
        assert positions(group) == {0: (1, 3), 1: (4, 0), 2: (0, 0)}
        worker = group.worker()
        assert worker.take(1) == {1: 1}
        worker.leave()
    codes = [ok(group.delete_offsets()).responses[0].error_code for _ in range(2)]
    assert codes == [0, Code.UNKNOWN_TOPIC_OR_PARTITION]
    group.configure({RESET: "by_duration:P1D"})
    assert group.worker().take(1) == {0: 1}
    assert positions(group) == {0: (0, 4), 1: (0, 4), 2: (0, 0)}


def test_offsets_need_rights_on_their_topics_and_changes_are_audited(start_node):
    site = AclSessions(start_node(**SETTINGS))
    group = ShareGroup(site.node, wire=site.admin).append(2)
    ok(parts(group.alter_offset(1))[0])
    group.wire, rules = site.user, [Rule(ALL, GROUP, group.name), Rule(DESCRIBE_CONFIGS, CLUSTER)]
    site.set_rules(*rules)
    named = [{"group_id": group.name, "topics": [{"topic_name": group.topic, "partitions": [0]}]}]
    [hidden] = call(site.user, "DescribeShareGroupOffsets", groups=named).groups[0].topics[0].partitions
    assert (hidden.error_code, hidden.start_offset) == (Code.TOPIC_AUTHORIZATION_FAILED, -1)
    assert (positions(group), resources(site.user, TOPIC_RESOURCE)) == ({}, set())
    site.set_rules(*rules, Rule(DESCRIBE, TOPIC, group.topic))
    for refused in parts(group.alter_offset(0))[0], ok(group.delete_offsets()).responses[0]:
        assert refused.error_code == Code.TOPIC_AUTHORIZATION_FAILED
    assert positions(group) == {0: (1, 1)}
    actions = "IncrementalAlterConfigs", "AlterShareGroupOffsets", "DeleteShareGroupOffsets"
    eventually("the audit", lambda: all(any(it in line and group.name in line for line in site.node.log) for it in actions))
