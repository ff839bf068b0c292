"""Under a memory limit, small requests that make much work are served or refused, however many come at once."""

import base64
import contextlib
import http.client
import json
import socket
import struct
import urllib.parse

import pytest
from conftest import TIMEOUT_S
from limited_memory import limited_program
from stream_queries import ROOT, Query, upsert
from users import Caller

MIB = 1 << 20
# A compressed push of 20,000 messages `1` without ids.
PUSH = base64.b64decode("UVBCMQGuhgEAKLUv/aCuhgEA3QAAmAEAAAABAHEBAHAgTgAAAQAAADEBADENkZcw")
# Compressed with zstd: the frames of 20,000 messages `1` with the id `t`.
FRAMES = base64.b64decode("KLUv/aAgoQcAhAAAMBUAAQB0MQIA5P88c5IALEQAAAABAP3/nE8gRAAAAAEA/f85AAJFAAAAAQAdoTkAAg==")


@pytest.fixture
def node(start_node, tmp_path):
    return start_node(mode="http", program=limited_program(tmp_path, 256))


def statuses(node, count, target, body):
    """The statuses of so many clients, who send at once and read nothing of a success. A refusal has to name its limit."""
    url, data = urllib.parse.urlsplit(node.url), body if isinstance(body, bytes) else json.dumps(body).encode()
    request = f"POST {target} HTTP/1.1\r\nHost: {url.netloc}\r\nContent-Length: {len(data)}\r\n\r\n".encode() + data
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection((url.hostname, url.port), 5 * TIMEOUT_S)) for _ in range(count)]
        for client in clients:
            client.sendall(request[:-1])
        with node.frozen():
            for client in clients:
                client.sendall(request[-1:])
        answers = [stack.enter_context(http.client.HTTPResponse(client)) for client in clients]
        for answer in answers:
            answer.begin()
            text = answer.read() if answer.status >= 300 else None
            assert text is None or b"QUEEN_" in text or b"in time" in text, text
        return {answer.status for answer in answers}


def test_compressed_bodies_count_with_their_messages(node):
    assert statuses(node, 300, "/api/v1/push", PUSH) - {503} == {201}


@pytest.mark.parametrize("route", ["push", "transaction"])
def test_a_compressed_body_whose_response_cannot_fit_is_refused(node, route):
    start, queue = b"QPB1\x08" if route == "push" else b"QTB1" + bytes(5), "\U0001f41d".encode() * 255
    groups = struct.pack("<IH", 1, len(queue)) + queue + struct.pack("<HcII", 1, b"p", 20_000, len(FRAMES)) + FRAMES
    assert statuses(node, 1, f"/api/v1/{route}", start + groups) == {413}


def test_cycles_count_with_their_messages(node):
    query = Query(Caller(node.url, None), "s")
    cycle = {"query_id": query.id, "partition_id": query.partition(), "push_items": [{"queue": "o"}] * 10_000}
    assert statuses(node, 100, f"{ROOT}/cycle", cycle) - {503} == {200}


def test_a_read_of_state_shrinks_with_the_limit(node):
    query = Query(Caller(node.url, None), "s")
    partition = query.partition()
    for key in "abcdef":
        assert query.cycle(partition, upsert(key, "x" * 5 * MIB))["success"]
    read = {"query_id": query.id, "partition_id": partition}
    assert statuses(node, 10, f"{ROOT}/state/get", read) == {413}
    assert statuses(node, 10, f"{ROOT}/state/get", read | {"keys": ["a", "b"]}) - {503} == {200}
