"""Kafka's own command-line tools, with Apache Kafka as oracle."""

import re
import subprocess

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import TIME_MS, Record, batch
from kafka_clients import QUICK_START
from kafka_groups import Group
from kafka_wire import GROUP, TOPIC, Wire, ok

from perf.lib.apache_kafka import ApacheKafka, java

pytestmark = pytest.mark.full

TOOLS = {
    "topics": "org.apache.kafka.tools.TopicCommand",
    "groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "offsets": "org.apache.kafka.tools.GetOffsetShell",
    "configs": "kafka.admin.ConfigCommand",
    "log-dirs": "org.apache.kafka.tools.LogDirsCommand",
}
# Apache Kafka shows min.insync.replicas for every topic, so this one sets it.
CREATE = f"topics --create --topic {TOPIC} --partitions 2 --config min.insync.replicas=1"
WITH_A_MEMBER = [
    CREATE,
    "topics --list --exclude-internal",
    f"topics --describe --topic {TOPIC}",
    f"log-dirs --describe --topic-list {TOPIC}",
    *(f"offsets --topic {TOPIC} --time {time}" for time in ("earliest", "latest", "max-timestamp", TIME_MS + 1)),
    "groups --list --state",
    *(f"groups --describe --group {GROUP} {view}" for view in ("--offsets", "--members --verbose", "--state")),
    f"groups --delete --group {GROUP}",
    f"groups --delete-offsets --group {GROUP} --topic {TOPIC}",
]
WITHOUT_MEMBERS = [
    *(
        f"groups --reset-offsets --execute --group {GROUP} --topic {TOPIC} {target}"
        for target in ("--to-latest", "--to-datetime 2020-01-01T00:00:00.000", "--shift-by 2")
    ),
    f"groups --delete-offsets --group {GROUP} --topic {TOPIC}:1",
    f"groups --describe --group {GROUP}",
    f"groups --delete --group {GROUP}",
    f"groups --describe --group {GROUP}",
    f"configs --alter --topic {TOPIC} --add-config retention.ms=3600000,max.message.bytes=2000",
    f"configs --alter --topic {TOPIC} --delete-config min.insync.replicas",
    f"configs --describe --topic {TOPIC}",
    *(f"topics --alter --topic {TOPIC} --partitions {count}" for count in (4, 3)),
    f"topics --delete --topic {TOPIC}",
    "topics --list --exclude-internal",
]
INCIDENTAL = re.compile("|".join([
    # The ids of topics, brokers and members.
    r"(?<=TopicId: )\S+", r"(Leader|Replicas|Isr): \d", r'"broker":\d', r"(?<=from brokers )\d", r"\S+:\d+ +\(\d\)",
    r"test-[-0-9a-f]{36}",
    # Where and how a broker stores records.
    r'"logDir":"[^"]*"', r'"size":[1-9]\d*',
]))


def run(server, line):
    """The exit status and the output of a tool."""
    tool, *arguments = line.split()
    command = java(TOOLS[tool], "--bootstrap-server", server.address, *arguments, options=[QUICK_START])
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=2 * TIMEOUT_S)
    return done.returncode, done.stdout


def comparable(server, line):
    status, output = run(server, line)
    return line, status, sorted(" ".join(row.split()) for row in INCIDENTAL.sub("*", output).splitlines() if row)


def fill(group):
    """Writes three records to each of two partitions, joins, and commits with a lag of three in all."""
    for partition in 0, 1:
        group.wire.append(batch(*(Record(b"a", time_ms=TIME_MS + n) for n in range(3))), partition)
    ok(group.enter().commit({0: 1, 1: 2}))


def transcript(server):
    group = Group(Wire(server.port))
    eventually("a coordinator", lambda: group.coordinator().error_code == group.fetch_offsets().error_code == 0)
    yield comparable(server, CREATE)
    fill(group)
    for line in WITH_A_MEMBER:
        ok(group.heartbeat())
        yield comparable(server, line)
    ok(group.leave())
    for line in WITHOUT_MEMBERS:
        yield comparable(server, line)


@pytest.fixture(scope="module")
def expected():
    # The records are older than its retention, so its clean-up must not start.
    with ApacheKafka({"log.initial.task.delay.ms": 3_600_000}) as oracle:
        return list(transcript(oracle))


def test_the_tools_print_what_they_print_for_apache_kafka(expected, node):
    differences = [f"{ours}\n{theirs}" for ours, theirs in zip(transcript(node), expected) if ours != theirs]
    assert not differences, "\n\n".join(differences)


def test_c17_http_shows_the_lag_that_the_group_tool_prints(node, group):
    fill(group)
    _, output = run(node, f"groups --describe --group {GROUP}")
    headings, *rows = (line.split() for line in output.splitlines() if line)
    [view] = node.call("GET", "consumer-groups")
    assert view["totalLag"] == sum(int(row[headings.index("LAG")]) for row in rows) == 3
