"""Timers fire once, on time and in order, whatever happens to brokers and to the database."""

import base64
import concurrent.futures
import json
import os
import random
import shutil
import socket
import subprocess
import time
from pathlib import Path

import pytest
from conftest import eventually
from deployment import Deployment
from outages import Postgres
from timer_site import QUEUE, TimerNode, assert_as_promised, cancel, lateness_s, millisecond_of, now, schedule, time_of

HOUR_MS = 3_600_000
# Without it, a timer that fired twice would look like one that fired once.
NO_DEDUPLICATION = {"queue": QUEUE, "options": {"dedupWindowSeconds": 0}}


def sizes(names, quick, full):
    return pytest.mark.parametrize(
        names, [pytest.param(*quick, id="quick"), pytest.param(*full, id="full", marks=pytest.mark.full)]
    )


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


def pair(site):
    # What one broker does reaches the other without the periodic reload.
    one, other = (site.start(QUEEN_CACHE_REFRESH_INTERVAL_MS=str(HOUR_MS)) for _ in range(2))
    one.call("POST", "/api/v1/configure", NO_DEDUPLICATION)
    return one, other


def sleep_until(moment, offset_s=0):
    time.sleep(max((moment - now()).total_seconds() + offset_s, 0))


@sizes("count, span_s, life_s", (600, 1.5, 0.3), (10_000, 20, 2))
def test_a_broker_that_is_killed_while_it_fires_loses_and_doubles_nothing(site, count, span_s, life_s):
    node = site.start()
    node.call("POST", "/api/v1/configure", NO_DEDUPLICATION)
    promises = node.timers([schedule(f"t{n}", n * span_s * 1000 / count, partition=f"p{n % 3}") for n in range(count)])
    last = time_of(promises[-1]["deliverAt"])
    while now() < last:
        time.sleep(life_s)
        node.kill()
        node.start()
    assert_as_promised(node.delivered(), promises)


@sizes(("count",), [1000], [5000])
def test_two_brokers_fire_each_timer_once(postgres, count):
    nodes = pair(postgres)
    operations = [schedule(f"t{n}", 500 + n % 1000) for n in range(count)]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        halves = pool.map(lambda at: nodes[at].timers(operations[at::2]), range(2))
    assert_as_promised(nodes[0].delivered(), [promise for half in halves for promise in half])
    for name, total in ("fired_total", count), ("duplicates_total", 0), ("pending", 0):
        eventually(name, lambda name=name, total=total: sum(node.metric(f"queen_timers_{name}") for node in nodes) == total)


@sizes("delay_ms, late_max_s", (1000, 20), (5000, 1))
def test_another_broker_fires_for_one_that_is_gone(postgres, delay_ms, late_max_s, time_factor):
    one, other = pair(postgres)
    promises = one.timers([schedule("a", delay_ms)])
    one.kill()
    messages = other.delivered()
    assert_as_promised(messages, promises)
    assert lateness_s(messages, promises) < late_max_s * time_factor


@sizes("count, span_ms", (400, 500), (1000, 3000))
def test_a_partition_gets_its_timers_in_the_order_of_their_times(postgres, count, span_ms):
    nodes, chance = pair(postgres), random.Random(4)
    # Many share their millisecond.
    operations = [schedule(f"t{chance.random()}", chance.randrange(0, span_ms, 10)) for _ in range(count)]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        calls = list(pool.map(lambda at: nodes[at % 2].timers(operations[at::8]), range(8)))
    pushes = 0
    while nodes[0].pending() or not pushes:
        nodes[pushes % 2].push("between")
        pushes += 1
    messages = nodes[0].messages()
    assert messages == sorted(messages, key=lambda message: (millisecond_of(message["createdAt"]), message["id"]))
    fired = [message for message in messages if message["data"] != "between"]
    assert len(messages) == count + pushes
    assert_as_promised(fired, [promise for call in calls for promise in call])
    ids = [message["id"] for message in fired]
    assert ids == sorted(ids)
    for call in calls:
        in_order = [promise["messageId"] for promise in sorted(call, key=lambda it: millisecond_of(it["deliverAt"]))]
        assert in_order == sorted(in_order)
    due_ms = {promise["messageId"]: millisecond_of(promise["deliverAt"]) for call in calls for promise in call}
    assert ids == sorted(ids, key=due_ms.get)


@sizes(("count",), [100], [2000])
def test_a_timer_is_either_cancelled_or_delivered(postgres, count, record_property):
    (one, other), chance = pair(postgres), random.Random(5)
    promises = one.timers([schedule(f"t{n}", 500 + 10 * n) for n in range(count)])

    lead_s = 0

    def cancel_when_due(promise, offset_s):
        nonlocal lead_s
        sleep_until(time_of(promise["deliverAt"]), offset_s - lead_s)
        status = other.timers([cancel(promise["timerKey"])])[0]["status"]
        # On a slow machine, cancels have to start earlier to meet the firing.
        lead_s += 0.002 if status == "absent" else -0.002
        return status

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        statuses = list(pool.map(cancel_when_due, promises, [chance.uniform(-0.005, 0.005) for _ in promises]))
    assert set(statuses) <= {"cancelled", "absent"}
    assert_as_promised(one.delivered(), [promise for promise, status in zip(promises, statuses) if status == "absent"])
    record_property("cancelled", f"{statuses.count('cancelled')} of {count}")


