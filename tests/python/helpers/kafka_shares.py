"""The requests of share groups, sent one by one, to Queen on either database or to Apache Kafka."""

import base64
import uuid

import pytest
from conftest import eventually
from deployment import deployed
from kafka_batches import batch, decode
from kafka_consumer_protocol import IDS, NAMED, ask, encode, pairs
from kafka_groups import Group
from kafka_node import Node, Oracle, new_name
from kafka_retention import HOUR_MS, SET, create
from kafka_wire import ok, request, retried

from perf.lib.apache_kafka import SHARE_VERSION

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
INVALID_RECORD_STATE, SESSION_NOT_FOUND, INVALID_SESSION_EPOCH = 121, 122, 123
GROUP_RESOURCE = 32
RESET, LOCK_MS, LIMIT = "share.auto.offset.reset", "share.record.lock.duration.ms", "share.delivery.count.limit"
SHORT_LOCK = {LOCK_MS: "1000"}
# The mode in which Apache Kafka keeps to MaxRecords.
RECORD_LIMIT = 1

# Schemas as in kafka_consumer_protocol.py, of the newest versions.
THROTTLE, ERROR = {"throttle_time_ms": ">i"}, {"error_code": ">h", "error_message": str}
INDEX, RANGE = {"partition_index": ">i"}, {"first_offset": ">q", "last_offset": ">q"}
TOPIC = {"topic_name": str, "topic_id": uuid.UUID}
LEADER = {"current_leader": {"leader_id": ">i", "leader_epoch": ">i"}}
SESSION = {"group_id": str, "member_id": str, "epoch": ">i"}
ACKS = [{"topic_id": uuid.UUID, "partitions": [{**INDEX, "batches": [{**RANGE, "types": [">b"]}]}]}]


def session_answer(partition):
    return {
        **THROTTLE, **ERROR, "lock_ms": ">i", "responses": [{"topic_id": uuid.UUID, "partitions": [partition]}],
        "node_endpoints": [{"node_id": ">i", "host": str, "port": ">i", "rack": str}],
    }


# The key, the versions, the request and the answer.
APIS = {
    "ShareGroupHeartbeat": (76, (1, 1), {**SESSION, "rack_id": str, "topics": [str]}, {
        **THROTTLE, **ERROR, "member_id": str, "member_epoch": ">i", "heartbeat_interval_ms": ">i",
        "assignment": ({"topic_partitions": IDS},),
    }),
    "ShareGroupDescribe": (77, (1, 1), {"group_ids": [str], "include_operations": ">?"}, {**THROTTLE, "groups": [{
        **ERROR, "group_id": str, "group_state": str, "group_epoch": ">i", "assignment_epoch": ">i", "assignor": str,
        "members": [{
            "member_id": str, "rack_id": str, "member_epoch": ">i", "client_id": str, "client_host": str,
            "topics": [str], "assignment": NAMED,
        }],
        "authorized_operations": ">i",
    }]}),
    "ShareFetch": (78, (1, 2), {
        **SESSION, "max_wait_ms": ">i", "min_bytes": ">i", "max_bytes": ">i", "max_records": ">i", "batch_size": ">i",
        "acquire_mode": ">b", "is_renew": ">?", "topics": ACKS, "forgotten": IDS,
    }, session_answer({
        **INDEX, **ERROR, "ack_code": ">h", "ack_message": str, **LEADER, "records": bytes,
        "acquired": [{**RANGE, "delivery_count": ">h"}],
    })),
    "ShareAcknowledge": (79, (1, 2), {**SESSION, "is_renew": ">?", "topics": ACKS}, session_answer(INDEX | ERROR | LEADER)),
    "DescribeShareGroupOffsets": (90, (0, 1), {
        "groups": [{"group_id": str, "topics": [{"topic_name": str, "partitions": [">i"]}]}],
    }, {**THROTTLE, "groups": [{"group_id": str, "topics": [{**TOPIC, "partitions": [
        {**INDEX, "start_offset": ">q", "leader_epoch": ">i", "lag": ">q", **ERROR},
    ]}], **ERROR}]}),
    "AlterShareGroupOffsets": (91, (0, 0), {
        "group_id": str, "topics": [{"topic_name": str, "partitions": [{**INDEX, "start_offset": ">q"}]}],
    }, {**THROTTLE, **ERROR, "responses": [{**TOPIC, "partitions": [INDEX | ERROR]}]}),
    "DeleteShareGroupOffsets": (92, (0, 0), {"group_id": str, "topics": [{"topic_name": str}]}, {
        **THROTTLE, **ERROR, "responses": [TOPIC | ERROR],
    }),
}
# The fields that the older of two versions lacks.
ADDED = {
    "ShareFetch": ("acquire_mode", "is_renew"), "ShareAcknowledge": ("is_renew", "lock_ms"),
    "DescribeShareGroupOffsets": ("lag",),
}
FETCH_FIELDS = {
    "max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 20, "max_records": 500, "batch_size": 500,
    "acquire_mode": RECORD_LIMIT, "topics": [], "forgotten": [],
}
RENEWING = {"is_renew": True, "min_bytes": 0, "max_bytes": 0, "max_records": 0}


