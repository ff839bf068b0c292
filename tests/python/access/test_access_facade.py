"""Users and rules at a facade, which asks its broker what each client may do."""

import contextlib
import hashlib
import time
from pathlib import Path

import pytest
from conftest import eventually
from credentials import SECRET, certify, token
from kafka_batches import batch
from kafka_clients import Client, ClientFailed, with_clients
from kafka_groups import Group
from kafka_transactions import Brokers, Producer
from kafka_wire import GROUP, LATEST, TOPIC, Code, fetched, ok, request, retried
from users import OPERATOR_KEY, USERS, Caller, Operator

from perf.lib.harness.http_server import HttpServer, Response, forward

CHECK, KEYS, TRANSACTION = "/auth/check", "/api/v1/kv", "/api/v1/transaction"
NO_TOPIC, NO_GROUP = Code.TOPIC_AUTHORIZATION_FAILED, Code.GROUP_AUTHORIZATION_FAILED
SASL = {"QUEEN_KAFKA_SASL": "plain"}


class Accounts:
    """A broker with users."""

    def __init__(self, broker):
        self.broker, self.url, self.operator = broker, broker.url, Operator(broker.url)

    def user(self, name, *rights, **members):
        """Returns the key of a new user. A right has the arguments of `Operator.allow`."""
        key = self.operator.add_user(name, **members).key
        for right in rights:
            self.operator.allow(name, *right)
        return key

    def writer(self, name="a", *more):
        return self.user(name, ("write", TOPIC), *more)

    def reader(self, name="b", *more):
        return self.user(name, ("read", TOPIC), ("read", GROUP, "group"), *more)


class TokenProxy(HttpServer):
    """A proxy that passes tokens on. It answers the paths in `statuses` itself, and lists the paths of all calls."""

    def __init__(self, url):
        super().__init__(self._respond)
        self._broker_url, self.statuses, self.paths = url, {}, []

    def _respond(self, call):
        self.paths.append(call.path)
        if status := self.statuses.get(call.path):
            return Response(status, {}, b"{}")
        bearer = {"Authorization": call.headers["Authorization"]}
        return forward(self._broker_url, call.command, call.path, call.body, bearer)._replace(headers={})


@pytest.fixture
def site(start_node):
    return Accounts(start_node(mode="http", **USERS))


@pytest.fixture
def relay(site):
    with TokenProxy(site.url) as relay:
        yield relay


def with_topic(facade):
    """The facade, once it has TOPIC with the record "first"."""
    wire = facade.connect(OPERATOR_KEY)
    ok(wire.create())
    wire.append(batch(b"first"))
    return facade


@pytest.fixture
def facade(site, start_facade):
    return with_topic(start_facade(site.url, **SASL))


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    directory = tmp_path_factory.mktemp("certificates")
    certify(directory)
    return directory


@pytest.fixture
def tls_facade(site, start_facade, certificates):
    tls = {"QUEEN_KAFKA_TLS_CERT": certificates / "broker.pem", "QUEEN_KAFKA_TLS_KEY": certificates / "key.pem"}
    return with_topic(start_facade(site.url, ca=certificates / "ca.pem", **tls, **SASL))


def until_closed(ask):
    with pytest.raises(ConnectionError):
        eventually("the end of the connection", lambda: ask() and None)


# The route


