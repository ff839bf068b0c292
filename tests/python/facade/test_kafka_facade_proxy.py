"""A facade behind a tenant proxy: logins, identities, scopes, 403 and 429.

Most tests share one broker, proxy and facade. Each has tenants and keys of its own.
"""

import json
import ssl
import time

import pytest
from conftest import eventually
from credentials import certify, token
from kafka_batches import batch, values
from kafka_clients import Client
from kafka_facade import Facade
from kafka_groups import Group
from kafka_node import SASL, HttpNode, new_name
from kafka_proxy import (
    ADMIN,
    CONFIGURE,
    CONSUME,
    FETCH,
    KEYS,
    KV,
    ME,
    PRODUCE,
    PUSH,
    QUEUES,
    READ,
    TRANSACTION,
    UNKNOWN,
    Answer,
    Proxy,
    error,
    forbidden,
    scope_of,
    throttled,
)
from kafka_transactions import Brokers, Producer
from kafka_wire import (
    GROUP,
    LATEST,
    TOPIC,
    TOPIC_RESOURCE,
    Code,
    Wire,
    fetch_request,
    fetched,
    metadata_request,
    ok,
    produce_request,
    produced,
    request,
)

NO_TOPIC, NO_GROUP = Code.TOPIC_AUTHORIZATION_FAILED, Code.GROUP_AUTHORIZATION_FAILED
LOGIN = f"{QUEUES}?view=topic&id=00000000-0000-4000-8000-000000000000"
PAGE = b"<html>\r\n<head><title>nginx</title></head>\r\n</html>"
TWO_CREDENTIALS = "two credentials run one group id"


@pytest.fixture(scope="module")
def queen(tmp_path_factory):
    with HttpNode(tmp_path_factory.mktemp("queen"), QUEEN_TENANCY_HEADER="true") as broker:
        yield broker


@pytest.fixture(scope="module")
def proxy(queen):
    with Proxy(queen.url) as proxy:
        yield proxy


@pytest.fixture(scope="module")
def shared_facade(proxy):
    """It has a token of its own, which no client must ever get the use of."""
    own = proxy.issue()
    with Facade(proxy.url, QUEEN_KAFKA_SASL="plain", QUEEN_TOKEN=own.token, LOG_LEVEL="debug") as facade:
        yield facade
    assert not [line for line in facade.log if "panicked" in line or "key-" in line], "no token may reach the log"
    assert not [call for call in proxy.calls_of(own) if call.scope in (PRODUCE, ADMIN)]


@pytest.fixture
def facade(shared_facade, proxy):
    """Fails a test in which the facade uses a route that the proxy does not know, or a key outside `qk:`."""
    lines, calls = len(shared_facade.log), len(proxy.calls)
    yield shared_facade
    print("".join(shared_facade.log[lines:]))
    assert not [call for call in proxy.calls[calls:] if call.scope in (KV, UNKNOWN)]


@pytest.fixture
def owner(proxy, facade):
    """A key with all scopes, whose tenant has TOPIC with the record "first"."""
    return with_topic(facade, proxy.issue())


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    directory = tmp_path_factory.mktemp("certificates")
    certify(directory)
    return directory


@pytest.fixture
def start_tls_facade(proxy, start_facade, certificates):
    tls = {"QUEEN_KAFKA_TLS_CERT": certificates / "broker.pem", "QUEEN_KAFKA_TLS_KEY": certificates / "key.pem"}
    return lambda **settings: start_facade(proxy.url, ca=certificates / "ca.pem", **tls, **settings)


def with_topic(facade, key, value=b"first"):
    wire = facade.connect(key.token)
    ok(wire.create(width=1))
    wire.append(batch(value))
    return key


def alter_codes(wire):
    """The answers to AlterConfigs and IncrementalAlterConfigs."""
    config = {"name": "retention.ms", "value": "60000"}
    return [
        wire.ask(request(api, resources=[{"resource_type": TOPIC_RESOURCE, "resource_name": TOPIC, "configs": [one]}]))
        .responses[0]
        for api, one in [("AlterConfigs", config), ("IncrementalAlterConfigs", {**config, "config_operation": 0})]
    ]


