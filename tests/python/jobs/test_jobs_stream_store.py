"""The state of streams and the rest of the broker: the store feature, tenants, quotas, rights, encryption, backups and deletions."""

import contextlib
import os
import sqlite3
import subprocess

import pytest
from backups import backed_up
from conftest import TIMEOUT_S, eventually
from credentials import SECRET, TENANTS, token
from deployment import Deployment
from encrypted_queues import KEY, NEW_KEY, OLD_ID, OLD_KEY, PREVIOUS, ids_in_use
from stream_queries import ROOT, Query, ack_of, delete, upsert
from timer_site import TimerNode
from users import USERS, Caller, Operator


@pytest.fixture
def sqlite(tmp_path):
    with Deployment(TimerNode, tmp_path) as site:
        yield site


@pytest.fixture
def postgres(tmp_path, database):
    with Deployment(TimerNode, tmp_path, database) as site:
        yield site


@pytest.fixture(params=["sqlite", "postgres"])
def site(request):
    return request.getfixturevalue(request.param)


def anybody(node, tenant=None):
    return Caller(node.url, None, tenant)


def stored_values(site):
    """The values of all state as the database has them."""
    if site.database:
        return [bytes.fromhex(line) for line in site.sql("SELECT encode(value, 'hex') FROM @stream_state").split()]
    with contextlib.closing(sqlite3.connect(site.nodes[0].data_dir / "queen.db", timeout=TIMEOUT_S)) as database:
        return [value for (value,) in database.execute("SELECT value FROM stream_state")]


def restart(node, **settings):
    node.kill()
    node.settings |= settings
    node.start()


def test_streams_wait_for_their_store_feature_and_say_how_to_turn_it_on(site):
    api = anybody(site.start(QUEEN_STORE_FEATURES="none"))
    body = {"name": "q", "source_queue": "in", "config_hash": "one"}
    status, refusal = api.call("POST", f"{ROOT}/queries", body)
    assert (status, refusal["code"]) == (503, "streams_disabled")
    assert """/api/v1/system/features -d '{"enable":["streams"]}'""" in refusal["error"]
    api.ok("PUT", "/api/v1/system/features", {"enable": ["streams"]})
    assert api.ok("POST", f"{ROOT}/queries", body)["fresh"]


def test_state_goes_with_its_queue_and_with_its_query(site):
    api = anybody(site.start())
    of_queue, of_query, kept = (Query(api, name) for name in ("a", "b", "c"))
    partitions = [query.partition() for query in (of_queue, of_query, kept)]
    for query, partition, rows in zip((of_queue, of_query, kept), partitions, (1200, 1200, 1), strict=True):
        query.cycle(partition, *(upsert(f"k{n}", query.name) for n in range(rows)))
    api.ok("DELETE", "/api/v1/resources/queues/a")
    assert (of_queue.state(partitions[0]), of_queue.ask("state/partitions")["partitions"]) == ({}, [])
    assert of_queue.cycle(partitions[0], upsert("k", 1))["reason"] == "unknown_partition"
    api.ok("DELETE", f"{ROOT}/queries/b")
    eventually("the removal", lambda: stored_values(site) == [b'"c"'])
    # Its runners go on when the queue is back.
    assert of_queue.cycle(of_queue.partition(), upsert("k", 1))["success"]


def test_a_tenant_reaches_no_query_or_partition_of_another(site):
    node = site.start(QUEEN_TENANCY_HEADER="true")
    own, foreign = (Query(anybody(node, tenant), "same") for tenant in TENANTS)
    partition = foreign.partition()
    foreign.cycle(partition, upsert("k", 1))
    assert own.id != foreign.id
    assert foreign.at(own.api).ask("state/get", partition_id=partition)["reason"] == "unknown_query"
    assert foreign.at(own.api).cycle(partition, delete("k"))["reason"] == "unknown_query"
    assert own.cycle(partition, upsert("k", 2))["reason"] == "unknown_partition"
    assert (own.state(partition), own.claim(partition)[1]) == ({}, ["missing"])
    own.register(reset=True)
    own.api.ok("DELETE", f"{ROOT}/queries/same")
    assert foreign.state(partition) == {"k": 1}


def test_state_counts_toward_the_stored_bytes_of_its_tenant(site):
    node = site.start(QUEEN_TENANCY_HEADER="true")
    anybody(node).ok("PUT", f"/api/v1/system/durable/quota/{TENANTS[0]}", {"maxStoredBytes": 100_000})
    query = Query(anybody(node, TENANTS[0]), "q")
    partition, value = query.partition(), "x" * 60_000

    def status_of(*state_ops):
        return query.send("cycle", partition_id=partition, state_ops=state_ops)[0]

    # What replaces a row only counts by the difference.
    assert [status_of(upsert(key, value)) for key in "aaab"] == [200, 200, 200, 403]
    restart(node)
    quota = f"/api/v1/system/durable/quota/{TENANTS[0]}"
    anybody(node).ok("PUT", quota, {"maxStoredBytes": 50_000})
    push = {"items": [{"queue": "q", "payload": 1}]}
    eventually("the stored state to be measured", lambda: query.api.call("POST", "/api/v1/push", push)[0] == 403)
    assert [status_of(upsert("b", 1)), status_of(delete("a")), status_of(upsert("b", 1))] == [403, 200, 200]


def test_state_counts_toward_the_byte_rate_of_its_tenant(sqlite):
    node = sqlite.start(QUEEN_TENANCY_HEADER="true")
    query = Query(anybody(node, TENANTS[0]), "q")
    members = {"partition_id": query.partition(), "state_ops": [upsert("k", "x" * 500_000)]}
    anybody(node).ok("PUT", f"/api/v1/system/durable/quota/{TENANTS[0]}", {"maxBytesPerSec": 1000})
    assert [query.send("cycle", **members)[0] for _ in range(2)] == [200, 429]


