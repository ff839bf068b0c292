"""Apache Kafka with its standard authorizer as oracle, its tools, and Streams with the rights that its manual lists."""

import random
import subprocess

import pytest
from budget import ByShare
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_clients import BUILT, JARS, QUICK_START
from kafka_differential.servers import PASSWORD, Reference, wait_until
from kafka_groups import Group
from kafka_node import wait_for_width
from kafka_rights import (
    ALL,
    ALLOW,
    CLUSTER,
    CLUSTER_NAME,
    CREATE,
    DENY,
    DESCRIBE,
    GROUP,
    IDEMPOTENT_WRITE,
    LITERAL,
    PREFIXED,
    PROBES,
    READ,
    SETTINGS,
    TOPIC,
    TRANSACTION,
    WRITE,
    AclSessions,
    Names,
    Probe,
    Rule,
    add_rules,
    fields_of,
    list_rules,
    refusals,
    remove_rules,
    simple,
)
from kafka_transactions import consume
from kafka_wire import Wire, metadata_request, new_topic, ok, request, retried
from users import OPERATOR_KEY

from perf.lib.apache_kafka import VERSION, java

pytestmark = pytest.mark.full


class Authorizing(Reference):
    """Its plain port is for a super user. At `sasl_port`, clients are `User:test`."""

    def _format_storage(self, properties):
        authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
        return super()._format_storage({**properties, "authorizer.class.name": authorizer, "super.users": "User:ANONYMOUS"})


@pytest.fixture(scope="module")
def reference():
    with Authorizing() as kafka:
        yield kafka


@pytest.fixture
def site(start_node):
    return AclSessions(start_node(**SETTINGS))


def seeded_rules(seed, names):
    choose = random.Random(seed)

    def rule():
        kind = choose.choice([TOPIC, TOPIC, TOPIC, GROUP, GROUP, TRANSACTION, CLUSTER])
        patterns = [("*", LITERAL), *((name, pattern) for name in names for pattern in (LITERAL, PREFIXED))]
        name, pattern = (CLUSTER_NAME, LITERAL) if kind == CLUSTER else choose.choice(patterns)
        operation = choose.choice([ALL, READ, READ, WRITE, WRITE, *range(ALL, IDEMPOTENT_WRITE + 1)])
        principal = choose.choice(["User:test"] * 4 + ["User:*", "User:other", "Group:test"])
        host = choose.choice(["*"] * 6 + ["127.0.0.1", "192.0.2.1"])
        return Rule(operation, kind, name, choose.choice([ALLOW] * 4 + [DENY]), pattern, principal, host)

    return [rule() for _ in range(choose.randrange(5, 60))]


MORE_PROBES = [
    simple("DescribeCluster", {}, lambda _: {"include_cluster_authorized_operations": True}),
    simple("CreateTopics of a new one", {}, lambda names: {"topics": [new_topic(f"{names.topic}.x")], "validate_only": True}),
    Probe("Metadata that creates", {}, lambda names: metadata_request([f"{names.topic}.y"], create=True)),
]
# This version of Apache Kafka has share groups turned off.
COMMON_PROBES = [probe for probe in PROBES if "Share" not in probe.api]
LISTS = {"Metadata of all", "DescribeTopicPartitions of all", "ListGroups", "ListTransactions", "OffsetFetch of all"}


def verdict(probe, answer, names):
    """What of an answer depends on rights."""
    fields = list(fields_of(answer))
    shown = {value for _, value in fields if value in names} if probe.name in LISTS else None
    is_detailed = probe.name in ("Metadata", "DescribeTopicPartitions", "DescribeGroups", "DescribeCluster")
    operations = [value for name, value in fields if name.endswith("authorized_operations") and is_detailed]
    return refusals(answer), shown, not refusals(answer) and operations, dict(fields).get("topic_config_error_code")


def prepare(admin, user, names, rules):
    """Makes a topic, a group and a transactional id of each name, and waits until only these rules hold."""
    for name in names:
        ok(admin.create(name))
        wait_for_width(admin, name, 1)
        init = request("InitProducerId", transactional_id=name, transaction_timeout_ms=60_000)
        ok(retried(lambda init=init: admin.ask(init)))
    for group in names:
        for topic in names:
            ok(retried(lambda group=group, topic=topic: Group(admin, group).commit({0: 0}, topic=topic)))
    # Kafka's broker and its controller each learn of rules later, and in order.
    remove_rules(admin)
    mark = f"mark-{names[0]}"
    add_rules(admin, Rule(CREATE, TOPIC, mark))
    wait_until("the mark", lambda: user.create(mark, validate_only=True).error_code == 0)
    remove_rules(admin)
    add_rules(admin, *rules)
    wait_until("the rules", lambda: list_rules(admin) == sorted(set(rules)))