def test_the_check_has_verdicts_in_the_order_of_the_question_and_no_name_of_a_resource(site):
    key = site.user("ann", ("write", TOPIC), ("read", "hidden-", "group"), roles=["read-only"])
    site.operator.deny("ann", "describe", "secret")
    asked = [{"resourceType": "topic", "name": name} for name in (TOPIC, "secret")] + [{"resourceType": "cluster"}]
    question = {"resources": asked, "tokenSha256": hashlib.sha256(key.encode()).hexdigest()}
    answer = Caller(site.url, key).ok("POST", CHECK, question)
    assert answer.pop("tenant") == Caller(site.url, key).ok("GET", "/auth/me")["tenant_id"]
    assert answer == {
        "users": True, "user": "ann", "roles": ["read-only"], "isToken": True, "hasHostRules": False,
        "mayWriteSomeTopic": True, "mayDescribeAllTopics": False,
        "resources": [
            {"allowed": ["write", "describe"], "denied": []},
            {"allowed": [], "denied": ["describe"]},
            {"allowed": [], "denied": []},
        ],
    }
    assert site.operator.ok("POST", CHECK, question)["isToken"] is False
    assert Caller(site.url, None).call("POST", CHECK, question)[0] == 401
    for resources, words in [
        (asked[:1] * 1001, "1000"), ([{"resourceType": "topic"}], "`name`"), ([{"resourceType": "queue"}], "queue"),
        ([{"resourceType": "cluster", "name": "x"}], "kafka-cluster"), ([{"resourceType": "cluster", "nme": ""}], "nme"),
    ]:
        status, refusal = site.operator.call("POST", CHECK, {"resources": resources})
        assert status == 400 and words in refusal["error"]
    assert site.operator.call("POST", CHECK, {"tokenSha256": "0" * (1 << 20)})[0] == 413


def test_the_check_says_if_there_are_no_users(broker):
    assert Caller(broker.url, None).ok("POST", CHECK, {"resources": [{"resourceType": "cluster"}]}) == {"users": False}


# Real clients


@with_clients("confluent-kafka", "kafka-clients", "franz-go")
def test_a_may_only_write_and_b_may_only_read_in_its_own_group(site, tls_facade, name):
    a, b = Client(name, tls_facade, password=site.writer()), Client(name, tls_facade, password=site.reader())
    a.produce([("k", "second")])
    assert b.consume(2) == ["first", "second"]
    assert Group(tls_facade.connect(OPERATOR_KEY)).offsets() == {0: 2}
    for forbidden in lambda: b.produce([("k", "third")]), lambda: a.consume(1):
        with pytest.raises(ClientFailed, match=r"(?i)authoriz"):
            forbidden()
    assert tls_facade.connect(OPERATOR_KEY).values() == [b"first", b"second"]


@pytest.mark.parametrize("protocol", ["classic", pytest.param("consumer", marks=pytest.mark.full)])
@with_clients("confluent-kafka", "kafka-clients")
def test_a_client_copies_exactly_once_with_the_rights_of_kafkas_manual(site, tls_facade, name, protocol):
    wire = tls_facade.connect(OPERATOR_KEY)
    ok(wire.create("copies"))
    key = site.reader("copier", ("write", "copies"), ("write", GROUP, "transactionalId"))
    Client(name, tls_facade, password=key, group_protocol=protocol).copy(TOPIC, GROUP, "copies", 1, ["abort", "commit"])
    assert (wire.values(topic="copies"), Group(wire).offsets()) == ([b"first"], {0: 1})
    assert not [line for line in tls_facade.log if "has refused" in line]


# Each request


def test_a_user_without_rights_learns_nothing_and_disturbs_no_group(site, facade):
    member = Group(facade.connect(site.reader())).enter()
    ok(member.commit({0: 1}))
    Producer(Brokers([facade], TOPIC, OPERATOR_KEY)).start()
    assert facade.connect(OPERATOR_KEY).topic_names() == [TOPIC]
    wire = facade.connect(site.user("nobody"))
    assert (wire.topic_names(), wire.group_names()) == ([], [])
    assert not ok(wire.ask(request("ListTransactions"))).transaction_states
    for topic in TOPIC, "missing":
        assert wire.codes_for(topic) | {wire.offset(LATEST, topic=topic).error_code} == {NO_TOPIC}
        assert (wire.describe_configs(topic).error_code, wire.create(topic).error_code) == (NO_TOPIC, NO_TOPIC)
    for name in GROUP, "missing":
        stranger = Group(wire, name)
        assert stranger.codes() | {stranger.fetch_offsets().error_code} == {NO_GROUP}
    ok(member.heartbeat())


