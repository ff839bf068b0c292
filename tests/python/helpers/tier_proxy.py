"""A proxy in front of SeaweedFS, on loopback. It can hold a request at a chosen point, or answer all with 503."""

import contextlib
import http.client
import http.server
import threading

from conftest import TIMEOUT_S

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
    """The first request of a kind for which `condition` is true. It gets no further, and never an answer."""

    def __init__(self, kind, point, condition):
        self.kind, self.point, self.condition = kind, point, condition
        self.reached, self.released = threading.Event(), threading.Event()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        # The broker may have been killed, and the server stopped.
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def log_message(self, *_):
        pass

    def forward(self):
        size_bytes = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(size_bytes)
        if len(body) < size_bytes:
            raise ConnectionError("the request is incomplete")
        if self.server.is_refusing:
            self.answer(503, [("Content-Length", len(SLOW_DOWN))], SLOW_DOWN)
            return
        hold = self.server.take_hold(kind_of(self.command, self.path, self.headers))
        connection = http.client.HTTPConnection("127.0.0.1", self.server.target_port, timeout=TIMEOUT_S)
        with contextlib.closing(connection):
            self.stop_at(hold, BEFORE)
            # With the broker's `Host`, which is signed.
            connection.request(self.command, self.path, body[:size_bytes // 2], dict(self.headers))
            self.stop_at(hold, HALFWAY)
            connection.send(body[size_bytes // 2:])
            answer = connection.getresponse()
            content = answer.read()
            self.stop_at(hold, AFTER)
        headers = [header for header in answer.getheaders() if header[0].lower() != "transfer-encoding"]
        self.answer(answer.status, headers + [("Content-Length", len(content))] * answer.chunked, content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

    def stop_at(self, hold, point):
        if hold and hold.point == point:
            hold.reached.set()
            hold.released.wait()
            raise ConnectionError("the request was held")

    def answer(self, status, headers, content):
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)


class Proxy(http.server.ThreadingHTTPServer):
    """It serves within `with`."""

    request_queue_size = 128

    def __init__(self, target_port):
        super().__init__(("127.0.0.1", 0), Handler)
        self.target_port, self.is_refusing = target_port, False
        self.settings = {"QUEEN_TIER_ENDPOINT": f"http://127.0.0.1:{self.server_port}"}
        self._hold, self._lock = None, threading.Lock()

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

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

    def take_hold(self, kind):
        with self._lock:
            hold = self._hold
            if not (hold and hold.kind == kind and hold.condition()):
                return None
            self._hold = None
            return hold
