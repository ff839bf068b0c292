"""`/api/v1/live`, which the page and the operator's command read."""

import contextlib
import json
import os
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import TIMEOUT_S, eventually
from credentials import TENANTS, token
from kafka_batches import batch
from kafka_groups import Group
from kafka_node import SASL
from kafka_wire import TOPIC, fetch_request, ok
from rembus_link import Link

from perf.lib.harness.children import frozen
from perf.lib.harness.postgres import query

CORES = sorted(os.sched_getaffinity(0))
NO_GRANTS = {"QUEEN_EPHEMERAL_REQUIRE_GRANT": "false"}


def send(node, route, body=None, headers=None):
    """Sends a request without the operator's token, and returns its status and its JSON."""
    request = urllib.request.Request(f"{node.url}/api/v1/{route}", body and json.dumps(body).encode(), headers or {})
    try:
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
            return response.status, json.loads(response.read() or "null")
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


def live(node, parameters=""):
    return node.get(f"/api/v1/live?{parameters}")


def live_once(node, what, holds):
    """The first report of which something holds."""
    return eventually(what, lambda: holds(report := live(node)) and report)


def fresh(node):
    """A report that was gathered after this call."""
    now_ms = time.time() * 1000
    return live_once(node, "a new report", lambda report: report["asOfMs"] > now_ms)


def depths(report):
    return {queue["name"]: queue["messages"] for queue in report["queues"]}


def lags(report):
    return {group["group"]: group["lag"] for group in report["groups"]}


def wait_for_depths(node, **expected):
    return live_once(node, f"the depths {expected}", lambda report: depths(report).items() >= expected.items())


def push_ephemeral(node, queue, count=1):
    node.call("POST", "ephemeral/push", {"queue": queue, "messages": [{"payload": 1}] * count})


def test_pushed_messages_of_each_kind_are_listed_until_they_are_consumed(store, start_node):
    node = start_node(**store)
    empty = live_once(node, "a count", lambda report: report["countedAtMs"] and report["queueCount"]["durable"] == 0)
    assert (empty["queues"], empty["groups"], empty["messages"]) == ([], [], {"pushed": 0, "popped": 0})
    assert empty["database"] == {"kind": "postgres" if store else "sqlite", "state": "connected"}
    assert [(member["id"], member["isSelf"]) for member in empty["members"]] == [(empty["serverId"], True)]

    wire = node.connect()
    ok(wire.create())
    node.call("POST", "configure", {"queue": "unused", "options": {}})
    node.push(*range(100), queue="mails")
    push_ephemeral(node, "jobs", 100)
    wire.append(batch(*[b"a"] * 100))
    report = wait_for_depths(node, mails=100, jobs=100, unused=0, **{TOPIC: 100})
    rows = {queue["name"]: (queue["kind"], queue["tenant"], queue["oldestAgeMs"] is None) for queue in report["queues"]}
    assert (rows["mails"], rows["jobs"]) == (("durable", None, False), ("ephemeral", None, False))
    assert list(rows.items())[-1] == ("unused", ("durable", None, True))
    assert report["queueCount"] == {"ephemeral": 1, "durable": 3}

    node.call("GET", "pop/queue/mails?consumerGroup=billing&subscriptionMode=all&batch=60&autoAck=true")
    node.call("GET", "ephemeral/pop?queue=jobs&group=workers&batch=70&autoAck=true")
    assert len(wire.values()) == 100
    group = Group(wire)
    group.enter()
    group.commit({0: 100})
    report = wait_for_depths(node, mails=40, jobs=30, **{TOPIC: 0})
    assert lags(report) == {"billing": 40, "workers": 30, report["groups"][-1]["group"]: 0}
    assert report["messages"] == {"pushed": 300, "popped": 230}
    live_once(node, "all deliveries", lambda report: report["latency"]["deliveries"]["count"] >= 170)

    node.call("DELETE", "resources/queues/mails")
    live_once(node, "the deletion", lambda now: "mails" not in depths(now) and now["queueCount"]["durable"] == 2)


