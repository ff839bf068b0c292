"""Locks and semaphores on both databases: what each operation answers, lifetimes, guards, mistakes, tenants and roles."""

import contextlib
import sqlite3
import time
import uuid
from datetime import datetime

import pytest
from conftest import eventually, fresh_database
from credentials import SECRET, TENANTS, token
from lock_clients import Api, brokers

from perf.lib.harness.postgres import query

LONG = {"ttlSeconds": 600}


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def shared(request):
    with contextlib.ExitStack() as stack:
        settings = {"DATABASE_URL": stack.enter_context(fresh_database())} if request.param == "postgres" else {}
        yield stack.enter_context(brokers(**settings))[0]


@pytest.fixture
def api(shared):
    return Api(shared.url)


@pytest.fixture
def name():
    return f'é"/{uuid.uuid4().hex}'


def holder(api, name):
    [only] = api.lock("get", name)["holders"]
    return only


def lifetime_s(held):
    return (datetime.fromisoformat(held["expiresAt"]) - datetime.fromisoformat(held["renewedAt"])).total_seconds()


def test_a_lock_has_one_holder_and_each_has_a_higher_token(api, name):
    first = api.lock("acquire", name, owner="ann", **LONG)
    guard = {"op": "check", "ns": "queen-locks", "key": f"{name}#0", "expect": first["token"], "required": True}
    common = {"index": 0, "op": "acquire", "name": name}
    assert first == common | {"acquired": True, "slot": 0, "token": guard["expect"], "owner": "ann", "guard": guard}
    held = common | {"acquired": False, "reason": "held", "holders": [{"slot": 0, "owner": "ann"}]}
    assert api.lock("acquire", name, owner="bob", **LONG) == api.lock("acquire", name, **LONG) == held
    [row] = api.call("POST", "kv", [{"op": "get", "ns": "queen-locks", "key": guard["key"]}])["results"]
    assert (row["value"], row["version"]) == ({"owner": "ann"}, first["token"])

    assert api.lock("release", name, token=first["token"] + 1)["holders"] == held["holders"]
    assert api.lock("release", name, token=first["token"])["released"]
    again = api.lock("release", name, token=first["token"])
    assert (again["released"], again["reason"], again["slot"], again["holders"]) == (False, "lost", 0, [])
    assert api.lock("get", name) == common | {"op": "get", "held": False, "holders": []}
    second = api.lock("acquire", name, **LONG)
    assert first["token"] < second["token"] < 2**53
    assert not api.lock("acquire", name, **LONG)["acquired"], "callers without an owner are strangers to each other"


def test_a_renewal_replaces_the_token_and_only_the_owner_may_repeat_it(api, name):
    old = api.lock("acquire", name, owner="ann", **LONG)
    since = holder(api, name)["since"]
    new = api.lock("renew", name, token=old["token"], ttlSeconds=900)
    held = holder(api, name)
    assert (held["owner"], held["token"], held["since"], lifetime_s(held)) == ("ann", new["token"], since, 900)
    lost = api.step(old, name, 1)
    assert (lost["reason"], lost["failedIndex"], lost["kvReason"]) == ("kv_precondition", 1, "version")
    assert (lost["value"]["owner"], lost["version"]) == ("ann", new["token"])
    for stranger in {}, {"owner": "bob"}:
        assert api.lock("renew", name, token=old["token"], **stranger, **LONG)["reason"] == "lost"
    newest = api.lock("renew", name, token=old["token"], owner="ann", **LONG)
    assert old["token"] < new["token"] < newest["token"] and holder(api, name)["since"] == since
    assert api.step(newest, name, 2)["success"] and api.payloads(name) == [2]


def test_a_repeated_acquire_keeps_its_token_and_never_shortens_the_lifetime(api, name):
    first = api.lock("acquire", name, owner="ann", ttlSeconds=60)
    before = holder(api, name)
    assert api.lock("acquire", name, owner="ann", ttlSeconds=1) == first | {"already": True}
    assert holder(api, name) == before
    assert api.lock("acquire", name, owner="ann", **LONG) == first | {"already": True}
    after = holder(api, name)
    assert 600 < lifetime_s(after) < 660 and after | {"expiresAt": before["expiresAt"]} == before
    assert api.step(first, name, 1)["success"]


