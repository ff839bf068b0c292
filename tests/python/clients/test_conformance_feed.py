"""`serve` on one connection: what a call costs, and the way back to `exchange`."""

import contextlib
import http.server
import json
import os
import queue
import random
import socket
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from conformance import LANGUAGES, payloads
from conftest import TIMEOUT_S, eventually
from kafka_node import new_name

pytestmark = pytest.mark.parametrize("language", [it for it in LANGUAGES if it in ("python", "typescript")])


@contextlib.contextmanager
def listening(handler):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


@contextlib.contextmanager
def relay(broker, route=b"serve"):
    """Gives its URL, and for each connection the reads from the worker and from the broker. `route` replaces `serve`."""
    connections = []

    def copy(source, sink, reads):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                reads.append(data)
                sink.sendall(data.replace(b"ephemeral/serve", b"ephemeral/" + route))
            sink.shutdown(socket.SHUT_WR)

    def session(worker, *_):
        connections.append(reads := ([], []))
        with socket.create_connection(("127.0.0.1", int(broker.url.rpartition(":")[2]))) as upstream:
            threading.Thread(target=copy, args=(upstream, worker, reads[1]), daemon=True).start()
            copy(worker, upstream, reads[0])

    with listening(session) as url:
        yield url, connections


def call_unevenly(caller, name, count):
    """Keeps 16 calls in flight, whose handlers each sleep for up to 5 ms."""
    lengths = random.Random(1)
    sent = [{"sleepMs": lengths.randint(0, 5), "n": number} for number in range(count)]
    with ThreadPoolExecutor(16) as threads:
        assert list(threads.map(lambda payload: caller.call(queue=name, payload=payload), sent)) == sent


def test_uneven_calls_take_one_connection_and_at_most_one_request_and_one_write_each(drive, driven, common_broker, record_property):
    name, calls = new_name(), 1000
    with relay(common_broker) as (url, connections):
        drive(url).start("serve", queue=name)
        call_unevenly(driven, name, calls)
    [(up, down)] = connections
    sent = b"".join(up)
    requests, with_replies = sent.count(b"POST /api/v1/ephemeral/serve "), sent.count(b'"pushes":[{')
    counts = f"{requests} requests, {with_replies} with replies, {len(up)} writes of the worker, {len(down)} of the broker"
    record_property("counts", counts)
    assert sent.count(b"POST ") == requests
    # The rest is the probe, and credit alone while the batch size grows.
    assert with_replies <= calls and requests - with_replies <= calls / 20, counts
    assert max(len(up), len(down)) <= 1.05 * calls, counts


def test_credit_never_lets_more_handlers_run_than_the_concurrency(drive, driven, common_broker):
    name, worker = new_name(), drive(common_broker.url)
    worker.start("serve", queue=name, concurrency=5)
    call_unevenly(driven, name, 300)
    worker.await_events("ended", 300)
    kinds = [event["event"] for event in worker.events]
    assert max(kinds[:end].count("started") - kinds[:end].count("ended") for end in range(len(kinds))) == 5


def test_a_broker_without_the_route_is_asked_for_it_once(drive, driven, common_broker):
    name = new_name()
    with relay(common_broker, route=b"other") as (url, connections):
        drive(url).start("serve", queue=name)
        call_unevenly(driven, name, 100)
    assert sum(b"ephemeral/serve" in b"".join(up) for up, _ in connections) == 1


def test_a_call_that_arrives_while_a_handler_blocks_does_not_start_after_its_deadline(drive, driven, common_broker, tmp_path):
    name, worker, pipe = new_name(), drive(common_broker.url), tmp_path / "pipe"
    os.mkfifo(pipe)
    worker.start("serve", queue=name)
    # After quick calls, the worker has credit to spare.
    assert driven.all("call", [{"queue": name, "payload": 0}] * 20) == [0] * 20
    slow = driven.start("call", queue=name, payload={"blockOn": str(pipe)})
    worker.await_events("started", 21)
    assert driven.failure("call", queue=name, payload="late", deadlineMs=200).reason == "timeout"
    pipe.write_bytes(b"")
    assert slow.result() and driven.call(queue=name, payload="last") == "last"
    eventually("the last call", lambda: "last" in payloads(worker.of("started")))
    assert "late" not in payloads(worker.of("started"))


def test_the_reply_of_a_handler_that_blocks_reaches_a_broker_that_began_to_stop_meanwhile(drive, broker):
    worker = drive(broker.url)
    worker.start("serve", queue="q")
    eventually("the worker's pop", broker.parked)
    called = drive(broker.url).start("call", queue="q", payload={"blockMs": 500})
    worker.await_events("started")
    assert broker.stop() == 0
    assert called.result() == {"blockMs": 500}


def whole(body, status=200):
    return b"HTTP/1.1 %d \r\ncontent-length: %d\r\n\r\n%b" % (status, len(body), body)


def chunk(line):
    return b"%x\r\n%b\n\r\n" % (len(line) + 1, line)


@pytest.mark.parametrize(
    ("ending", "is_sent_again"),
    [
        (b"0\r\n\r\n" + whole(b'{"error":"later","code":"rate_limited"}', 429), True),
        (chunk(b'{"stopping":true}') + b"0\r\n\r\n", True),
        (b"", False),
    ],
    ids=["refused", "stopping", "lost"],
)
def test_a_reply_is_sent_again_only_if_its_request_was_not_served(drive, ending, is_sent_again):
    delivery = b"HTTP/1.1 200 \r\ntransfer-encoding: chunked\r\n\r\n" + chunk(b'{"messages":[{"payload":7,"replyTo":"_inbox.a"}]}')
    answers, exchanges = iter([whole(b'{"open":0}\n'), whole(b""), delivery]), queue.Queue()

    class Mock(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = json.loads(self.rfile.read(int(self.headers["content-length"])))
            if self.path.endswith("/exchange"):
                exchanges.put(body)
                self.close_connection = False
                # A pop gets no response.
                self.wfile.write(b"" if "pop" in body else whole(b"{}"))
            else:
                self.close_connection = bool(body.get("pushes"))
                self.wfile.write(ending if self.close_connection else next(answers))

    with listening(Mock) as url:
        drive(url).start("serve", queue="q")
        pushes = exchanges.get(timeout=TIMEOUT_S)["pushes"]
        if is_sent_again:
            assert (pushes or exchanges.get(timeout=TIMEOUT_S)["pushes"]) == [{"queue": "_inbox.a", "messages": [{"payload": 7}]}]
        else:
            assert not pushes
