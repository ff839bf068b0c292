"""The live report and the slow requests of a whole cluster, at any of three brokers."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster_views import LIVE, SLOW, output, view
from command import IDS, Cli, forward, reaches_all, server
from conftest import eventually
from mesh_nodes import PATIENT
from users import USERS, Caller, Operator

from perf.lib.harness.broker import mesh_settings

WITHOUT_C = {"c": "noAnswer"}


@pytest.fixture
def start_cluster(start_node):
    def start(of_c=None, **settings):
        shared = PATIENT | settings | {"QUEEN_SLOW_THRESHOLD_US": "100"}
        planned = zip(mesh_settings(IDS, lists_itself=True), ({}, {}, of_c or {}))
        nodes = [start_node("http", **mesh, **shared, **own) for mesh, own in planned]
        for node in nodes:
            view(node, holds=lambda report: members(report) == IDS)
        return nodes

    return start


def members(report):
    return [member["id"] for member in report["members"]]


def push(node, requests=1, payload=1):
    for _ in range(requests):
        Operator(node.url).ok("POST", "/api/v1/push", {"items": [{"queue": "orders", "payload": payload}]})


def push_slowly(node):
    push(node, payload=[1] * 100_000)


def busy_seconds(report):
    history = report["history"]
    return [point for point in zip(history["timeMs"], history["rates"]["http"], history["requests"]["p99Us"]) if point[1]]


def test_all_brokers_show_the_same_sums(start_cluster, store):
    nodes = start_cluster(**store)
    for node, requests in zip(nodes, (1, 2, 4)):
        push(node, requests)
        assert Operator(node.url).call("GET", "/api/v1/live?cluster=yes")[0] == 400

    def is_complete(report):
        return (
            sum(report["history"]["rates"]["http"]) == report["messages"]["pushed"] == 7
            and [(queue["name"], queue["messages"]) for queue in report["queues"]] == [("orders", 7)]
            and report["queueCount"]["durable"] == (1 if store else 3)
            and ("bad_request", 3) in [(refusal["code"], refusal["total"]) for refusal in report["refusals"]]
        )

    eventually("one history", lambda: len({str(busy_seconds(view(node, holds=is_complete))) for node in nodes}) == 1)
    report = view(nodes[0])
    own = [member["status"] for member in report["members"]]
    pushed = [status["messages"]["pushed"] for status in own]
    # On one database, messages count at their queue's home.
    assert sum(pushed) == 7 if store else pushed == [1, 2, 4]
    # The p99 of seven requests is the slowest one, which an average of percentiles would hide.
    assert (report["latency"]["requests"]["p99Us"] or 0) == max(status["latency"]["requests"]["p99Us"] or 0 for status in own)
    last_ms = report["history"]["timeMs"][-1]
    view(nodes[1], f"{LIVE}&sinceMs={last_ms}", lambda later: later["history"]["timeMs"][:1] == [last_ms + 1000])
    local, relayed = view(nodes[0], "/api/v1/live"), view(nodes[0], "/api/v1/live?member=c")
    assert [(of["serverId"], of["messages"]["pushed"], "cluster" in of) for of in (local, relayed)] == [("a", pushed[0], False), ("c", pushed[2], False)]
    text = output(Cli(nodes[0].url), "status", "--cluster", "-o", "table")
    assert re.search(r"3 of 3 answered.*Pushed +7\n.*\nc +http.* %", text, re.DOTALL), text


def test_a_wrong_clock_moves_neither_the_history_nor_slow_requests(start_cluster):
    [library] = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    a, _, c = start_cluster({"LD_PRELOAD": str(library), "FAKETIME": "-7200s", "FAKETIME_DONT_FAKE_MONOTONIC": "1"})
    push_slowly(c)
    assert view(c, "/api/v1/live")["nowMs"] / 1000 < time.time() - 3600
    for node in a, c:
        live, slow = view(node, holds=busy_seconds), view(node, SLOW, lambda slow: "orders" in str(slow))
        times_ms = [live["nowMs"], live["asOfMs"], busy_seconds(live)[0][0], slow["nowMs"], *(of["atMs"] for of in slow["requests"])]
        assert all(abs(time_ms / 1000 - time.time()) < 3600 for time_ms in times_ms)


def test_a_hung_member_is_named_and_totals_do_not_fall(start_cluster):
    a, b, c = start_cluster()
    push(c, 3)
    view(a, holds=lambda report: report["messages"]["pushed"] == 3)
    with c.frozen():
        report = view(b, missing=WITHOUT_C)
        assert (report["messages"]["pushed"], report["members"][2]["status"]) == (3, None)
        assert Operator(a.url).call("GET", "/api/v1/live?member=c")[1]["code"] == "member_unavailable"
        assert members(json.loads(output(Cli(b.url), "status", "--cluster", code=1, says="c is missing"))) == IDS
        slow = json.loads(output(Cli(a.url), "slow", "--cluster", code=1, says="c is missing"))
        assert slow["failed"][-1]["serverId"] == "c" and "c" not in slow["brokers"]
    view(a)
    c.restart()
    push(c)
    for node in c, a, b:
        view(node, holds=lambda report: members(report) == IDS and report["messages"]["pushed"] == 4)
    assert c.stop() == 0
    assert view(a, holds=lambda report: members(report) == ["a", "b"])["messages"]["pushed"] == 4


def test_a_dropped_member_is_still_named_also_by_a_broker_that_never_saw_it(start_cluster):
    a, b, c = start_cluster(QUEEN_EPHEMERAL_MEMBER_TTL_MS="2000")
    c.kill()
    view(a, "/api/v1/live", lambda report: members(report) == ["a", "b"])
    b.restart()
    for node in a, b:
        assert members(view(node, missing=WITHOUT_C)) == IDS
    c.restart()
    view(a)


@pytest.mark.timed
def test_a_hung_member_delays_no_view_by_more_than_a_second(start_cluster):
    a, _, c = start_cluster()
    with c.frozen():
        for path in LIVE, SLOW, "/api/v1/live?member=c", "/api/v1/slow?member=c":
            time.sleep(0.6)
            started = time.monotonic()
            _, answer = Operator(a.url).call("GET", path)
            assert time.monotonic() - started < 1 and "did not answer" in str(answer)


@pytest.mark.timed
def test_ten_readers_of_ephemeral_queues_wait_only_once_for_a_hung_member(start_cluster):
    a, _, c = start_cluster(QUEEN_EPHEMERAL_MEMBER_TTL_MS="4000")
    eventually("all links", lambda: reaches_all(a))
    Operator(a.url).ok("POST", "/api/v1/ephemeral/configure", {"queue": "jobs"})
    paths = ["/api/v1/ephemeral/queues?cluster=true", "/api/v1/ephemeral/queues/jobs/depth?cluster=true"] * 5
    with c.frozen(), ThreadPoolExecutor(len(paths)) as pool:
        started = time.monotonic()
        assert all([of["node"] for of in answer["failed"]] == ["c"] for answer in pool.map(a.get, paths))
        assert time.monotonic() - started < 1
    eventually("the member's return", lambda: reaches_all(a))


def test_the_queues_of_other_members_are_named_only_to_who_may_describe_them_all(start_cluster):
    a, _, c = start_cluster(**USERS)
    push_slowly(c)
    operator = Operator(a.url)
    denied = operator.add_user("denied", roles=["read-only"])
    operator.deny("denied", "describe", "orders")
    for path in LIVE, SLOW, f"{SLOW}&limit=1000", "/api/v1/live?member=c", "/api/v1/slow?member=c":
        view(a, path, lambda report: "orders" in str(report))
        answer = eventually(path, lambda path=path: (got := denied.call("GET", path))[0] == 200 and not got[1].get("missing") and got)
        assert "orders" not in str(answer)
        assert Caller(a.url, None).call("GET", path)[0] == 401
    assert {of["serverId"] for of in view(a, f"{SLOW}&limit=1000")["requests"] if of["queue"] == "orders"} == {"c"}


def test_a_lone_broker_is_a_cluster_of_one_and_wrong_parameters_are_refused(start_node):
    node = start_node("http", QUEEN_SERVER_ID="a")
    push(node)
    assert members(view(node, holds=busy_seconds)) == view(node, SLOW)["brokers"] == ["a"]
    for route in "/api/v1/live", "/api/v1/slow":
        assert view(node, f"{route}?member=a&cluster=false")["serverId"] == "a"
        for query, code in {"member=x": "member_not_found", "cluster=1": "bad_request", "cluster=true&member=a": "bad_request"}.items():
            assert Operator(node.url).call("GET", f"{route}?{query}")[1]["code"] == code
    with server(lambda request, body: forward(node.url, request.path.replace("&cluster=true", ""), body)) as older:
        assert "older release" in Cli(older).error("status", "--cluster")
