"""A request of every kind that needs a right, what it needs, and the ACL calls that give and take rights."""

import uuid
from collections.abc import Callable
from types import SimpleNamespace
from typing import NamedTuple

import kafka_consumer_protocol as consumer
import kafka_shares as shares
from kafka_batches import batch
from kafka_groups import JOIN_FIELDS
from kafka_transactions import TRANSACTIONAL
from kafka_wire import (
    BROKER_RESOURCE,
    LATEST,
    MESSAGES,
    TOPIC_RESOURCE,
    configs_request,
    delete_request,
    fetch_request,
    metadata_request,
    new_topic,
    offset_request,
    ok,
    produce_request,
    request,
)
from users import OPERATOR_KEY, USERS, Operator

SETTINGS = {**USERS, "QUEEN_KAFKA_SASL": "plain", "QUEEN_KAFKA_DEFAULT_PARTITIONS": "1"}

# Kafka's numbers for the words of a rule. ANY and MATCH are for filters.
ANY, MATCH, LITERAL, PREFIXED = 1, 2, 3, 4
TOPIC, GROUP, CLUSTER, TRANSACTION = 2, 3, 4, 5
ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS = range(2, 12)
IDEMPOTENT_WRITE = 12
DENY, ALLOW = 2, 3
CLUSTER_NAME = "kafka-cluster"
REFUSALS = {TOPIC: 29, GROUP: 30, CLUSTER: 31, TRANSACTION: 53}

# The requests that need no right.
FREE = {"ApiVersions", "SaslHandshake", "SaslAuthenticate", "DescribeCluster"}
API_NAMES = {
    kind.API_KEY: name.removesuffix("Request")
    for name, kind in MESSAGES.items() if name.endswith("Request") and hasattr(kind, "API_KEY")
}
API_NAMES |= {consumer.HEARTBEAT_KEY: "ConsumerGroupHeartbeat", consumer.DESCRIBE_KEY: "ConsumerGroupDescribe"}
API_NAMES |= {key: name for name, (key, *_) in shares.APIS.items()}


class Rule(NamedTuple):
    operation: int
    resource_type: int
    resource_name: str = CLUSTER_NAME
    permission_type: int = ALLOW
    resource_pattern_type: int = LITERAL
    principal: str = "User:test"
    host: str = "*"


def creation(rules):
    return request("CreateAcls", creations=[rule._asdict() for rule in rules])


def add_rules(wire, *rules):
    assert [result.error_code for result in wire.ask(creation(rules)).results] == [0] * len(rules)


def acl_filter(**fields):
    anything = {"resource_type_filter": ANY, "pattern_type_filter": ANY, "operation": ANY, "permission_type": ANY}
    return anything | dict.fromkeys(["resource_name_filter", "principal_filter", "host_filter"]) | fields


def rule_of(resource, acl):
    return Rule(
        acl.operation, resource.resource_type, resource.resource_name, acl.permission_type, resource.pattern_type,
        acl.principal, acl.host,
    )


def list_rules(wire, **fields):
    resources = ok(wire.ask(request("DescribeAcls", **acl_filter(**fields)))).resources
    return sorted(rule_of(resource, acl) for resource in resources for acl in resource.acls)


def remove_rules(wire, **fields):
    [result] = wire.ask(request("DeleteAcls", filters=[acl_filter(**fields)])).filter_results
    return sorted(rule_of(acl, acl) for acl in ok(result).matching_acls)


class AclSessions:
    """A node with users. `admin` is an operator's connection, and `user` one of `User:test`, who has no role."""

    def __init__(self, node):
        self.node, self.operator = node, Operator(node.url)
        self.key = self.operator.add_user("test").key
        self.admin, self.user = node.connect(OPERATOR_KEY), node.connect(self.key)

    def set_rules(self, *rules):
        remove_rules(self.admin)
        add_rules(self.admin, *rules)


def plain(value):
    """An answer as lists and dictionaries."""
    if isinstance(value, SimpleNamespace):
        return plain(vars(value))
    if isinstance(value, dict):
        return {name: plain(inner) for name, inner in value.items()}
    if isinstance(value, (list, tuple)):
        return [plain(inner) for inner in value]
    return plain(value.to_dict(json=False)) if hasattr(value, "to_dict") else value