@sizes("count, away_s", (300, 1), (1000, 30))
@pytest.mark.usefixtures("own_server")
def test_timers_that_came_due_without_the_database_fire_in_order_when_it_is_back(postgres, count, away_s, time_factor):
    node, _ = pair(postgres)
    promises = node.timers([schedule(f"t{n}", 1000 + n * (away_s - 0.5) * 1000 / count) for n in range(count)])
    with Postgres(postgres.database).stopped():
        asked = time.monotonic()
        status, answer = node.send("POST", "/api/v1/timers", [schedule("refused", 0)])
        assert (status, json.loads(answer)["error"]) == (503, "timers_unavailable")
        assert time.monotonic() - asked < 10 * time_factor
        sleep_until(time_of(promises[-1]["deliverAt"]))
    back = now()
    eventually("the broker to be back", lambda: node.send("GET", f"/api/v1/timers/{QUEUE}")[0] == 200)
    messages = node.delivered()
    assert_as_promised(messages, promises)
    assert [message["id"] for message in messages] == sorted(promise["messageId"] for promise in promises)
    assert (time_of(messages[-1]["createdAt"]) - back).total_seconds() < 5 * time_factor
    asked = time.monotonic()
    assert node.push(1)["status"] == "queued"
    assert time.monotonic() - asked < 1 * time_factor


def test_only_the_clock_of_the_database_counts(postgres, time_factor):
    [library] = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    right = postgres.start()
    ahead = postgres.start(LD_PRELOAD=str(library), FAKETIME="+3600s", FAKETIME_DONT_FAKE_MONOTONIC="1")
    assert (time_of(ahead.log[0].split()[0]) - now()).total_seconds() > 3000
    right.timers([schedule("half an hour", HOUR_MS / 2)])
    promises = [node.timers([schedule(f"t{at}", 400 + 300 * at)])[0] for at, node in enumerate([ahead, right])]
    assert all(abs((time_of(promise["deliverAt"]) - now()).total_seconds()) < 60 for promise in promises)
    eventually("two timers to fire", lambda: right.pending() == ["half an hour"])
    messages = ahead.messages()
    assert_as_promised(messages, promises)
    assert lateness_s(messages, promises) < 0.3 * time_factor


