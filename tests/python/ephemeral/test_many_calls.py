"""POST requests: many calls on one connection, whose replies come in any order."""

import http.client
import json
import socket
import struct

import pytest
from call_batches import Connection, call
from conftest import TIMEOUT_S, eventually
from mesh_nodes import PATIENT, nodes  # noqa: F401
from rembus_fixtures import start  # noqa: F401
from users import USERS, Caller, Operator

from perf.lib.harness.broker import mesh_settings

API = "/api/v1/ephemeral"


def take(worker, count, queue="q"):
    """The inbox of each request, by its payload."""
    inboxes = {}
    while len(inboxes) < count:
        messages = worker.ok("GET", f"{API}/pop?queue={queue}&wait=true&autoAck=true&batch={count - len(inboxes)}")["messages"]
        assert messages
        inboxes |= {message["payload"]: message["replyTo"] for message in messages}
    return inboxes


def reply(worker, inbox, payload):
    worker.ok("POST", f"{API}/push", {"queue": inbox, "messages": [{"payload": payload}]})


def codes(lines):
    return {line["id"]: line.get("code") for line in lines}


@pytest.fixture
def worker(broker):
    return Caller(broker.url, None)


@pytest.fixture
def start_broker(request):
    return request.getfixturevalue("start")


@pytest.mark.parametrize("version", ["1.0", "1.1"])
def test_each_reply_comes_with_its_id_while_other_calls_wait(broker, worker, version):
    connection = Connection(broker).send([call(7), call(2**64 - 1), call(0)], version=version)
    inboxes, response = take(worker, 3), None
    for number in 0, 7, 2**64 - 1:
        reply(worker, inboxes[number], [number])
        response = response or connection.response()
        assert json.loads(response.readline()) == {"id": number, "reply": [number]}
    assert response.read() == b""


def test_a_reply_with_line_breaks_is_one_line(broker, worker):
    connection = Connection(broker).send([call(1)])
    replier = http.client.HTTPConnection(broker.url.removeprefix("http://"), timeout=TIMEOUT_S)
    body = {"queue": take(worker, 1)[1], "messages": [{"payload": {"a": ["x\ny"]}}]}
    replier.request("POST", f"{API}/push", json.dumps(body, indent=1).replace("\n", "\r\n"))
    assert connection.lines() == [{"id": 1, "reply": {"a": ["x\ny"]}}]


def test_each_call_fails_on_its_own(broker, worker):
    worker.ok("POST", f"{API}/configure", {"queue": "small", "options": {"maxLength": 1}})
    reply(worker, "small", 0)
    connection = Connection(broker).send([call(1, "nobody", timeout=1), call(2, "small"), call(3, "_inbox.x"), call(4)])
    reply(worker, take(worker, 1)[4], 0)
    assert codes(connection.lines()) == {1: "no_reply", 2: "queue_full", 3: "reserved_name", 4: None}


def test_a_bad_batch_names_its_fault_and_pushes_nothing(worker):
    for body, fault in [
        ({}, "`requests` is missing"),
        ({"requests": [call(1), call("a")]}, "in `requests[1]`: `id` must be a non-negative integer"),
        ({"requests": [call(1), call(None)]}, "in `requests[1]`: `id` is missing"),
        ({"requests": [call(2), call(1), call(2)]}, "`id` 2 is in use"),
        ({"requests": [call(1)], "cancel": [1, "2"]}, "`cancel` must be an array of non-negative integers"),
        ({"requests": [call(1)], "cancel": [1] * 10_001}, "10000"),
    ]:
        status, answer = worker.call("POST", f"{API}/requests", body)
        assert (status, fault in answer["error"]) == (400, True), answer
    assert worker.ok("GET", f"{API}/pop?queue=q")["messages"] == []


def test_open_calls_pass_to_the_next_batch_even_past_one_that_is_refused(broker, worker):
    connection = Connection(broker).send([call(1), call(2)], pipelined=True)
    inboxes = take(worker, 2)
    assert connection.send([call(1)], pipelined=True).lines() == [{"open": 2}]
    assert b"`id` 1 is in use" in connection.response().read()
    reply(worker, inboxes[1], "kept")
    connection.send([call(3)], cancel=[1, 2, 2, 99])
    reply(worker, take(worker, 1)[3], "new")
    assert [line.get("reply") or line["code"] for line in connection.lines()] == ["kept", "no_reply", "new"]


