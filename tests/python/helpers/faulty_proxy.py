"""A proxy between a facade and a broker that fails, delays and swallows the calls that a test chooses."""

from __future__ import annotations

import contextlib
import enum
import http.client
import socket
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import urlsplit

from conftest import TIMEOUT_S
from kafka_proxy import PUSH

DELAY_S = 0.1


class Fate(enum.Enum):
    PASSED = "The broker answers."
    DELAYED = "The same, a little later."
    FAILED = "It gets 503, and never reaches the broker."
    ANSWER_LOST = "The broker serves it, and the connection is closed."
    SWALLOWED = "The broker serves it, and nothing comes back."
    OVERTAKEN = "It gets 504, and reaches the broker with `deliver_overtaken`."


class FaultyProxy(ThreadingHTTPServer):
    """`choose` gives each call its fate. By default, pushes take theirs from `next_pushes`, and all else passes."""

    request_queue_size = 128

    def __init__(self, broker_url: str, is_chunked: bool = False) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.broker, self.is_chunked = urlsplit(broker_url).netloc, is_chunked
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.next_pushes: list[Fate] = []
        self.choose: Callable[[str], Fate] = self._as_listed
        self.overtaken: list[tuple[str, str, bytes]] = []
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """A facade closes connections whenever it likes."""

    def _as_listed(self, path: str) -> Fate:
        return self.next_pushes.pop(0) if path == PUSH and self.next_pushes else Fate.PASSED

    def forward(self, method: str, path: str, body: bytes) -> tuple[int, bytes]:
        with contextlib.closing(http.client.HTTPConnection(self.broker, timeout=TIMEOUT_S)) as upstream:
            try:
                upstream.request(method, path, body or None)
                response = upstream.getresponse()
                return response.status, response.read()
            except (OSError, http.client.HTTPException):
                return 502, b"Bad Gateway"

    def deliver_overtaken(self) -> list[int]:
        """Returns the statuses that the broker answers."""
        return [self.forward(*self.overtaken.pop())[0] for _ in range(len(self.overtaken))]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: FaultyProxy

    def log_message(self, format: str, *args: Any) -> None:
        """There are too many."""

    def serve(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        call, fate = (self.command, self.path, self.rfile.read(length)), self.server.choose(self.path)
        if fate == Fate.FAILED:
            return self._answer(503, b"Service Unavailable")
        if fate == Fate.OVERTAKEN:
            self.server.overtaken.append(call)
            return self._answer(504, b"Gateway Timeout")
        if fate == Fate.DELAYED:
            time.sleep(DELAY_S)
        answer = self.server.forward(*call)
        if fate == Fate.SWALLOWED:
            self.rfile.read()
        if fate in (Fate.SWALLOWED, Fate.ANSWER_LOST):
            return self.connection.shutdown(socket.SHUT_RDWR)
        return self._answer(*answer)

    def _answer(self, status: int, body: bytes) -> None:
        if self.server.is_chunked and body:
            framing, body = "Transfer-Encoding: chunked", b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
        else:
            framing = f"Content-Length: {len(body)}"
        self.wfile.write(f"HTTP/1.1 {status} \r\n{framing}\r\n\r\n".encode() + body)


for _method in "GET", "POST", "PUT", "DELETE":
    setattr(Handler, f"do_{_method}", Handler.serve)