def checks(proxy, key):
    return [call for call in proxy.calls_of(key) if call.path == LOGIN]


def test_the_proxy_fails_closed_and_counts_only_the_keys_of_the_facade_as_consuming():
    def keys(*operations):
        return scope_of("POST", KEYS, json.dumps({"operations": operations}).encode())

    assert keys({"key": "qk:a"}, {"keys": ["qk:b"]}, {"prefix": "qk:"}) == CONSUME
    assert {keys({"key": "qk:a"}, {"key": "b"}), keys({"prefix": "q"}), keys(), scope_of("POST", KEYS, b"{")} == {KV}
    others = ("GET", FETCH), ("POST", f"{FETCH}/"), ("GET", "/api/v1/consumer-groups"), ("GET", f"{KEYS}/ns/qk:a")
    assert {scope_of(method, path, b"") for method, path in others} == {UNKNOWN}


# Logins


def test_a_password_is_identified_once_for_many_connections_and_the_user_is_only_a_label(proxy, facade):
    key, user = proxy.issue(READ), new_name()
    wires = [facade.connect() for _ in range(8)]
    for wire in wires:
        ok(wire.ask(request("SaslHandshake", mechanism="PLAIN")))
    for number, wire in enumerate(wires):
        wire.send(request("SaslAuthenticate", auth_bytes=f"\0{user}\n{number}\0{key.token}".encode()))
    for wire in wires:
        ok(wire.receive())
    ok(facade.connect().log_in(key.token, username=key.token))
    calls = [(call.method, call.path) for call in proxy.calls_of(key)]
    assert calls[:2] == [("GET", LOGIN), ("GET", ME)] and set(calls[2:]) == {("GET", LOGIN)}
    facade.wait_for_log(f"{user} 7")


@pytest.mark.parametrize("password", ["key-unknown", "", " ", "key-a\r\nx-queen-tenant: b", "key-é"])
def test_a_wrong_password_gets_58_and_never_the_token_of_the_facade(proxy, facade, password):
    wire = facade.connect()
    refused = wire.log_in(password)
    assert refused.error_code == Code.SASL_AUTHENTICATION_FAILED and "password" in refused.error_message
    assert wire.gets_closed()
    assert any(call.token == password for call in proxy.calls) == (password == "key-unknown")


def test_a_key_without_read_gets_58_which_names_the_scope_and_works_once_it_has_it(proxy, facade):
    key = proxy.issue(CONSUME)
    refused = facade.connect().log_in(key.token)
    assert refused.error_code == Code.SASL_AUTHENTICATION_FAILED
    for words in "`read` scope", "not a bad password", "This key lacks the scope read":
        assert words in refused.error_message
    key.scopes.add(READ)
    ok(facade.connect().log_in(key.token))


@pytest.mark.parametrize("answer", [
    throttled(1), Answer(500, b""), Answer(503, PAGE), Answer(404, PAGE), Answer(200, PAGE),
    Answer(307, b"", {"Location": ME}),
], ids=lambda answer: answer.status)
def test_a_password_that_cannot_be_checked_closes_the_connection_without_a_code(proxy, facade, answer):
    key = proxy.issue()
    with key.answered(answer), pytest.raises(ConnectionError):
        facade.connect().log_in(key.token)
    assert [call.path for call in proxy.calls_of(key)] == [LOGIN]
    ok(facade.connect().log_in(key.token))


@pytest.mark.parametrize("answer", [throttled(1), Answer(500, b""), Answer(404, b""), Answer(200, PAGE)],
                         ids=lambda answer: answer.status)
def test_a_failure_to_ask_who_a_key_is_does_not_fail_its_login(proxy, facade, answer):
    key = proxy.issue()
    with key.answered(answer, ME):
        assert facade.connect(key.token).topic_names() == []


def test_a_revoked_key_loses_its_connection_and_cannot_log_in_again(proxy, facade, owner):
    wire = facade.connect(owner.token)
    del proxy.keys[owner.token]
    with pytest.raises(ConnectionError):
        eventually("the end of the connection", lambda: wire.produce(batch(b"late")).error_code == 0)
    assert facade.connect().log_in(owner.token).error_code == Code.SASL_AUTHENTICATION_FAILED


