"""Durable queues in every client: pushes, workers, transactions, timers and dead letters."""

import signal
import socket
import time

import pytest
from conformance import LONG_MS, payloads
from conftest import eventually
from kafka_node import new_name


@pytest.fixture
def queue():
    return new_name()


def totals(client, queue):
    return client.request(method="GET", route=f"resources/queues/{queue}")["totals"]


def test_a_message_keeps_its_names_and_headers_and_is_stored_once(driven, queue):
    push = {"queue": f"{queue} ä/.", "partition": "../p?", "payload": {"data": None}, "headers": {"type": "paid"}, "transactionId": "t"}
    assert driven.all("push", [push] * 3) == ["t"] * 3
    where = {"queue": push["queue"], "group": "g&h", "partition": push["partition"]}
    [message] = driven.pop(**where, batch=9)
    assert message == {"payload": {"data": None}, "headers": {"type": "paid"}, "partition": "../p?", "id": "t", "attempts": 1}
    driven.nack(message="t", error="later", retryAfterMs=50)
    assert driven.pop(**where, waitMs=LONG_MS)[0]["attempts"] == 2
    driven.ack(message="t")
    assert driven.pop(**where) == [] and driven.failure("ack", message="t").code == "lease_lost"


def test_concurrent_pushes_share_a_few_connections(drive, broker):
    client = drive(broker.url)
    ids = client.all("push", [{"queue": f"q{number % 7}", "payload": number} for number in range(2000)])
    assert len(set(ids)) == 2000 and sum(totals(client, f"q{number}")["total"] for number in range(7)) == 2000
    # One is the test's own.
    assert broker.get("/status")["connections"] <= 4 + 1


def test_a_refused_push_fails_no_other(driven, queue):
    driven.configure(queue=f"{queue}-small", options={"jobOptions": True, "maxSize": 3})
    driven.pushMany(queue=f"{queue}-small", payloads=[1, 2, 3])
    pushes = [{"queue": queue, "payload": number} for number in range(40)]
    pushes[11]["partition"] = "p" * 5000
    results = driven.all("push", pushes + [{"queue": f"{queue}-small", "payload": 0}] * 8)
    assert [at for at, result in enumerate(results[:40]) if not isinstance(result, str)] == [11]
    assert [result.code for result in results[40:]] == ["queue_full"] * 8
    assert totals(driven, queue)["total"] == 39


def test_a_push_has_its_whole_timeout_beside_an_older_one(drive):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        client = drive(f"http://127.0.0.1:{silent.getsockname()[1]}", timeoutMs=3000)
        assert client.failure("pop", queue="q", batch=-1).code == "invalid"
        # The last two wait for their turn, and so share a batch.
        for pause_s in 0.05, 0.05, 0.8:
            client.start("push", queue="q", payload="older")
            time.sleep(pause_s)
        began = time.monotonic()
        client.failure("push", queue="q", payload="younger")
        assert time.monotonic() - began > 2.5


def test_many_pushes_at_once_keep_their_order_also_with_a_delay(driven, queue):
    for count, options in (2500, {}), (300, {"delayMs": 100}):
        ids, popped = driven.pushMany(queue=queue, payloads=list(range(count)), partition="p", **options), []
        while len(popped) < count:
            popped += driven.pop(queue=queue, batch=1000, waitMs=LONG_MS)
            driven.ack(message=popped[-1]["id"])
        assert payloads(popped) == list(range(count)) and [message["id"] for message in popped] == ids
    assert driven.pushMany(queue=queue, payloads=[]) == []


def test_a_delayed_push_replaces_only_its_own_repeat(driven, queue):
    driven.schedule(queue=queue, key="id", payload="timer", delayMs=LONG_MS)
    for partition in "a", "b", "b":
        driven.push(queue=queue, partition=partition, payload=partition, transactionId="id", delayMs=LONG_MS)
    assert len(driven.request(method="GET", route=f"timers/{queue}")["rows"]) == 3


def test_a_timer_fires_unless_it_is_replaced_or_cancelled(driven, queue):
    driven.push(queue=queue, payload="next hour", delayMs=3_600_000)
    for key in "replaced", "cancelled":
        driven.schedule(queue=queue, key=f"{key}/ä", payload="never", delayMs=3_600_000)
    assert [driven.cancel(queue=queue, key="cancelled/ä") for _ in range(2)] == [True, False]
    driven.schedule(queue=queue, key="replaced/ä", payload={"é": 1}, delayMs=20, partition="p", headers={"a": "b"})
    [message] = driven.pop(queue=queue, waitMs=LONG_MS, batch=9)
    assert (message["payload"], message["partition"], message["headers"]) == ({"é": 1}, "p", {"a": "b"})
    assert len(driven.request(method="GET", route=f"timers/{queue}")["rows"]) == 1


def test_a_transaction_acks_pushes_and_changes_keys_or_does_nothing(driven, queue):
    driven.pushMany(queue=queue, payloads=[1, 2])
    once = {"op": "putIfAbsent", "ns": queue, "key": "once", "value": 1, "ttlSeconds": 60, "required": True}
    pushes = [{"queue": f"{queue}-out", "payload": "now"}, {"queue": f"{queue}-out", "payload": "later", "delayMs": 20}]
    [first] = driven.pop(queue=queue)
    [result] = driven.transaction(acks=[first["id"]], pushes=pushes, keys=[once])
    [second] = driven.pop(queue=queue)
    assert result["applied"] and driven.failure("transaction", acks=[second["id"]], pushes=pushes, keys=[once]).code == "kv_precondition"
    assert driven.failure("transaction", acks=[first["id"]], pushes=pushes).code == "lease_lost"
    eventually("the timer", lambda: totals(driven, f"{queue}-out")["total"] > 1)
    assert payloads(driven.pop(queue=f"{queue}-out", batch=9)) == ["now", "later"] and totals(driven, queue)["pending"] == 1


