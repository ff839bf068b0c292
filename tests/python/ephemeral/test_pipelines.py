"""Pipelined requests with the same head are answered as if each had come alone."""

import http.client
import json
import socket
import urllib.request

from conftest import TIMEOUT_S, eventually
from rembus_fixtures import start  # noqa: F401

WAITING_POP = "pop?queue=q&autoAck=true&wait=true&timeout=300000"


def request(route, body=None):
    text = json.dumps(body) if body else ""
    method = "POST" if body else "GET"
    return f"{method} /api/v1/ephemeral/{route} HTTP/1.1\r\nhost: h\r\ncontent-length: {len(text)}\r\n\r\n{text}".encode()


def push(payload, queue="q"):
    return request("push", {"queue": queue, "messages": [{"payload": payload}]})


def send(broker, requests, ends=False):
    """Sends the requests in one segment, with the end of the stream if `ends`. Returns the stream of responses."""
    host, port = broker.url.removeprefix("http://").split(":")
    with socket.create_connection((host, int(port)), TIMEOUT_S) as connection:
        connection.sendall(b"".join(requests), socket.MSG_MORE if ends else 0)
        if ends:
            connection.shutdown(socket.SHUT_WR)
        return connection.makefile("rb")


def read(responses):
    status, headers = int(responses.readline().split()[1]), http.client.parse_headers(responses)
    return status, headers, json.loads(responses.read(int(headers["content-length"])))


def payloads(responses):
    return [message["payload"] for message in read(responses)[2]["messages"]]


def prepare(broker, requests):
    responses = send(broker, requests)
    assert all(read(responses)[0] < 300 for _ in requests)


def test_waiting_pops_take_what_is_there_and_then_wait(start):  # noqa: F811
    broker, pushed = start(QUEEN_DATA_SHARDS="1"), ["x" * size for size in (1, 100, 100_000, 1000, 0)]
    prepare(broker, [push("other", "r"), *map(push, pushed)])
    responses = send(broker, [request(WAITING_POP)] * 6)
    assert [payloads(responses) for _ in pushed] == [[payload] for payload in pushed]
    eventually("the last pop waits", lambda: broker.parked() == 1)
    prepare(broker, [push("late")])
    assert payloads(responses) == ["late"]
    with urllib.request.urlopen(f"{broker.url}/metrics/prometheus", timeout=TIMEOUT_S) as metrics:
        counts = [line.split()[-1] for line in metrics if b"_count{" in line and b'route="pop_wait"' in line]
    assert counts == [b"6"]


def test_waiting_pops_keep_to_the_window_of_their_queue(start):  # noqa: F811
    broker = start(QUEEN_DATA_SHARDS="1")
    prepare(broker, [request("configure", {"queue": "q", "options": {"windowBuffer": {"ms": 300_000, "count": 2}}}), push(1)])
    responses = send(broker, [request(WAITING_POP + "&batch=9")] * 2)
    eventually("a pop waits", lambda: broker.parked() == 1)
    prepare(broker, [push(2)])
    assert payloads(responses) == [1, 2]


def test_waiting_pops_of_a_client_that_has_ended_take_nothing(start):  # noqa: F811
    broker = start(QUEEN_DATA_SHARDS="1")
    prepare(broker, [push(1)])
    responses = send(broker, [request(WAITING_POP)] * 3, ends=True)
    assert [payloads(responses) for _ in range(3)] == [[]] * 3
    assert payloads(send(broker, [request(WAITING_POP)])) == [1]


def test_each_response_names_the_mistake_of_its_request(broker):
    responses = send(broker, [request("pop?queue=q&autoack=true")] * 3 + [request("pop?queue=q&wait=1")] * 3)
    assert [read(responses)[1]["x-queen-ignored"] for _ in range(3)] == ["autoack (did you mean autoAck?)"] * 3
    assert [read(responses)[0] for _ in range(3)] == [400] * 3
