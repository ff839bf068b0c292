"""A proxy between a facade and a broker that fails, delays and swallows the calls that a test chooses."""

import enum
import time
from collections.abc import Callable

from kafka_proxy import PUSH

from perf.lib.harness.http_server import HttpServer, Request, Response, forward

DELAY_S = 0.1


class Fate(enum.Enum):
    PASSED = "The broker answers."
    DELAYED = "The same, a little later."
    FAILED = "It gets 503, and never reaches the broker."
    ANSWER_LOST = "The broker serves it, and the connection is closed."
    SWALLOWED = "The broker serves it, and nothing comes back."
    OVERTAKEN = "It gets 504, and reaches the broker with `deliver_overtaken`."


class FaultyProxy(HttpServer):
    """`choose` gives each call its fate. By default, pushes take theirs from `next_pushes`, and all else passes."""

    def __init__(self, broker_url: str, is_chunked: bool = False) -> None:
        super().__init__(self._respond)
        self._broker_url, self._is_chunked = broker_url, is_chunked
        self.next_pushes: list[Fate] = []
        self.choose: Callable[[str], Fate] = self._as_listed
        self.overtaken: list[tuple[str, str, bytes]] = []

    def deliver_overtaken(self) -> list[int]:
        """Returns the statuses that the broker answers."""
        return [forward(self._broker_url, *self.overtaken.pop()).status for _ in range(len(self.overtaken))]

    def _as_listed(self, path: str) -> Fate:
        return self.next_pushes.pop(0) if path == PUSH and self.next_pushes else Fate.PASSED

    def _respond(self, request: Request) -> Response | None:
        call, fate = (request.command, request.path, request.body), self.choose(request.path)
        if fate == Fate.FAILED:
            return self._framed(503, b"Service Unavailable")
        if fate == Fate.OVERTAKEN:
            self.overtaken.append(call)
            return self._framed(504, b"Gateway Timeout")
        if fate == Fate.DELAYED:
            time.sleep(DELAY_S)
        status, _, body = forward(self._broker_url, *call)
        if fate == Fate.SWALLOWED:
            request.rfile.read()
        return None if fate in (Fate.SWALLOWED, Fate.ANSWER_LOST) else self._framed(status, body)

    def _framed(self, status: int, body: bytes) -> Response:
        if self._is_chunked and body:
            return Response(status, {"Transfer-Encoding": "chunked"}, b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body))
        return Response(status, {}, body)
