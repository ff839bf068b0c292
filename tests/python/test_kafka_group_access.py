"""Roles and tenants in consumer groups, and logins with OAUTHBEARER."""

import json

import pytest
from credentials import TENANTS, token
from kafka_consumers import check_progress
from kafka_groups import Group
from kafka_node import OPERATOR, SASL
from kafka_wire import Code, ok, request


@pytest.fixture
def node(start_node):
    return start_node(**SASL | {"QUEEN_KAFKA_SASL": "plain,oauthbearer", "LOG_LEVEL": "trace"})


@pytest.fixture
def wire(node):
    wire = node.connect(OPERATOR)
    ok(wire.create())
    return wire


def test_c35_a_role_decides_who_describes_joins_and_deletes_a_group(node, group):
    ok(group.commit({0: 0}))
    writer, viewer, consumer = (Group(node.connect(token(role=r))) for r in ("write-only", "read-only", "read-write"))
    ok(writer.coordinator())
    assert writer.codes() == {Code.GROUP_AUTHORIZATION_FAILED}
    ok(viewer.describe())
    ok(consumer.enter().commit({0: 1}))
    ok(consumer.leave())
    refused = viewer.join(), viewer.commit({0: 2}), writer.fetch_offsets(), consumer.delete(), consumer.delete_offset()
    assert {answer.error_code for answer in refused} == {Code.GROUP_AUTHORIZATION_FAILED}
    assert group.offsets() == {0: 1}


def test_c35_groups_of_the_same_name_in_two_tenants_share_nothing(node):
    one, other = (Group(node.connect(token(role="admin", tenant_id=tenant))) for tenant in TENANTS)
    for group in one, other:
        ok(group.wire.create())
    ok(one.enter().commit({0: 1}))
    assert (other.wire.group_names(), other.offsets(), other.delete().error_code) == ([], {}, Code.GROUP_ID_NOT_FOUND)
    ok(other.enter().commit({0: 2}))
    ok(one.heartbeat())
    assert (one.offsets(), other.offsets()) == ({0: 1}, {0: 2})


def test_c36_a_client_consumes_with_oauthbearer_and_its_token_stays_out_of_the_log(node, group, start_consumer):
    bearer = token(role="read-write")
    login = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanisms": "OAUTHBEARER"}
    check_progress(group, [start_consumer(node, **login, bearer=bearer)])
    assert bearer[-20:] not in "".join(node.log)


def test_c35_a_wrong_bearer_token_gets_a_challenge_and_then_the_refusal(node):
    wire = node.connect()
    ok(wire.ask(request("SaslHandshake", mechanism="OAUTHBEARER")))
    challenge = ok(wire.ask(request("SaslAuthenticate", auth_bytes=b"n,,\1auth=Bearer wrong\1\1")))
    assert json.loads(challenge.auth_bytes)["status"] == "invalid_token"
    assert wire.ask(request("SaslAuthenticate", auth_bytes=b"\1")).error_code == Code.SASL_AUTHENTICATION_FAILED
    assert wire.gets_closed()