def test_a_lock_is_free_once_its_lifetime_is_over_also_for_its_old_holder(api, name):
    old = api.lock("acquire", name, owner="ann", ttlSeconds=1)
    eventually("a free lock", lambda: not api.lock("get", name)["held"])
    assert api.lock("renew", name, token=old["token"], owner="ann", **LONG)["reason"] == "lost"
    assert api.step(old, name, 1)["kvReason"] == "absent"
    new = api.lock("acquire", name, owner="ann", **LONG)
    assert "already" not in new and new["token"] > old["token"]


@pytest.mark.full
def test_a_repeated_acquire_lasts_from_the_repeat_on(api, name):
    first = api.lock("acquire", name, owner="ann", **LONG)
    time.sleep(1.5)
    assert api.lock("acquire", name, owner="ann", **LONG)["token"] == first["token"]
    assert lifetime_s(holder(api, name)) >= LONG["ttlSeconds"] + 1.5


def test_a_semaphore_grants_its_lowest_free_slot(api, name):
    def acquire(owner, limit=12):
        return api.lock("acquire", name, owner=owner, limit=limit, **LONG)

    permits = [acquire(f"w{number}") for number in range(12)]
    assert [permit["slot"] for permit in permits] == [one["slot"] for one in acquire("late")["holders"]] == list(range(12))
    assert [one["slot"] for one in api.lock("get", name)["holders"]] == list(range(12))
    for slot in 7, 3:
        assert api.lock("release", name, slot=slot, token=permits[slot]["token"])["released"]
    assert acquire("w11") == permits[11] | {"already": True}
    assert len(acquire("small", limit=3)["holders"]) == 3
    assert [acquire(owner, limit=1024)["slot"] for owner in "abc"] == [3, 7, 12]
    assert api.lock("renew", name, slot=11, token=permits[11]["token"], **LONG)["guard"]["key"] == f"{name}#11"


def test_a_call_is_one_commit_in_which_each_operation_has_its_own_verdict(api, name):
    api.lock("acquire", f"{name}-5", **LONG)
    ops = [{"op": "acquire", "name": f"{name}-{number}", "limit": 1 + number % 5, **LONG} for number in range(64)]
    results = api.call("POST", "locks", {"operations": ops})["results"]
    assert [result["index"] for result in results if not result["acquired"]] == [5]
    assert len({holder(api, op["name"])["since"] for op in ops[6:]}) == 1
    assert api.call("POST", "locks", []) == {"results": []}


def test_the_list_has_pages_and_leaves_out_keys_that_are_no_permits(api):
    prefix = uuid.uuid4().hex
    for lock in "ab":
        api.lock("acquire", prefix + lock, owner=lock, **LONG)
    for key in "a#00", "a#1024", "c":
        api.call("PUT", f"kv/queen-locks/{prefix}{key.replace('#', '%23')}", {"value": 1, **LONG})
    page = api.call("GET", f"locks?prefix={prefix}&limit=1")
    assert page["truncated"] and page["rows"] == [{"name": f"{prefix}a"} | holder(api, f"{prefix}a")]
    rest = api.call("GET", f"locks?prefix={prefix}&after={page['nextAfter'].replace('#', '%23')}")
    assert [row["owner"] for row in rest["rows"]] == ["b"] and rest["nextAfter"] is None
    api.call("DELETE", f"kv/queen-locks/{prefix}b%230")
    assert prefix + "a" in {row["name"] for row in api.call("GET", "locks?limit=1000")["rows"]}
    assert api.lock("acquire", f"{prefix}b", **LONG)["acquired"]
    assert api.send("GET", "locks?prefix=%00")[0] == 400