def fields_of(value):
    """All pairs of a name and a simple value in an answer."""
    for name, inner in value.items():
        for item in inner if isinstance(inner, list) else [inner]:
            yield from fields_of(item) if isinstance(item, dict) else [(name, item)]


def refusals(answer):
    """The codes in an answer that say that a right is missing."""
    codes = {value for name, value in fields_of(plain(answer)) if name in ("error_code", "partition_error_code")}
    return codes & set(REFUSALS.values())


class Names(NamedTuple):
    topic: str
    group: str
    transaction: str

    def of(self, resource_type):
        return {TOPIC: self.topic, GROUP: self.group, TRANSACTION: self.transaction, CLUSTER: CLUSTER_NAME}[resource_type]


class Probe(NamedTuple):
    """`make` gives the request for some names. `needs` has the operation for each type of resource, and none for a list."""

    name: str
    needs: dict
    make: Callable

    @property
    def api(self):
        return self.name.split()[0]

    def ask(self, wire, names):
        message = self.make(names)
        return plain(consumer.ask(wire, *message) if isinstance(message, tuple) else wire.ask(message))


def heartbeat(names, **fields):
    fields = {"member_epoch": 9, "member_id": str(uuid.UUID(int=1)), "subscribed_topic_names": [names.topic], **fields}
    return consumer.encode_heartbeat(group_id=names.group, **fields), consumer.HEARTBEAT_ANSWER


def simple(name, needs, make=lambda _: {}, version=None):
    return Probe(name, needs, lambda names: request(name.split()[0], version, **make(names)))


def share(api, needs, make=lambda _: {}):
    return Probe(api, needs, lambda names: shares.message(api, **member(names), epoch=9, **make(names)))


def transactional_produce(names):
    message = produce_request({0: batch(b"a", attributes=TRANSACTIONAL, producer=77, sequence=0)}, names.topic)
    message.transactional_id = names.transaction
    return message


def member(names):
    return {"group_id": names.group, "member_id": "nobody"}


def producer(names):
    return {"transactional_id": names.transaction, "producer_id": 77}


def offsets(names):
    return [{"name": names.topic, "partitions": [{"partition_index": 0}]}]


def indexes(names):
    return [{"name": names.topic, "partition_indexes": [0]}]


def configs(kind, name):
    return {"resources": [{"resource_type": kind, "resource_name": name, "configs": []}], "validate_only": True}


QUOTA = {"entity": [{"entity_type": "user", "entity_name": "nobody"}], "ops": [{"key": "producer_byte_rate", "value": 1.0}]}

# None of them changes what a later one finds, except the last two.
def list_resources(*types):
    return request("ListConfigResources", version=1, resource_types=list(types))


