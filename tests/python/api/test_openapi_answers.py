"""The answers of real brokers are those that /openapi.json describes: no member more, and none less."""

import json
import os
import signal
from pathlib import Path

import openapi_tours as tours
import pytest
from conftest import eventually
from credentials import SECRET, TENANTS, token
from mesh_nodes import PATIENT
from openapi_client import JSON, Client, Description
from users import OPERATOR_KEY, USERS

from perf.lib.harness.broker import mesh_settings
from perf.lib.harness.postgres import query

# The members that no tour brings about, and why.
UNSEEN = {
    "EphemeralExchanged.acksError": "needs a full lane between two shards",
    "LockResult.truncated": "needs 4 MiB of permits",
    "QueueDetails.more": "needs more partitions than an answer holds",
    "QueueDepth.more": "the same",
    "QueueStatus.more": "the same",
    "ResourceRights.denied[]": "needs a rule that denies; the tests of the facade have those",
    "Liveness.stalled": "needs a shard that stands still",
    "Liveness.stalled[]": "the same",
    "MeshStatus.quiet[]": "needs a member that hangs; the tests of failover have those",
    "MeshStats.faults_by_reason[]": "needs a peer that breaks the protocol",
    "MeshStats.handshake_failures_by_reason[]": "needs a peer that fails its handshake",
}

SINGLE_TOURS = (
    tours.ephemeral_queues, tours.pushes_and_pops, tours.keys, tours.transactions, tours.queues_and_groups, tours.logs,
    tours.locks, tours.timers, tours.streams, tours.spool, tours.dead_letters, tours.switches_and_grants, tours.reports,
)


@pytest.fixture
def description(broker):
    return Description(broker.get("/openapi.json"))


@pytest.mark.early
@pytest.mark.usefixtures("own_server")
def test_every_answer_is_described_and_everything_described_is_answered(start_node, database, tmp_path_factory):
    # With so little room for answers, a page of ten large traces ends early.
    alone = start_node(
        QUEEN_HTTP_MAX_UNSENT_BYTES=str(2 << 20), QUEEN_HTTP_MAX_ANSWER_BYTES=str(1 << 20),
        QUEEN_ENCRYPTION_KEY=os.urandom(32).hex(), QUEEN_ENCRYPTION_KEY_PREVIOUS=os.urandom(32).hex(),
        QUEEN_TIER_URL=tmp_path_factory.mktemp("bucket").as_uri(),
    )
    description = Description(alone.get("/openapi.json"))
    api = Client(description, alone)
    for tour in tours.kafka_records_and_groups, *SINGLE_TOURS, tours.what_kafka_does_not_get, tours.encryption, tours.page_files:
        tour(api)
    tours.traces(api, count=10)

    tours.users_and_rules(Client(description, start_node("http", **USERS), OPERATOR_KEY))

    first, second = start_cluster(start_node, database)
    operator = Client(description, first, token(sub="ann", role="admin"))
    eventually("both members", lambda: is_connected(operator))
    for tour in *SINGLE_TOURS, tours.traces:
        tour(operator)
    tenant = Client(description, second, token(role="read-write", tenant_id=TENANTS[0]))
    tenant.get("/auth/me")
    tenant.get("/status", status=403)
    tours.push(tenant, "orders")
    tours.reports(Client(description, second, token(role="admin")))

    tours.what_takes_time(api)
    eventually("a tenant's usage", lambda: operator.get("system/durable/usage?limit=1")["tenants"])
    second.kill()
    tours.ephemeral_queues_without_a_member(operator)
    tours.leases_without_a_member(operator)
    tours.views_without_a_member(operator)
    without_the_database(operator, database)

    assert description.unseen_answers() == set()
    assert description.unseen_members() - set(UNSEEN) == set()


def start_cluster(start_node, database):
    """Two brokers with tokens and tenants. The second runs Kafka's facade as its child."""
    shared = {
        "DATABASE_URL": database, "JWT_ENABLED": "true", "JWT_SECRET": SECRET, "QUEEN_TENANCY_HEADER": "true",
        "QUEEN_HEALTH_NEEDS_STORE": "true",
        # A broker that is killed stays a member for the rest of the test.
        **PATIENT,
    }
    first, second = (shared | mesh for mesh in mesh_settings(["first", "second"]))
    return start_node("http", **first), start_node("child", wait=False, QUEEN_TOKEN=token(role="admin"), **second)


def is_connected(api):
    status = api.get("/status")
    versions = {shard["membersVersion"] for shard in status["shards"] if shard["role"] == "data"}
    knows_both = len(status["mesh"]["members"]) == 2 and versions == {status["mesh"]["membersVersion"]}
    # The kernel chooses the shard of a connection. 16 requests reach all shards.
    return knows_both and not any(api.get("ephemeral/queues?cluster=true")["failed"] for _ in range(16))


def without_the_database(api, database):
    """Stops the test's PostgreSQL, and has a broker say so."""
    pid_file = Path(query(database, "SHOW data_directory")) / "postmaster.pid"
    os.kill(int(pid_file.read_text().split()[0]), signal.SIGQUIT)
    eventually("the end of PostgreSQL", lambda: not pid_file.exists())
    api.post("transaction", {"operations": [{"type": "push", "queue": "orders"}]}, status=503)
    api.get("kv/shop/a", status=503)
    eventually("an unhealthy broker", lambda: api.send("GET", "/health")[0] == 503)
    api.get("/readyz?for=durable", status=503)
    api.get("live")


def test_every_example_fits_its_schema(description):
    faults = description.example_faults()
    assert ("POST", "/api/v1/push") in faults
    assert {operation: fault for operation, fault in faults.items() if fault} == {}


def test_the_published_schemas_allow_the_members_of_later_releases(broker):
    assert '"additionalProperties": false' not in json.dumps(broker.get("/openapi.json"))


def test_an_answer_that_differs_from_its_description_is_noticed(description):
    def check(answer):
        description.check("POST", "/api/v1/ephemeral/configure", 201, JSON, json.dumps(answer))

    right = {"queue": "jobs", "options": {}, "updatedAt": "2026-11-30T05:41:44.750Z"}
    for wrong, fault in (
        (right | {"options": {"colour": "red"}}, "'colour' was unexpected"),
        ({"queue": "jobs", "options": {}}, "'updatedAt' is a required property"),
        (right | {"queue": None}, "None is not of type 'string'"),
        (right | {"updatedAt": "noon"}, "'noon' is not a 'date-time'"),
        (right | {"options": {"policy": "ask"}}, "'ask' is not one of"),
    ):
        with pytest.raises(AssertionError, match=fault):
            check(wrong)
    check(right)
    assert "EphemeralDeclared.queue" not in description.unseen_members()
    assert "EphemeralDeclared.failed" in description.unseen_members()
    assert ("POST", "/api/v1/ephemeral/configure", "201", JSON) not in description.unseen_answers()
    assert ("POST", "/api/v1/ephemeral/push", "201", JSON) in description.unseen_answers()
