"""A call ends as soon as its outcome is known, and its caller learns why. A call that should end early has five minutes."""

import collections
import json
import socket
import time
import urllib.parse
import uuid

import pytest
from call_sites import API, LONG_MS, Calls, brokers, reason
from conftest import TIMEOUT_S, eventually

ERROR = {"code": "no_such_customer", "message": "7 is\nunknown " + "x" * 2000, "customer": 7}


@pytest.fixture(scope="module", params=[1, 3], ids=["one broker", "three brokers"])
def nodes(request, tmp_path_factory):
    with brokers(tmp_path_factory.mktemp("calls"), request.param) as nodes:
        yield nodes


@pytest.fixture
def calls(nodes):
    with Calls(nodes) as calls:
        yield calls


def inboxes():
    """The broker names the first. Chosen names lead to any broker."""
    return [{}] + [{"replyTo": f"_inbox.{uuid.uuid4()}"} for _ in range(4)]


def send(node, route, body):
    url, text = urllib.parse.urlsplit(node.url), json.dumps(body)
    connection = socket.create_connection((url.hostname, url.port), TIMEOUT_S)
    connection.sendall(f"POST {API}/{route} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(text)}\r\n\r\n{text}".encode())
    return connection


def test_at_its_deadline_a_call_leaves_the_queue_and_with_a_timeout_it_stays(calls):
    assert reason(calls.call("stays", timeout=200)) == "timeout"
    eventually("its message", lambda: calls.depth() == 1)
    for members in [{"timeout": None, "deadline": 50}, {"deadline": 50}, {"timeout": 50, "deadline": LONG_MS}, *inboxes()]:
        assert reason(calls.call(**{"deadline": 50} | members)) == "timeout"
    eventually("the others to leave", lambda: calls.depth() == 1)
    [message] = calls.pop("autoAck=true&batch=20")
    assert message["payload"] == "stays" and "deadlineMs" not in message


def test_a_delivered_call_has_the_time_that_is_left(calls):
    result = calls.start(deadline=100_000)
    time.sleep(0.1)
    [message] = calls.pop()
    assert 100_000 - TIMEOUT_S * 1000 < message["deadlineMs"] <= 99_900
    calls.reply(message, payload=2)
    assert result.result() == (200, {"reply": 2})


def test_a_call_whose_caller_leaves_frees_its_room_between_other_messages(calls):
    calls.configure(maxLength=3)
    for inbox in inboxes():
        calls.caller.ok("POST", f"{API}/push", {"queue": calls.queue, "messages": [{"payload": "first"}]})
        with send(calls.at_caller, "request", {"queue": calls.queue, "payload": 1, "deadline": LONG_MS} | inbox):
            eventually("the call's message", lambda: calls.depth() == 2)
            calls.caller.ok("POST", f"{API}/push", {"queue": calls.queue, "messages": [{"payload": "second"}]})
        eventually("it to leave", lambda: calls.depth() == 2)
        calls.caller.ok("POST", f"{API}/push", {"queue": calls.queue, "messages": [{"payload": "third"}]})
        assert [message["payload"] for message in calls.pop("autoAck=true&batch=9")] == ["first", "second", "third"]


def test_a_cancelled_call_leaves_the_queue(calls):
    batch = {"requests": [{"id": 1, "queue": calls.queue, "payload": 1, "deadline": LONG_MS}], "pipelined": True}
    with send(calls.at_caller, "requests", batch) as connection:
        eventually("the call's message", calls.depth)
        cancel = json.dumps({"requests": [], "cancel": [1]})
        connection.sendall(f"POST {API}/requests HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(cancel)}\r\n\r\n{cancel}".encode())
        eventually("it to leave", lambda: calls.depth() == 0)
        assert any(b'"reason":"cancelled"' in line for line in connection.makefile("rb"))


