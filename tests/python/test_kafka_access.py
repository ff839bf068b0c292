"""TLS, SASL, roles, tenants and their limits on the Kafka port."""

import base64
import ssl
import struct
import time

import pytest
from conftest import TIMEOUT_S, eventually
from credentials import TENANTS, token
from kafka_batches import batch
from kafka_node import OPERATOR, SASL
from kafka_wire import (
    LATEST, TOPIC, VERSIONS, Code, Wire, fetch_request, frame, metadata_request, ok, produce_request, produced, request,
)

# Kafka's numbers for operations.
READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS = 3, 4, 5, 6, 7, 8, 10, 11
READ_WRITE = {DESCRIBE, DESCRIBE_CONFIGS, WRITE, READ, CREATE, ALTER, ALTER_CONFIGS}
OPERATIONS = {
    "none": {DESCRIBE},
    "read-only": {DESCRIBE, DESCRIBE_CONFIGS},
    "write-only": {DESCRIBE, WRITE},
    "read-write": READ_WRITE,
    "admin": READ_WRITE | {DELETE},
}


@pytest.fixture
def node(start_node):
    """A node with SASL and tenants, but without TLS."""
    return start_node(**SASL)


@pytest.fixture
def tenants(node):
    """A connection for each of two tenants. Each has its own TOPIC."""
    wires = [node.connect(token(role="admin", tenant_id=tenant)) for tenant in TENANTS]
    for wire in wires:
        ok(wire.create())
    return wires


def test_tls_1_2_and_1_3_work_without_alpn(secure_node):
    for version in ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3:
        context = ssl.create_default_context(cafile=secure_node.ca)
        context.minimum_version = context.maximum_version = version
        context.set_alpn_protocols(["http/1.1"])
        wire = Wire(secure_node.port, context)
        ok(wire.log_in(OPERATOR))
        assert wire.socket.selected_alpn_protocol() is None


def test_sasl_without_tls_is_warned_about(node):
    node.stop()
    assert [line for line in node.log if "WARN" in line and "SASL" in line]


def test_a_token_is_accepted_in_every_version_with_or_without_an_authzid(node):
    for version in VERSIONS["SaslAuthenticate"]:
        for authzid in "", "test":
            wire = node.connect()
            ok(wire.log_in(OPERATOR, authzid=authzid, version=version))
            assert wire.topic_names() == []


def test_a_token_may_have_16_kib(node):
    longest = token(role="admin", groups="g" * 12_100)
    assert 16_000 < len(longest) <= 16_384
    ok(node.connect().log_in(longest))


def test_c35_a_wrong_login_is_explained_and_closed_after_100_ms(node):
    for password, authzid in ("wrong", ""), ("", ""), (token(role="admin", exp=1), ""), (OPERATOR, "somebody else"):
        wire, started = node.connect(), time.monotonic()
        refused = wire.log_in(password, authzid=authzid)
        assert refused.error_code == Code.SASL_AUTHENTICATION_FAILED and refused.error_message
        assert wire.gets_closed() and time.monotonic() - started > 0.095


def test_before_a_login_other_requests_and_large_frames_close_the_connection(node):
    curious, large = node.connect(), node.connect()
    for wire in curious, large:
        ok(wire.ask(request("ApiVersions", 0)))
    curious.send(metadata_request(None))
    large.socket.sendall(struct.pack(">i", (64 << 10) + 1))
    assert curious.gets_closed() and large.gets_closed()


def test_an_unknown_mechanism_is_answered_with_the_known_ones(node):
    answer = node.connect().ask(request("SaslHandshake", mechanism="GSSAPI"))
    assert (answer.error_code, answer.mechanisms) == (Code.UNSUPPORTED_SASL_MECHANISM, ["PLAIN"])


def test_a_handshake_is_illegal_where_sasl_is_off(start_node):
    assert start_node().connect().ask(request("SaslHandshake", mechanism="PLAIN")).error_code == Code.ILLEGAL_SASL_STATE


def test_handshake_version_0_is_followed_by_a_bare_token(node):
    right, wrong = node.connect(), node.connect()
    for wire, password in (right, OPERATOR), (wrong, "wrong"):
        ok(wire.ask(request("SaslHandshake", 0, mechanism="PLAIN")))
        wire.socket.sendall(frame(f"\0test\0{password}".encode()))
    assert (right.receive_frame(), right.topic_names()) == (b"", [])
    assert wrong.gets_closed()


def test_a_token_that_cannot_be_checked_yet_closes_the_connection_without_a_code(start_node):
    node = start_node(QUEEN_KAFKA_SASL="plain", JWT_ENABLED="true", JWT_JWKS_URL="http://127.0.0.1:1/keys")
    wire, header = node.connect(), base64.urlsafe_b64encode(b'{"alg":"RS256","kid":"key"}').decode()
    with pytest.raises(ConnectionError):
        wire.log_in(header + OPERATOR[OPERATOR.index("."):])


