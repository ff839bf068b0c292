"""A stand-in for a tenant proxy between a facade and a broker with QUEEN_TENANCY_HEADER=true.

It knows keys, each with a tenant and scopes, and sorts routes by the scope that they need. Any other route is refused.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import socket
import ssl
import threading
import uuid
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

from conftest import TIMEOUT_S

READ, PRODUCE, CONSUME, ADMIN = "read", "produce", "consume", "admin"
ALL_SCOPES = (READ, PRODUCE, CONSUME, ADMIN)
# No key has these: a plan's feature for keys, and what an unknown route needs.
KV, UNKNOWN = "kv", "unknown"
IDENTITY = "identity"

QUEUES, PUSH, FETCH, KEYS = "/api/v1/resources/queues", "/api/v1/push", "/api/v1/fetch", "/api/v1/kv"
TRANSACTION, CONFIGURE, ME = "/api/v1/transaction", "/api/v1/configure", "/auth/me"
ROUTES = {
    f"GET {ME}": IDENTITY,
    "GET /api/v1/resources/.+": READ,
    f"POST ({PUSH}|{TRANSACTION})": PRODUCE,
    f"POST {FETCH}": CONSUME,
    f"POST {KEYS}": KV,
    f"POST {CONFIGURE}|DELETE {QUEUES}/[^/]+|POST {QUEUES}/[^/]+/log-start": ADMIN,
}

# What /auth/me does: answers 401 to any key, names the key's tenant, or passes the broker's answer on.
IdentityMode = Literal["refused", "named", "passed"]


def scope_of(method: str, path: str, body: bytes) -> str:
    scope = next((scope for route, scope in ROUTES.items() if re.fullmatch(route, f"{method} {path}")), UNKNOWN)
    return CONSUME if scope == KV and has_only_facade_keys(body) else scope


def has_only_facade_keys(body: bytes) -> bool:
    try:
        operations = json.loads(body)["operations"]
        names = [name for one in operations for name in one.get("keys") or [one.get("key") or one["prefix"]]]
        return bool(names) and all(name.startswith("qk:") for name in names)
    except (ValueError, LookupError, TypeError, AttributeError):
        return False


@dataclass(frozen=True)
class Answer:
    status: int
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict)


def error(status: int, sentence: str, code: str, **headers: str) -> Answer:
    return Answer(status, json.dumps({"error": sentence, "code": code}).encode(), headers)


def forbidden(sentence: str) -> Answer:
    return error(403, sentence, "forbidden")


def throttled(retry_after_s: float) -> Answer:
    return error(429, "Too many requests", "rate_limited", **{"Retry-After": str(retry_after_s)})


@dataclass
class Fault:
    """An answer in the place of the broker's, to `times` calls whose path begins so. `None` answers nothing."""

    path: str
    answer: Answer | None
    times: float


@dataclass
class Key:
    tenant: str
    scopes: set[str]
    identity: IdentityMode
    token: str = field(default_factory=lambda: f"key-{uuid.uuid4().hex}")
    faults: list[Fault] = field(default_factory=list)

    @contextlib.contextmanager
    def answered(self, answer: Answer | None, path: str = "/", times: float = float("inf")) -> Iterator[None]:
        fault = Fault(path, answer, times)
        self.faults = [*self.faults, fault]
        try:
            yield
        finally:
            self.faults = [other for other in self.faults if other is not fault]


@dataclass
class Call:
    """A call that has arrived. `status` is 0 until it is answered."""

    method: str
    path: str
    body: bytes
    host: str
    token: str | None
    tenant: str | None
    scope: str
    status: int = 0


class Proxy(ThreadingHTTPServer):
    """With `certificates`, a directory that `certify` has filled, it speaks TLS. Its routes are below `prefix`."""

    request_queue_size = 128

    def __init__(self, broker_url: str, certificates: Path | None = None, prefix: str = "") -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.broker, self.prefix = urlsplit(broker_url).netloc, prefix
        self.keys: dict[str, Key] = {}
        self.calls: list[Call] = []
        self.is_closed = threading.Event()
        self.url = f"http://127.0.0.1:{self.server_port}{prefix}"
        if certificates:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(certificates / "broker.pem", certificates / "key.pem")
            self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
            self.url = f"https://localhost:{self.server_port}{prefix}"
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.is_closed.set()
        self.shutdown()
        self.server_close()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """A facade closes connections whenever it likes."""

    def issue(self, *scopes: str, tenant: str | None = None, identity: IdentityMode = "named") -> Key:
        """A new key, by default with all scopes and of a new tenant."""
        key = Key(tenant or str(uuid.uuid4()), set(scopes or ALL_SCOPES), identity)
        self.keys[key.token] = key
        return key

    def calls_of(self, key: Key, path: str | None = None) -> list[Call]:
        """Its calls so far, or those with exactly this path, whatever their query."""
        return [call for call in self.calls if call.token == key.token and path in (None, call.path.split("?")[0])]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def setup(self) -> None:
        super().setup()
        self._upstream = http.client.HTTPConnection(self.server.broker, timeout=TIMEOUT_S)

    def finish(self) -> None:
        self._upstream.close()
        super().finish()

    def log_message(self, format: str, *args: Any) -> None:
        """`Proxy.calls` has them all."""

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        token = self.headers.get("Authorization", "").removeprefix("Bearer ") or None
        key, path = self.server.keys.get(token or ""), self.path.removeprefix(self.server.prefix)
        is_routed = self.path.startswith(self.server.prefix)
        scope = scope_of(self.command, path.split("?")[0], body) if is_routed else UNKNOWN
        call = Call(self.command, path, body, self.headers["Host"], token, key.tenant if key else None, scope)
        self.server.calls.append(call)
        answer = self._answer(call, key)
        if answer is None:
            self.server.is_closed.wait(TIMEOUT_S)
            self.connection.shutdown(socket.SHUT_RDWR)
            return
        call.status = answer.status
        headers = {"Content-Length": len(answer.body), **answer.headers}
        head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self.wfile.write(f"HTTP/1.1 {answer.status} \r\n{head}\r\n".encode() + answer.body)

    def _answer(self, call: Call, key: Key | None) -> Answer | None:
        if key is None:
            return error(401, "Unknown API key", "auth_required")
        if fault := next((one for one in key.faults if one.times > 0 and call.path.startswith(one.path)), None):
            fault.times -= 1
            return fault.answer
        if call.scope == IDENTITY and key.identity == "refused":
            return error(401, "A session is required", "auth_required")
        if call.scope == IDENTITY and key.identity == "named":
            return Answer(200, json.dumps({"tenant_id": key.tenant}).encode())
        if call.scope != IDENTITY and call.scope not in key.scopes:
            return forbidden(f"This key lacks the scope {call.scope}")
        try:
            self._upstream.request(call.method, call.path, call.body or None, {"x-queen-tenant": key.tenant})
            response = self._upstream.getresponse()
            headers = {name: value for name, value in response.getheaders() if name.lower() == "retry-after"}
            return Answer(response.status, response.read(), headers)
        except (OSError, http.client.HTTPException):
            self._upstream.close()
            return Answer(502, b"<html><body>Bad Gateway</body></html>")


for _method in "GET", "POST", "PUT", "PATCH", "DELETE":
    setattr(Handler, f"do_{_method}", Handler.serve)
