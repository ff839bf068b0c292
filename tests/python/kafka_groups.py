"""The requests about a consumer group, sent one by one."""

import struct

import pytest
from kafka_wire import GROUP, TOPIC, VERSIONS, Code, ok, request, retried

# In the consumer protocol: a subscription to TOPIC, and the assignment of its partition 0.
ONE_TOPIC, NO_USER_DATA = struct.pack(">hih", 0, 1, len(TOPIC)) + TOPIC.encode(), struct.pack(">i", -1)
SUBSCRIPTION = ONE_TOPIC + NO_USER_DATA
ASSIGNMENT = ONE_TOPIC + struct.pack(">ii", 1, 0) + NO_USER_DATA

# A member that sends no heartbeats stays for the whole test.
JOIN_FIELDS = {
    "session_timeout_ms": 300_000, "rebalance_timeout_ms": 300_000,
    "protocol_type": "consumer", "protocols": [{"name": "range", "metadata": SUBSCRIPTION}],
}

# Fields with which fuzzed requests reach a group.
SAMPLE_FIELDS = {
    "JoinGroup": {"group_id": GROUP, **JOIN_FIELDS, "rebalance_timeout_ms": 1},
    "SyncGroup": {"group_id": GROUP, "assignments": [{"member_id": "a", "assignment": ASSIGNMENT}]},
    "Heartbeat": {"group_id": GROUP, "member_id": "a"},
    "LeaveGroup": {"group_id": GROUP, "members": [{"member_id": "a"}]},
    "OffsetCommit": {"group_id": "empty", "topics": [{"name": TOPIC, "partitions": [{"committed_offset": 1}]}]},
    "OffsetFetch": {"group_id": "empty", "groups": [{"group_id": "empty", "topics": None}]},
    "OffsetDelete": {"group_id": GROUP, "topics": [{"name": TOPIC, "partitions": [{"partition_index": 0}]}]},
    "DeleteRecords": {"topics": [{"name": TOPIC, "partitions": [{"partition_index": 1, "offset": 0}]}]},
    "DescribeGroups": {"groups": [GROUP]},
    "DeleteGroups": {"groups_names": ["empty"]},
}


class Group:
    """One client's view of a group: an outsider's until it joins. Requests use the version nearest to `version`."""

    def __init__(self, wire, name=GROUP, instance_id=None, version=9):
        self.wire, self.name, self.member_id, self.generation = wire, name, "", -1
        self._instance_id, self._version = instance_id, version

    def _request(self, api, **fields):
        return request(api, min(VERSIONS[api], key=lambda version: abs(version - self._version)), **fields)

    def _ask(self, api, **fields):
        return self.wire.ask(self._request(api, **fields))

    def _identity(self):
        return {"group_id": self.name, "member_id": self.member_id, "group_instance_id": self._instance_id}

    def coordinator(self, **fields):
        answer = self._ask("FindCoordinator", key=self.name, coordinator_keys=[self.name], **fields)
        return answer.coordinators[0] if self._version >= 4 else answer

    def send_join(self, **fields):
        self.wire.send(self._request("JoinGroup", **self._identity(), **JOIN_FIELDS | fields))

    def receive_join(self):
        answer = self.wire.receive()
        self.member_id, self.generation = answer.member_id, answer.generation_id
        return answer

    def join_once(self, **fields):
        self.send_join(**fields)
        return self.receive_join()

    def join(self, **fields):
        answer = self.join_once(**fields)
        return self.join_once(**fields) if answer.error_code == Code.MEMBER_ID_REQUIRED else answer

    def sync(self):
        """A leader assigns partition 0 to itself, and nothing to the others."""
        return self._ask(
            "SyncGroup", **self._identity(), generation_id=self.generation, protocol_type="consumer",
            protocol_name="range", assignments=[{"member_id": self.member_id, "assignment": ASSIGNMENT}],
        )

    def enter(self, **fields):
        """Becomes the only member of a stable group."""
        ok(retried(lambda: joined if (joined := self.join(**fields)).error_code else self.sync()))
        return self

    def heartbeat(self):
        return self._ask("Heartbeat", **self._identity(), generation_id=self.generation)

    def leave(self):
        members = [{"member_id": self.member_id, "group_instance_id": self._instance_id}]
        return self._ask("LeaveGroup", group_id=self.name, member_id=self.member_id, members=members)

    def send_commit(self, offsets, topic=TOPIC, **fields):
        partitions = [{"partition_index": n, "committed_offset": offset, **fields} for n, offset in offsets.items()]
        self.wire.send(self._request(
            "OffsetCommit", **self._identity(), generation_id_or_member_epoch=self.generation,
            topics=[{"name": topic, "partitions": partitions}],
        ))

    def receive_commit(self):
        """The answer for the partition with the highest error code."""
        return max(self.wire.receive().topics[0].partitions, key=lambda partition: partition.error_code)

    def commit(self, offsets, **options):
        self.send_commit(offsets, **options)
        return self.receive_commit()

    def fetch_offsets(self, partitions=None):
        """Asks for these partitions of TOPIC, or for all that has been committed."""
        topics = partitions and [{"name": TOPIC, "partition_indexes": list(partitions)}]
        question = {"group_id": self.name, "topics": topics}
        answer = self._ask("OffsetFetch", **question, groups=[question])
        return answer.groups[0] if self._version >= 8 else answer

    def offsets(self, partitions=None):
        return committed(ok(retried(lambda: self.fetch_offsets(partitions))))

    def delete_offset(self, partition=0, topic=TOPIC):
        """The answer for the partition, or the whole answer if it has no topics."""
        topics = [{"name": topic, "partitions": [{"partition_index": partition}]}]
        answer = self._ask("OffsetDelete", group_id=self.name, topics=topics)
        return ok(answer).topics[0].partitions[0] if answer.topics else answer

    def describe(self):
        return self._ask("DescribeGroups", groups=[self.name]).groups[0]

    def delete(self):
        return self._ask("DeleteGroups", groups_names=[self.name]).results[0]

    def codes(self):
        """The error codes for all requests that only the coordinator serves."""
        calls = self.sync, self.heartbeat, self.leave, self.describe, self.delete_offset, self.delete, self.join
        return {self.commit({0: 1}).error_code, *(call().error_code for call in calls)}


def committed(answer):
    """The offsets in an OffsetFetch answer, by partition."""
    return {one.partition_index: ok(one).committed_offset for topic in answer.topics for one in topic.partitions}


@pytest.fixture
def group(wire):
    return Group(wire)
