"""A proxy in front of SeaweedFS, on loopback. It can hold a request at a chosen point, or answer all with 503."""

import contextlib
import threading

from perf.lib.harness.http_server import HttpServer, Response, connect, receive

SLOW_DOWN = b"<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>"
# Where a request is held: before the server sees it, when that has half of its body, or before the broker has the answer.
BEFORE, HALFWAY, AFTER = "before", "halfway", "after"


def kind_of(method, path, headers):
    """The step that a request is."""
    if method in ("POST", "DELETE"):
        return "delete"
    if not path.endswith("/owner.json"):
        return "upload" if method == "PUT" else "read"
    if method != "PUT":
        return "confirm"
    return "claim" if "If-None-Match" in headers else "renew"


class Hold:
    """The first request of a kind for which `condition` is true, and its hedges. They get no further, and never an answer."""

    def __init__(self, kind, point, condition):
        self.kind, self.point, self.condition, self.path = kind, point, condition, None
        self.reached, self.released = threading.Event(), threading.Event()


def stop_at(hold, point):
    if hold and hold.point == point:
        hold.reached.set()
        hold.released.wait()
        raise ConnectionError("the request was held")


class Proxy(HttpServer):
    def __init__(self, target_port):
        super().__init__(self._respond)
        self.target_port, self.is_refusing = target_port, False
        self.settings = {"QUEEN_TIER_ENDPOINT": self.url}
        self._hold, self._lock = None, threading.Lock()

    def _respond(self, request):
        if self.is_refusing:
            return Response(503, {}, SLOW_DOWN)
        hold, half = self.take_hold(kind_of(request.command, request.path, request.headers), request.path), len(request.body) // 2
        with connect(f"http://127.0.0.1:{self.target_port}") as connection:
            stop_at(hold, BEFORE)
            # With the broker's `Host`, which is signed.
            connection.request(request.command, request.path, request.body[:half], dict(request.headers))
            stop_at(hold, HALFWAY)
            connection.send(request.body[half:])
            response = receive(connection)
            stop_at(hold, AFTER)
        return response

    @contextlib.contextmanager
    def refusing(self):
        self.is_refusing = True
        try:
            yield
        finally:
            self.is_refusing = False

    @contextlib.contextmanager
    def holding(self, kind, point, condition=lambda: True):
        """Holds a request until the end of the block. Gives a function that says whether one has come."""
        hold = self._hold = Hold(kind, point, condition)
        try:
            yield hold.reached.is_set
        finally:
            hold.released.set()

    def take_hold(self, kind, path):
        with self._lock:
            hold = self._hold
            if not hold or hold.kind != kind or hold.released.is_set():
                return None
            if not hold.path and hold.condition():
                hold.path = path
            return hold if hold.path == path else None