def test_a_user_that_may_only_read_a_topic_fixes_its_mapping_and_changes_nothing_else(site, start_facade):
    facade, key = start_facade(site.url, **SASL), site.reader("b", ("read", "pushed"))
    ok(facade.connect(OPERATOR_KEY).create())

    def configure(**options):
        return {"queue": TOPIC, "options": {"kafkaPartitions": "ranked", **options}}

    reader = Caller(site.url, key)
    for body in configure(), configure(kafkaUsed=False), configure(kafkaUsed=True, retryLimit=9):
        assert reader.call("POST", "/api/v1/configure", body)[0] == 403
    site.operator.ok("POST", "/api/v1/push", {"items": [{"queue": "pushed", "partition": "0", "payload": 1}]})
    for topic in TOPIC, "pushed":
        ok(facade.connect(key).fetch(topic=topic, min_bytes=0))
        changed = site.operator.ok("POST", "/api/v1/configure", configure() | {"queue": topic})
        assert changed["options"]["kafkaPartitions"] == "numbered", topic


def test_two_users_share_a_group_and_a_topic_with_their_own_rights(site, facade):
    member, writer = Group(facade.connect(site.reader())).enter(), facade.connect(site.writer())
    watcher = Group(facade.connect(site.user("watcher", ("describe", GROUP, "group"), ("describe", TOPIC))))
    for number in range(1, 4):
        assert writer.append(batch(b"a")) == number
        assert member.wire.produce(batch(b"b")).error_code == NO_TOPIC
        assert {writer.fetch().error_code, watcher.wire.fetch().error_code} == {NO_TOPIC}
        ok(member.commit({0: number}))
        assert watcher.commit({0: 99}).error_code == NO_GROUP
        assert (watcher.offsets(), ok(watcher.wire.offset(LATEST)).offset) == ({0: number}, number + 1)
    assert [one.member_id for one in ok(watcher.describe()).members] == [member.member_id]
    assert member.wire.values() == [b"first", b"a", b"a", b"a"]
    assert Group(member.wire, "other").join().error_code == NO_GROUP


def test_each_change_of_a_topic_takes_only_its_own_right(site, facade):
    creator, widener, configurer, deleter = (
        facade.connect(site.user(right, (right, "new"))) for right in ("create", "alter", "alterConfigs", "delete")
    )
    ok(creator.create("new", configs={"retention.ms": "60000"}))
    assert creator.create("new").error_code == Code.TOPIC_ALREADY_EXISTS
    assert {creator.grow(2, "new").error_code, configurer.grow(2, "new").error_code} == {NO_TOPIC}
    ok(widener.grow(2, "new"))
    config = {"name": "retention.ms", "value": "70000", "config_operation": 0}
    change = request("IncrementalAlterConfigs", resources=[{"resource_type": 2, "resource_name": "new", "configs": [config]}])
    assert [wire.ask(change).responses[0].error_code for wire in (widener, configurer)] == [NO_TOPIC, 0]
    assert (configurer.configs("new")["retention.ms"], widener.width("new")) == ("70000", 2)
    assert [wire.delete("new").error_code for wire in (widener, deleter)] == [NO_TOPIC, 0]


def test_deleting_a_group_takes_delete_or_admin_but_no_right_on_its_topics(site, facade):
    group = Group(facade.connect(site.user("role", roles=["read-write"])))
    ok(group.commit({0: 1}))
    assert (group.delete().error_code, group.delete_offset().error_code) == (NO_GROUP, NO_GROUP)
    ok(Group(facade.connect(site.user("cleaner", ("delete", GROUP, "group"), ("read", TOPIC)))).delete_offset())
    assert group.offsets() == {}
    ok(group.commit({0: 1}))
    ok(Group(facade.connect(site.user("deleter", ("delete", GROUP, "group")))).delete())
    assert (group.offsets(), group.wire.group_names()) == ({}, [])


