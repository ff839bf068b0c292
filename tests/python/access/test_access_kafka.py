"""Rights in Kafka's requests, on a broker with users."""

import uuid

import kafka_consumer_protocol as consumer
import kafka_shares as shares
import pytest
from conftest import eventually
from kafka_batches import batch, values
from kafka_groups import Group
from kafka_rights import (
    ALL,
    ALLOW,
    ALTER,
    API_NAMES,
    CLUSTER,
    CREATE,
    DELETE,
    DENY,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    FREE,
    GROUP,
    NOT_REQUESTED,
    PREFIXED,
    PROBES,
    READ,
    REFUSALS,
    SETTINGS,
    TOPIC,
    TRANSACTION,
    UNCHECKED,
    WRITE,
    AclSessions,
    Names,
    Rule,
    add_rules,
    bits,
    heartbeat,
    plain,
    refusals,
    remove_rules,
)
from kafka_wire import Code, fetch_request, fetched, metadata_request, ok, produce_request, request, retried

FORBIDDEN = Code.TOPIC_AUTHORIZATION_FAILED
SECRET = Names("secret-topic", "secret-group", "secret-transaction")


@pytest.fixture
def site(start_node):
    site = AclSessions(start_node(**SETTINGS, QUEEN_KAFKA_GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS="100"))
    for name in "orders", SECRET.topic:
        ok(site.admin.create(name))
    return site


def fill(wire):
    """Gives the secret names a record, offsets and an open transaction, and `orders` the same offsets and transaction."""
    wire.append(batch(b"secret-payload"), topic=SECRET.topic)
    init = request("InitProducerId", transactional_id=SECRET.transaction, transaction_timeout_ms=600_000)
    producer = ok(retried(lambda: wire.ask(init)))
    for topic in "orders", SECRET.topic:
        ok(Group(wire, SECRET.group).commit({0: 1}, topic=topic))
        assert add_partitions(wire, producer, topic) == [0]
    return producer


def add_partitions(wire, producer, *topics):
    answer = wire.ask(request(
        "AddPartitionsToTxn", v3_and_below_transactional_id=SECRET.transaction,
        v3_and_below_producer_id=producer.producer_id, v3_and_below_producer_epoch=producer.producer_epoch,
        v3_and_below_topics=[{"name": topic, "partitions": [0]} for topic in topics],
    ))
    return [topic.results_by_partition[0].partition_error_code for topic in answer.results_by_topic_v3_and_below]


def test_every_listed_request_has_a_probe(site):
    listed = {API_NAMES[api.api_key] for api in ok(site.user.ask(request("ApiVersions"))).api_keys}
    assert listed == FREE | {probe.api for probe in PROBES}


def test_each_request_needs_exactly_its_operations(site):
    everything = [Rule(ALL, kind, "*") for kind in (TOPIC, GROUP, TRANSACTION)] + [Rule(ALL, CLUSTER)]
    fill(site.admin)
    for probe in PROBES:
        needed = [Rule(operation, kind, SECRET.of(kind)) for kind, operation in probe.needs.items()]
        for rule in needed:
            # These have a second way, by another type of resource.
            has_second_way = probe.name in ("CreateTopics", "InitProducerId", "DeleteTopics", "OffsetForLeaderEpoch")
            others = needed if has_second_way else everything
            site.set_rules(*others, rule._replace(permission_type=DENY))
            assert refusals(probe.ask(site.user, SECRET)) == {REFUSALS[rule.resource_type]}, (probe.name, rule)
        site.set_rules(*needed)
        assert not refusals(probe.ask(site.user, SECRET)), probe.name


def test_a_user_without_rights_learns_no_name_and_no_payload(site):
    fill(site.admin)
    site.operator.add_user("secret-user", password="a password that is long enough")
    site.operator.set_quota("secret-user", producerByteRate=1)
    add_rules(site.admin, Rule(READ, TOPIC, SECRET.topic, principal="User:secret-user"))
    absent = Names(*(name.replace("secret", "absent") for name in SECRET))
    for probe in PROBES:
        answer, of_absent = probe.ask(site.user, SECRET), probe.ask(site.user, absent)
        assert bool(refusals(answer)) == bool(probe.needs), probe.name
        # It does not even learn whether they exist.
        assert "secret" not in repr(of_absent), probe.name
        assert repr(answer) == repr(of_absent).replace("absent", "secret"), probe.name
    assert site.admin.values(topic=SECRET.topic) == [b"secret-payload"]


def test_a_request_that_names_nothing_or_is_refused_before_its_check_is_answered(site):
    for message in UNCHECKED:
        site.user.ask(message())
    assert shares.call(site.user, "DescribeShareGroupOffsets", groups=[]).groups == []
    assert shares.call(site.user, "ShareGroupDescribe", group_ids=[]).groups == []
    assert shares.call(site.user, "ShareAcknowledge", group_id=None, member_id="a", epoch=1, topics=[]).error_code == 42
    assert consumer.ask(site.user, consumer.encode_describe(), consumer.DESCRIBE_ANSWER).groups == []