def expiring(seconds):
    return token(role="admin", exp=int(time.time()) + seconds)


def test_a_session_lasts_as_long_as_its_token(node):
    assert ok(node.connect().log_in(OPERATOR)).session_lifetime_ms == 0
    # Tokens are checked with 30 seconds of leeway.
    started = time.monotonic()
    lifetime_s = ok(node.connect().log_in(expiring(600))).session_lifetime_ms / 1000
    assert 570 - (time.monotonic() - started) < lifetime_s <= 631


@pytest.mark.full
def test_a_connection_ends_with_its_token_unless_it_logs_in_again(node):
    renewed, expired = node.connect(expiring(3)), node.connect(expiring(4))
    ok(renewed.log_in(expiring(600)))
    with pytest.raises(ConnectionError):
        eventually("the end of the session", expired.topic_names)
    assert renewed.topic_names() == []


def test_a_second_login_changes_neither_tenant_nor_user(node):
    claims = {"role": "admin", "sub": "ann", "tenant_id": TENANTS[0], "exp": int(time.time()) + 600}
    ok(node.connect(token(**claims)).log_in(token(**claims)))
    for change in {"sub": "bob"}, {"tenant_id": TENANTS[1]}:
        wire = node.connect(token(**claims))
        assert wire.log_in(token(**claims | change)).error_code == Code.SASL_AUTHENTICATION_FAILED
        assert wire.gets_closed()


def test_metadata_and_init_producer_id_say_what_a_role_may_do(node):
    ok(node.connect(OPERATOR).create())
    for role, allowed in reversed(OPERATIONS.items()):
        wire = node.connect(token(role=role))
        assert ok(wire.describe(include_topic_authorized_operations=True)).authorized_operations == allowed, role
        assert (wire.ask(request("InitProducerId", transactional_id=None)).error_code == 0) == (WRITE in allowed)


@pytest.mark.parametrize("role", OPERATIONS)
def test_c35_a_role_may_do_what_metadata_says_and_no_more(node, role, mode):
    ok(node.connect(OPERATOR).create())
    wire, allowed = node.connect(token(role=role)), OPERATIONS[role]
    ok(wire.ask(request("DescribeCluster")))
    assert wire.topic_names() == ([TOPIC] if DESCRIBE_CONFIGS in allowed else [])
    implicit = wire.describe("implicit", create=True)
    refusal = Code.UNKNOWN_TOPIC_OR_PARTITION if mode == "shards" else Code.TOPIC_AUTHORIZATION_FAILED
    assert implicit.error_code == (0 if WRITE in allowed else refusal)
    for operation, answer in [
        (DESCRIBE_CONFIGS, wire.describe_configs()),
        (WRITE, wire.produce(batch(b"a"))),
        (READ, wire.fetch()),
        (READ, wire.offset(LATEST)),
        (CREATE, wire.create("new")),
        (DELETE, wire.delete()),
    ]:
        assert answer.error_code == (0 if operation in allowed else Code.TOPIC_AUTHORIZATION_FAILED), answer


def test_c35_one_tenant_sees_nothing_of_another(tenants):
    one, other = tenants
    one.append(batch(b"secret"))
    private_id = ok(one.create("private")).topic_id
    assert (other.topic_names(), other.values()) == ([TOPIC], [])
    assert other.codes_for("private") == {Code.UNKNOWN_TOPIC_OR_PARTITION}
    assert other.codes_for(private_id) == {Code.UNKNOWN_TOPIC_ID}
    assert (one.values(), one.values(topic="private")) == ([b"secret"], [])


def test_c35_a_tenant_cannot_use_the_fetch_session_of_another(node, tenants):
    session = ok(tenants[0].ask(fetch_request({0: 0}, session_epoch=0))).session_id
    # The kernel chooses the shard of a connection. 16 connections reach all shards.
    for _ in range(16):
        other = node.connect(token(role="admin", tenant_id=TENANTS[1]))
        answer = other.ask(fetch_request({}, session_id=session, session_epoch=1))
        assert answer.error_code == Code.FETCH_SESSION_ID_NOT_FOUND


def exceed(node, limits):
    """Limits the first tenant and produces until it is refused. Returns connection, answer and end offset."""
    node.call("PUT", f"system/durable/quota/{TENANTS[0]}", limits)
    end, deadline = 0, time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        wire = node.connect(token(role="admin", tenant_id=TENANTS[0]))
        answer = wire.ask(produce_request({0: batch(*[bytes(1000)] * 10)}))
        if produced(answer)[0].error_code:
            return wire, answer, end
        end += 10
    pytest.fail("the limits never took effect")


def test_a_tenant_over_its_storage_can_read_but_not_produce(node, tenants):
    wire, answer, end = exceed(node, {"maxStoredBytes": 30_000})
    refused = produced(answer)[0]
    assert refused.error_code == Code.TOPIC_AUTHORIZATION_FAILED and refused.error_message
    assert len(wire.values()) == end
    tenants[1].append(batch(bytes(100_000)))