def test_the_keys_of_the_facade_need_the_same_rights_over_http(site):
    reader, role = Caller(site.url, site.reader()), Caller(site.url, site.user("role", roles=["read-write"]))

    def status(caller, op, key):
        value = {"value": {"offset": 1}, "forever": True} if op == "put" else {}
        return caller.call("POST", KEYS, {"operations": [{"op": op, "ns": "queen-kafka", "key": key, **value}]})[0]

    keys = f"qk:group:{GROUP}:{TOPIC}:0", f"qk:group:{GROUP}:other:0", f"qk:group:other:{TOPIC}:0", "qk:txn:x", "qk:node:queen:1"
    assert [status(reader, "put", key) for key in keys] == [200, 403, 403, 403, 403]
    assert [status(role, "put", key) for key in keys] == [200, 200, 200, 200, 403]
    assert [status(caller, "delete", f"qk:groups:{GROUP}") for caller in (reader, role, site.operator)] == [403, 403, 200]
    [page] = reader.ok("POST", KEYS, {"operations": [{"op": "getPrefix", "ns": "queen-kafka", "prefix": "qk:"}]})["results"]
    assert [row["key"] for row in page["rows"]] == [keys[0]]


# Revocation


def test_a_removed_rule_holds_for_open_connections_members_and_waiting_fetches(site, facade):
    writer, key = facade.connect(site.writer()), site.reader()
    member, waiting = Group(facade.connect(key)).enter(), facade.connect(key)
    writer.append(batch(b"second"))
    waiting.start_waiting({0: 2})
    for name in "ab":
        site.operator.remove_rules(name)
    assert writer.produce(batch(b"late")).error_code == NO_TOPIC
    facade.connect(OPERATOR_KEY).append(batch(b"secret"))
    answer = fetched(waiting.receive_soon())[0]
    assert (answer.error_code, answer.records or None) == (NO_TOPIC, None)
    eventually("the member's refusal", lambda: member.heartbeat().error_code == NO_GROUP)
    site.operator.allow("a", "write", TOPIC)
    eventually("the new rule", lambda: writer.produce(batch(b"again")).error_code == 0)


def test_a_removed_user_loses_its_connections_but_its_group_goes_on(site, facade):
    key = site.reader()
    member, other = Group(facade.connect(key)).enter(), Group(facade.connect(site.reader("c")))
    site.operator.remove_user("b")
    until_closed(member.heartbeat)
    assert facade.connect().log_in(key).error_code == Code.SASL_AUTHENTICATION_FAILED
    other.member_id, other.generation = member.member_id, member.generation
    ok(other.commit({0: 1}))


@pytest.mark.timed
def test_a_revocation_reaches_a_member_within_three_seconds(site, facade):
    member = Group(facade.connect(site.reader())).enter()
    site.operator.remove_rules("b")
    started = time.monotonic()
    eventually("the member's refusal", lambda: member.heartbeat().error_code == NO_GROUP)
    assert time.monotonic() - started < 3


def test_a_user_with_a_rule_by_host_is_refused(site, facade):
    key = site.writer()
    wire = facade.connect(key)
    site.operator.deny("a", "write", TOPIC, host="192.0.2.1")
    until_closed(wire.describe)
    refused = facade.connect().log_in(key)
    assert refused.error_code == Code.SASL_AUTHENTICATION_FAILED and "names a host" in refused.error_message
    site.operator.remove_rules("a", host="192.0.2.1")
    eventually("the user's return", lambda: facade.connect().log_in(key).error_code == 0)


# Transactions


def transactional(site, facade, name):
    key = site.reader(name, ("write", TOPIC), ("write", "id", "transactionalId"))
    return Producer(Brokers([facade], TOPIC, key), name="id")


