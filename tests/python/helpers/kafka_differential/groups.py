"""Episodes about a consumer group of the classic protocol, and its offsets."""

import dataclasses
import struct
from typing import ClassVar

from kafka_wire import Code

from .episode import TIMEOUT_MS, Episode

# No session and no rebalance times out within an episode.
LONG_MS = 120_000


@dataclasses.dataclass
class Member:
    client: str
    instance_id: str = None
    id: str = ""
    # The generation, or the member's epoch in the new protocol.
    generation: int = -1
    # The members, if this one leads them.
    followers: list = ()
    protocol: str = None
    needs: str = "join"
    # Whether it has been given its id, and has yet to join with it.
    is_pending: bool = False


def subscription(topic):
    return struct.pack(">hih", 0, 1, len(topic)) + topic.encode() + struct.pack(">i", -1)


class Offsets(Episode):
    """A group without members, as tools and consumers that assign their own partitions have it."""

    steps: ClassVar = {
        "commit": 8, "fetch_offsets": 8, "delete_offsets": 3, "describe_groups": 2, "list_groups": 2,
        "delete_groups": 1, "make_topic_again": 0.3,
    }

    def begin(self):
        self.create("a", 2)
        self.create("b", 1)
        self.members = []

    def group(self):
        return self.spoil(
            self.name("g"), unknown_group=self.name("other"), empty_group="", long_group=self.prefix.ljust(256, "x")
        )

    def groups(self):
        names = [self.group(), *[self.name("h")] * self.chance(0.3)]
        return self.spoil(names, group_twice=[*names, names[0]], no_groups=[])

    def anybody(self):
        return self.pick(*self.members, Member("outsider"))

    def identity(self, member, has_instance_id=True):
        generation = self.spoil(
            member.generation, older_generation=member.generation - 1, later_generation=member.generation + 1
        )
        instance_id = self.spoil(member.instance_id, unknown_instance="nobody") if has_instance_id else None
        return {
            "group_id": self.group(), "member_id": self.spoil(member.id, unknown_member="nobody", empty_member=""),
            "group_instance_id": instance_id, "generation_id": generation, "generation_id_or_member_epoch": generation,
        }

    def committed_topics(self):
        def partition(index):
            return {
                "partition_index": index, "committed_leader_epoch": self.spoil(self.pick(-1, 0), later_leader_epoch=5),
                "committed_offset": self.spoil(self.pick(0, 1, 7, 1 << 40), no_offset=-1, negative_offset=-5),
                "committed_metadata": self.spoil(
                    self.pick("", None, "é note"), longest_metadata="m" * 4096, long_metadata="m" * 4097
                ),
            }

        topics = self.topics(lambda name: {"name": name, "partitions": [partition(n) for n in self.partitions(name)]})
        named = [(topic["name"], one["partition_index"]) for topic in topics for one in topic["partitions"]]
        if len(set(named)) < len(named):
            self.note("two offsets for a partition")
        return topics

    def commit(self):
        version = self.version("OffsetCommit")
        self.ask("OffsetCommit", version, **self.identity(self.anybody(), version >= 7), topics=self.committed_topics())

    def fetch_offsets(self):
        version, topics = self.version("OffsetFetch"), None
        if version < 2 or self.chance(0.6):
            topics = self.topics(lambda name: {"name": name, "partition_indexes": self.partitions(name)})
        names = self.groups() if version >= 8 else [self.group()]
        groups = [{"group_id": name, "topics": topics, **self.fetching_member()} for name in names]
        self.ask(
            "OffsetFetch", version, group_id="".join(names), topics=topics, groups=groups,
            require_stable=self.chance(0.5),
        )

    def fetching_member(self):
        return {}

    def delete_offsets(self):
        topics = self.topics(
            lambda name: {"name": name, "partitions": [{"partition_index": n} for n in self.partitions(name)]}
        )
        self.ask("OffsetDelete", group_id=self.group(), topics=topics)

    def describe_groups(self):
        self.ask("DescribeGroups", groups=self.groups(), include_authorized_operations=self.chance(0.3))

    def list_groups(self):
        states = self.some(
            ["Empty", "stable", "PreparingRebalance", "CompletingRebalance", "Reconciling", "Dead", "Odd"]
        )
        kinds = self.some(["classic", "Consumer", "share", "odd"])
        self.ask("ListGroups", states_filter=self.pick([], states), types_filter=self.pick([], kinds))

    def delete_groups(self):
        self.ask("DeleteGroups", groups_names=self.groups())

    def make_topic_again(self):
        self.ask("DeleteTopics", 5, topic_names=[self.name("b")], timeout_ms=TIMEOUT_MS)
        self.create("b", 1)