PROBES = [
    Probe("Produce", {TOPIC: WRITE}, lambda names: produce_request({0: batch(b"a")}, names.topic)),
    Probe("Produce in a transaction", {TRANSACTION: WRITE, TOPIC: WRITE}, transactional_produce),
    Probe("Fetch", {TOPIC: READ}, lambda names: fetch_request({0: 0}, names.topic, min_bytes=0)),
    Probe("ListOffsets", {TOPIC: DESCRIBE}, lambda names: offset_request(LATEST, topic=names.topic)),
    Probe("Metadata", {TOPIC: DESCRIBE}, lambda names: metadata_request(
        [names.topic], include_topic_authorized_operations=True)),
    Probe("Metadata of all", {}, lambda _: metadata_request(None)),
    simple("DescribeTopicPartitions", {TOPIC: DESCRIBE}, lambda names: {"topics": [{"name": names.topic}], "cursor": None}),
    simple("DescribeTopicPartitions of all", {}, lambda _: {"topics": [], "cursor": None}),
    simple("OffsetForLeaderEpoch", {TOPIC: DESCRIBE}, lambda names: {"topics": [
        {"topic": names.topic, "partitions": [{"partition": 0}]}]}),
    simple("DescribeProducers", {TOPIC: READ}, lambda names: {"topics": indexes(names)}),
    simple("CreateTopics", {TOPIC: CREATE}, lambda names: {"topics": [new_topic(names.topic)], "validate_only": True}),
    simple("CreatePartitions", {TOPIC: ALTER}, lambda names: {"validate_only": True, "timeout_ms": 60_000, "topics": [
        {"name": names.topic, "count": 5, "assignments": None}]}),
    simple("DeleteRecords", {TOPIC: DELETE}, lambda names: {"topics": offsets(names), "timeout_ms": 60_000}),
    Probe("DescribeConfigs", {TOPIC: DESCRIBE_CONFIGS}, lambda names: configs_request(names.topic)),
    Probe("DescribeConfigs of a broker", {CLUSTER: DESCRIBE_CONFIGS}, lambda _: configs_request("0", kind=BROKER_RESOURCE)),
    Probe("DescribeConfigs of a group", {GROUP: DESCRIBE_CONFIGS}, lambda names: configs_request(
        names.group, kind=shares.GROUP_RESOURCE)),
    Probe("ListConfigResources", {CLUSTER: DESCRIBE_CONFIGS}, lambda _: list_resources()),
    *(
        probe
        for api in ("AlterConfigs", "IncrementalAlterConfigs")
        for probe in (
            simple(api, {TOPIC: ALTER_CONFIGS}, lambda names: configs(TOPIC_RESOURCE, names.topic)),
            simple(f"{api} of a group", {GROUP: ALTER_CONFIGS}, lambda names: configs(shares.GROUP_RESOURCE, names.group)),
            simple(f"{api} of a broker", {CLUSTER: ALTER_CONFIGS}, lambda _: configs(BROKER_RESOURCE, "")),
        )
    ),
    simple("FindCoordinator", {GROUP: DESCRIBE}, lambda names: {"coordinator_keys": [names.group]}),
    simple("FindCoordinator of a transaction", {TRANSACTION: DESCRIBE}, lambda names: {
        "key_type": 1, "coordinator_keys": [names.transaction]}),
    simple("JoinGroup", {GROUP: READ}, lambda names: member(names) | JOIN_FIELDS),
    simple("SyncGroup", {GROUP: READ}, lambda names: member(names) | {"protocol_type": "consumer", "protocol_name": "range"}),
    simple("Heartbeat", {GROUP: READ}, member),
    simple("LeaveGroup", {GROUP: READ}, lambda names: {"group_id": names.group, "members": [{"member_id": "nobody"}]}),
    Probe("ConsumerGroupHeartbeat", {GROUP: READ, TOPIC: DESCRIBE}, heartbeat),
    Probe("ConsumerGroupDescribe", {GROUP: DESCRIBE}, lambda names: (
        consumer.encode_describe(names.group), consumer.DESCRIBE_ANSWER)),
    simple("DescribeGroups", {GROUP: DESCRIBE}, lambda names: {
        "groups": [names.group], "include_authorized_operations": True}),
    simple("ListGroups", {}),
    share("ShareGroupHeartbeat", {GROUP: READ, TOPIC: DESCRIBE}, lambda names: {"topics": [names.topic]}),
    share("ShareGroupDescribe", {GROUP: DESCRIBE}, lambda names: {"group_ids": [names.group]}),
    # These two name topics by id, in a session. test_kafka_share_crossings.py checks the rights on those.
    share("ShareFetch", {GROUP: READ}, lambda _: shares.FETCH_FIELDS),
    share("ShareAcknowledge", {GROUP: READ}, lambda _: {"topics": []}),
    share("DescribeShareGroupOffsets", {GROUP: DESCRIBE}, lambda names: {"groups": [{"group_id": names.group}]}),
    share("AlterShareGroupOffsets", {GROUP: READ}, lambda _: {"topics": []}),
    share("DeleteShareGroupOffsets", {GROUP: DELETE}, lambda _: {"topics": []}),
    simple("OffsetCommit", {GROUP: READ, TOPIC: READ}, lambda names: {"group_id": names.group, "topics": offsets(names)}),
    simple("OffsetFetch", {GROUP: DESCRIBE, TOPIC: DESCRIBE}, lambda names: {"groups": [
        {"group_id": names.group, "topics": indexes(names)}]}),
    simple("OffsetFetch in version 1", {GROUP: DESCRIBE, TOPIC: DESCRIBE}, lambda names: {
        "group_id": names.group, "topics": indexes(names)}, version=1),
    simple("OffsetFetch of all", {GROUP: DESCRIBE}, lambda names: {"groups": [{"group_id": names.group, "topics": None}]}),
    simple("OffsetDelete", {GROUP: DELETE, TOPIC: READ}, lambda names: {"group_id": names.group, "topics": [
        {"name": names.topic, "partitions": [{"partition_index": 9}]}]}),
    simple("InitProducerId", {CLUSTER: IDEMPOTENT_WRITE}, lambda _: {"transactional_id": None}),
    simple("InitProducerId of a transaction", {TRANSACTION: WRITE}, lambda names: {
        "transactional_id": names.transaction, "transaction_timeout_ms": -5}),
    simple("AddPartitionsToTxn", {TRANSACTION: WRITE, TOPIC: WRITE}, lambda names: {
        "v3_and_below_transactional_id": names.transaction, "v3_and_below_producer_id": 77,
        "v3_and_below_topics": [{"name": names.topic, "partitions": [0]}]}),
    simple("AddOffsetsToTxn", {TRANSACTION: WRITE, GROUP: READ}, lambda names: producer(names) | {"group_id": names.group}),
    simple("TxnOffsetCommit", {TRANSACTION: WRITE, GROUP: READ, TOPIC: READ}, lambda names: producer(names) | {
        "group_id": names.group, "topics": offsets(names)}),
    simple("EndTxn", {TRANSACTION: WRITE}, producer),
    simple("DescribeTransactions", {TRANSACTION: DESCRIBE}, lambda names: {"transactional_ids": [names.transaction]}),
    simple("ListTransactions", {}),
    simple("DescribeLogDirs", {CLUSTER: DESCRIBE}, lambda _: {"topics": None}),
    simple("ListPartitionReassignments", {CLUSTER: DESCRIBE}, lambda _: {"topics": None}),
    simple("ElectLeaders", {CLUSTER: ALTER}, lambda names: {"topic_partitions": [{"topic": names.topic, "partitions": [0]}]}),
    simple("DescribeAcls", {CLUSTER: DESCRIBE}, lambda _: acl_filter()),
    Probe("CreateAcls", {CLUSTER: ALTER}, lambda _: creation([Rule(READ, TOPIC, "")])),
    simple("DeleteAcls", {CLUSTER: ALTER}, lambda _: {"filters": [acl_filter(principal_filter="User:nobody")]}),
    simple("DescribeUserScramCredentials", {CLUSTER: DESCRIBE}, lambda _: {"users": []}, version=0),
    simple("AlterUserScramCredentials", {CLUSTER: ALTER}, lambda _: {
        "deletions": [{"name": "nobody", "mechanism": 1}]}, version=0),
    simple("DescribeClientQuotas", {CLUSTER: DESCRIBE_CONFIGS}, version=1),
    simple("AlterClientQuotas", {CLUSTER: ALTER_CONFIGS}, lambda _: {"entries": [QUOTA], "validate_only": True}, version=1),
    simple("DeleteGroups", {GROUP: DELETE}, lambda names: {"groups_names": [names.group]}),
    Probe("DeleteTopics", {TOPIC: DELETE}, lambda names: delete_request(names.topic)),
]


