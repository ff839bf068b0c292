"""Real clients as members of a group, with either protocol. tests/kafka/README.md describes their programs."""

import collections
import json
import os
import subprocess
import sys

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_clients import BUILT, JARS, QUICK_START, SOURCE
from kafka_wire import GROUP, TOPIC

from perf.lib.apache_kafka import SHARE_VERSION

JAVA = ["java", QUICK_START, "-Xmx128m", "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
MEMBER_PROGRAMS = {
    "confluent-kafka": [sys.executable, SOURCE / "python/member.py"],
    "kafka-clients": [*JAVA, "-cp", f"{JARS}/*:{BUILT}/java", "Member"],
    "franz-go": [BUILT / "franz-go-member"],
}
SHARE_PROGRAMS = {
    "confluent-kafka": [sys.executable, SOURCE / "python/share_member.py"],
    "kafka-clients": [*JAVA, "-cp", f"{BUILT}/jars-{SHARE_VERSION}/*:{BUILT}/java", "ShareMember"],
    "franz-go": [BUILT / "franz-go-share"],
}
# So that members learn of a change soon.
QUICK_HEARTBEATS = {"QUEEN_KAFKA_GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS": "200"}


class RunningMember:
    """A process. `protocol` is consumer, cooperative, eager or share. A topic that begins with ^ is a regular expression."""

    def __init__(self, events_path, client, nodes, topic=TOPIC, group=GROUP, protocol="consumer", instance_id=None):
        environment = os.environ | {"KAFKA_BOOTSTRAP": ",".join(node.address for node in nodes)}
        environment |= {"KAFKA_INSTANCE_ID": instance_id} if instance_id else {}
        with events_path.open("w") as output:
            command = [*(SHARE_PROGRAMS if protocol == "share" else MEMBER_PROGRAMS)[client], topic, group, protocol]
            self._process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=output)
        self._client, self._output, self._partial_line = client, events_path.open(), ""
        self._values, self._partitions, self._changes, self._last_ms = [], set(), [], 0

    def _catch_up(self):
        status = self._process.poll()
        assert not status, "the member has crashed"
        *lines, self._partial_line = (self._partial_line + self._output.read()).split("\n")
        for time_ms, kind, values in map(json.loads, lines):
            self._last_ms = time_ms
            if kind == "read":
                self._values += values
                continue
            named = set(map(tuple, values))
            changed = named - self._partitions if kind == "assigned" else named & self._partitions
            self._partitions ^= changed
            self._changes += [(time_ms, kind, partition) for partition in changed]
        # If franz-go is closed while it gives up a partition, none of its callbacks names that one.
        while self._client == "franz-go" and status == 0 and self._partitions:
            self._changes.append((self._last_ms, "revoked", self._partitions.pop()))

    @property
    def values(self):
        """Includes every record that it has committed by now."""
        self._catch_up()
        return self._values

    @property
    def partitions(self):
        """Pairs of a topic and an index."""
        self._catch_up()
        return set(self._partitions)

    @property
    def changes(self):
        """When each partition was assigned, revoked or lost."""
        self._catch_up()
        return list(self._changes)

    def begin_to_stop(self):
        self._process.stdin.close()

    def stop(self):
        self.begin_to_stop()
        assert self._process.wait(2 * TIMEOUT_S) == 0

    def kill(self):
        with self._process, self._output:
            self._process.kill()


def partitions_of(width, topic=TOPIC):
    return {(topic, index) for index in range(width)}


def wait_for_balance(members, partitions):
    """Waits until each partition has one of the members, and none of these has two more than another."""

    def is_balanced():
        shares = [member.partitions for member in members]
        sizes = list(map(len, shares))
        return set().union(*shares) == partitions and sum(sizes) == len(partitions) and max(sizes) - min(sizes) <= 1

    eventually("even shares", is_balanced)


def check_one_owner_at_a_time(members):
    """No partition was assigned before its last owner had given it up, and nobody has lost one."""
    changes, owners = [], collections.defaultdict(set)
    for number, member in enumerate(members):
        changes += [(time_ms, number, kind, partition) for time_ms, kind, partition in member.changes]
    changes.sort(key=lambda change: change[0])
    assert [change for change in changes if change[2] == "lost"] == []
    for change, following in zip(changes, [*changes[1:], None], strict=True):
        time_ms, number, kind, partition = change
        (owners[partition].add if kind == "assigned" else owners[partition].remove)(number)
        # Changes within one millisecond have no order.
        if following is None or following[0] > time_ms:
            assert {partition: numbers for partition, numbers in owners.items() if len(numbers) > 1} == {}, change


@pytest.fixture
def start_member(start_node, tmp_path):
    """Starts members that are killed after the test, before the nodes are."""
    members = []

    def start(client, *nodes, **options):
        members.append(RunningMember(tmp_path / f"member-{len(members)}", client, nodes, **options))
        return members[-1]

    yield start
    for member in members:
        member.kill()