def test_a_leased_call_that_has_ended_can_be_acked_and_is_not_delivered_again(calls):
    for status, outcome in ("completed", "acked"), ("retry", "redelivered"):
        with send(calls.at_caller, "request", {"queue": calls.queue, "payload": 1, "deadline": LONG_MS}):
            [message] = calls.pop("wait=true")
        eventually("the call's end", lambda: not calls.at_caller.get("/status")["openRequests"])
        acks = {"queue": calls.queue, "acks": [{"id": message["id"], "status": status}]}
        assert calls.worker.ok("POST", f"{API}/ack", acks)["results"][0]["outcome"] == outcome
        eventually("an empty queue", lambda: calls.depth() == 0)


def test_a_worker_s_error_reaches_the_caller_whole(calls):
    for inbox in inboxes():
        result = calls.start(**inbox)
        assert calls.reply(*calls.pop(), error=ERROR, headers={"trace": "t"})[0] == 201
        status, body = result.result()
        assert (status, body["code"], body["workerError"], body["headers"]) == (422, "worker_error", ERROR, {"trace": "t"})
    lines = calls.batch({"timeout": LONG_MS})
    [message] = calls.pop()
    with send(calls.at_worker, "exchange", {"pushes": [{"queue": message["replyTo"], "messages": [{"error": ERROR}]}]}):
        [line] = lines.result()
    assert (line["id"], line["status"], line["workerError"]) == (0, 422, ERROR)


@pytest.mark.parametrize("code", ["handler_failed", "reply_refused"])
def test_a_reserved_code_becomes_the_reason_without_its_text(calls, code):
    for inbox in inboxes():
        result = calls.start(**inbox)
        calls.reply(*calls.pop(), error={"code": code, "message": "secret"})
        assert reason(result.result()) == code and "secret" not in str(result.result())


def test_beside_a_payload_an_error_is_ignored_as_it_always_was(calls):
    result = calls.start()
    calls.reply(*calls.pop(), payload=None, error="none")
    assert result.result() == (200, {"reply": None})


def test_a_call_that_is_evicted_expired_reset_or_deleted_is_dropped(calls):
    def evict():
        calls.caller.ok("POST", f"{API}/push", {"queue": calls.queue, "messages": [{"payload": 0}]})

    def reset():
        calls.caller.ok("POST", f"{API}/reset", {"queue": calls.queue})

    causes = evict, lambda: calls.configure(ttlSeconds=1), reset, lambda: calls.caller.ok("DELETE", f"{API}/queue/{calls.queue}")
    for cause, members in zip(causes * 2, [{}] * 4 + [inbox | {"deadline": LONG_MS} for inbox in inboxes()[1:]]):
        calls.configure(maxLength=1, policy="dropOldest")
        result = calls.start(**members)
        cause()
        assert reason(result.result()) == "dropped"
        reset()


def test_a_call_whose_last_attempt_fails_is_dropped(calls):
    calls.configure(retryLimit=2)
    result = calls.start()
    for _ in range(2):
        [message] = calls.pop("wait=true")
        assert not result.done()
        calls.worker.ok("POST", f"{API}/ack", {"queue": calls.queue, "acks": [{"id": message["id"], "status": "failed"}]})
    assert reason(result.result()) == "dropped"


def test_a_worker_that_has_a_dropped_call_can_still_reply(calls):
    result = calls.start()
    [message] = calls.pop("wait=true")
    calls.caller.ok("POST", f"{API}/reset", {"queue": calls.queue})
    time.sleep(0.1)
    calls.reply(message, payload=2)
    assert result.result() == (200, {"reply": 2})


def test_the_end_of_an_earlier_call_does_not_fail_the_next_with_its_inbox(calls):
    inbox = inboxes()[1]
    calls.configure(maxLength=2, policy="dropOldest")
    with send(calls.at_caller, "request", {"queue": calls.queue, "payload": "earlier", "timeout": LONG_MS} | inbox):
        eventually("its message", calls.depth)
    eventually("its end", lambda: not any(node.get("/status")["openRequests"] for node in calls.nodes))
    result = calls.start(**inbox)
    calls.caller.ok("POST", f"{API}/push", {"queue": calls.queue, "messages": [{"payload": 0}]})
    time.sleep(0.1)
    calls.reply(*calls.pop(), payload=2)
    assert result.result() == (200, {"reply": 2})


