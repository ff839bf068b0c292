"""Clients that disconnect at any moment of a pop. No unacked message may be lost, and no acked one delivered again.

The test uses raw sockets, since the published client cannot disconnect on request. Every run prints its seed.
QUEEN_CHAOS_SEED repeats a run as far as threads allow, and QUEEN_CHAOS_S makes it longer.
"""

import contextlib
import json
import os
import random
import re
import socket
import struct
import threading
import time
from urllib.parse import urlsplit

import pytest
from conftest import eventually

EPHEMERAL = "/api/v1/ephemeral"
QUEUES = [f"q{index}" for index in range(6)]
PRODUCERS, CONSUMERS = 4, 24
PUSHES_PER_S = 150
TIMEOUT_S = 60


class Connection:
    """A connection that can be closed in different ways."""

    def __init__(self, url):
        where = urlsplit(url)
        self.socket = socket.create_connection((where.hostname, where.port), TIMEOUT_S)
        self.rest = b""

    def send(self, method, target, body=None):
        text = b"" if body is None else json.dumps(body).encode()
        head = f"{method} {target} HTTP/1.1\r\nhost: b\r\ncontent-length: {len(text)}\r\n\r\n"
        self.socket.sendall(head.encode() + text)

    def receive(self):
        while b"\r\n\r\n" not in self.rest:
            self._read()
        head, self.rest = self.rest.split(b"\r\n\r\n", 1)
        length = int(re.search(rb"content-length: (\d+)", head).group(1))
        while len(self.rest) < length:
            self._read()
        body, self.rest = self.rest[:length], self.rest[length:]
        return int(head.split()[1]), json.loads(body)

    def call(self, *request):
        self.send(*request)
        return self.receive()

    def die(self, rng):
        """Closes with FIN or RST, sometimes after a stray pipelined byte."""
        if rng.random() < 0.5:
            self.socket.sendall(b"G")
        if rng.random() < 0.5:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.close()

    def _read(self):
        received = self.socket.recv(65536)
        if not received:
            raise EOFError("the broker closed the connection")
        self.rest += received


class Ledger:
    """Counts pushed and acked messages and collects errors."""

    def __init__(self):
        self.lock = threading.Lock()
        self.pushed = dict.fromkeys(QUEUES, 0)
        self.acked = {queue: set() for queue in QUEUES}
        self.errors = []

    def reserve(self, queue, count):
        with self.lock:
            first = self.pushed[queue]
            self.pushed[queue] += count
            return range(first, first + count)

    def ack(self, queue, number):
        with self.lock:
            if number in self.acked[queue]:
                self.errors.append(f"{queue}: message {number} was acked twice")
            self.acked[queue].add(number)

    def all_acked(self):
        with self.lock:
            return all(len(self.acked[queue]) == self.pushed[queue] for queue in QUEUES)


def produce(url, ledger, rng, pushes):
    connection = Connection(url)
    for _ in range(pushes):
        queue = rng.choice(QUEUES)
        messages = [{"payload": number} for number in ledger.reserve(queue, rng.randint(1, 5))]
        push = {"queue": queue, "partition": f"p{rng.randint(0, 3)}", "messages": messages}
        status, answer = connection.call("POST", f"{EPHEMERAL}/push", push)
        if status != 201:
            ledger.errors.append(f"push: {status} {answer}")
        time.sleep(rng.random() * 0.01)  # limits the rate, does not wait for anything


def consume(url, ledger, rng, produced, ended):
    connection = Connection(url)
    while not ended.is_set():
        queue = rng.choice(QUEUES)
        wait_ms = rng.choice([50, 300, 1000])
        target = f"{EPHEMERAL}/pop?queue={queue}&batch={rng.randint(1, 7)}&wait=true&timeout={wait_ms}"
        if rng.random() < 0.3:
            target += f"&partition=p{rng.randint(0, 3)}"
        connection.send("GET", target)
        chance = rng.random()
        if chance < 0.25 and not produced.is_set():
            time.sleep(rng.random() * 0.02)  # disconnects while parked or while the response is on its way
            connection.die(rng)
            connection = Connection(url)
            continue
        if chance < 0.3:
            connection.socket.shutdown(socket.SHUT_WR)
        status, answer = connection.receive()
        if status != 200:
            ledger.errors.append(f"pop: {status} {answer}")
        if chance < 0.3:
            connection.socket.close()
            connection = Connection(url)
        acknowledge(connection, ledger, rng, queue, answer.get("messages", []))
    connection.socket.close()


def acknowledge(connection, ledger, rng, queue, messages):
    if not messages:
        return
    acks = [{"id": message["id"], "status": "retry" if rng.random() < 0.1 else "ok"} for message in messages]
    _, answer = connection.call("POST", f"{EPHEMERAL}/ack", {"queue": queue, "acks": acks})
    for message, result in zip(messages, answer["results"]):
        if result["outcome"] == "acked":
            ledger.ack(queue, message["payload"])


@pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")
def test_clients_that_disconnect_lose_and_duplicate_nothing(broker):
    seed = int(os.environ.get("QUEEN_CHAOS_SEED", random.randrange(1 << 32)))
    print(f"QUEEN_CHAOS_SEED={seed}")
    control = Connection(broker.url)
    for index, queue in enumerate(QUEUES):
        # Leases are short, so that messages of disconnected clients are redelivered within the test. Some queues have a
        # window buffer.
        options = {"leaseSeconds": 1, "retryLimit": 1_000_000}
        if index % 3 == 2:
            options["windowBuffer"] = {"ms": 20, "count": 5}
        assert control.call("POST", f"{EPHEMERAL}/configure", {"queue": queue, "options": options})[0] == 201
    ledger = Ledger()
    pushes = int(float(os.environ.get("QUEEN_CHAOS_S", "4")) * PUSHES_PER_S)
    produced, ended = threading.Event(), threading.Event()

    def rng(number):
        return random.Random(seed * 1000 + number)

    producers = [
        threading.Thread(target=produce, args=(broker.url, ledger, rng(number), pushes)) for number in range(PRODUCERS)
    ]
    consumers = [
        threading.Thread(target=consume, args=(broker.url, ledger, rng(100 + number), produced, ended))
        for number in range(CONSUMERS)
    ]
    for worker in producers + consumers:
        worker.start()
    for worker in producers:
        worker.join()
    produced.set()
    # What is missing then is reported below.
    with contextlib.suppress(AssertionError):
        eventually("all acks", ledger.all_acked)
    ended.set()
    for worker in consumers:
        worker.join()
    assert not ledger.errors, ledger.errors[:5]
    lost = {queue: ledger.pushed[queue] - len(ledger.acked[queue]) for queue in QUEUES}
    assert not any(lost.values()), f"never acked: {lost}"
    assert sum(ledger.pushed.values()) > 0
    eventually("the end of the pops of disconnected clients", lambda: broker.parked() == 0)
    ephemeral = broker.get("/status")["ephemeral"]
    assert (ephemeral["messages"], ephemeral["bytes"]) == (0, 0), ephemeral