def test_a_refusal_names_what_is_missing_and_is_logged(site):
    refused = site.user.produce(batch(b"a"), topic="orders")
    assert refused.error_message == 'User:test needs Write on Topic "orders", but no rule or role allows it'
    eventually("a warning", lambda: refused.error_message in "".join(site.node.log))


def test_a_refusal_by_id_hides_the_name_and_an_unknown_id_is_unknown_to_all(site):
    topic_id = ok(site.admin.describe(SECRET.topic)).topic_id
    by_id = {"topic": topic_id, "version": 13}
    wire = site.user
    answers = [wire.describe(topic_id), wire.fetch(**by_id), wire.produce(batch(b"a"), **by_id), wire.delete(topic_id)]
    assert [answer.error_code for answer in answers] == [FORBIDDEN] * 4
    assert "secret" not in repr(plain(answers))
    assert wire.codes_for(uuid.uuid4()) == {Code.UNKNOWN_TOPIC_ID}


def test_a_role_allows_what_it_did_unless_a_rule_denies_it(site):
    writer = site.node.connect(site.operator.add_user("writer", roles=["write-only"]).key)
    site.operator.deny("writer", "write", SECRET.topic)
    writer.new_producer()
    ok(writer.describe("fresh", create=True))
    writer.append(batch(b"a"), topic="orders")
    assert writer.produce(batch(b"a"), topic=SECRET.topic).error_code == FORBIDDEN
    assert writer.fetch(topic="orders").error_code == FORBIDDEN
    assert writer.topic_names() == []


def test_lists_omit_what_lacks_describe(site):
    fill(site.admin)
    ok(Group(site.admin, "readers").commit({0: 1}))
    site.set_rules(Rule(READ, TOPIC, "orders"), Rule(READ, GROUP, "readers"))
    assert (site.user.topic_names(), site.user.group_names()) == (["orders"], ["readers"])
    page = site.user.ask(request("DescribeTopicPartitions", topics=[], response_partition_limit=1, cursor=None))
    assert ([topic.name for topic in page.topics], page.next_cursor) == (["orders"], None)

    add_rules(site.admin, Rule(DESCRIBE, CLUSTER), *(Rule(DESCRIBE, kind, SECRET.of(kind)) for kind in (GROUP, TRANSACTION)))
    answers = {probe.name: probe.ask(site.user, SECRET) for probe in PROBES if not probe.name.startswith("Delete")}
    for name in "OffsetFetch of all", "DescribeTransactions", "DescribeLogDirs":
        assert "'orders'" in repr(answers[name]) and SECRET.topic not in repr(answers[name]), name
    assert SECRET.transaction in repr(answers["ListTransactions"])
    remove_rules(site.admin, resource_type_filter=GROUP)
    assert site.user.group_names() == ["readers", SECRET.group]


def test_a_request_is_refused_item_by_item(site):
    producer = fill(site.admin)
    site.set_rules(Rule(WRITE, TOPIC, "orders"), Rule(WRITE, TRANSACTION, SECRET.transaction))
    data = [{"name": name, "partition_data": [{"index": 0, "records": batch(b"a")}]} for name in (SECRET.topic, "orders")]
    answer = site.user.ask(request("Produce", 12, acks=-1, timeout_ms=60_000, topic_data=data))
    assert [topic.partition_responses[0].error_code for topic in answer.responses] == [FORBIDDEN, 0]
    assert add_partitions(site.user, producer, "orders", SECRET.topic) == [Code.OPERATION_NOT_ATTEMPTED, FORBIDDEN]


def test_a_refused_produce_without_acks_closes_the_connection(site):
    site.user.send(produce_request({0: batch(b"a")}, acks=0))
    assert site.user.gets_closed()
    assert site.admin.values() == []


def test_a_producer_id_needs_write_on_some_topic_that_no_deny_covers(site):
    def code(*rules):
        site.set_rules(*rules)
        return site.user.ask(request("InitProducerId", transactional_id=None)).error_code

    allow, deny = Rule(WRITE, TOPIC, "not-there"), Rule(WRITE, TOPIC, "not", DENY, PREFIXED)
    assert [code(allow), code(allow, deny), code(Rule(WRITE, TOPIC, "$kv/a/b"))] == [0, 31, 31]