@pytest.mark.parametrize("blank", [b"\r\n", b"\r\n" * 8, b"\r\n\r"])
def test_empty_lines_behind_a_pipelined_batch_do_not_end_its_response(broker, worker, blank):
    connection = Connection(broker)
    connection.socket.sendall(connection.encode([call(1), call(2)], pipelined=True) + blank)
    inboxes = take(worker, 2)
    reply(worker, inboxes[1], "first")
    response = connection.response()
    assert json.loads(response.readline()).get("reply") == "first"
    connection.socket.sendall(b"\n" * blank.endswith(b"\r") + connection.encode([], cancel=[2]))
    assert json.loads(response.read()) == {"open": 1}
    assert codes(connection.lines()) == {2: "no_reply"}


def test_two_empty_batches_show_whether_pipelining_gets_through(broker):
    connection = Connection(broker)
    connection.socket.sendall(connection.encode([], pipelined=True) * 2)
    assert (connection.lines(), connection.lines()) == ([{"open": 0}], [])


def test_a_connection_keeps_its_calls_while_it_asks_other_shards(start_broker):
    broker = start_broker(QUEEN_DATA_SHARDS="4")
    worker, connection = Caller(broker.url, None), Connection(broker).send([], pipelined=True)
    connection.lines()
    queues = [queue for queue in "abcd" for _ in range(20)]
    for number, queue in enumerate(queues):
        # After a refused batch the connection is between requests, where it could move.
        assert connection.send([call(number, queue)], pipelined=True).send(None).lines() == [{"open": number + 1}]
        connection.response().read()
    for queue in "abcd":
        for number, inbox in take(worker, 20, queue).items():
            reply(worker, inbox, number)
    assert connection.send([]).lines() == [{"id": number, "reply": number} for number in range(80)]


def test_calls_count_as_waiting_until_their_connection_closes(start_broker):
    broker = start_broker(QUEEN_EPHEMERAL_MAX_PARKED="3", QUEEN_DATA_SHARDS="1")
    connection = Connection(broker).send([call(number) for number in range(4)])
    with connection.response() as response:
        line = json.loads(response.readline())
    assert (line["id"], line["status"], line["code"]) == (3, 429, "parked_limit")
    connection.socket.close()
    three = [call(number, timeout=1) for number in range(3)]
    eventually("room", lambda: set(codes(Connection(broker).send(three).lines()).values()) == {"no_reply"})


@pytest.mark.parametrize("shards", ["1", "4"])
def test_a_connection_holds_a_full_batch_and_no_more(start_broker, shards):
    broker = start_broker(QUEEN_DATA_SHARDS=shards)
    connection = Connection(broker).send([call(number) for number in range(10_000)], pipelined=True)
    assert connection.send([call(10_000, "other")]).lines() == [{"open": 10_000}]
    assert json.loads(connection.response().readline())["code"] == "parked_limit"


def test_replies_that_nobody_reads_stay_within_the_budget(start_broker):
    broker = start_broker(QUEEN_HTTP_MAX_UNSENT_BYTES="1048576", QUEEN_HTTP_MAX_ANSWER_BYTES="1048576")
    worker, connection = Caller(broker.url, None), Connection(broker).send([call(n) for n in range(5)], pipelined=True)
    assert connection.send(None).lines() == [{"open": 5}]
    connection.response().read()
    for inbox in take(worker, 5).values():
        reply(worker, inbox, "x" * 300_000)
    assert list(codes(connection.send([]).lines()).values()) == [None] * 3 + ["no_reply"] * 2


def test_a_stop_ends_every_call(start_broker):
    broker = start_broker(QUEEN_SHUTDOWN_GRACE_MS="1000")
    connection = Connection(broker).send([call(1), call(2)], pipelined=True)
    take(Caller(broker.url, None), 2)
    broker.stop()
    first, *lines = connection.lines()
    assert (first, codes(lines)) == ({"stopping": True}, {1: "no_reply", 2: "no_reply"})


def test_a_large_batch_and_its_replies_pass_between_brokers(request):
    brokers = request.getfixturevalue("nodes")[:2]
    for caller, other in brokers, brokers[::-1]:
        worker = Caller(other.url, None)
        eventually("the queue's owner", lambda caller=caller: Caller(caller.url, None).call("GET", f"{API}/pop?queue=q")[0] == 200)
        connection = Connection(caller).send([call(number) for number in range(1000)])
        pushes = [{"queue": inbox, "messages": [{"payload": -number}]} for number, inbox in take(worker, 1000).items()]
        assert {push["status"] for push in worker.ok("POST", f"{API}/exchange", {"pushes": pushes})["pushes"]} == {201}
        assert {line["id"]: line["reply"] for line in connection.lines()} == {number: -number for number in range(1000)}


