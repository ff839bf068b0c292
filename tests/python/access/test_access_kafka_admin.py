"""Kafka's calls for rules, passwords and client quotas, and what those quotas do."""

import contextlib
import hashlib
import time

import pytest
from confluent_kafka import Consumer, Producer
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch, values
from kafka_rights import (
    ALL,
    ALTER,
    ANY,
    API_NAMES,
    CLUSTER,
    DENY,
    GROUP,
    LITERAL,
    MATCH,
    PREFIXED,
    PROBES,
    READ,
    SETTINGS,
    TOPIC,
    WRITE,
    AclSessions,
    Names,
    Rule,
    acl_filter,
    add_rules,
    creation,
    fields_of,
    list_rules,
    remove_rules,
)
from kafka_wire import Code, fetch_request, fetched, new_topic, ok, produce_request, produced, request
from users import OPERATOR_KEY, Operator

INVALID = Code.INVALID_REQUEST
POLICY_VIOLATION, NOT_FOUND, DUPLICATE, UNACCEPTABLE = 44, 91, 92, 93
SHA_256, SHA_512 = 1, 2
EXACT, DEFAULT, PRESENT = range(3)
PRODUCER, CONSUMER = "producer_byte_rate", "consumer_byte_rate"


@pytest.fixture
def site(start_node, tmp_path):
    return AclSessions(start_node(**SETTINGS, QUEEN_AUDIT_LOG=str(tmp_path / "audit"), QUEEN_TENANCY_HEADER="true"))


def wait_for_audit(tmp_path, *texts):
    def read():
        lines = (tmp_path / "audit").read_text().replace('\\"', '"').splitlines()
        return any(all(text in line for text in texts) for line in lines)

    eventually(f"{texts} in the audit log", read)


def test_without_users_the_new_calls_are_not_listed_and_all_say_that_security_is_disabled(node):
    wire = node.connect()
    listed = {API_NAMES[api.api_key] for api in wire.ask(request("ApiVersions")).api_keys}
    calls = [probe for probe in PROBES if any(word in probe.api for word in ("Acls", "Scram", "Quotas"))]
    assert listed & {probe.api for probe in calls} == {"DescribeAcls", "CreateAcls", "DeleteAcls"}
    for probe in calls:
        assert ("error_code", Code.SECURITY_DISABLED) in fields_of(probe.ask(wire, Names("", "", ""))), probe.name


def test_filters_select_rules_as_in_kafka(site, tmp_path):
    literal, prefixed = Rule(READ, TOPIC, "orders"), Rule(WRITE, TOPIC, "ord", DENY, PREFIXED, "User:ann", "::1")
    wildcard, group = Rule(ALL, TOPIC, "*", principal="Group:staff"), Rule(READ, GROUP, "orders")
    add_rules(site.admin, literal, prefixed, wildcard, group, literal)
    for fields, expected in [
        ({}, [literal, prefixed, wildcard, group]),
        ({"resource_name_filter": "orders"}, [literal, group]),
        ({"resource_name_filter": "orders", "pattern_type_filter": MATCH, "resource_type_filter": TOPIC},
         [literal, prefixed, wildcard]),
        ({"pattern_type_filter": LITERAL, "operation": READ, "resource_type_filter": GROUP}, [group]),
        ({"principal_filter": "Group:staff"}, [wildcard]),
        ({"host_filter": "::1", "permission_type": DENY}, [prefixed]),
        # Delegation tokens.
        ({"resource_type_filter": 6}, []),
    ]:
        assert list_rules(site.admin, **fields) == sorted(expected), fields
    assert site.admin.ask(request("DescribeAcls", **acl_filter(operation=0))).error_code == INVALID
    assert remove_rules(site.admin, resource_type_filter=6) == []
    assert remove_rules(site.admin, resource_name_filter="orders") == sorted([literal, group])
    assert len(site.operator.ok("GET", "/api/v1/access/rules")["rules"]) == 2
    for action in "CreateAcls", "DeleteAcls":
        wait_for_audit(tmp_path, action, "done", "QUEEN_OPERATOR_KEY", 'Allow User:test Read on Group "orders"')


def test_a_new_topic_is_audited(site, tmp_path):
    site.admin.ask(request("CreateTopics", topics=[new_topic("orders")], timeout_ms=60_000))
    wait_for_audit(tmp_path, '"CreateTopics"', "done", "orders")


