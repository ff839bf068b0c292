"""A worker sends its replies and gets its calls on one connection."""

import json
import socket
import time

import pytest
from call_batches import Connection
from call_sites import API, LONG_MS, Calls, brokers
from conftest import Broker, eventually
from mesh_nodes import PATIENT
from users import USERS, Operator


@pytest.fixture(scope="module", params=[1, 3], ids=["one broker", "three brokers"])
def nodes(request, tmp_path_factory):
    with brokers(tmp_path_factory.mktemp("serve"), request.param, **PATIENT) as nodes:
        yield nodes


@pytest.fixture
def calls(nodes):
    with Calls(nodes) as calls:
        yield calls


@pytest.fixture
def worker(calls):
    connection = Connection(calls.at_worker)
    with connection.socket:
        yield connection
        connection.socket.shutdown(socket.SHUT_RDWR)


def pop(queue, batch, **members):
    return {"queue": queue, "batch": batch, "wait": True, "timeout": LONG_MS, "autoAck": True} | members


def push(caller, queue, *payloads):
    caller.ok("POST", f"{API}/push", {"queue": queue, "messages": [{"payload": payload} for payload in payloads]})


def reply(message):
    return {"queue": message["replyTo"], "messages": [{"payload": -message["payload"]}]}


def next_messages(response):
    return json.loads(response.readline())["messages"]


def payloads(lines):
    return [message["payload"] for line in lines for message in line.get("messages", [])]


def test_a_pop_goes_on_until_it_has_had_its_batch(calls, worker):
    push(calls.caller, calls.queue, 1)
    response = worker.post("serve", pop=pop(calls.queue, 3)).response()
    assert [message["payload"] for message in next_messages(response)] == [1]
    push(calls.caller, calls.queue, {"a": [2, "]},{"]}, 3, 4)
    assert payloads(map(json.loads, response)) == [{"a": [2, "]},{"]}, 3]
    assert calls.depth() == 1


def test_a_pop_does_not_end_because_its_connection_would_like_to_move(calls):
    for _ in range(4):
        worker = Connection(calls.at_worker).post("serve", pop=pop(calls.queue, 40))
        for number in range(40):
            push(calls.caller, calls.queue, number)
        assert payloads(worker.lines()) == list(range(40))