def test_every_mistake_has_its_reason_and_nothing_is_granted(api, name):
    good, renew = {"op": "acquire", "name": "other", **LONG}, {"op": "renew", "name": "other", "token": 1, **LONG}
    mistakes = {
        "locks_bad_body": [7],
        "locks_unknown_op": [{}, good | {"op": "steal"}],
        "locks_tenant_not_an_input": [good | {"tenantId": TENANTS[0]}],
        "locks_bad_name": [good | {"name": bad} for bad in (None, "", 7, "a#b", "a\n", "\x85", "\ud800", "é" * 129)],
        "locks_bad_owner": [good | {"owner": bad} for bad in ("", 7, "\0", "x" * 257)],
        "locks_ttl_required": [{"op": "acquire", "name": "other", "forever": True}],
        "locks_bad_ttl": [good | {"ttlSeconds": bad} for bad in (0, -1, 1.5, "1", 2**31)],
        "locks_bad_limit": [good | {"limit": bad} for bad in (0, 1025)],
        "locks_token_required": [{"op": "release", "name": "other"}],
        "locks_bad_token": [renew | {"token": bad} for bad in (0, "1", 2**63)],
        "locks_bad_slot": [renew | {"slot": bad} for bad in (-1, 1024)],
        "locks_duplicate_in_call": [{"op": "get", "name": name}],
    }
    calls = [(reason, [good | {"name": name}, op]) for reason, ops in mistakes.items() for op in ops]
    calls += [("locks_bad_body", body) for body in (b"", b"[", {}, {"operations": {}})]
    calls += [("locks_too_many_ops", [good | {"name": str(number)} for number in range(65)])]
    calls += [("locks_too_many_keys", [good | {"name": str(number), "limit": 1024} for number in range(5)])]
    for reason, body in calls:
        status, _, error = api.send("POST", "locks", body)
        assert (status, error["error"], error["code"], error["reason"]) == (400, *["locks_bad_request"] * 2, reason), body
    assert not api.lock("get", name)["held"]


def test_the_reports_count_what_was_granted_and_lost(shared, api, name):
    before = shared.get("/status")["locks"]
    old = api.lock("acquire", name, **LONG)
    api.lock("acquire", name, **LONG)
    new = api.lock("renew", name, token=old["token"], **LONG)
    api.step(old, name, 1)
    for permit in old, new:
        api.lock("release", name, token=permit["token"])
    after = shared.get("/status")["locks"]
    assert after == {key: value if key == "enabled" else value + 1 for key, value in before.items()}
    assert shared.metric('queen_lock_ops_total{op="acquire",result="rejected"}') == after["refused"]
    assert shared.metric("queen_lock_guards_lost_total") == after["lostGuards"]
    eventually("the same in the live report", lambda: api.call("GET", "live")["locks"] == after)


def test_tenants_have_their_own_locks_and_readers_may_only_list_them(start_node):
    node = start_node("http", JWT_ENABLED="true", JWT_SECRET=SECRET, QUEEN_TENANCY_HEADER="true")

    def caller(role, tenant):
        return Api(node.url, authorization=f"Bearer {token(role=role, tenant_id=tenant)}")

    for tenant in TENANTS:
        assert caller("read-write", tenant).lock("acquire", "report", owner=tenant, **LONG)["acquired"]
    assert [row["owner"] for row in caller("read-only", TENANTS[1]).call("GET", "locks")["rows"]] == [TENANTS[1]]
    for role in "read-only", "write-only":
        assert caller(role, TENANTS[0]).send("POST", "locks", [{"op": "get", "name": "report"}])[0] == 403


@pytest.mark.parametrize("database_kind", ["sqlite", pytest.param("postgres", marks=pytest.mark.full)])
def test_a_token_rises_over_a_restart_and_an_expiry_although_the_clock_went_back(database_kind, request, start_node, tmp_path):
    url = request.getfixturevalue("database") if database_kind == "postgres" else None

    def sql(statement):
        if url:
            return query(url, statement.replace("key_value", "queen.key_value"))
        with contextlib.closing(sqlite3.connect(tmp_path / "node-0/queen.db")) as connection, connection:
            return "".join(str(value) for value, in connection.execute(statement))

    node = start_node("http", RETENTION_INTERVAL_MS="100", **({"DATABASE_URL": url} if url else {}))
    ahead = Api(node.url).lock("acquire", "report", **LONG)["token"] + 3600_000_000
    node.stop()
    # What a clock that was an hour ahead has left behind.
    sql(f"UPDATE key_value SET version = {ahead}, expires_us = 1 WHERE key = 'report#0'")
    node.restart()
    eventually("the expired permit to be pruned", lambda: sql("SELECT count(value) FROM key_value WHERE key = 'report#0'") == "0")
    assert Api(node.url).lock("acquire", "report", **LONG)["token"] > ahead