@pytest.mark.parametrize("seeds", [ByShare(0.5, 15)])
def test_seeded_rules_and_requests_get_the_verdicts_of_apache_kafka(reference, site, record_property, seeds):
    user = Wire(reference.sasl_port)
    ok(user.log_in(PASSWORD))
    admin, differences, outcomes = reference.connect(), [], set()
    for seed in range(seeds):
        names = [f"s{seed}-a", f"s{seed}-ab", f"s{seed}-b"]
        rules, choose = seeded_rules(seed, names), random.Random(seed)
        prepare(admin, user, names, rules)
        prepare(site.admin, site.user, names, rules)
        reference.settle("CreateTopics", None)
        used = [Names(topic, choose.choice(names), choose.choice(names)) for topic in names]
        for probe in MORE_PROBES + COMMON_PROBES:
            for chosen in used:
                theirs, ours = (verdict(probe, probe.ask(wire, chosen), names) for wire in (user, site.user))
                outcomes.add((probe.name, bool(theirs[0])))
                if theirs != ours:
                    differences.append(f"seed {seed}, {probe.name} of {chosen}: Kafka {theirs}, ours {ours}")
    assert not differences, "\n".join(differences)
    assert {(probe.name, is_refused) for probe in COMMON_PROBES if probe.needs for is_refused in (True, False)} <= outcomes
    record_property("verdicts", seeds * 3 * len(MORE_PROBES + COMMON_PROBES))


def login(key):
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    jaas = f'{module} required username="label" password="{key}";'
    return f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={jaas}\n"


TOOLS = {"acls": "org.apache.kafka.tools.AclCommand", "configs": "kafka.admin.ConfigCommand"}
COMMANDS = [
    "acls --add --allow-principal User:ann --producer --topic orders --transactional-id pay",
    "acls --add --allow-principal User:bob --consumer --topic ord --group bob --resource-pattern-type prefixed",
    "acls --add --deny-principal User:* --deny-host 192.0.2.1 --operation All --cluster",
    "acls --list",
    "acls --list --topic orders --resource-pattern-type match",
    "acls --remove --force --allow-principal User:ann --operation Create --topic orders",
    "acls --list --principal User:ann",
    "configs --alter --user ann --add-config SCRAM-SHA-256=[iterations=8192,password=secret]",
    "configs --alter --user ann --add-config SCRAM-SHA-512=[password=secret]",
    "configs --alter --user ann --add-config producer_byte_rate=1000,consumer_byte_rate=2000",
    "configs --alter --user-defaults --client app --add-config consumer_byte_rate=3000",
    "configs --describe --entity-type users",
    "configs --describe --user-defaults --client app",
    "configs --alter --user ann --delete-config SCRAM-SHA-256",
    "configs --alter --user ann --delete-config SCRAM-SHA-256",
    "configs --alter --user ann --delete-config producer_byte_rate",
    "configs --describe --user ann",
]


def run(address, line, *more):
    tool, *arguments = line.split()
    command = java(TOOLS[tool], "--bootstrap-server", address, *more, *arguments, options=[QUICK_START])
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False, timeout=2 * TIMEOUT_S)
    return done.returncode, sorted(done.stdout.replace(",", " ").split())


def test_kafka_acls_and_kafka_configs_print_what_they_print_for_apache_kafka(reference, site, tmp_path):
    remove_rules(reference.connect())
    (tmp_path / "login").write_text(login(OPERATOR_KEY))
    statuses = []
    for line in COMMANDS:
        ours = run(site.node.address, line, "--command-config", tmp_path / "login")
        assert ours == run(reference.address, line), line
        statuses.append(ours[0])
    # Only the second removal of a password fails.
    assert statuses.count(0) == len(COMMANDS) - 1


def test_streams_counts_exactly_once_with_the_rights_that_kafkas_manual_lists(site, application, tmp_path):
    name, words, sent = "count-words", [b"ant", b"bee", b"cat"], []
    for topic in "words", "counts":
        ok(site.admin.create(topic, 2))
    site.set_rules(
        Rule(READ, TOPIC, "words"), Rule(WRITE, TOPIC, "counts"), Rule(ALL, TOPIC, name, ALLOW, PREFIXED),
        Rule(ALL, GROUP, name, ALLOW, PREFIXED), Rule(WRITE, TRANSACTION, name, ALLOW, PREFIXED),
        Rule(DESCRIBE, TRANSACTION, name, ALLOW, PREFIXED),
    )
    (tmp_path / "login").write_text(login(site.key) + "repartition.purge.interval.ms=1000\n")

    def output():
        return [value for partition in (0, 1) for value in consume(site.admin, "counts", partition, isolation=1)]

    def feed(count):
        for _ in range(count):
            number, which = divmod(len(sent), len(words))
            site.admin.append(batch(b"%s %d" % (words[which], number + 1)), which % 2, topic="words")
            sent.append(b"%s %d %d" % (words[which], number + 1, number + 1))

    for _ in range(3):
        # Each start kills the last one, which has records in flight.
        classes = f"{BUILT}/kafka-streams-{VERSION}.jar:{JARS}/*:{BUILT}/java"
        arguments = site.node.address, "words", "counts", tmp_path / "state", tmp_path / "login"
        application.start("StreamsCount", *arguments, classes=classes)
        feed(30)
        application.wait_for("the counts", lambda: len(output()) >= len(sent))
        feed(30)
    application.wait_for("the last counts", lambda: len(output()) >= len(sent))
    assert sorted(output()) == sorted(sent)

    def has_purged():
        [topic] = [topic for topic in site.admin.topic_names() if topic.endswith("repartition")]
        return any(site.admin.offset(-2, partition, topic=topic).offset > 0 for partition in (0, 1))

    eventually("Streams to delete what it has read of its repartition topic", lambda: feed(1) or has_purged())
    assert "refused a Kafka request" not in "".join(site.node.log)