def test_a_refused_change_of_topics_is_audited_unless_it_only_validates(site, tmp_path):
    for name, validate_only in ("dry-run", True), ("orders", False):
        resources = [{"resource_type": 2, "resource_name": name, "configs": []}]
        changes = {
            "AlterConfigs": {"resources": resources},
            "IncrementalAlterConfigs": {"resources": resources},
            "CreateTopics": {"topics": [new_topic(name)], "timeout_ms": 60_000},
            "CreatePartitions": {"topics": [{"name": name, "count": 5, "assignments": None}], "timeout_ms": 60_000},
        }
        for action, fields in changes.items():
            site.user.ask(request(action, validate_only=validate_only, **fields))
    for action in changes:
        wait_for_audit(tmp_path, f'"{action}"', "TOPIC_AUTHORIZATION_FAILED", '"test"', "orders")
    assert "dry-run" not in (tmp_path / "audit").read_text()


def test_a_bad_rule_fails_alone_and_a_filter_fails_its_request(site):
    def codes(*rules):
        return [result.error_code for result in site.admin.ask(creation(rules)).results]

    good = Rule(READ, TOPIC, "orders")
    for change in {"operation": ANY}, {"resource_pattern_type": MATCH}, {"resource_type": ANY}, {"permission_type": 0}:
        assert codes(good, good._replace(**change)) == [INVALID] * 2
    assert list_rules(site.admin) == []
    changes = {"resource_name": ""}, {"resource_type": CLUSTER}, {"principal": "ann"}, {"resource_type": 6}
    assert codes(*(good._replace(**change) for change in changes), good) == [INVALID] * 4 + [0]
    assert list_rules(site.admin) == [good]


def test_a_tenant_has_its_own_rules_and_only_an_operator_changes_an_operator(site):
    other = Operator(site.node.url, tenant="00000000-0000-0000-0000-00000000000a")
    wire = site.node.connect(other.add_user("boss", roles=["admin"]).key)
    add_rules(wire, Rule(ALL, CLUSTER))
    assert list_rules(site.admin) == [] and site.user.ask(creation([Rule(ALL, CLUSTER)])).results[0].error_code == 31
    site.operator.add_user("root", roles=["admin"])
    site.set_rules(Rule(ALTER, CLUSTER))
    assert alter_passwords(site.user, upsertion("root"), upsertion("ann")) == {"root": 31, "ann": 0}
    assert passwords(wire) == {}


def test_many_rules_are_made_listed_and_removed_within_the_limits_of_a_request(site, tmp_path):
    rules = [Rule(READ, TOPIC, f"topic-{number}", principal=f"User:{number % 100}") for number in range(10_001)]
    assert {result.error_code for result in site.admin.ask(creation(rules)).results} == {POLICY_VIOLATION}
    add_rules(site.admin, *rules[1:])
    # The second response would name each rule 100 times.
    for count in 1001, 100:
        results = site.admin.ask(request("DeleteAcls", filters=[acl_filter()] * count)).filter_results
        assert {result.error_code for result in results} == {POLICY_VIOLATION}
    assert list_rules(site.admin) == remove_rules(site.admin) == sorted(rules[1:])
    eventually("each rule twice in the audit log", lambda: (tmp_path / "audit").read_text().count("topic-") == 20_000)


def upsertion(name, mechanism=SHA_256, iterations=4096, **fields):
    salted = hashlib.pbkdf2_hmac("sha512" if mechanism == SHA_512 else "sha256", b"password", b"salt", 4096)
    return {"name": name, "mechanism": mechanism, "iterations": iterations, "salt": b"salt", "salted_password": salted} | fields


def alter_passwords(wire, *upsertions, deletions=()):
    deletions = [{"name": name, "mechanism": mechanism} for name, mechanism in deletions]
    results = wire.ask(request("AlterUserScramCredentials", 0, upsertions=list(upsertions), deletions=deletions)).results
    assert len({result.user for result in results}) == len(results)
    return {result.user: result.error_code for result in results}


def passwords(wire, *names):
    users = [{"name": name} for name in names] or None
    results = ok(wire.ask(request("DescribeUserScramCredentials", 0, users=users))).results
    return {it.user: it.error_code or [(info.mechanism, info.iterations) for info in it.credential_infos] for it in results}