def without(schema, names):
    if isinstance(schema, dict):
        return {name: without(inner, names) for name, inner in schema.items() if name not in names}
    return [without(schema[0], names)] if isinstance(schema, list) else schema


def message(api, is_older=False, **fields):
    """A request, and the schema of its answer."""
    key, (oldest, newest), *schemas = APIS[api]
    asked, answered = (without(schema, ADDED[api] if is_older else ()) for schema in schemas)
    return encode(key, oldest if is_older else newest, asked, fields), answered


def call(wire, api, **fields):
    return ask(wire, *message(api, **fields))


def advertised(wire):
    versions = {api.api_key: (api.min_version, api.max_version) for api in ok(wire.ask(request("ApiVersions", 0))).api_keys}
    return {api: versions[key] for api, (key, *_) in APIS.items() if key in versions}


def parts(answer):
    return {one.partition_index: one for topic in ok(answer).responses for one in topic.partitions}


def acquired(answer, partition=0):
    """The delivery count of each acquired offset."""
    ranges = ok(parts(answer)[partition]).acquired if partition in parts(answer) else []
    return {offset: one.delivery_count for one in ranges for offset in range(one.first_offset, one.last_offset + 1)}


class ShareGroup:
    """A new group with a new topic. Unless `configs` say otherwise, it starts at offset 0 and no lock expires."""

    def __init__(self, server, configs=None, width=1, topic_configs=None, wire=None):
        self.server, self.name, self.width = server, new_name(), width
        self.wire = wire or server.connect()
        self.topic = create(self.wire, width, topic_configs)
        self.topic_id = ok(self.wire.describe(self.topic)).topic_id
        self.configure({RESET: "earliest", LOCK_MS: HOUR_MS} | (configs or {}))

    def alter_configs(self, configs, operation=SET, wire=None, **options):
        listed = [{"name": name, "value": value, "config_operation": operation} for name, value in configs.items()]
        resources = [{"resource_type": GROUP_RESOURCE, "resource_name": self.name, "configs": listed}]
        return (wire or self.wire).ask(request("IncrementalAlterConfigs", resources=resources, **options)).responses[0]

    def configs(self):
        return self.wire.configs(self.name, kind=GROUP_RESOURCE)

    def configure(self, configs):
        ok(self.alter_configs(configs))
        eventually("the configs", lambda: self.configs().items() >= configs.items())

    def append(self, count, partition=0):
        """Writes one batch. Its values count from 0."""
        self.wire.append(batch(*(b"%d" % number for number in range(count))), partition, topic=self.topic)
        return self

    def worker(self):
        """A member with an open session."""
        return Worker(self).join().open()

    def describe(self):
        return call(self.wire, "ShareGroupDescribe", group_ids=[self.name]).groups[0]

    def describe_offsets(self, partitions=None, **options):
        topics = partitions and [{"topic_name": self.topic, "partitions": partitions}]
        groups = [{"group_id": self.name, "topics": topics}]
        answer = ok(retried(lambda: call(self.wire, "DescribeShareGroupOffsets", groups=groups, **options).groups[0]))
        return {one.partition_index: ok(one) for topic in answer.topics for one in topic.partitions}

    def lag(self, partition=0):
        return self.describe_offsets([partition])[partition].lag

    def wait_for_lag(self, lag, partition=0):
        eventually(f"a lag of {lag}", lambda: self.lag(partition) == lag)

    def alter_offset(self, offset, partition=0, topic=None):
        topics = [{"topic_name": topic or self.topic, "partitions": [{"partition_index": partition, "start_offset": offset}]}]
        return call(self.wire, "AlterShareGroupOffsets", group_id=self.name, topics=topics)

    def delete_offsets(self):
        return call(self.wire, "DeleteShareGroupOffsets", group_id=self.name, topics=[{"topic_name": self.topic}])

    def delete(self):
        return Group(self.wire, self.name).delete()