@pytest.mark.full
def test_a_key_is_checked_again_after_a_minute_and_outlives_a_check_that_fails(proxy, facade):
    revoked, unchecked = proxy.issue(), proxy.issue()
    ending, lasting = facade.connect(revoked.token), facade.connect(unchecked.token)
    del proxy.keys[revoked.token]
    with unchecked.answered(Answer(503, b"")):
        time.sleep(45)
        with pytest.raises(ConnectionError):
            eventually("the end of the connection", lambda: not ending.broker_ids())
        eventually("a second check", lambda: lasting.broker_ids() and len(checks(proxy, unchecked)) > 1)
        time.sleep(1.5)
        assert lasting.broker_ids()
    assert len(proxy.calls_of(unchecked, ME)) == 1


@pytest.mark.full
def test_a_call_that_gets_no_answer_ends_after_10_s_with_a_code_that_clients_retry(facade, owner):
    wire, started = facade.connect(owner.token), time.monotonic()
    with owner.answered(None, PUSH):
        refused = wire.produce(batch(b"lost"))
    assert refused.error_code == Code.NOT_ENOUGH_REPLICAS_AFTER_APPEND
    assert "within 10 s" in refused.error_message
    assert time.monotonic() - started >= 10


def test_metadata_has_the_topics_that_were_last_known_while_queen_is_away(facade, owner):
    wire = facade.connect(owner.token)
    known = ok(wire.describe())
    with owner.answered(Answer(502, PAGE)):
        topic, other = wire.ask(metadata_request([TOPIC, "other"])).topics
        assert (ok(topic).topic_id, len(topic.partitions)) == (known.topic_id, 1)
        assert other.error_code == Code.LEADER_NOT_AVAILABLE
    ok(facade.connect(owner.token).delete())
    assert wire.describe().error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    with owner.answered(Answer(502, PAGE)):
        assert wire.describe().error_code == Code.LEADER_NOT_AVAILABLE


# Identities


def test_two_keys_of_a_named_tenant_share_a_group(proxy, facade, owner):
    member = Group(facade.connect(owner.token)).enter()
    other = Group(facade.connect(proxy.issue(CONSUME, READ, tenant=owner.tenant).token))
    other.member_id, other.generation = member.member_id, member.generation
    ok(other.heartbeat())


@pytest.mark.parametrize("identity", ["refused", "passed"])
def test_keys_without_an_identity_run_a_group_each_and_the_log_warns(proxy, facade, identity):
    name, one = new_name(), proxy.issue(identity=identity)
    keys = one, proxy.issue(tenant=one.tenant, identity=identity)
    members = [Group(facade.connect(key.token), name).enter() for key in keys]
    for member in members:
        ok(member.heartbeat())
    eventually("the warning", lambda: any(TWO_CREDENTIALS in line and name in line for line in facade.log))


def test_all_passwords_are_one_tenant_at_a_broker_that_checks_none(queen, start_facade):
    facade = start_facade(queen.url, QUEEN_KAFKA_SASL="plain")
    member, other = Group(facade.connect("one")).enter(), Group(facade.connect("other"))
    other.member_id, other.generation = member.member_id, member.generation
    ok(other.heartbeat())