def test_creating_a_topic_needs_create_on_it_or_on_the_cluster(site):
    def create(name, *rules):
        site.set_rules(*rules)
        return site.user.describe(name, create=True).error_code

    describe = Rule(DESCRIBE, TOPIC, "*")
    assert create("a", describe) == create("a", Rule(CREATE, CLUSTER)) == FORBIDDEN
    assert create("b", describe, Rule(CREATE, TOPIC, "b")) == 0
    assert create("c", describe, Rule(CREATE, CLUSTER), Rule(CREATE, TOPIC, "c", DENY)) == 0
    assert site.admin.topic_names() == ["b", "c", "orders", SECRET.topic]

    site.set_rules(Rule(CREATE, TOPIC, "*"), Rule(DESCRIBE_CONFIGS, TOPIC, "shown"))
    hidden, shown = ok(site.user.create("hidden")), ok(site.user.create("shown"))
    assert (hidden.topic_config_error_code, hidden.num_partitions, hidden.configs) == (FORBIDDEN, -1, [])
    assert (shown.topic_config_error_code, shown.num_partitions) == (0, 1) and shown.configs


def test_authorized_operations_have_a_bit_for_each_that_is_allowed(site):
    def of_cluster():
        return ok(site.user.ask(request("DescribeCluster", include_cluster_authorized_operations=True)))

    ok(Group(site.admin).commit({0: 0}))
    site.set_rules(Rule(WRITE, TOPIC, "orders"), Rule(DELETE, GROUP, "*"), Rule(CREATE, CLUSTER))
    assert site.user.describe().authorized_operations in (None, NOT_REQUESTED)
    asked = site.user.ask(metadata_request(None, include_topic_authorized_operations=True))
    assert asked.topics[0].authorized_operations == {WRITE, DESCRIBE}
    page = site.user.ask(request("DescribeTopicPartitions", topics=[], cursor=None))
    assert page.topics[0].topic_authorized_operations == bits(WRITE, DESCRIBE)
    groups = site.user.ask(request("DescribeGroups", groups=["orders-consumer"], include_authorized_operations=True))
    assert groups.groups[0].authorized_operations == {DELETE, DESCRIBE}
    assert of_cluster().brokers and of_cluster().authorized_operations == set()
    add_rules(site.admin, Rule(ALTER, CLUSTER))
    assert of_cluster().authorized_operations == {CREATE, ALTER, DESCRIBE}


@pytest.mark.parametrize("gets_record", [True, False])
def test_a_fetch_that_is_waiting_obeys_a_revocation(site, gets_record):
    site.set_rules(Rule(READ, TOPIC, "orders"))
    site.user.start_waiting({0: 0})
    remove_rules(site.admin)
    if gets_record:
        site.admin.append(batch(b"too late"))
    [partition] = fetched(site.user.receive_soon()).values()
    assert (partition.error_code, partition.high_watermark) == (FORBIDDEN, -1) and not partition.records


@pytest.mark.parametrize("has_session", [True, False])
def test_an_idle_consumer_obeys_a_revocation_and_reads_on_when_it_is_allowed_again(site, has_session):
    session = {"session_id": 0, "session_epoch": 0 if has_session else -1}

    def fetch():
        answer = ok(site.user.ask(fetch_request({} if session["session_id"] else {0: 0}, max_wait_ms=10, **session)))
        if has_session:
            session.update(session_id=answer.session_id, session_epoch=session["session_epoch"] + 1)
        return fetched(answer)

    site.set_rules(Rule(READ, TOPIC, "orders"))
    ok(fetch()[0])
    fetch()
    remove_rules(site.admin)
    assert fetch()[0].error_code == FORBIDDEN
    site.admin.append(batch(b"a"))
    assert fetch()[0].error_code == FORBIDDEN
    site.set_rules(Rule(READ, TOPIC, "orders"))
    assert values(eventually("the record", lambda: ok(fetch()[0]).records)) == [b"a"]


def test_a_pattern_skips_forbidden_topics_and_follows_the_rules(site):
    names, state = Names("", "readers", ""), {"epoch": 0, "topics": set()}
    ids = {site.admin.describe(name).topic_id: name for name in ("orders", SECRET.topic)}

    def assigned():
        owned = [{"topic_id": topic_id, "partitions": [0]} for topic_id in state["topics"]]
        answer = ok(consumer.ask(site.user, *heartbeat(
            names, member_epoch=state["epoch"], subscribed_topic_names=None, subscribed_topic_regex=".*",
            rebalance_timeout_ms=60_000, topic_partitions=owned,
        )))
        state.update(epoch=answer.member_epoch, topics={topic.topic_id for topic in answer.assignment.topic_partitions})
        return {ids[topic_id] for topic_id in state["topics"]}

    site.set_rules(Rule(READ, GROUP, "readers"), Rule(READ, TOPIC, "orders"))
    assert eventually("an assignment", assigned) == {"orders"}
    ok(consumer.describe(site.user, "readers"))
    add_rules(site.admin, Rule(READ, TOPIC, SECRET.topic, ALLOW))
    eventually("both topics", lambda: len(assigned()) == 2)
    remove_rules(site.admin, resource_name_filter=SECRET.topic)
    described = consumer.describe(site.user, "readers")
    assert described.error_code == FORBIDDEN and "secret" not in repr(described)
    eventually("one topic", lambda: assigned() == {"orders"})