def test_work_leaves_a_message_alone_that_its_handler_has_acked(driven, queue):
    driven.push(queue=queue, payload={"passOn": f"{queue}-out"})
    worked = driven.start("work", queue=queue, group="g")
    assert driven.pop(queue=f"{queue}-out", waitMs=LONG_MS)
    driven.close()
    assert worked.result() is None and not driven.of("log")
    assert driven.failure("push", queue=queue, payload=1).code == "closed"


def test_a_job_that_keeps_failing_becomes_a_dead_letter_that_can_be_redriven(driven, queue):
    assert driven.configure(queue=queue, options={"retryLimit": 1})["retryLimit"] == 1
    driven.pushMany(queue=queue, payloads=[{"throws": "no such customer"}, "good"], partition="p", headers={"a": "b"})
    driven.start("work", queue=queue, group="g")
    [letter] = eventually("a dead letter", lambda: driven.deadLetters(queue=queue))
    assert "no such customer" in letter["error"] and driven.deadLetters(queue=queue, group="other") == []
    assert [letter[name] for name in ("payload", "headers", "partition", "group")] == [{"throws": "no such customer"}, {"a": "b"}, "p", "g"]
    assert [event["attempts"] for event in driven.await_events("started", 3)] == [1, 2, 1]
    assert [driven.redrive(queue=queue, group="g", ids=ids) for ids in ([], [letter["id"]], [letter["id"]])] == [0, 1, 0]
    driven.await_events("started", 5)
    assert eventually("the second letter", lambda: driven.redrive(queue=queue)) == 1


@pytest.mark.calm
def test_work_renews_a_lease_and_at_sigterm_finishes_its_job(driven, drive, common_broker, queue):
    worker = drive(common_broker.url, stopsAtSignal=True)
    driven.push(queue=queue, payload={"sleepMs": 3000})
    worker.start("work", queue=queue, leaseMs=2000)
    worker.await_events("started")
    worker.process.terminate()
    rival = driven.start("pop", queue=queue, waitMs=3500)
    assert worker.process.wait(LONG_MS / 1000) == 0 and rival.result() == []
    assert totals(driven, queue)["pending"] == 0


def test_a_handler_learns_that_its_lease_is_lost_which_is_logged(driven, queue):
    driven.push(queue=queue, payload={"sleepMs": 3 * LONG_MS})
    driven.start("work", queue=queue, group="g", leaseMs=3000)
    driven.await_events("started")
    driven.request(method="POST", route=f"consumer-groups/g/queues/{queue}/seek", body={"toEnd": True})
    assert driven.await_events("ended")[0]["why"] == "leaseLost"
    driven.await_log("is lost")


def test_a_job_whose_handler_stops_for_a_lost_lease_comes_again(drive, broker):
    client = drive(broker.url)
    client.configure(queue="q", options={"preset": "jobs"})
    client.push(queue="q", payload={"sleepMs": 3 * LONG_MS})
    client.start("work", queue="q", leaseMs=1000)
    client.await_events("started")
    broker.process.send_signal(signal.SIGSTOP)
    try:
        assert client.await_events("ended")[0]["why"] == "leaseLost"
    finally:
        broker.process.send_signal(signal.SIGCONT)
    assert client.await_events("started", 2)[1]["attempts"] == 2


def test_a_handler_that_hangs_is_cancelled_at_its_time_limit_and_its_job_fails(driven, queue):
    driven.configure(queue=queue, options={"retryLimit": 0})
    driven.pushMany(queue=queue, payloads=[{"sleepMs": 3 * LONG_MS}, "next"])
    driven.start("work", queue=queue, timeLimitMs=500)
    assert {str(event["payload"])[:4]: event["why"] for event in driven.await_events("ended", 2)} == {"{'sl": "cancelled", "next": "done"}
    assert "time limit" in driven.deadLetters(queue=queue)[0]["error"]


def test_any_route_can_be_reached_with_the_clients_errors(driven, queue):
    assert driven.request(method="GET", route="/health")["status"] == "healthy"
    assert driven.request(method="GET", route=f"pop/queue/{queue}") is None
    assert driven.request(method="DELETE", route=f"resources/queues/{queue}")["existed"]
    assert driven.failure("request", method="POST", route="configure", body={"queue": queue, "leaseMode": 1}).code == "bad_request"
    assert driven.failure("request", method="GET", route="x HTTP/1.1\r\nx: y").code == "invalid"
    driven.configure(queue=queue, options={"retryLimitt": 1})
    driven.await_log("retryLimitt")


def test_with_the_preset_twenty_jobs_from_before_the_workers_start_run_at_once(driven, queue):
    driven.configure(queue=queue, options={"preset": "jobs"})
    driven.pushMany(queue=queue, payloads=[{"sleepMs": LONG_MS, "n": number} for number in range(20)])
    for _ in range(20):
        driven.start("work", queue=queue, group="workers")
    assert sorted(payload["n"] for payload in payloads(driven.await_events("started", 20))) == list(range(20))
    assert not driven.of("ended")


@pytest.mark.full
def test_with_the_preset_a_job_that_kills_its_workers_becomes_a_dead_letter(driven, drive, common_broker, queue):
    driven.configure(queue=queue, options={"preset": "jobs"})
    driven.push(queue=queue, payload={"exit": True})
    for _ in range(10):
        worker = drive(common_broker.url)
        worker.start("work", queue=queue, leaseMs=1000)
        worker.process.wait(LONG_MS / 1000)
    driven.start("work", queue=queue)
    eventually("the dead letter", lambda: driven.deadLetters(queue=queue))
    assert not driven.of("started")