@pytest.mark.parametrize("identity", ["named", "refused", "passed"])
def test_two_tenants_on_one_listener_see_nothing_of_each_other(proxy, facade, identity):
    keys = [with_topic(facade, proxy.issue(identity=identity), value) for value in (b"one", b"other")]
    one, other = (facade.connect(key.token) for key in keys)
    assert (one.values(), other.values()) == ([b"one"], [b"other"])

    private_id = ok(one.create("private")).topic_id
    assert (one.topic_names(), other.topic_names()) == ([TOPIC, "private"], [TOPIC])
    assert other.codes_for("private") == {Code.UNKNOWN_TOPIC_OR_PARTITION}
    assert other.codes_for(private_id) == other.codes_for(one.describe().topic_id) == {Code.UNKNOWN_TOPIC_ID}

    member, stranger = Group(one).enter(), Group(other)
    ok(member.commit({0: 1}))
    assert (one.group_names(), other.group_names(), stranger.offsets([0])) == ([GROUP], [], {0: -1})
    assert stranger.describe().error_code == Code.GROUP_ID_NOT_FOUND
    ok(stranger.enter().commit({0: 0}))
    ok(member.heartbeat())
    assert (member.offsets(), stranger.offsets()) == ({0: 1}, {0: 0})

    producer = one.new_producer()
    for wire, value in (one, b"same"), (other, b"sequence"):
        assert wire.append(batch(value, producer=producer, sequence=0)) == 1

    first, second = (Producer(Brokers([facade], TOPIC, key.token), name="payments") for key in keys)
    first.start().send(b"committed")
    assert second.describe().error_code == Code.TRANSACTIONAL_ID_NOT_FOUND
    assert not ok(other.ask(request("ListTransactions"))).transaction_states
    second.id, second.epoch = first.id, first.epoch
    assert second.end(commits=False).error_code
    second.id, second.epoch = -1, -1
    second.start()
    first.finish()
    assert (one.values(), other.values()) == ([b"one", b"same", b"committed"], [b"other", b"sequence"])


# Scopes


def test_a_producer_needs_produce_and_read(proxy, facade, owner):
    key = proxy.issue(PRODUCE, READ, tenant=owner.tenant)
    wire = facade.connect(key.token)
    assert (wire.topic_names(), wire.width()) == ([TOPIC], 1)
    assert wire.append(batch(b"second", producer=wire.new_producer(), sequence=0)) == 1
    assert {call.tenant for call in proxy.calls_of(key, PUSH)} == {owner.tenant}


def test_a_consumer_needs_consume_and_read_and_neither_a_feature_nor_a_grant_for_keys(proxy, facade, owner):
    wire = facade.connect(proxy.issue(CONSUME, READ, tenant=owner.tenant).token)
    member = Group(wire).enter()
    assert (member.offsets([0]), ok(wire.offset(LATEST)).offset, wire.values()) == ({0: -1}, 1, [b"first"])
    ok(member.commit({0: 1}))
    assert (member.offsets(), wire.group_names()) == ({0: 1}, [GROUP])
    ok(member.leave())


def test_a_transactional_producer_needs_consume_too_and_commits_as_producing(proxy, facade, owner):
    key = proxy.issue(PRODUCE, READ, tenant=owner.tenant)
    refused = Producer(Brokers([facade], TOPIC, key.token)).init()
    assert refused.error_code == Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    key = proxy.issue(PRODUCE, CONSUME, READ, tenant=owner.tenant)
    brokers = Brokers([facade], TOPIC, key.token)
    producer, group = Producer(brokers).start(), brokers.new_group()
    producer.send(b"second")
    producer.send_offset(group, 1)
    producer.finish()
    assert (brokers.values(), group.offsets()) == ([b"first", b"second"], {0: 1})
    [commit] = proxy.calls_of(key, TRANSACTION)
    assert commit.scope == PRODUCE and b"qk:group:" in commit.body


def test_an_administrator_needs_admin_and_read(proxy, facade):
    wire = facade.connect(proxy.issue(ADMIN, READ).token)
    ok(wire.create(width=2))
    ok(wire.grow(3))
    assert [answer.error_code for answer in alter_codes(wire)] == [0, 0]
    assert (wire.width(), wire.configs()["retention.ms"]) == (3, "60000")
    ok(wire.delete())
    assert wire.topic_names() == []


def test_a_real_client_works_with_exactly_its_scopes(proxy, start_tls_facade):
    facade, tenant = start_tls_facade(QUEEN_KAFKA_SASL="plain"), proxy.issue().tenant

    def client(*scopes):
        return Client("confluent-kafka", facade, password=proxy.issue(READ, *scopes, tenant=tenant).token)

    ok(facade.connect(proxy.issue(ADMIN, READ, tenant=tenant).token).create(width=2))
    client(PRODUCE).produce([("a", "1"), ("b", "2")])
    assert client(CONSUME).consume(2) == ["1", "2"]