def test_records_are_not_committed_with_the_rights_of_another(site, facade):
    first, second = transactional(site, facade, "first").start(), transactional(site, facade, "second")
    first.send(b"own")
    second.id, second.epoch, second._sequences = first.id, first.epoch, first._sequences
    second.send(b"other")
    site.operator.remove_rules("second", operation="write", resourceType="topic")
    eventually("the refusal", lambda: second.produce(b"more").error_code == NO_TOPIC)
    # The executor of the transactional id has a verdict of its own.
    time.sleep(1)
    assert retried(lambda: first.end(True)).error_code != 0
    assert 'lacks Write on Topic "orders"' in facade.wait_for_log("has to be aborted")
    assert facade.connect(OPERATOR_KEY).values() == [b"first"]


@pytest.mark.parametrize("is_revoked", [False, pytest.param(True, marks=pytest.mark.full)])
def test_a_commit_in_doubt_does_not_block_a_consumer_without_rights_on_its_id(site, relay, start_facade, is_revoked):
    facade = with_topic(start_facade(relay.url, **SASL))
    producer, brokers = transactional(site, facade, "p").start(5000), Brokers([facade], TOPIC, site.reader())
    group = Group(brokers.wires[0])
    producer.send_offset(group, 7)
    relay.statuses[TRANSACTION] = 502
    eventually("the commit", lambda: producer.end(True) and TRANSACTION in relay.paths)
    if is_revoked:
        site.operator.remove_user("p")
        eventually("stable offsets", lambda: brokers.stable_offset(group).error_code == 0)
    ok(retried(lambda: group.commit({0: 1})))
    assert ok(brokers.stable_offset(group)).committed_offset == 1


def test_a_users_quota_does_not_hold_up_another_in_the_same_partition(site, facade):
    slow, other = facade.connect(site.writer()), facade.connect(site.writer("other"))
    site.operator.set_quota("a", producerByteRate=100)
    eventually("the quota", lambda: slow.produce(batch(bytes(50_000))).error_code == Code.REQUEST_TIMED_OUT)
    other.append(batch(b"prompt"))


# The facade's own token, and its broker


def test_clients_without_sasl_have_the_rights_of_the_facades_token(site, facade, start_facade):
    wire = start_facade(site.url, QUEEN_TOKEN=site.reader()).connect()
    assert Group(wire, "other").coordinator().error_code == NO_GROUP
    ok(Group(wire).enter().commit({0: 1}))
    assert (wire.values(), wire.produce(batch(b"a")).error_code) == ([b"first"], NO_TOPIC)


@pytest.mark.full
def test_groups_only_expire_if_the_facades_token_sees_all_their_offsets(site, facade, start_facade):
    ok(Group(facade.connect(OPERATOR_KEY)).commit({0: 1}))
    facade.stop()
    own = site.user("facade", ("delete", "*", "group"))
    sweeper = start_facade(site.url, QUEEN_TOKEN=own, QUEEN_KAFKA_OFFSETS_RETENTION_MINUTES="1", **SASL)
    time.sleep(55)
    sweeper.wait_for_log("QUEEN_TOKEN needs Describe on every topic")
    assert Group(sweeper.connect(OPERATOR_KEY)).offsets() == {0: 1}
    site.operator.allow("facade", "describe", "*")
    sweeper.wait_for_log("unused Kafka group expired")
    assert Group(sweeper.connect(OPERATOR_KEY)).offsets() == {}


def test_a_facade_notices_when_users_are_switched_on(start_node, start_facade):
    broker, jwt = start_node(mode="http", JWT_ENABLED="true", JWT_SECRET=SECRET), token(role="read-write", sub="ann")
    facades = start_facade(broker.url, **SASL), start_facade(broker.url, QUEEN_TOKEN=jwt)
    members = Group(facades[0].connect(jwt), "one"), Group(facades[1].connect(), "two")
    ok(members[0].wire.create())
    for member in members:
        member.enter()
    broker.settings |= USERS
    broker.restart()
    Operator(broker.url).deny("ann", "read", "*", "group")
    for member in members:
        member.commit({0: 1})
        eventually("the refusal", lambda member=member: member.heartbeat().error_code == NO_GROUP)


