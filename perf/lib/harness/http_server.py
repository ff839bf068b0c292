"""An HTTP server on loopback for proxies and mocks, with a thread for each connection."""

import contextlib
import http.client
import http.server
import socketserver
import ssl
import threading
from collections.abc import Callable, Mapping
from typing import NamedTuple, Self

from .children import HOST, TIMEOUT_S


class Response(NamedTuple):
    """It gets a Content-Length unless it has one, or a Transfer-Encoding."""

    status: int
    headers: Mapping[str, object]
    body: bytes


class Request(http.server.BaseHTTPRequestHandler):
    """It has `command`, `path`, `headers` and `body`."""

    disable_nagle_algorithm = True
    server: HttpServer

    def handle(self) -> None:
        self.protocol_version = "HTTP/1.1" if self.server.keeps_alive else "HTTP/1.0"
        # A client closes its connections whenever it likes.
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def _serve(self) -> None:
        size_bytes = int(self.headers.get("Content-Length", 0))
        self.body = self.rfile.read(size_bytes)
        if len(self.body) < size_bytes or not (response := self.server.respond(self)):
            self.close_connection = True
            return
        status, headers, body = response
        lines = [f"{name}: {value}\r\n" for name, value in headers.items()]
        if not any(name.lower() in ("content-length", "transfer-encoding") for name in headers):
            lines.append(f"Content-Length: {len(body)}\r\n")
        self.wfile.write(f"{self.protocol_version} {status} \r\n{''.join(lines)}\r\n".encode("latin-1") + body)

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = _serve


class HttpServer(socketserver.ThreadingTCPServer):
    """Serves at `url` within `with`. `respond` returns None to hang up."""

    daemon_threads, request_queue_size = True, 128

    def __init__(
        self, respond: Callable[[Request], Response | None],
        host: str = HOST, tls: ssl.SSLContext | None = None, keeps_alive: bool = True,
    ) -> None:
        super().__init__((host, 0), Request)
        self.respond, self.keeps_alive = respond, keeps_alive
        self.port: int = self.socket.getsockname()[1]
        self.url = f"https://localhost:{self.port}" if tls else f"http://{host}:{self.port}"
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


def connect(url: str) -> contextlib.closing[http.client.HTTPConnection]:
    return contextlib.closing(http.client.HTTPConnection(url.removeprefix("http://"), timeout=TIMEOUT_S))


def receive(connection: http.client.HTTPConnection) -> Response:
    """The names of its headers are in lower case."""
    response = connection.getresponse()
    headers = {name.lower(): value for name, value in response.getheaders() if name.lower() != "transfer-encoding"}
    return Response(response.status, headers, response.read())


def forward(
    url: str, method: str, path: str, body: bytes, headers: Mapping[str, str] | None = None, only: str | None = None
) -> Response:
    """What a proxy answers for the server at `url`. With `only`, it passes on no header of the response but that one."""
    try:
        with connect(url) as connection:
            connection.request(method, path, body or None, headers or {})
            response = receive(connection)
    except (OSError, http.client.HTTPException):
        return Response(502, {}, b"<html><body>Bad Gateway</body></html>")
    return response._replace(headers={name: value for name, value in response.headers.items() if only in (None, name)})