def test_a_long_poll_waits_for_30_s_at_most_and_says_so_in_its_body(proxy, facade, owner):
    facade.connect(owner.token).send(fetch_request({0: 1}, max_wait_ms=600_000))

    def waits():
        return [wait for call in proxy.calls_of(owner, FETCH) if (wait := json.loads(call.body).get("maxWaitMs"))]

    assert max(eventually("a long poll", waits)) <= 30_000
    assert not [call for call in proxy.calls_of(owner, FETCH) if "wait" in call.path.lower()]


# 403


def test_a_key_without_consume_neither_reads_nor_disturbs_a_key_that_has_it(proxy, facade, owner):
    reader, writer = facade.connect(owner.token), facade.connect(owner.token)
    member = Group(facade.connect(owner.token)).enter()
    assert reader.values() == [b"first"]
    reader.send(fetch_request({0: 1}, max_wait_ms=30_000))
    key = proxy.issue(PRODUCE, READ, tenant=owner.tenant)
    # The kernel chooses the executor of a connection.
    for wire in [facade.connect(key.token) for _ in range(4)]:
        ok(wire.describe())
        answers = wire.fetch(0), wire.fetch(1), wire.fetch(1, max_wait_ms=30_000), wire.offset(LATEST)
        assert {answer.error_code for answer in answers} == {NO_TOPIC}
    intruder = Group(wire)
    intruder.member_id, intruder.generation = member.member_id, member.generation
    calls = intruder.sync, intruder.heartbeat, intruder.leave, intruder.delete_offset, intruder.delete, intruder.join
    answers = intruder.commit({0: 0}), intruder.fetch_offsets(), *(call() for call in calls)
    assert {answer.error_code for answer in answers} == {NO_GROUP}
    writer.append(batch(b"second"))
    assert values(ok(fetched(reader.receive())[0]).records) == [b"second"]
    ok(member.heartbeat())
    ok(member.commit({0: 2}))
    facade.wait_for_log(f"{FETCH} to a client's token: This key lacks the scope consume")


def test_a_key_without_produce_or_admin_gets_29_with_the_sentence_of_the_proxy(proxy, facade, owner):
    wire = facade.connect(proxy.issue(CONSUME, READ, tenant=owner.tenant).token)
    refused = wire.produce(batch(b"second"), version=8)
    assert (refused.error_code, refused.error_message) == (NO_TOPIC, "This key lacks the scope produce")
    for refused in wire.create("new"), wire.delete(), wire.grow(2), *alter_codes(wire):
        assert (refused.error_code, refused.error_message) == (NO_TOPIC, "This key lacks the scope admin")
    assert wire.describe("new", create=True).error_code == NO_TOPIC
    assert (wire.topic_names(), wire.values()) == ([TOPIC], [b"first"])


def test_metadata_gets_29_and_lists_nothing(facade, owner):
    wire = facade.connect(owner.token)
    with owner.answered(forbidden("The tenant is frozen"), QUEUES):
        assert (wire.describe().error_code, wire.topic_names()) == (NO_TOPIC, [])
    facade.wait_for_log("The tenant is frozen")


def test_offsets_and_groups_get_30_and_the_sentence_is_in_the_log(facade, owner):
    member, sentence = Group(facade.connect(owner.token)).enter(), f"No grant for {new_name()}"
    with owner.answered(forbidden(sentence)):
        listed = member.wire.ask(request("ListGroups"))
        answers = member.commit({0: 1}), member.fetch_offsets(), Group(member.wire, "other").describe(), listed
    assert {answer.error_code for answer in answers} == {NO_GROUP}
    facade.wait_for_log(sentence)


def test_a_sentence_is_short_and_has_neither_control_bytes_nor_markup_nor_the_token(facade, owner):
    wire = facade.connect(owner.token)
    for answer, expected in [
        (error(403, "Over\0 the\r\nquota\x1b" + " again" * 9000, "storage_quota_exceeded"), "Over the quota again"),
        (Answer(403, PAGE), "Forbidden"),
        (forbidden(f"{owner.token} is frozen"), "[token] is frozen"),
    ]:
        with owner.answered(answer, PUSH):
            refused = wire.produce(batch(b"second"))
        assert refused.error_code == NO_TOPIC and refused.error_message.startswith(expected)
        assert len(refused.error_message) < 256 and refused.error_message.isprintable()


