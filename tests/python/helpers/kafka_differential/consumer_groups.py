"""Episodes about a group of the consumer protocol (KIP-848).

Which partitions a member gets is up to the assignor, so only their numbers are compared. Two members of one topic with an
even width leave an assignor no choice about those.
"""

import copy
import dataclasses
from typing import ClassVar

from kafka_wire import Code

from .episode import ForEach
from .groups import LONG_MS, Member, Offsets

JOIN, LEAVE, LEAVE_FOR_NOW = 0, -1, -2
FENCED_MEMBER_EPOCH = 110
NOTHING = ForEach([], [])


@dataclasses.dataclass
class Consumer(Member):
    version: int = 1
    # What each broker has last assigned to it.
    assigned: ForEach = NOTHING


def count_partitions(assignment):
    """Replaces the partitions of an assignment by their number."""
    topics = (assignment or {}).get("topic_partitions", [])
    topics[:] = [
        {**topic, "partitions": None, "count": len(topic["partitions"])} for topic in topics if topic["partitions"]
    ]


class ConsumerGroup(Offsets):
    steps: ClassVar = {
        "go_on": 20, "leave": 1.5, "describe": 4, "commit": 4, "fetch_offsets": 3, "delete_offsets": 1,
        "describe_groups": 0.5, "list_groups": 1.5, "delete_groups": 0.5, "classic_heartbeat": 0.5,
    }

    def begin(self):
        self.create("a", 4)
        self.create("b", 1)
        self.members = [
            Consumer(
                f"m{n}", f"static-{n}" if self.chance(0.3) else None, version=self.version("ConsumerGroupHeartbeat")
            )
            for n in range(self.pick(1, 2, 2))
        ]
        # `range` goes by the members' ids, which a broker may draw.
        self.assignor = self.pick(None, "uniform", "range" if len(self.members) == 1 else None)
        self.joins = 0
        self.note("consumer protocol")

    def view(self, exchange, answer):
        answer = copy.deepcopy(super().view(exchange, answer))
        if exchange.api == "ConsumerGroupHeartbeat":
            count_partitions(answer["assignment"])
        if exchange.api == "ConsumerGroupDescribe":
            for member in (one for group in answer["groups"] for one in group["members"]):
                count_partitions(member["assignment"])
                count_partitions(member["target_assignment"])
        return answer

    def settings(self, member):
        """What a member says when it joins, and may repeat at any time."""
        fields = {
            "rebalance_timeout_ms": LONG_MS, "subscribed_topic_names": [self.name("a")],
            "server_assignor": self.assignor, "instance_id": member.instance_id,
            "rack_id": "rack" if member.instance_id else None,
        }
        fields |= self.spoil(
            {}, unknown_assignor={"server_assignor": "odd"}, empty_instance={"instance_id": ""},
            empty_rack={"rack_id": ""}, no_subscription={"subscribed_topic_names": None},
            no_rebalance_timeout={"rebalance_timeout_ms": -1},
            unknown_topic={"subscribed_topic_names": [self.name("a"), self.name("none")]},
        )
        if member.version >= 1 and self.wrong("illegal regular expression"):
            fields["subscribed_topic_regex"] = "("
        return fields

    def go_on(self):
        member = self.pick(*self.members)
        if member.generation > 0:
            fields = self.settings(member) if self.chance(0.2) else {}
            fields["topic_partitions"] = self.pick(member.assigned, member.assigned, None)
            epoch = member.generation
            epoch = self.spoil(epoch, older_epoch=max(epoch - 1, 1), later_epoch=epoch + 1, unknown_negative_epoch=-3)
            self.heartbeat(member, epoch, **fields)
            return
        self.joins += 1
        member.id = f"{member.client}-{self.joins}" if member.version >= 1 else ""
        fields = self.settings(member)
        self.heartbeat(member, JOIN, **fields, topic_partitions=self.spoil([], no_owned_partitions=None))

    def leave(self):
        member = self.pick(*self.members)
        if member.generation > 0:
            epoch = (
                self.pick(LEAVE, LEAVE_FOR_NOW)
                if member.instance_id
                else self.spoil(LEAVE, leave_for_now=LEAVE_FOR_NOW)
            )
            if len(self.members) > 1:
                self.note("one of two has left")
            self.heartbeat(member, epoch, instance_id=member.instance_id)

    def heartbeat(self, member, epoch, **fields):
        group, member_id = self.name("g"), member.id
        if epoch != JOIN:
            group, member_id = self.group(), self.spoil(member_id, unknown_member="nobody")
        member_id = self.spoil(member_id, empty_member="")
        answer = self.ask(
            "ConsumerGroupHeartbeat", member.version, group_id=group, member_id=member_id, member_epoch=epoch, **fields
        )
        if answer["error_code"] == 0 and self.last.ours["error_code"] == 0:
            member.id, member.generation = answer["member_id"] or member.id, answer["member_epoch"]
            if epoch < 0:
                member.id, member.generation = "", -1
            if epoch == LEAVE_FOR_NOW:
                self.note("static member away")
            if epoch <= 0:
                member.assigned = NOTHING
            if answer["assignment"] and self.last.ours["assignment"]:
                member.assigned = ForEach(*(one["assignment"]["topic_partitions"] for one in (answer, self.last.ours)))
        elif answer["error_code"] in (Code.UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH) and not self.last.mistake:
            member.generation = -1

    def describe(self):
        self.ask("ConsumerGroupDescribe", group_ids=self.groups(), include_authorized_operations=self.chance(0.3))

    def commit(self):
        member = self.anybody()
        version = 9 if member.generation > 0 and not self.wrong("older version") else self.version("OffsetCommit")
        self.ask("OffsetCommit", version, **self.identity(member, version >= 7), topics=self.committed_topics())

    def fetching_member(self):
        member = self.anybody()
        if member.generation <= 0:
            return {}
        named = self.identity(member, has_instance_id=False)
        return {"member_id": named["member_id"], "member_epoch": named["generation_id"]}

    def classic_heartbeat(self):
        self.ask("Heartbeat", **self.identity(self.anybody(), has_instance_id=False))