def test_in_a_large_store_changes_show_without_another_count_of_all(store, start_node):
    node = start_node(**store)
    node.push(*range(7), queue="old")
    for first in (0, 1000):
        items = [{"queue": "wide", "partition": f"p{first + n}", "payload": 1} for n in range(1000)]
        node.call("POST", "push", {"items": items})
    node.restart()
    counted_ms = wait_for_depths(node, old=7, wide=2000)["countedAtMs"]

    node.push(*range(100), queue="new")
    node.push(1, queue="wide")
    node.call("POST", "push", {"items": [{"queue": "spread", "partition": f"p{n}", "payload": 1} for n in range(150)]})
    node.call("GET", "pop/queue/old?consumerGroup=billing&subscriptionMode=all&batch=7&autoAck=true")
    report = wait_for_depths(node, old=0, wide=2001, new=100, spread=150)
    assert report["countedAtMs"] == counted_ms
    assert list(depths(report)) == ["wide", "new", "spread", "old"]


def test_of_many_queues_the_hundred_with_the_oldest_messages_are_listed(node):
    push_ephemeral(node, "oldest")
    fresh(node)
    node.call("POST", "push", {"items": [{"queue": f"q{n}", "payload": 1} for n in range(150)]})
    for n in range(150):
        push_ephemeral(node, f"e{n}")
    report = live_once(node, "all queues", lambda report: report["queueCount"] == {"ephemeral": 151, "durable": 150})
    ages_ms = [queue["oldestAgeMs"] for queue in report["queues"]]
    assert (len(ages_ms), report["queues"][0]["name"]) == (100, "oldest")
    assert ages_ms == sorted(ages_ms, reverse=True)


@pytest.mark.full
def test_what_another_broker_stores_is_listed(database, start_node):
    watched, other = start_node(DATABASE_URL=database), start_node(DATABASE_URL=database)
    live(watched)
    other.push(1, 2, 3)
    assert wait_for_depths(watched, **{TOPIC: 3})["messages"]["pushed"] == 0


def test_the_history_is_there_before_anybody_looks_and_has_no_waits_and_no_monitoring(node, wire):
    # Each request has a connection of its own, so all shards take part.
    for _ in range(20):
        push_ephemeral(node, "jobs")
        node.get("/status")
    node.call("GET", "ephemeral/pop?queue=jobs&batch=20&autoAck=true")
    node.call("GET", "ephemeral/pop?queue=jobs&wait=true&timeout=100")
    ok(wire.ask(fetch_request({0: 0}, max_wait_ms=100)))
    kafka_requests = node.metric("queen_kafka_requests_total")
    uptime_s = node.get("/status")["uptimeSeconds"]
    eventually("two more seconds", lambda: node.get("/status")["uptimeSeconds"] >= uptime_s + 2)

    report = live_once(node, "the points", lambda report: sum(report["history"]["rates"]["http"]) >= 22)
    history, requests = report["history"], report["history"]["requests"]
    rates = {protocol: sum(column) for protocol, column in history["rates"].items()}
    assert rates == {"http": 22, "kafka": kafka_requests, "rembus": 0}
    assert sum(requests["count"]) == report["latency"]["requests"]["count"] == 21 + kafka_requests - 1
    assert sum(history["deliveries"]["count"]) == 20
    for count, *percentiles in zip(*(requests[name] for name in ("count", "p50Us", "p99Us", "p999Us")), strict=True):
        assert percentiles == (sorted(percentiles) if count else [None] * 3)

    times_ms = history["timeMs"]
    assert times_ms == list(range(times_ms[0], times_ms[-1] + 1, history["stepMs"])) and times_ms[-1] <= report["nowMs"]
    newer = eventually("a newer point", lambda: live(node, f"sinceMs={times_ms[-1]}")["history"]["timeMs"])
    assert newer[0] == times_ms[-1] + 1000
    assert live(node, f"sinceMs={2**64 - 1}")["history"]["requests"]["count"] == []


@pytest.mark.parametrize("since", ["soon", "-1", "1.5", "1&sinceMs=2"])
def test_a_wrong_time_is_refused_by_name(node, since):
    status, answer = send(node, f"live?sinceMs={since}")
    assert status == 400 and "sinceMs" in answer["error"]


async def test_refusals_of_all_protocols_are_counted_by_reason(node, wire):
    node.call("POST", "ephemeral/configure", {"queue": "small", "options": {"maxLength": 1}})
    statuses = [send(node, "ephemeral/push", {"queue": "small", "messages": [{"payload": 1}]})[0] for _ in range(4)]
    assert statuses == [201, 429, 429, 429]
    wire.produce(batch(b"a"), partition=99)
    link = await Link.open(node)
    await link.call("nobody_has_it")
    rows = [(row["protocol"], row["code"], row["total"], row["lastMinute"]) for row in fresh(node)["refusals"]]
    assert rows == [
        ("http", "queue_full", 3, 3), ("kafka", "UNKNOWN_TOPIC_OR_PARTITION", 1, 1), ("rembus", "unknown_method", 1, 1),
    ]
    live_once(node, "the call", lambda report: sum(report["history"]["rates"]["rembus"]) == 1)