class ClassicGroup(Offsets):
    """Members mostly do what a client would do next, so that the group gets through all of its states."""

    steps: ClassVar = {
        "go_on": 16, "join": 2, "sync": 2, "heartbeat": 3, "leave": 1, "restart": 2, "leader_leaves": 0.5, "commit": 4,
        "fetch_offsets": 1, "delete_offsets": 1, "describe_groups": 3, "list_groups": 1, "delete_groups": 0.5,
    }

    def begin(self):
        super().begin()
        self.members = [Member(f"m{n}", f"static-{n}" if self.chance(0.4) else None) for n in range(self.pick(1, 2, 3))]
        self.protocol_type = self.pick("consumer", "consumer", "connect")
        # Among several, either broker would pick a leader by chance. So the first leads, and only leaves one successor.
        self.leavers = self.members[1:] or self.members
        while len(self.members) > 1 and self.members[0].generation < 0:
            self.join(self.members[0])

    def ask(self, *arguments, **fields):
        answer = super().ask(*arguments, **fields)
        self.collect()
        return answer

    def idle_member(self):
        idle = [member for member in self.members if not self.is_waiting(member.client)]
        return self.pick(*idle) if idle else None

    def go_on(self):
        if member := self.idle_member():
            getattr(self, member.needs)(member)

    def restart(self):
        member = self.idle_member()
        if member and (member.instance_id or (member in self.leavers and not member.is_pending)):
            if not member.instance_id:
                self.leave(member)
            member.id, member.generation, member.needs = "", -1, "join"

    def leader_leaves(self):
        if len(self.members) == 2 and not self.is_waiting(self.members[0].client):
            self.leave(self.members.pop(0))

    def join(self, member=None):
        def on_answer(answer):
            if answer["error_code"] in (0, Code.MEMBER_ID_REQUIRED):
                member.is_pending = answer["error_code"] != 0
            if answer["error_code"] == 0:
                member.id, member.generation, member.needs = answer["member_id"], answer["generation_id"], "sync"
                member.protocol = answer["protocol_name"]
                known = [one.id for one in self.members]
                member.followers = [
                    one for one in known if one in (listed["member_id"] for listed in answer["members"])
                ]
            elif answer["error_code"] == Code.MEMBER_ID_REQUIRED:
                member.id = answer["member_id"]
            elif answer["error_code"] in (Code.UNKNOWN_MEMBER_ID, Code.FENCED_INSTANCE_ID):
                member.id = ""

        if not (member := member or self.idle_member()):
            return
        member.needs = "join"
        version = self.version("JoinGroup", 5 if member.instance_id else 0)
        is_back = member.instance_id and not member.id
        metadata = subscription(self.name("b" if self.wrong("other subscription", 0.4 if is_back else 0.05) else "a"))
        names = self.spoil(["range", "sticky"], other_protocol=["odd"], no_protocols=[], one_protocol=["sticky"])
        self.ask_and_go_on(
            "JoinGroup", version, member.client, on_answer, group_id=self.spoil(self.name("g"), empty_group=""),
            member_id=self.spoil(member.id, unknown_member="nobody"), group_instance_id=member.instance_id,
            session_timeout_ms=self.spoil(
                LONG_MS, short_session=5999, long_session=1_800_000, too_long_session=1_800_001
            ),
            rebalance_timeout_ms=LONG_MS, protocols=[{"name": name, "metadata": metadata} for name in names],
            protocol_type=self.spoil(self.protocol_type, other_protocol_type="odd", empty_protocol_type=""),
        )

    def sync(self, member=None):
        def on_answer(answer):
            member.needs = "join" if answer["error_code"] else "heartbeat"

        if not (member := member or self.idle_member()):
            return
        member.needs = "sync"
        version = self.version("SyncGroup", 3 if member.instance_id else 0)
        assignments = [{"member_id": one, "assignment": self.assignment(n)} for n, one in enumerate(member.followers)]
        stranger = {"member_id": "nobody", "assignment": b"x"}
        self.ask_and_go_on(
            "SyncGroup", version, member.client, on_answer, **self.identity(member, version >= 3),
            protocol_type=self.spoil(self.protocol_type, other_protocol_type="odd", no_protocol=None),
            protocol_name=self.spoil(member.protocol or "range", other_protocol="odd", no_protocol=None),
            assignments=self.spoil(assignments, no_assignments=[], assignment_of_a_stranger=[*assignments, stranger]),
        )

    def assignment(self, partition):
        return subscription(self.name("a"))[:-4] + struct.pack(">iii", 1, partition, -1)

    def heartbeat(self, member=None):
        member = member or self.pick(*self.members)
        version = self.version("Heartbeat", 3 if member.instance_id else 0)
        if self.ask("Heartbeat", version, **self.identity(member, version >= 3))["error_code"]:
            member.needs = "join"

    def leave(self, member=None):
        version = self.version("LeaveGroup")
        chosen = [member] if member else self.some(self.leavers, 2 if version >= 3 else 1)
        if any(one.is_pending for one in chosen):
            if not self.wrong("leave before joining", 0.5):
                return
        elif any(one.needs == "sync" and self.is_waiting(one.client) for one in chosen):
            # Apache Kafka would never answer that SyncGroup.
            return
        elif len(chosen) > 1 and any(self.is_waiting(one.client) for one in self.members):
            # Ours takes them one by one, so the second could still get its JoinGroup answered.
            chosen = chosen[:1]
        leaving = [self.identity(one, version >= 3) for one in chosen]
        members = self.spoil(leaving, member_twice=[*leaving, leaving[0]], no_members=[]) if version >= 3 else []
        self.ask("LeaveGroup", version, **leaving[0], members=members)
        self.ask("DescribeGroups", groups=[self.name("g")])