def test_a_delivery_is_one_line_whatever_its_payloads(calls, worker):
    body = f'{{"queue":"{calls.queue}","messages":[{{"payload":[1,\r\n2]}},{{"payload":"{"x" * 1_000_000}"}}]}}'
    worker.socket.sendall(f"POST {API}/push HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
    assert json.load(worker.response()) == {"pushed": 2}
    assert payloads(worker.post("serve", pop=pop(calls.queue, 2)).lines()) == [[1, 2], "x" * 1_000_000]


def test_a_reply_passes_the_credit_on_and_gets_no_write_of_its_own(calls, worker):
    worker.post("serve", pop=pop(calls.queue, 5))
    first = calls.begin(1, deadline=LONG_MS)
    response = worker.response()
    worker.post("serve", pushes=[reply(*next_messages(response))])
    assert first.result() == (200, {"reply": -1})
    time.sleep(0.1)
    assert worker.socket.recv(100, socket.MSG_PEEK) == b"\r\n", "only the end of the delivery's chunk"
    second = calls.begin(2)
    assert json.loads(response.read()) == {"open": 4}
    response = worker.response()
    worker.post("serve", pushes=[reply(*next_messages(response))], pop=pop(calls.queue, 2))
    assert second.result() == (200, {"reply": -2})
    worker.post("serve")
    assert json.loads(response.read()) == {"open": 3}
    assert worker.lines() == [{"open": 5}]


def test_two_empty_requests_show_that_pipelining_works(worker):
    worker.socket.sendall(2 * worker.request("serve", {}))
    assert [worker.lines(), worker.lines()] == [[{"open": 0}], []]


def test_the_credit_ends_with_the_timeout(calls, worker):
    assert worker.post("serve", pop=pop(calls.queue, 5, timeout=20)).lines() == []
    push(calls.caller, calls.queue, 1, 2)
    assert payloads(worker.post("serve", pop=pop(calls.queue, 1)).lines()) == [1]


def test_a_shorter_timeout_does_not_cancel_the_pop_that_waits(calls, worker):
    worker.post("serve", pop=pop(calls.queue, 1)).post("serve", pop=pop(calls.queue, 1, timeout=1)).post("serve")
    assert [worker.lines(), worker.lines()] == [[{"open": 1}], [{"open": 2}]]
    time.sleep(0.05)
    push(calls.caller, calls.queue, 1)
    assert payloads(worker.lines()) == [1]


def test_another_request_in_between_is_answered_in_its_place(calls, worker):
    worker.post("serve", pop=pop(calls.queue, 2)).post("push", queue=calls.queue, messages=[{"payload": 1}])
    assert (worker.lines(), json.load(worker.response())) == ([{"open": 2}], {"pushed": 1})
    eventually("the message, which no pop holds", lambda: calls.depth() == 1)
    assert [message["payload"] for message in next_messages(worker.post("serve").response())] == [1]


def test_a_worker_that_is_stuck_in_a_request_keeps_no_message_from_others(calls, worker):
    rest = worker.request("serve", {})
    worker.post("serve", pop=pop(calls.queue, 9)).socket.sendall(rest[:5])
    assert worker.lines() == [{"open": 9}]
    push(calls.caller, calls.queue, 1)
    assert [message["payload"] for message in calls.pop()] == [1]
    worker.socket.sendall(rest[5:])
    push(calls.caller, calls.queue, 2)
    assert [message["payload"] for message in next_messages(worker.response())] == [2]


def test_acks_and_failures_get_their_lines(calls, worker):
    push(calls.caller, calls.queue, 1)
    [line] = worker.post("serve", pop=pop(calls.queue, 1, autoAck=False)).lines()
    acks = {"queue": calls.queue, "acks": [{"id": line["messages"][0]["id"]}]}
    pushes = [{"queue": "other", "messages": [{"payload": 1}]}, {"queue": "other", "messages": [{"error": {"code": "a"}}]}]
    lines = worker.post("serve", acks=acks, pushes=pushes, pop=pop("_inbox.a", 1)).lines()
    found = {name: value for line in lines for name, value in line.items()}
    assert [result["outcome"] for result in found["results"]] == ["acked"]
    assert ([result["status"] for result in found["pushes"]], found["popError"]["status"]) == ([201, 400], 403)


def test_a_worker_that_leaves_takes_no_message_with_it(calls):
    eventually("the end of earlier pops", lambda: not calls.owner.parked())
    worker = Connection(calls.at_worker).post("serve", pop=pop(calls.queue, 5))
    eventually("its pop", calls.owner.parked)
    worker.socket.close()
    push(calls.caller, calls.queue, 1)
    assert [message["payload"] for message in calls.pop()] == [1]


def test_a_stop_says_so_and_reads_the_replies_that_follow(tmp_path):
    with Broker(tmp_path) as node, Calls([node]) as calls:
        called, worker = calls.start(1), Connection(node)
        response = worker.post("serve", pop=pop(calls.queue, 5)).response()
        [message] = next_messages(response)
        node.process.terminate()
        assert json.loads(response.read()) == {"stopping": True}
        worker.post("serve", pushes=[reply(message)], pop=pop(calls.queue, 1))
        assert (called.result(), payloads(worker.lines())) == ((200, {"reply": -1}), [])


@pytest.fixture
def secured(tmp_path):
    with Broker(tmp_path, settings=USERS) as node:
        operator = Operator(node.url)
        ann, bob = map(operator.add_user, ("ann", "bob"))
        operator.allow("ann", "read", "q")
        operator.allow("ann", "read", "__QUEUE_MODE__", "group")
        worker = Connection(node)
        with worker.socket:
            yield operator, ann, bob, worker


@pytest.mark.parametrize("has_passed_on", [False, True])
def test_a_pop_ends_when_its_right_does(secured, has_passed_on):
    operator, ann, _, worker = secured
    worker.post("serve", ann.key, pop=pop("q", 5))
    if has_passed_on:
        assert worker.post("serve", ann.key).post("serve", ann.key).lines() == worker.lines() == [{"open": 5}]
    push(operator, "q", 1)
    response = worker.response()
    assert next_messages(response)
    operator.remove_rules("ann")
    push(operator, "q", 2)
    assert [json.loads(line)["popError"]["code"] for line in response] == ["forbidden"]
    assert payloads([operator.ok("GET", f"{API}/pop?queue=q")]) == [2]


def test_another_user_does_not_inherit_the_pop(secured):
    operator, ann, bob, worker = secured
    worker.post("serve", ann.key, pop=pop("q", 5)).post("serve", bob.key)
    assert [worker.lines(), worker.lines()] == [[{"open": 5}], []]
    push(operator, "q", 1)
    assert worker.post("serve", ann.key).lines() == []


def test_each_delivery_counts_for_the_client_quota(secured):
    operator, ann, _, worker = secured
    operator.set_quota("ann", consumerByteRate=1000)
    push(operator, "q", *["x" * 100_000] * 3)
    assert len(payloads(worker.post("serve", ann.key, pop=pop("q", 3)).lines())) == 1
    [line] = worker.post("serve", ann.key, pop=pop("q", 3)).lines()
    assert line["popError"]["status"] == 429


def test_a_new_quota_ends_a_pop_that_is_passed_on(secured):
    operator, ann, _, worker = secured
    push(operator, "q", 1)
    response = worker.post("serve", ann.key, pop=pop("q", 5)).response()
    assert next_messages(response)
    operator.set_quota("ann", consumerByteRate=1000)
    worker.post("serve", ann.key)
    assert [json.loads(response.read()), worker.lines()] == [{"open": 4}, []]