@pytest.mark.full
def test_a_role_with_a_thread_has_a_load_and_spinning_is_none(start_node):
    node = start_node(QUEEN_DATA_CPUS=str(CORES[0]), QUEEN_STORE_CPU=str(CORES[-1]), QUEEN_SPIN_US="10000")
    report = live_once(node, "some time", lambda report: report["uptimeSeconds"] >= 2)
    data, mesh, store = report["cores"]
    assert (data["role"], data["shard"], data["cpu"], data["connections"] is None) == ("data", 0, CORES[0], False)
    assert (mesh["role"], mesh["shard"], mesh["load"]) == ("mesh", 0, None)
    assert (store["role"], store["shard"], store["stalls"]) == ("store", None, None)
    assert 0 <= data["load"] <= 1 and 0 <= store["load"] <= 1
    busy_s = node.metric("queen_role_busy_seconds_total")
    assert 0 < busy_s < sum(node.get("/metrics")["cpu"].values()) / 1e6 / 2


def test_it_answers_with_what_it_has_while_the_database_is_frozen_or_away(database, start_node):
    node = start_node(DATABASE_URL=database)
    node.push(1, 2)
    before = wait_for_depths(node, **{TOPIC: 2})
    name, server = query(database, "SELECT current_database()"), database.rsplit("/", 1)[0] + "/template1"
    backends = f"SELECT pid FROM pg_stat_activity WHERE datname = '{name}' AND application_name LIKE 'queen%'"
    with contextlib.ExitStack() as freeze, ThreadPoolExecutor(10) as readers:
        for pid in query(database, backends).split():
            freeze.enter_context(frozen(int(pid)))
        push_ephemeral(node, "jobs", 5)
        for report in readers.map(fresh, [node] * 10):
            assert depths(report) == {TOPIC: 2, "jobs": 5}
            assert report["queues"][0]["oldestAgeMs"] > before["queues"][0]["oldestAgeMs"]

    query(server, f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS false')
    query(server, f"SELECT pg_terminate_backend(pid) FROM ({backends}) b")
    report = live_once(node, "the outage", lambda report: report["database"]["state"] == "disconnected")
    assert (report["health"], depths(fresh(node))) == ("degraded", {TOPIC: 2, "jobs": 5})


def test_it_shows_maintenance_and_a_stop(start_node):
    node = start_node(QUEEN_DRAIN_MS="60000")
    node.push(1)
    node.call("POST", "system/maintenance", {"enabled": True})
    node.process.terminate()
    report = live_once(node, "the stop", lambda report: report["health"] == "stopping" and depths(report))
    assert (report["maintenance"], depths(report)) == ({"push": True, "pop": False}, {TOPIC: 1})


def test_with_tenants_only_admins_see_names_and_each_row_has_its_tenant(start_node):
    settings = {**SASL, **NO_GRANTS}
    closed, opened = start_node(**settings), start_node(**settings, JWT_SKIP_PATHS="/health,/api/v1/live")
    own, other = ({"Authorization": f"Bearer {token(role='read-write', tenant_id=tenant)}"} for tenant in TENANTS)
    for node in (closed, opened):
        send(node, "push", {"items": [{"queue": "orders", "payload": 1}]}, own)
        send(node, "ephemeral/push", {"queue": "orders", "messages": [{"payload": 1}]}, other)
    assert (send(closed, "live")[0], send(closed, "live", headers=own)[0]) == (401, 403)
    rows = eventually("both queues", lambda: len(rows := closed.call("GET", "live")["queues"]) == 2 and rows)
    assert {row["kind"]: row["tenant"] for row in rows} == {"durable": TENANTS[0], "ephemeral": TENANTS[1]}
    report = live_once(opened, "both queues", lambda report: report["queueCount"] == {"ephemeral": 1, "durable": 1})
    assert "orders" not in json.dumps(report)


def test_without_tokens_the_rows_of_all_tenants_are_shown(start_node):
    node = start_node(QUEEN_TENANCY_HEADER="true", **NO_GRANTS)
    send(node, "ephemeral/push", {"queue": "jobs", "messages": [{"payload": 1}]}, {"x-queen-tenant": TENANTS[0]})
    assert [row["tenant"] for row in wait_for_depths(node, jobs=1)["queues"]] == [TENANTS[0]]