# Requests that name no resource, or are refused before their check.
UNCHECKED = [
    *(lambda api=api: request(api, topics=[]) for api in (
        "Metadata", "Fetch", "ListOffsets", "OffsetForLeaderEpoch", "DescribeProducers", "CreateTopics", "CreatePartitions",
        "DeleteRecords", "DeleteTopics",
    )),
    *(lambda api=api: request(api) for api in (
        "DescribeConfigs", "AlterConfigs", "IncrementalAlterConfigs", "FindCoordinator", "DescribeGroups", "DeleteGroups",
        "OffsetFetch", "DescribeTransactions",
    )),
    lambda: request("Produce", acks=-1),
    lambda: produce_request({0: batch(b"a")}, acks=5),
    lambda: fetch_request({}, session_id=7, session_epoch=7),
    lambda: request("CreateTopics", topics=[new_topic("twice")] * 2),
    lambda: request("DeleteTopics", topics=[{"name": "both", "topic_id": uuid.UUID(int=7)}]),
    lambda: delete_request(uuid.UUID(int=7)),
    lambda: request("JoinGroup", group_id="g", **JOIN_FIELDS | {"protocol_type": "\0"}),
]


def bits(*operations):
    """A field of authorized operations."""
    return sum(1 << operation for operation in operations)


NOT_REQUESTED = -(1 << 31)