# 429


def test_a_throttled_batch_is_held_and_stored_once(proxy, facade, owner):
    wire = facade.connect(owner.token)
    with owner.answered(throttled(0.1), PUSH, times=2):
        answer = wire.ask(produce_request({0: batch(b"second")}))
    assert (ok(produced(answer)[0]).base_offset, answer.throttle_time_ms) == (1, 100)
    assert [call.status for call in proxy.calls_of(owner, PUSH)] == [201, 429, 429, 201]
    assert wire.values() == [b"first", b"second"]


def test_a_batch_that_cannot_wait_so_long_is_not_stored_and_the_pause_is_30_s_at_most(facade, owner):
    wire, message = facade.connect(owner.token), produce_request({0: batch(b"second")})
    message.timeout_ms = 100
    with owner.answered(throttled(3600), PUSH):
        answer = wire.ask(message)
    assert produced(answer)[0].error_code in (Code.REQUEST_TIMED_OUT, Code.NOT_ENOUGH_REPLICAS)
    assert (answer.throttle_time_ms, facade.connect(owner.token).values()) == (30_000, [b"first"])


@pytest.mark.parametrize("path", ["/", FETCH])
@pytest.mark.parametrize("has_fetched", [False, True])
def test_a_throttled_fetch_has_a_pause_and_no_error(facade, owner, path, has_fetched):
    wire = facade.connect(owner.token)
    if has_fetched:
        assert wire.values() == [b"first"]
    with owner.answered(throttled(7), path):
        answer = ok(wire.ask(fetch_request({0: 0}, max_wait_ms=10)))
    assert answer.throttle_time_ms == 7000
    assert not [partition for partition in fetched(answer).values() if partition.error_code or partition.records]


def test_throttled_metadata_has_a_pause_and_what_was_last_known(facade, owner):
    wire = facade.connect(owner.token)
    assert (wire.topic_names(), wire.width()) == ([TOPIC], 1)
    with owner.answered(throttled(3600)):
        for topics in None, [TOPIC]:
            answer = wire.ask(metadata_request(topics))
            assert (answer.throttle_time_ms, [ok(topic).name for topic in answer.topics]) == (30_000, [TOPIC])
    assert wire.ask(metadata_request(None)).throttle_time_ms == 0


def test_a_throttled_list_that_was_never_read_does_not_say_that_there_are_no_topics(proxy, facade):
    key = proxy.issue()
    wire = facade.connect(key.token)
    with key.answered(throttled(7)):
        answer = wire.ask(metadata_request(None))
    assert (answer.throttle_time_ms, answer.brokers, answer.topics) == (7000, [], [])
    assert wire.ask(metadata_request(None)).brokers


def test_administration_waits_for_a_short_throttle_and_is_told_of_a_long_one(facade, owner):
    wire = facade.connect(owner.token)
    for path, ask in [
        (CONFIGURE, lambda: wire.create("new", 1)),
        (CONFIGURE, lambda: wire.grow(2)),
        (FETCH, lambda: wire.offset(0)),
    ]:
        with owner.answered(throttled(0.1), path, times=2):
            ok(ask())
    with owner.answered(throttled(7), CONFIGURE):
        assert wire.create("other", 1).error_code == Code.THROTTLING_QUOTA_EXCEEDED


def test_a_throttled_commit_is_retriable_and_has_no_pause(facade, owner):
    member = Group(facade.connect(owner.token)).enter()
    with owner.answered(throttled(7)):
        member.send_commit({0: 1})
        commit = member.wire.receive()
        offsets = member.wire.ask(request("OffsetFetch", groups=[{"group_id": GROUP, "topics": None}]))
    codes = {commit.topics[0].partitions[0].error_code, offsets.groups[0].error_code}
    assert (codes, commit.throttle_time_ms, offsets.throttle_time_ms) == ({Code.COORDINATOR_NOT_AVAILABLE}, 0, 0)