def test_while_the_broker_is_away_the_last_verdicts_hold(site, facade):
    member = Group(facade.connect(site.reader())).enter()
    stranger = Group(facade.connect(site.writer()))
    assert stranger.heartbeat().error_code == NO_GROUP
    with site.broker.frozen():
        time.sleep(1.1)
        assert (member.heartbeat().error_code, stranger.heartbeat().error_code) == (0, NO_GROUP)
    site.broker.kill()
    assert (member.heartbeat().error_code, stranger.heartbeat().error_code) == (0, NO_GROUP)
    with contextlib.suppress(ConnectionError):
        assert Group(stranger.wire, "unheard-of").heartbeat().error_code == Code.COORDINATOR_NOT_AVAILABLE


def test_connections_share_verdicts_and_ask_for_many_at_once(site, relay, start_facade):
    facade, key = with_topic(start_facade(relay.url, **SASL)), site.reader()
    wires, names = [facade.connect(key) for _ in range(64)], [f"group-{number}" for number in range(100)]
    started, before = time.monotonic(), relay.paths.count(CHECK)
    for wire in wires:
        assert {group.error_code for group in wire.ask(request("DescribeGroups", groups=names)).groups} == {NO_GROUP}
    # Each second, each of two executors asks about the credential and the names. On a slow machine, those expire halfway.
    assert 1 <= relay.paths.count(CHECK) - before <= 2 * 8 * (1 + int(time.monotonic() - started))


def test_behind_a_proxy_without_the_route_the_broker_still_checks_each_call(site, relay, start_facade):
    relay.statuses[CHECK] = 403
    facade = with_topic(start_facade(relay.url, **SASL))
    wire = facade.connect(site.writer())
    assert (wire.append(batch(b"a")), wire.fetch().error_code) == (1, NO_TOPIC)
    facade.wait_for_log("POST /auth/check does not reach it")


def test_a_proxy_that_loses_the_route_lifts_no_rules(site, relay, start_facade):
    stranger = Group(with_topic(start_facade(relay.url, **SASL)).connect(site.writer()))
    assert stranger.heartbeat().error_code == NO_GROUP
    relay.statuses[CHECK], before = 404, relay.paths.count(CHECK)
    while relay.paths.count(CHECK) < before + 3:
        assert stranger.heartbeat().error_code == NO_GROUP


def test_a_cluster_needs_cluster_action_and_serves_users_of_the_same_tenant(site, start_facade):
    own, key = site.user("facade", roles=["read-write"]), site.reader()
    timing = {"QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS": "500", "QUEEN_KAFKA_CLUSTER_TTL_MS": "120000"}
    nodes = [start_facade(site.url, QUEEN_KAFKA_NODE_ID=node, QUEEN_TOKEN=own, **timing, **SASL) for node in "12"]
    nodes[0].wait_for_log("needs ClusterAction on Cluster")
    site.operator.allow("facade", "clusterAction", None, "cluster")
    wires = [node.connect(key) for node in nodes]
    eventually("both nodes", lambda: all(wire.broker_ids() == [1, 2] for wire in wires))
    with_topic(nodes[0])
    owner = ok(Group(wires[0]).coordinator()).node_id - 1
    ok(Group(wires[owner]).enter().commit({0: 1}))
    assert Group(wires[1 - owner]).offsets() == {0: 1}
    assert Group(nodes[owner].connect(site.writer())).join().error_code == NO_GROUP


def test_the_child_never_gets_the_operators_key_and_is_told_what_it_lacks(start_node):
    node = start_node(mode="child", **USERS)
    pid = Operator(node.url).ok("GET", "/status")["kafka"]["pid"]
    environment = Path(f"/proc/{pid}/environ").read_text()
    assert "QUEEN_USERS=true" in environment and OPERATOR_KEY not in environment
    assert [line for line in node.log if "QUEEN_USERS is true, but neither QUEEN_TOKEN" in line]
    assert node.connect().create().error_code == NO_TOPIC