def test_a_runner_needs_read_on_its_source_and_its_group_and_write_on_its_sink(sqlite):
    operator = Operator(sqlite.start(**USERS).url)
    query, secret = Query(operator, "q"), Query(operator, "secret")
    partition, hidden = query.partition(), secret.partition()
    for owner in partition, hidden:
        query.cycle(owner, upsert("k", 1))
    runner, named = query.at(operator.add_user("ann")), {"partition_id": partition}

    def statuses():
        asked = [("state/get", named), ("cycle", named), ("state/partitions", {}), ("claim", {"partition_ids": []})]
        return {runner.register()[0], *(runner.send(route, **members)[0] for route, members in asked)}

    operator.allow("ann", "read", "q")
    assert statuses() == {403}
    operator.allow("ann", "read", "streams.q", "group")
    assert statuses() == {200}
    assert [row["partition_id"] for row in runner.ask("state/partitions")["partitions"]] == [partition]
    output = named | {"push_items": [{"queue": query.sink}]}
    for route, members in [
        ("state/get", {"partition_id": hidden}),
        ("cycle", {"partition_id": hidden, "state_ops": [delete("k")]}),
        ("cycle", output),
        ("cycle", named | {"consumer_group": "others", "ack": {"leaseId": ""}}),
        ("claim", {"partition_ids": [partition], "consumer_group": "others"}),
    ]:
        assert runner.send(route, **members)[0] == 403, (route, members)
    assert runner.register(sink_queue=query.sink)[0] == runner.api.call("DELETE", f"{ROOT}/queries/q")[0] == 403
    # A query is not taken over by naming another source.
    operator.allow("ann", "read", "streams.secret", "group")
    assert runner.register(name="secret", reset=True)[0] == 403

    operator.allow("ann", "write", query.sink)
    assert runner.send("cycle", **output)[0] == 403
    operator.allow("ann", "create", query.sink)
    assert runner.ask("cycle", **output)["success"]


def test_a_token_that_only_reads_sees_state_and_changes_none(sqlite):
    url = sqlite.start(JWT_ENABLED="true", JWT_SECRET=SECRET).url
    query = Query(Caller(url, token(role="read-write")), "q")
    named = {"partition_id": query.partition()}
    asked = [("state/get", named), ("state/partitions", {}), ("cycle", named), ("claim", {"partition_ids": []})]
    for role, expected in ("read-only", [200, 200, 403, 403]), ("write-only", [403] * 4):
        caller = query.at(Caller(url, token(role=role)))
        assert ([caller.send(route, **members)[0] for route, members in asked], caller.register()[0]) == (expected, 403)


def test_state_is_encrypted_with_its_queue_and_unreadable_without_the_key(site):
    node = site.start(**{KEY: OLD_KEY})
    query, plain = Query(anybody(node), "q"), Query(anybody(node), "plain")
    query.api.ok("POST", "/api/v1/configure", {"queue": "q", "options": {"encryptionEnabled": True}})
    partition, value = query.partition(), {"acc": "classified", "windowEnd": 5}
    query.cycle(partition, upsert("k", value))
    plain.cycle(plain.partition(), upsert("k", "public"))
    assert query.state(partition, ripe_at_or_before=5) == {"k": value}
    stored = b"".join(stored_values(site))
    assert (b"public" in stored, b"classified" in stored) == (True, False)
    restart(node, **{KEY: NEW_KEY})
    status, refusal = query.send("state/get", partition_id=partition)
    assert (status, OLD_ID in refusal["error"]) == (503, True)


@pytest.mark.parametrize("site", ["sqlite", pytest.param("postgres", marks=pytest.mark.full)], indirect=True)
def test_a_change_of_key_moves_old_state_whether_it_was_plain_or_encrypted(site):
    node = site.start(**{KEY: OLD_KEY})
    query = Query(anybody(node), "q")
    partition, rows = query.partition(), {f"k{n}": "classified" for n in range(1100)}
    query.cycle(partition, *(upsert(*row) for row in list(rows.items())[:550]))
    query.api.ok("POST", "/api/v1/configure", {"queue": "q", "options": {"encryptionEnabled": True}})
    query.cycle(partition, *(upsert(*row) for row in list(rows.items())[550:]))
    restart(node, **{KEY: NEW_KEY, PREVIOUS: OLD_KEY})
    assert query.state(partition) == rows
    eventually("the end of the old key", lambda: OLD_ID not in ids_in_use(node))
    assert b"classified" not in b"".join(stored_values(site))
    restart(node, **{PREVIOUS: ""})
    assert query.state(partition) == rows


def test_a_restore_brings_back_the_state_together_with_its_cursor(sqlite, tmp_path):
    node = sqlite.start()
    query = Query(anybody(node), "q")
    partition = query.partition()
    query.cycle(partition, upsert("sum", 0))
    query.push(5)
    backed_up(node.data_dir, tmp_path / "backup")
    query.cycle(partition, upsert("sum", 5), ack=ack_of(query.pop()))
    node.stop()
    command = [os.environ["QUEEN_BIN"], "restore", tmp_path / "backup", "--yes"]
    subprocess.run(command, env={"QUEEN_DATA_DIR": node.data_dir}, check=True, timeout=TIMEOUT_S)
    node.start()
    assert (query.state(partition), [message["data"] for message in query.pop()]) == ({"sum": 0}, [5])