def test_commits_get_through_while_fetches_are_throttled(facade, owner):
    with owner.answered(throttled(7), FETCH):
        ok(Group(facade.connect(owner.token)).commit({0: 1}))


# Hosts and TLS


def dial(facade, name, key=None):
    """A connection to the facade's port, whose TLS has this server name."""
    context = ssl.create_default_context(cafile=facade.ca)
    context.check_hostname = False
    wire = Wire(facade.port)
    wire.socket = context.wrap_socket(wire.socket, server_hostname=name)
    if key:
        ok(wire.log_in(key.token))
    return wire


@pytest.mark.parametrize("forwards", [True, False])
def test_the_dialled_name_is_the_host_only_if_it_is_forwarded(proxy, start_tls_facade, forwards):
    facade = start_tls_facade(QUEEN_KAFKA_SASL="plain", QUEEN_KAFKA_FORWARD_SNI_HOST=str(forwards).lower())
    own = proxy.url.removeprefix("http://")
    for name in "shop.kafka.example", None:
        key = proxy.issue()
        wire = dial(facade, name, key)
        assert wire.topic_names() == [], "the tenant is that of the password, whatever the name"
        ok(wire.create())
        wire.append(batch(b"a", producer=wire.new_producer(), sequence=0))
        ok(Group(wire).enter().commit({0: len(wire.values())}))
        assert {(call.host, call.tenant) for call in proxy.calls_of(key)} == {(forwards and name or own, key.tenant)}
        assert {ME, QUEUES, CONFIGURE, PUSH, FETCH, KEYS} <= {call.path.split("?")[0] for call in proxy.calls_of(key)}


def test_without_sasl_every_client_has_the_token_of_the_facade_and_names_keep_groups_apart(proxy, start_tls_facade):
    key = proxy.issue()
    facade = start_tls_facade(QUEEN_TOKEN=key.token, QUEEN_KAFKA_FORWARD_SNI_HOST="true")
    members = [Group(dial(facade, name)).enter() for name in ("one.example", "other.example")]
    for member in members:
        ok(member.heartbeat())
    assert {"one.example", "other.example"} <= {call.host for call in proxy.calls_of(key)}
    assert {call.token for call in proxy.calls if call.host in ("one.example", "other.example")} == {key.token}


def test_https_with_a_prefix_works_only_with_a_trusted_certificate(queen, start_facade, certificates, tmp_path):
    certify(tmp_path)
    with Proxy(queen.url, certificates, prefix="/cell/a") as proxy:
        settings = {"QUEEN_TOKEN": proxy.issue().token, "SSL_CERT_FILE": tmp_path / "ca.pem"}
        facade = start_facade(f"{proxy.url}/", **settings)
        assert facade.connect().describe().error_code == Code.LEADER_NOT_AVAILABLE
        assert "certificate" in facade.wait_for_log("TLS failed") and not proxy.calls
        (tmp_path / "marked.pem").write_text((certificates / "ca.pem").read_text(), encoding="utf-8-sig")
        facade.restart(SSL_CERT_FILE=tmp_path / "marked.pem")
        wire, large = facade.connect(), bytes(range(256)) * 2000
        ok(wire.create())
        wire.append(batch(large))
        assert wire.values() == [large]


def test_a_broker_with_tokens_needs_no_proxy(start_node):
    node, tenant = start_node(mode="facade", **SASL), "6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab"

    def connect(role, **claims):
        return node.connect(token(role=role, **claims))

    owner = connect("admin", sub="ann", tenant_id=tenant)
    ok(owner.create())
    owner.append(batch(b"first"))
    member, other = Group(owner).enter(), Group(connect("read-write", sub="bob", tenant_id=tenant))
    other.member_id, other.generation = member.member_id, member.generation
    ok(other.heartbeat())
    viewer = connect("read-only", tenant_id=tenant)
    assert (viewer.topic_names(), connect("admin").topic_names()) == ([TOPIC], [])
    assert {viewer.fetch().error_code, viewer.produce(batch(b"a")).error_code} == {NO_TOPIC}
    assert "not a bad password" in node.connect().log_in(token(role="write-only")).error_message
    assert "expired" in node.connect().log_in(token(role="admin", exp=1)).error_message