def test_passwords_are_set_described_and_removed_and_reach_no_log(site, tmp_path):
    wire = site.admin
    assert alter_passwords(wire, upsertion("ann"), upsertion("bob", SHA_512, 8192)) == {"ann": 0, "bob": 0}
    assert alter_passwords(wire, upsertion("ann", SHA_512)) == {"ann": 0}
    assert passwords(wire) == {"ann": [(SHA_256, 4096), (SHA_512, 4096)], "bob": [(SHA_512, 8192)]}
    assert passwords(wire, "ann", "ann", "test", "eve") == {"ann": DUPLICATE, "test": NOT_FOUND, "eve": NOT_FOUND}
    assert alter_passwords(
        wire, upsertion("twice"), upsertion("twice", SHA_512), upsertion("few", iterations=4095), upsertion("other", 3),
        upsertion("many", iterations=16_385), upsertion("negative", iterations=-1), upsertion(""),
        upsertion("short", salted_password=b""), deletions=[("bob", SHA_256), ("eve", SHA_256), ("ann", SHA_256)],
    ) == {
        "twice": DUPLICATE, "other": Code.UNSUPPORTED_SASL_MECHANISM, "bob": NOT_FOUND, "eve": NOT_FOUND, "ann": 0,
        **dict.fromkeys(["few", "many", "negative", "", "short"], UNACCEPTABLE),
    }
    assert passwords(wire) == {"ann": [(SHA_512, 4096)], "bob": [(SHA_512, 8192)]}
    wait_for_audit(tmp_path, "AlterUserScramCredentials", "done", "remove SCRAM-SHA-256 of User:ann")
    logs, salted = (tmp_path / "audit").read_text() + "".join(site.node.log), upsertion("ann")["salted_password"]
    assert not [secret for secret in (salted.hex(), str(list(salted))[1:-1], OPERATOR_KEY) if secret in logs]


def entry(entity, **rates):
    """A rate of None is removed."""
    parts = [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()]
    return {"entity": parts, "ops": [{"key": key, "value": rate or 0.0, "remove": rate is None} for key, rate in rates.items()]}


def alter_quotas(wire, *entries, **fields):
    answered = wire.ask(request("AlterClientQuotas", 1, entries=list(entries), **fields)).entries
    assert [[part.to_dict() for part in it.entity] for it in answered] == [it["entity"] for it in entries]
    return [it.error_code for it in answered]


def quotas(wire, *components, strict=False):
    """The consumer's rate of each entity that a filter selects."""
    listed = [dict(zip(["entity_type", "match_type", "match"], [*component, None])) for component in components]
    answer = wire.ask(request("DescribeClientQuotas", 1, components=listed, strict=strict))
    return answer.error_code or sorted(it.value for found in answer.entries for it in found.values if it.key == CONSUMER)


def test_quotas_are_set_selected_and_removed(site, tmp_path):
    wire = site.admin
    entities = {"user": "ann"}, {"user": None}, {"user": "ann", "client-id": "app"}, {"client-id": None}
    assert alter_quotas(wire, *(entry(it, **{CONSUMER: rate}) for rate, it in enumerate(entities, 1))) == [0] * 4
    assert (quotas(wire), quotas(wire, strict=True)) == ([1, 2, 3, 4], [])
    assert (quotas(wire, ("user", EXACT, "ann")), quotas(wire, ("user", EXACT, "ann"), strict=True)) == ([1, 3], [1])
    assert (quotas(wire, ("user", DEFAULT)), quotas(wire, ("client-id", PRESENT))) == ([2], [3, 4])
    assert quotas(wire, ("ip", PRESENT)) == []
    assert quotas(wire, ("user", EXACT)) == quotas(wire, ("user", PRESENT), ("user", DEFAULT)) == INVALID

    bad = [entry({"user": f"u{rate}"}, **{CONSUMER: 5, PRODUCER: rate}) for rate in (0, -1, 1.5, 1e300, float("nan"))]
    bad += [entry(entity, **{CONSUMER: 5}) for entity in ({}, {"ip": "::1"}, {"user": "x" * 2000}, *[{"user": "twice"}] * 2)]
    bad += [entry({"user": "cpu"}, request_percentage=5)]
    for validate_only, left in (True, [1, 2, 3, 4]), (False, [2, 3, 4]):
        codes = alter_quotas(wire, *bad, entry({"user": "ann"}, **{CONSUMER: None}), validate_only=validate_only)
        assert (codes, quotas(wire)) == ([INVALID] * len(bad) + [0], left)
    wait_for_audit(tmp_path, "AlterClientQuotas", "done", 'consumer_byte_rate=3 user="ann" client-id="app"')


def test_a_quota_that_cannot_be_set_can_be_removed(site):
    others = dict.fromkeys(["request_percentage", "controller_mutation_rate"])
    entries = entry({"user": "bob"}, **others), entry({"user": "ann"}, **others, **{PRODUCER: None, CONSUMER: 7})
    assert alter_quotas(site.admin, *entries, entry({"user": "typo"}, percentage=None)) == [0, 0, INVALID]
    assert (alter_quotas(site.admin, entries[0]), quotas(site.admin)) == ([0], [7])


