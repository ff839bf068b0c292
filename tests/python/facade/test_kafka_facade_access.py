"""Logins at a facade, the tenant of a cluster, and what the audit log has of a child and of locks."""

import json
import os
import subprocess

from conftest import TIMEOUT_S, eventually
from credentials import SECRET, TENANTS, token
from kafka_groups import Group
from kafka_node import HttpNode
from kafka_proxy import Proxy
from kafka_wire import Code, ok


def audited(path, action, count=1):
    """The lines of the audit log with this action, once there are so many."""

    def lines():
        events = [json.loads(line) for line in path.read_text().split("\n")[:-1]]
        found = [event for event in events if event.get("action") == action]
        return len(found) >= count and found

    return eventually(f"{count} lines of {action}", lines)


def test_a_key_that_is_revoked_while_its_connection_is_idle_cannot_log_in(broker, start_facade):
    with Proxy(broker.url) as proxy:
        facade, key = start_facade(proxy.url, QUEEN_KAFKA_SASL="plain"), proxy.issue()
        ok(facade.connect().log_in(key.token))
        del proxy.keys[key.token]
        assert facade.connect().log_in(key.token).error_code == Code.SASL_AUTHENTICATION_FAILED


def test_a_facade_of_a_cluster_names_the_tenant_that_must_be_its_own(tmp_path, start_facade):
    with HttpNode(tmp_path, JWT_ENABLED="true", JWT_SECRET=SECRET, QUEEN_TENANCY_HEADER="true") as queen:
        own = token(role="read-write", tenant_id=TENANTS[0])
        facade = start_facade(queen.url, QUEEN_KAFKA_NODE_ID="1", QUEEN_TOKEN=own)
        assert TENANTS[0] in facade.wait_for_log("must be the facades' own")


def test_what_is_deleted_through_the_child_is_audited_whatever_the_log_takes(start_node, tmp_path):
    path = tmp_path / "audit.jsonl"
    settings = {"JWT_ENABLED": "true", "JWT_SECRET": SECRET, "QUEEN_KAFKA_SASL": "plain", "QUEEN_AUDIT_LOG": str(path)}
    node = start_node(mode="child", RUST_LOG="info,queen::audit=off", **settings)
    wire = node.connect(token(role="admin", sub="ann"))
    ok(wire.create())
    group = Group(wire)
    group.commit({0: 1})
    group.delete()
    [event] = audited(path, "DeleteGroups")
    assert (event["name"], event["by"], event["outcome"]) == (group.name, "ann", "done")
    # More than the lines that the broker's log takes from its child.
    for number in range(220):
        Group(wire, f"unknown-{number}").delete()
    assert len(audited(path, "DeleteGroups", 221)) == 221


def test_breaking_a_lock_is_audited_and_using_one_is_not(tmp_path):
    path = tmp_path / "audit.jsonl"
    with HttpNode(tmp_path / "data", QUEEN_AUDIT_LOG=str(path)) as node:
        acquires = [{"op": "acquire", "name": name, "ttlSeconds": 600} for name in "abcd"]
        held = node.call("POST", "locks", acquires)["results"]
        node.call("POST", "kv", [held[0]["guard"], {"op": "delete", "ns": "other", "key": "a#0"}])
        node.call("POST", "locks", [{"op": "release", "name": "a", "slot": 0, "token": held[0]["token"]}])
        command = [os.environ["QUEEN_BIN"], "lock", "release", "b", "--yes", "--url", node.url]
        subprocess.run(command, check=True, capture_output=True, timeout=TIMEOUT_S)
        node.call("DELETE", "kv/queen-locks/c%230")
        node.call("POST", "transaction", {"kv": [{"op": "delete", "ns": "queen-locks", "key": "d#0"}]})
        assert node.call("GET", "locks")["rows"] == []
        assert [event["body"] for event in audited(path, "lock_break", 3)] == ["b#0", "c#0", "d#0"]