class Worker:
    """A share consumer with a connection of its own. An ack is a tuple of the first offset, the last one and its types."""

    def __init__(self, group, wire=None):
        self.group, self.wire = group, wire or group.server.connect()
        self.id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        self.member_epoch, self.epoch, self.assigned = 0, 0, set()
        # The values that it was sent, by offset.
        self.values = {}

    def _call(self, api, **fields):
        return call(self.wire, api, **{"group_id": self.group.name, "member_id": self.id} | fields)

    def beat(self, **fields):
        topics = None if self.member_epoch else [self.group.topic]
        answer = retried(lambda: self._call("ShareGroupHeartbeat", **{"epoch": self.member_epoch, "topics": topics} | fields))
        if answer.error_code == 0:
            self.member_epoch = answer.member_epoch
            self.assigned = pairs(answer.assignment) if answer.assignment else self.assigned
        return answer

    def join(self):
        eventually("an assignment", lambda: ok(self.beat()) and self.assigned)
        return self

    def leave(self):
        ok(self.acknowledge(epoch=-1))
        ok(self.beat(epoch=-1))

    def topics(self, acks_by_partition):
        return [{"topic_id": self.group.topic_id, "partitions": [
            {"partition_index": index, "batches": [
                {"first_offset": first, "last_offset": last, "types": types} for first, last, *types in acks
            ]}
            for index, acks in acks_by_partition.items()
        ]}]

    def _in_session(self, api, **fields):
        epoch = fields.setdefault("epoch", self.epoch)
        answer = self._call(api, **fields)
        if answer.error_code == 0:
            self.epoch = epoch + 1
        return answer

    def open(self):
        """Opens a session without partitions."""
        ok(self.fetch(epoch=0, topics=[]))
        return self

    def fetch(self, *acks, partition=0, **fields):
        return self._in_session("ShareFetch", **FETCH_FIELDS | {"topics": self.topics({partition: acks})} | fields)

    def acknowledge(self, *acks, **fields):
        return self._in_session("ShareAcknowledge", **{"topics": self.topics({0: acks}) if acks else []} | fields)

    def ack(self, *acks, **fields):
        """The error code of the partition."""
        return parts(self.acknowledge(*acks, **fields))[0].error_code

    def take(self, count, partition=0, **fields):
        """Fetches until it has acquired so many offsets, and returns their delivery counts."""
        taken = {}

        def has_all():
            answer = self.fetch(partition=partition, **{"max_records": count - len(taken), "max_wait_ms": 200} | fields)
            if more := acquired(answer, partition):
                taken.update(more)
                self.values |= {offset: record.value for offset, record in decode(parts(answer)[partition].records)}
            return len(taken) >= count

        eventually(f"{count} records", has_all)
        return taken


@pytest.fixture(scope="session")
def share_oracle():
    with Oracle({
        "offsets.topic.num.partitions": 1, "share.coordinator.state.topic.num.partitions": 1,
        "group.initial.rebalance.delay.ms": 0, "group.share.min.record.lock.duration.ms": SHORT_LOCK[LOCK_MS],
        "group.share.max.record.lock.duration.ms": HOUR_MS,
    }, version=SHARE_VERSION) as oracle:
        ok(retried(Group(oracle.connect()).coordinator))
        ShareGroup(oracle).append(1).worker().take(1)
        yield oracle


@pytest.fixture(scope="module", params=["sqlite", "postgres", pytest.param("apache", marks=pytest.mark.full)])
def share_server(request, tmp_path_factory):
    """A server that the tests of a module share."""
    if request.param == "apache":
        yield request.getfixturevalue("share_oracle")
        return
    with deployed(Node, request.param, tmp_path_factory) as deployment:
        yield deployment.start()