def test_a_producer_over_its_quota_is_answered_and_then_paused_and_its_connections_share_the_debt(site):
    ok(site.admin.create())
    site.set_rules(Rule(WRITE, TOPIC, "orders"))
    alter_quotas(site.admin, entry({"user": "test", "client-id": "test"}, **{PRODUCER: 10_000}))
    started_s = time.monotonic()
    answer = site.user.ask(produce_request({0: batch(bytes(20_000))}))
    assert produced(answer)[0].error_code == 0 and 1000 <= answer.throttle_time_ms < 1100
    site.user.fetch()
    assert time.monotonic() - started_s >= 0.99
    assert site.admin.ask(produce_request({0: batch(bytes(20_000))})).throttle_time_ms == 0

    # More than five minutes of debt, so the next request is not stored until the quota is lifted.
    alter_quotas(site.admin, entry({"user": "test", "client-id": "test"}, **{PRODUCER: 100}))
    assert site.user.ask(produce_request({0: batch(bytes(900_000))})).throttle_time_ms == 30_000
    other = site.node.connect(site.key)
    other.send(produce_request({0: batch(b"held")}))
    assert other.stays_silent(0.5) and site.admin.ends() == {0: 3}
    alter_quotas(site.admin, entry({"user": "test", "client-id": "test"}, **{PRODUCER: None}))
    assert ok(produced(other.receive())[0]).base_offset == 3


@pytest.mark.parametrize(("rate", "batches"), [(1000, 2), (100, 1)])
def test_a_fetch_has_ten_seconds_of_its_quota_or_one_batch_and_the_next_is_empty(site, rate, batches):
    ok(site.admin.create())
    site.set_rules(Rule(READ, TOPIC, "orders"))
    for _ in range(5):
        site.admin.append(batch(bytes(4000)))
    site.operator.set_quota("test", consumerByteRate=rate)
    wire = site.node.connect(site.key)
    first = wire.ask(fetch_request({0: 0}, session_epoch=0))
    assert (len(values(fetched(first)[0].records)), first.throttle_time_ms) == (batches, 0)
    second = ok(wire.ask(fetch_request({0: batches}, session_id=first.session_id, session_epoch=1)))
    assert (second.responses, second.session_id) == ([], first.session_id) and second.throttle_time_ms > 0
    third = ok(site.node.connect(site.key).ask(fetch_request({0: 0}, session_epoch=0)))
    assert (third.responses, third.session_id) == ([], 0) and third.throttle_time_ms > 0
    wire.send(fetch_request({0: 0}))
    assert wire.stays_silent()


def test_a_request_that_waits_for_its_quota_obeys_a_revocation(site):
    ok(site.admin.create())
    site.set_rules(Rule(WRITE, TOPIC, "orders"))
    site.operator.set_quota("test", producerByteRate=1)
    site.user.append(batch(bytes(1000)))
    other = site.node.connect(site.key)
    other.send(produce_request({0: batch(b"held")}))
    assert other.stays_silent(0.3)
    remove_rules(site.admin)
    assert produced(other.receive())[0].error_code == Code.TOPIC_AUTHORIZATION_FAILED


def test_librdkafka_writes_and_reads_everything_at_the_rates_of_its_quota(site):
    ok(site.admin.create())
    site.set_rules(Rule(WRITE, TOPIC, "orders"), Rule(READ, TOPIC, "orders"), Rule(READ, GROUP, "readers"))
    site.operator.set_quota("*", producerByteRate=100_000, consumerByteRate=100_000)
    sent, received = [bytes([number]) * 50_000 for number in range(6)], []
    config = {
        "bootstrap.servers": site.node.address, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN",
        "sasl.username": "label", "sasl.password": site.key,
    }
    producer = Producer(config | {"enable.idempotence": True, "batch.num.messages": 1})
    started_s = time.monotonic()
    for value in sent:
        producer.produce("orders", value)
    assert producer.flush(TIMEOUT_S) == 0
    written_s = time.monotonic()
    reading = {"group.id": "readers", "auto.offset.reset": "earliest", "max.partition.fetch.bytes": 1000}
    with contextlib.closing(Consumer(config | reading)) as consumer:
        consumer.subscribe(["orders"])
        eventually("all", lambda: received.extend(it.value() for it in consumer.consume(6, 0.1)) or len(received) >= 6)
    assert received == sent
    # One second's worth is saved up, and the last batch is paid for afterwards.
    assert min(written_s - started_s, time.monotonic() - written_s) >= 1.4


@pytest.mark.full
@pytest.mark.timeout(1200)
def test_100_000_rules_are_listed_and_removed_by_one_request(site):
    rules = [Rule(READ, TOPIC, f"topic-{number}", principal=f"User:{number % 10_000}") for number in range(100_000)]
    for first in range(0, len(rules), 10_000):
        add_rules(site.admin, *rules[first:first + 10_000])
    site.admin.socket.settimeout(10 * TIMEOUT_S)
    assert list_rules(site.admin) == remove_rules(site.admin) == sorted(rules)
