"""A stand-in for a tenant proxy between a facade and a broker with QUEEN_TENANCY_HEADER=true.

It knows keys, each with a tenant and scopes, and sorts routes by the scope that they need. Any other route is refused.
"""

import contextlib
import json
import re
import ssl
import threading
import uuid
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from conftest import TIMEOUT_S

from perf.lib.harness.http_server import HttpServer, Request, Response, forward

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


class Proxy(HttpServer):
    """With `certificates`, a directory that `certify` has filled, it speaks TLS. Its routes are below `prefix`."""

    def __init__(self, broker_url: str, certificates: Path | None = None, prefix: str = "") -> None:
        tls = None
        if certificates:
            tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            tls.load_cert_chain(certificates / "broker.pem", certificates / "key.pem")
        super().__init__(self._respond, tls=tls)
        self._broker_url, self._prefix, self._is_closed = broker_url, prefix, threading.Event()
        self.url += prefix
        self.keys: dict[str, Key] = {}
        self.calls: list[Call] = []

    def __exit__(self, *_: object) -> None:
        self._is_closed.set()
        super().__exit__()

    def issue(self, *scopes: str, tenant: str | None = None, identity: IdentityMode = "named") -> Key:
        """A new key, by default with all scopes and of a new tenant."""
        key = Key(tenant or str(uuid.uuid4()), set(scopes or ALL_SCOPES), identity)
        self.keys[key.token] = key
        return key

    def calls_of(self, key: Key, path: str | None = None) -> list[Call]:
        """Its calls so far, or those with exactly this path, whatever their query."""
        return [call for call in self.calls if call.token == key.token and path in (None, call.path.split("?")[0])]

    def _respond(self, request: Request) -> Response | None:
        token = request.headers.get("Authorization", "").removeprefix("Bearer ") or None
        key, path = self.keys.get(token or ""), request.path.removeprefix(self._prefix)
        is_routed = request.path.startswith(self._prefix)
        scope = scope_of(request.command, path.split("?")[0], request.body) if is_routed else UNKNOWN
        call = Call(request.command, path, request.body, request.headers["Host"], token, key.tenant if key else None, scope)
        self.calls.append(call)
        answer = self._answer(call, key)
        if answer is None:
            self._is_closed.wait(TIMEOUT_S)
            return None
        call.status = answer.status
        return Response(answer.status, answer.headers, answer.body)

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
        tenant = {"x-queen-tenant": key.tenant}
        status, headers, body = forward(self._broker_url, call.method, call.path, call.body, tenant, only="retry-after")
        return Answer(status, body, headers)