@pytest.mark.parametrize("delay_ms", [0, 500])
def test_a_schedule_that_is_sent_again_gives_one_message(sqlite, delay_ms):
    node, operations = sqlite.start(), [schedule("a", delay_ms)]
    body = json.dumps(operations)
    with socket.create_connection(("127.0.0.1", node.port)) as connection:
        connection.sendall(f"POST /api/v1/timers HTTP/1.1\r\nHost: a\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        eventually("the first to arrive", lambda: node.pending() or node.messages())
    node.timers(operations)
    assert [message["transactionId"] for message in node.delivered()] == ["a"]


def test_a_payload_that_is_not_json_is_refused(sqlite):
    node = sqlite.start()
    poison = schedule("b", 0, payload=base64.b64encode(b"x").decode())
    status, answer = node.send("POST", "/api/v1/timers", [schedule("a", 0), poison])
    assert (status, json.loads(answer)["error"]) == (400, "timers_bad_request")
    promises = node.timers([schedule("c", 0)])
    assert_as_promised(node.delivered(), promises)


@sizes("delay_ms, wait_s", (1500, 0.5), (2000, 3))
def test_a_deleted_queue_loses_its_timers_and_stays_deleted(site, delay_ms, wait_s):
    node = site.start()
    node.push(1)
    node.timers([schedule(f"many{n}", HOUR_MS) for n in range(1200)])
    [promise] = node.timers([schedule("a", delay_ms)])
    node.call("DELETE", f"/api/v1/resources/queues/{QUEUE}")
    sleep_until(time_of(promise["deliverAt"]), wait_s)
    assert node.call("GET", "/api/v1/resources/queues")["queues"] == []
    assert node.pending() == []
    eventually("the count", lambda: node.metric("queen_timers_pending") == 0)


def test_a_transaction_that_is_rolled_back_leaves_timers_as_they_were(site):
    node = site.start()
    node.timers([schedule("old", HOUR_MS)])
    take = {"op": "putIfAbsent", "ns": "n", "key": "k", "value": 1, "forever": True, "required": True}
    node.call("POST", "/api/v1/kv", {"operations": [take]})
    push = {"type": "push", "queue": QUEUE, "payload": 1, "transactionId": "pushed"}
    transaction = {"operations": [push], "kv": [take], "timers": [schedule("new", HOUR_MS), cancel("old")]}
    assert node.call("POST", "/api/v1/transaction", transaction)["reason"] == "kv_precondition"
    assert (node.messages(), node.pending()) == ([], ["old"])

    transaction["kv"] = []
    first, again = (node.call("POST", "/api/v1/transaction", transaction)["results"] for _ in range(2))
    assert [result["status"] for result in first[1:]] == ["scheduled", "cancelled"]
    assert again[0]["duplicate"] and again[1]["messageId"] == first[1]["messageId"] == node.peek("new")["messageId"]
    assert (len(node.messages()), node.pending()) == (1, ["new"])


def test_a_push_with_the_transaction_id_of_a_timer_names_the_timers_message(site):
    node = site.start()
    [promise] = node.timers([schedule("a", 0)])
    node.delivered()
    node.kill()
    node.start()
    pushed = node.push(1, transactionId="a")
    assert (pushed["status"], pushed["message_id"]) == ("duplicate", promise["messageId"])


def test_timers_wait_for_the_end_of_push_maintenance(sqlite):
    node = sqlite.start()
    node.call("POST", "/api/v1/system/maintenance", {"enabled": True})
    promises = node.timers([schedule("a", 0)])
    eventually("an overdue timer", lambda: node.metric("queen_timers_overdue_seconds") > 0.2)
    assert (node.pending(), node.messages()) == (["a"], [])
    node.call("POST", "/api/v1/system/maintenance", {"enabled": False})
    assert_as_promised(node.delivered(), promises)


def test_timers_that_the_database_refuses_are_tried_again_and_then_become_dead_letters(site):
    node = site.start()
    node.kill()
    if site.database:
        site.sql("ALTER TABLE @segment ADD CONSTRAINT no_room CHECK (false)")
    else:
        site.sql("CREATE TRIGGER no_room BEFORE INSERT ON segment BEGIN SELECT RAISE(ABORT, 'no_room'); END")
    node.start()
    node.timers([schedule(key, 0) for key in "abc"])
    assert "no_room" in eventually("a refusal", lambda: node.peek("a")["lastError"])
    assert node.timers([cancel("c")])[0]["status"] == "cancelled"
    node.kill()
    site.sql("UPDATE @timer SET attempts = 4, due_us = 0")
    node.start()
    assert node.delivered() == []
    letters = node.call("GET", f"/api/v1/dlq?queue={QUEUE}")["messages"]
    assert sorted((it["consumerGroup"], it["data"]["key"]) for it in letters) == [("__timer__", "a"), ("__timer__", "b")]
    node.kill()
    site.sql("ALTER TABLE @segment DROP CONSTRAINT no_room" if site.database else "DROP TRIGGER no_room")
    node.start()
    node.call("POST", "/api/v1/dlq/redrive", {"queue": QUEUE})
    assert sorted(message["data"]["key"] for message in node.messages()) == ["a", "b"]


def test_on_a_disk_that_timers_have_filled_they_can_be_cancelled_and_deleted(sqlite, tmp_path):
    unshare = [shutil.which("unshare"), "--user", "--map-root-user", "--mount"]
    if subprocess.run([*unshare, "true"], check=False).returncode != 0:
        pytest.skip("this system does not let the test mount a disk")
    program, queen = tmp_path / "queen-on-a-small-disk", os.path.abspath(os.environ["QUEEN_BIN"])
    mount = 'mkdir "$QUEEN_DATA_DIR" && mount -t tmpfs -o size=40m tmpfs "$QUEEN_DATA_DIR"'
    program.write_text(f"#!/bin/sh\nexec {' '.join(unshare)} sh -c '{mount} && exec \"{queen}\"'\n")
    program.chmod(0o755)
    node = sqlite.start(program=program, QUEEN_STORE_FEATURES="timers")
    payload, keys = base64.b64encode(json.dumps("x" * 400_000).encode()).decode(), []
    while (status := node.send("POST", "/api/v1/timers", [schedule(f"t{len(keys)}", HOUR_MS, payload=payload)])[0]) == 200:
        keys.append(f"t{len(keys)}")
    assert (status, node.pending()) == (503, sorted(keys))
    assert node.timers([cancel("t0")])[0]["status"] == "cancelled"
    node.call("DELETE", f"/api/v1/resources/queues/{QUEUE}")
    eventually("room", lambda: node.send("POST", "/api/v1/timers", [schedule("a", 0)])[0] == 200)
    assert [message["transactionId"] for message in node.delivered()] == ["a"]


def test_a_repeated_transaction_shows_its_schedule_as_done_after_the_timer_has_fired(sqlite):
    node = sqlite.start()
    push = {"type": "push", "queue": QUEUE, "payload": 1, "transactionId": "pushed"}
    transaction = {"operations": [push], "timers": [schedule("a", 0)]}
    node.call("POST", "/api/v1/transaction", transaction)
    assert len(node.delivered()) == 2
    pushed, timer = node.call("POST", "/api/v1/transaction", transaction)["results"]
    assert (pushed["duplicate"], timer["ok"], timer["status"], timer["txn"]) == (True, True, "scheduled", "a")
    assert len(node.delivered()) == 2
