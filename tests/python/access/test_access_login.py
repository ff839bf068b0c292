"""Logging in at the Kafka port as a stored user: SCRAM, API keys, and what ends a connection."""

import hashlib

import pytest
from conftest import eventually, free_ports
from credentials import SECRET, TENANTS, certify, token
from kafka_batches import batch
from kafka_clients import Client, ClientFailed, with_clients
from kafka_node import Node
from kafka_wire import TOPIC, Code, ok, request
from logins import (
    ALL_MECHANISMS,
    MECHANISMS,
    PASSWORD,
    SHA_256,
    SHA_512,
    Scram,
    ask_bare,
    authenticate,
    is_served,
    kafka_tls,
    logged_in,
)
from users import OPERATOR_KEY, USERS, Operator, quoted

SETTINGS = {**USERS, "QUEEN_KAFKA_SASL": ALL_MECHANISMS}
FAILED = Code.SASL_AUTHENTICATION_FAILED


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A broker with tenants and JWT, the user ann, and TOPIC. Tests that change a user add their own."""
    more = {"QUEEN_TENANCY_HEADER": "true", "JWT_ENABLED": "true", "JWT_SECRET": SECRET, "LOG_LEVEL": "debug"}
    with Node(tmp_path_factory.mktemp("node"), **SETTINGS, **more) as node:
        add_user(node, "ann")
        ok(node.connect(OPERATOR_KEY).create())
        yield node
    assert not [line for line in node.log if any(text in line for text in ("panicked", PASSWORD, OPERATOR_KEY))]


def add_user(node, name, tenant=None, **members):
    return Operator(node.url, tenant).add_user(name, **{"password": PASSWORD, "roles": ["read-write"], **members})


def change_user(node, name, **members):
    Operator(node.url).ok("PUT", f"/api/v1/access/users/{quoted(name)}", members)


def salt_of(node, name, mechanism=SHA_256):
    """The salt and the iterations."""
    return tuple(ok(Scram(name, mechanism=mechanism).start(node.connect())).auth_bytes.split(b",")[1:])


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_a_password_logs_in_without_an_end_and_the_broker_proves_itself(node, mechanism):
    wire = node.connect()
    assert ok(Scram("ann", mechanism=mechanism).log_in(wire)).session_lifetime_ms == 0
    wire.append(batch(b"a"))


def test_the_first_message_alone_is_no_login(node):
    wire = node.connect()
    ok(Scram("ann").start(wire))
    assert not is_served(wire)


def test_an_unknown_user_fails_like_a_wrong_password(node):
    add_user(node, "keys-only", password=None)
    answers = set()
    for scram in Scram("ann", "wrong"), Scram("nobody"), Scram("keys-only"), Scram("nobody", ""):
        wire = node.connect()
        answer = scram.log_in(wire)
        answers.add((answer.error_code, answer.error_message))
        assert wire.gets_closed()
    assert answers == {(FAILED, "Authentication failed: wrong user name or password")}


def test_a_made_up_salt_looks_real_and_is_the_same_wherever_the_operator_key_is(node, start_node):
    made_up = {salt_of(node, "nobody") for _ in range(10)}
    assert made_up == {salt_of(start_node(**SETTINGS), "nobody")}
    [(salt, iterations)], real = made_up, salt_of(node, "ann")
    assert (len(salt), iterations) == (len(real[0]), real[1])
    other_key = start_node(**SETTINGS | {"QUEEN_OPERATOR_KEY": OPERATOR_KEY + "!"})
    assert made_up.isdisjoint({salt_of(node, "noone"), salt_of(node, "nobody", SHA_512), salt_of(other_key, "nobody")})


@pytest.mark.parametrize(("name", "options"), [
    ("a,b=2C", {}),
    ("svc.orders", {}),
    ("zoë", {"header": "n,a=zoë,"}),
    ("extended", {"header": "y,,", "extensions": ",tokenauth=false,traceid=a=b"}),
])
def test_names_headers_and_extensions_that_the_standard_allows_log_in(node, name, options):
    add_user(node, name)
    assert is_served(logged_in(node, name, **options))


def test_a_user_of_a_tenant_has_its_id_behind_the_name_and_sees_only_that_tenant(node):
    add_user(node, "ann", TENANTS[0], password="another")
    assert logged_in(node, f"ann.{TENANTS[0]}", password="another").topic_names() == []
    assert logged_in(node, "ann").topic_names() == [TOPIC]
    assert Scram(f"ann.{TENANTS[0]}").log_in(node.connect()).error_code == FAILED


@pytest.mark.parametrize(("message", "cause"), [
    (b"n,a=bob,n=ann,r=x", "authorization id"),
    (b"n,,n=ann,r=x,tokenauth=true", "delegation tokens"),
    (b"p=tls-unique,,n=ann,r=x", "channel binding"),
    (b"n,,n=a=b,r=x", "=3D"),
    (b"n,,n=ann", "NONCE"),
    (b"n,,n=\xff,r=x", "UTF-8"),
    (b"", "NONCE"),
    pytest.param(b"n,,n=ann,r=" + b"x" * 5000, "4096 bytes", id="long"),
])
def test_a_wrong_first_message_is_told_why(node, message, cause):
    wire = node.connect()
    ok(wire.ask(request("SaslHandshake", mechanism=SHA_256)))
    answer = authenticate(wire, message)
    assert answer.error_code == FAILED and cause in answer.error_message and wire.gets_closed()


def test_only_the_nonce_of_the_exchange_counts_also_as_old_librdkafka_sends_it(node):
    scram = Scram("ann")
    ok(scram.log_in(node.connect(), nonce=lambda combined: scram.nonce + combined))
    for wrong in (lambda nonce: "x" + nonce), (lambda nonce: 2 * scram.nonce + nonce), (lambda _: scram.nonce):
        assert "nonce" in scram.log_in(node.connect(), nonce=wrong).error_message
    overheard, wire = scram.final(ok(scram.start(node.connect())).auth_bytes), node.connect()
    ok(scram.start(wire))
    assert authenticate(wire, overheard).error_code == FAILED


def test_after_the_first_version_of_the_handshake_messages_are_bare_and_a_failure_only_closes(node):
    wires, scrams = [node.connect(), node.connect()], [Scram("ann"), Scram("ann", "wrong")]
    finals = []
    for wire, scram in zip(wires, scrams, strict=True):
        ok(wire.ask(request("SaslHandshake", 0, mechanism=SHA_256)))
        finals.append(scram.final(ask_bare(wire, scram.first)))
    assert ask_bare(wires[0], finals[0]) == scrams[0].signature and is_served(wires[0])
    with pytest.raises(ConnectionError):
        ask_bare(wires[1], finals[1])


def test_a_connection_may_log_in_again_but_only_as_the_same_user(node):
    add_user(node, "bob")
    wire = logged_in(node, "ann")
    ok(Scram("ann").log_in(wire))
    assert is_served(wire)
    assert "cannot change its user" in Scram("bob").log_in(wire).error_message and wire.gets_closed()


def test_api_keys_and_the_operator_key_work_as_tokens_and_a_password_does_not(node):
    for key in add_user(node, "with-key").key, OPERATOR_KEY:
        plain, bearer = node.connect(key), node.connect()
        ok(bearer.ask(request("SaslHandshake", mechanism="OAUTHBEARER")))
        ok(authenticate(bearer, f"n,,\x01auth=Bearer {key}\x01\x01".encode()))
        assert plain.topic_names() == bearer.topic_names() == [TOPIC]
    assert "SCRAM" in node.connect().log_in(PASSWORD, username="ann").error_message


def test_a_removed_credential_closes_its_connections_and_no_others(node):
    operator, key = Operator(node.url), add_user(node, "leaving").key
    idle, waiting, by_key = logged_in(node, "leaving"), logged_in(node, "leaving"), node.connect(key)
    waiting.start_waiting(waiting.ends())
    change_user(node, "leaving", password="replaced")
    assert is_served(idle) and waiting.stays_silent()
    assert Scram("leaving").log_in(node.connect()).error_code == FAILED
    change_user(node, "leaving", password=None)
    assert idle.gets_closed() and waiting.gets_closed() and is_served(by_key)
    change_user(node, "leaving", password=PASSWORD)
    by_password = logged_in(node, "leaving")
    operator.ok("DELETE", f"/api/v1/access/users/leaving/keys/{key.split('_')[1]}")
    assert by_key.gets_closed() and is_served(by_password)
    operator.remove_user("leaving")
    assert by_password.gets_closed()


def test_a_password_from_kafkas_call_logs_in_and_who_removes_its_own_gets_the_answer(node):
    salted = hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), b"salt", 8192)
    password = {"name": "self", "mechanism": 1}
    upsertion = password | {"iterations": 8192, "salt": b"salt", "salted_password": salted}
    ok(node.connect(OPERATOR_KEY).ask(request("AlterUserScramCredentials", 0, upsertions=[upsertion])).results[0])
    Operator(node.url).allow("self", "alter", resource_type="cluster")
    assert Scram("self", mechanism=SHA_512).log_in(node.connect()).error_code == FAILED
    wire = logged_in(node, "self")
    ok(wire.ask(request("AlterUserScramCredentials", 0, deletions=[password])).results[0])
    assert wire.gets_closed()


def test_until_the_users_are_read_a_login_is_closed_without_a_code(node, start_node, monkeypatch):
    monkeypatch.setattr(Node, "_is_healthy", lambda _: True)
    away = f"postgres://queen:secret@127.0.0.1:{free_ports(1)[0]}/queen"
    unread = start_node(**SETTINGS, DATABASE_URL=away, JWT_ENABLED="true", JWT_SECRET=SECRET)
    with pytest.raises(ConnectionError):
        Scram("ann").start(unread.connect())
    for key in add_user(node, "early").key, token(role="read-write"):
        with pytest.raises(ConnectionError):
            unread.connect(key)
    unread.connect(OPERATOR_KEY)


def test_a_password_that_is_replaced_between_the_two_messages_fails(node):
    add_user(node, "slow")
    scram, wire = Scram("slow"), node.connect()
    final = scram.final(ok(scram.start(wire)).auth_bytes)
    change_user(node, "slow", password="replaced")
    assert authenticate(wire, final).error_code == FAILED


def test_an_expired_key_closes_an_idle_connection(node):
    assert node.connect(add_user(node, "brief", ttlSeconds=4).key).gets_closed()


def test_failed_logins_on_all_shards_leave_one_warning(start_node):
    node = start_node(**SETTINGS, QUEEN_DATA_SHARDS="4")
    for number in range(40):
        assert Scram(f"guess-{number}").log_in(node.connect()).error_code == FAILED
    assert not is_served(node.connect())
    eventually("the last warning", lambda: any("before authentication" in line for line in node.log))
    assert sum("authentication failed" in line for line in node.log) == 1


@pytest.mark.parametrize(("settings", "cause"), [
    ({"QUEEN_KAFKA_SASL": "plain,scram-sha-256", "JWT_ENABLED": "true", "JWT_SECRET": SECRET}, "QUEEN_USERS true"),
    ({**SETTINGS, "QUEEN_KAFKA": "false", "QUEEN_KAFKA_EMBEDDED": "true"}, "for a facade"),
    (USERS, "unless there is a client CA"),
])
def test_scram_needs_users_on_the_shards_and_users_need_a_way_to_log_in(boot_error, settings, cause):
    error = boot_error(**settings)
    assert "QUEEN_KAFKA_SASL" in error and cause in error


@with_clients(
    "confluent-kafka", "kcat", "kafka-clients", "kafka-clients-2.1", "franz-go", "sarama", "sarama-1.45", "kafkajs"
)
def test_a_published_client_logs_in_with_both_mechanisms(start_node, tmp_path, name):
    certify(tmp_path)
    node = start_node(ca=tmp_path / "ca.pem", **SETTINGS, **kafka_tls(tmp_path))
    add_user(node, "orders-service", password="a password")
    wire = node.connect(OPERATOR_KEY)
    ok(wire.create())
    for mechanism in MECHANISMS:
        Client(name, node, password="a password", mechanism=mechanism).produce([("key", mechanism)])
    assert wire.values() == [mechanism.encode() for mechanism in MECHANISMS]
    with pytest.raises(ClientFailed, match="wrong user name or password"):
        Client(name, node, password="wrong", mechanism=SHA_512).produce([("key", "value")])
