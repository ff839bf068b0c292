"""What an operator sees of calls: targets on replies, metrics, and where a slow call's time went."""

import re
import time
import urllib.request

import pytest
from call_sites import API, Calls, brokers, reason
from command import Cli
from conftest import TIMEOUT_S, eventually

LOOSE, TIGHT = "90% replied within 1h", "90% replied within 1us"


@pytest.fixture(scope="module", params=[1, 3], ids=["one broker", "three brokers"])
def nodes(request, tmp_path_factory):
    with brokers(tmp_path_factory.mktemp("calls"), request.param) as nodes:
        yield nodes


@pytest.fixture
def calls(nodes):
    with Calls(nodes) as calls:
        yield calls


def answer(calls, **reply):
    call = calls.begin()
    calls.reply(calls.pop()[0], **reply or {"payload": 1})
    return call.result(TIMEOUT_S)


def wait_for(calls, *expected):
    """The cluster's verdict, as the worker's broker gives it."""

    def is_reached():
        rows = calls.at_worker.get(f"/api/v1/live?cluster=true&slaQueue={calls.queue}")["slas"] or []
        return [(row["state"], row["last1h"]["messages"], row["last1h"]["missed"], row["overdue"]) for row in rows] == [expected]

    eventually(str(expected), is_reached)


def samples(node, queue):
    with urllib.request.urlopen(f"{node.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
        found = re.findall(rf'(?m)^queen_queue_(\w+){{kind="ephemeral",queue="{queue}"(?:,\w+="(.*?)")?}} (\S+)$', response.read().decode())
    return {f"{name} {label}".strip(): float(value) for name, label, value in found}


def test_a_target_on_replies_counts_each_call_once_and_no_delivery(calls):
    calls.configure(sla=LOOSE, maxLength=1)
    check = Cli(calls.at_worker.url)
    answer(calls)
    assert answer(calls, error={"code": "no_such_customer"})[0] == 422
    wait_for(calls, "kept", 2, 0, 0)
    check.run("check", "sla", "-q", calls.queue)

    assert reason(answer(calls, error={"code": "handler_failed"})) == "handler_failed"
    assert reason(calls.call(timeout=1)) == "timeout"
    eventually("its message", calls.depth)
    assert calls.call()[0] == 429
    wait_for(calls, "missed", 5, 3, 0)
    assert f"{LOOSE}: missed; 3 of 5" in check.run("check", "sla", "-q", calls.queue, code=2)[0]
    own = samples(calls.at_caller, calls.queue)
    assert [own[name] for name in ("calls_total", "reply_seconds_count", "sla_messages_total", "sla_missed_total")] == [5, 2, 5, 3]
    failures = {name.split()[1]: count for name, count in own.items() if name.startswith("call_failures") and count}
    assert failures == {"handler_failed": 1, "timeout": 1, "refused": 1}


def test_a_late_call_is_overdue_while_it_is_open_and_a_new_target_starts_afresh(calls):
    calls.configure(sla=TIGHT)
    call = calls.start()
    wait_for(calls, "missed", 0, 0, 1)
    calls.reply(calls.pop()[0], payload=1)
    assert call.result(TIMEOUT_S)[0] == 200
    wait_for(calls, "missed", 1, 1, 0)
    calls.caller.ok("DELETE", f"{API}/queue/{calls.queue}")
    calls.configure(sla=TIGHT)
    wait_for(calls, "idle", 0, 0, 0)


def test_the_check_warns_if_deliveries_are_in_time_and_calls_fail(calls):
    calls.configure(sla="90% within 1h")
    check = Cli(calls.at_worker.url)
    answer(calls)
    wait_for(calls, "kept", 1, 0, 0)
    check.run("check", "sla", "-q", calls.queue)
    answer(calls, error={"code": "handler_failed"})
    wait_for(calls, "kept", 2, 0, 0)
    assert "kept; 0 of 2 missed in the last hour, 0 overdue, but 1 of 2 calls" in check.run("check", "sla", "-q", calls.queue, code=1)[0]


def test_a_queue_without_a_target_has_the_counts_of_its_calls(calls):
    answer(calls)
    lines = calls.batch({"timeout": 1}, {"timeout": 1}).result(TIMEOUT_S)
    assert [line.get("reason") for line in lines if "id" in line] == ["timeout"] * 2
    own = samples(calls.at_caller, calls.queue)
    assert (own["calls_total"], own["reply_seconds_bucket +Inf"], own["call_failures_total timeout"]) == (3, 1, 2)
    counts = calls.at_worker.get(f"/api/v1/live/queue?kind=ephemeral&queue={calls.queue}")["counts"]
    assert (sum(counts["replies"]), counts["failedCalls"], sum(counts["deliveries"])) == (1, 2, 1)


def test_a_bad_target_is_named_and_a_durable_queue_takes_none_on_replies(calls):
    for route, target in (f"{API}/configure", "99% replied in 5ms"), ("/api/v1/configure", LOOSE):
        status, body = calls.caller.call("POST", route, {"queue": calls.queue, "options": {"sla": target}})
        assert status == 400 and re.search("sla.*Only an ephemeral queue", body["error"])


@pytest.mark.parametrize("count", [1, 3])
def test_a_slow_call_is_split_into_its_wait_its_worker_and_its_way(tmp_path, count):
    with brokers(tmp_path, count) as nodes, Calls(nodes) as calls:
        call = calls.start()
        time.sleep(0.2)
        [message] = calls.pop()
        time.sleep(0.4)
        calls.reply(message, payload=1)
        call.result(TIMEOUT_S)
        assert reason(calls.call(deadline=300)) == reason(calls.call(timeout=300)) == "timeout"
        cli, rows = Cli(calls.at_worker.url), []

        def is_explained():
            rows[:] = cli.json("slow", "--cluster")["calls"]
            return len(rows) == 3 and all(row["partsUs"] for row in rows)

        eventually("the parts of all calls", is_explained)
        assert re.search(rf"worker \d+ %.* replied +{calls.queue}\n(.*\n)*queue: waiting for a worker", cli.terminal("slow", "--cluster").replace("\r", ""))
    for row in rows:
        parts = row["partsUs"]
        assert sum(parts.values()) == row["totalUs"] and (parts["peer"] > 0) == (count > 1)
        if row["outcome"] == "replied":
            assert parts["queue"] + parts["peer"] >= 200_000 and parts["worker"] + parts["peer"] >= 400_000
        else:
            assert parts["queue"] + parts["peer"] >= 290_000