def test_an_overloaded_queue_refuses_the_calls_that_would_be_late_and_they_do_not_run(calls):
    batches, ran = [], []
    while not any(line.get("reason") == "too_late" for lines in batches if lines.done() for line in lines.result()):
        assert len(batches) < 600
        batches.append(calls.batch(*({"payload": [len(batches), number], "deadline": 400} for number in range(4))))
        ran += [tuple(message["payload"]) for message in calls.pop("autoAck=true")]
        time.sleep(0.1)
    reasons = {(batch, line["id"]): line["reason"] for batch, lines in enumerate(batches) for line in lines.result()}
    assert set(reasons.values()) == {"timeout", "too_late"}
    assert collections.Counter(reasons[call] for call in ran) == {"timeout": len(ran)}


def test_a_call_that_fails_fast_needs_a_worker_that_waits_has_just_popped_or_is_busy(calls):
    def has_no_worker(**inbox):
        return reason(calls.call(failFast=True, deadline=200, **inbox)) == "no_worker"

    # Whenever a broker has been quiet for 100 ms, the owner expects workers anew.
    for inbox in inboxes():
        eventually("a refusal that queues nothing", lambda inbox=inbox: has_no_worker(**inbox) and calls.depth() == 0)
    first = calls.start()
    [held] = calls.pop()
    time.sleep(1.2)
    assert not has_no_worker()
    calls.reply(held, payload=2)
    assert first.result()[0] == 200

    with Calls(calls.nodes) as other:
        assert other.pop("autoAck=true") == []
        popped_s = time.monotonic()
        assert reason(other.call(failFast=True, deadline=100)) == "timeout" or time.monotonic() > popped_s + 0.9
        with send(other.at_worker, "exchange", {"pop": {"queue": other.queue, "wait": True, "partition": "elsewhere"}}):
            time.sleep(1.2)
        eventually("no worker", lambda: reason(other.call(failFast=True, deadline=100)) == "no_worker")


def test_calls_replies_and_messages_keep_their_headers(calls):
    headers = {"traceparent": "00-ab-01", 'é"\n': ""}
    for inbox in inboxes()[:2]:
        result = calls.start({"n": 1}, headers=headers, **inbox)
        [message] = calls.pop()
        assert (message["payload"], message["headers"]) == ({"n": 1}, headers)
        calls.reply(message, headers={"a": "b"}, payload=2)
        assert result.result() == (200, {"reply": 2, "headers": {"a": "b"}})
    messages = [{"payload": 0}, {"headers": headers, "payload": "x" * 100_000}, {"payload": 2, "headers": [1]}, {"payload": 3, "headers": headers}]
    calls.caller.ok("POST", f"{API}/push", {"queue": calls.queue, "messages": messages})
    popped = calls.pop("autoAck=true&batch=9")
    assert [(it["payload"], it.get("headers")) for it in popped] == [(0, None), ("x" * 100_000, headers), (2, None), (3, headers)]
    calls.configure(maxBytes=100)
    assert calls.call(headers={"large": "x" * 100})[0] == 413


@pytest.mark.parametrize(
    ("member", "value"), [("deadline", 0), ("deadline", -1), ("deadline", "1s"), ("deadline", 0.5), ("failFast", "yes")]
)
def test_a_bad_member_of_a_call_is_named(calls, member, value):
    status, body = calls.call(**{member: value})
    assert status == 400 and f"`{member}`" in body["error"]


@pytest.mark.parametrize("error", ["text", None, {}, {"code": ""}, {"code": 7}, {"code": "a", "message": 7}])
def test_a_bad_error_is_named(calls, error):
    status, body = calls.reply({"replyTo": "_inbox.a"}, error=error)
    assert status == 400 and "`messages[0].error`" in body["error"]


def test_only_an_inbox_takes_an_error(calls):
    status, body = calls.reply({"replyTo": calls.queue}, error=ERROR)
    assert (status, calls.depth()) == (400, 0) and "`error`" in body["error"]