def test_replies_to_another_broker_do_not_depend_on_their_workers_connection(request):
    first, second = request.getfixturevalue("nodes")[:2]
    connection, worker = Connection(first).send([call(number) for number in range(1000)]), Connection(second).socket
    pushes = [{"queue": inbox, "messages": [{"payload": 0}]} for inbox in take(Caller(second.url, None), 1000).values()]
    body = json.dumps({"pushes": pushes, "pop": {"queue": "q", "wait": True}})
    worker.sendall(f"POST {API}/exchange HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
    response = connection.response()
    worker.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    worker.close()
    assert response.read().count(b'"reply"') == 1000


def test_calls_that_end_while_they_wait_for_a_link_are_not_forwarded(request):
    brokers = request.getfixturevalue("nodes")
    worker = Caller(brokers[0].url, None)
    reply(worker, "q", "first")
    caller, _, owner = sorted(brokers, key=lambda broker: (broker.row("q") or {}).get("depth", 0))
    owner.freeze()
    connection, payloads = Connection(caller), []
    # One at a time, because calls that come together take one turn on the link.
    for number in range(1000):
        assert len(connection.send([call(number, timeout=1)]).lines()) == 1
    owner.thaw()

    def has_later_call_arrived():
        connection.send([call(1000, timeout=200)]).lines()
        payloads.extend(message["payload"] for message in owner.get(f"{API}/pop?queue=q&autoAck=true&batch=1000")["messages"])
        return 1000 in payloads

    eventually("a later call", has_later_call_arrived)
    assert len(payloads) < 500


def test_calls_that_were_deferred_wait_for_their_link_too(start_broker):
    first, second = mesh_settings(["queen-1", "queen-2"])
    peer = start_broker(**first, **PATIENT)
    peer.freeze()
    # Until its peer answers, a new member does not know who owns these queues.
    connection = Connection(start_broker(**second, **PATIENT))
    lines = connection.send([call(n, f"q{n}", timeout=2000) for n in range(1000)], pipelined=True).send([]).lines()
    peer.thaw()
    assert not {line["error"] for line in lines + connection.lines() if line.get("code") == "overloaded"}


def test_a_user_gets_no_reply_of_another_and_none_after_its_removal(start_broker):
    broker = start_broker(**USERS)
    operator = Operator(broker.url)
    ann, bob = operator.add_user("ann"), operator.add_user("bob")
    for user in "ann", "bob":
        operator.allow(user, "write", "q")
    connection = Connection(broker).send([call(1), call(2, "other")], key=ann.key, pipelined=True)
    of_ann = take(operator, 1)[1]
    assert bob.call("POST", f"{API}/push", {"queue": of_ann, "messages": [{"payload": 0}]})[0] == 403
    refused, last = connection.send([call(1)], key=bob.key).lines()
    assert (refused["code"], last) == ("forbidden", {"open": 1})
    reply(operator, of_ann, "for ann")
    reply(operator, take(operator, 1)[1], "for bob")
    assert connection.lines() == [{"id": 1, "reply": "for bob"}]

    connection.send([call(3)], key=bob.key)
    take(operator, 1)
    operator.remove_user("bob")
    assert codes(connection.lines()) == {3: "invalid_token"}


def test_a_revoked_right_ends_the_calls_of_its_queue_and_no_others(start_broker):
    broker = start_broker(**USERS)
    operator = Operator(broker.url)
    ann = operator.add_user("ann", roles=["read-write"])
    connection = Connection(broker).send([call(1), call(2, "other")], key=ann.key, pipelined=True)
    assert connection.send([call(3, "other")], key=ann.key).lines() == [{"open": 2}]
    inboxes = take(operator, 2, "other")
    operator.deny("ann", "write", "unused")
    operator.deny("ann", "write", "q")
    # Clients send a batch again that is refused as a whole, so the refusal has to be a line.
    response = connection.response()
    refused = json.loads(response.readline())
    assert (response.status, refused["id"], refused["status"]) == (200, 1, 403)
    assert "may still be served" in refused["error"]
    for number, inbox in inboxes.items():
        reply(operator, inbox, number)
        assert json.loads(response.readline()) == {"id": number, "reply": number}
    assert response.read() == b""
