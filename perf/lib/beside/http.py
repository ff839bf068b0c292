"""HTTP/1.1 for requests that are built once and sent many times."""

import json
import re

from ..harness.children import HOST, Failed
from .link import Link

LENGTH = re.compile(rb"content-length: (\d+)", re.IGNORECASE)


def request(path: str, body: object = None, method: str = "", token: str = "") -> bytes:
    """A GET, or with a body a POST. A relative path is below /api/v1."""
    target = path if path.startswith("/") else f"/api/v1/{path}"
    data = b"" if body is None else json.dumps(body, separators=(",", ":")).encode()
    head = f"{method or ('POST' if data else 'GET')} {target} HTTP/1.1\r\nHost: {HOST}\r\n"
    if token:
        head += f"Authorization: Bearer {token}\r\n"
    if data:
        head += f"Content-Type: application/json\r\nContent-Length: {len(data)}\r\n"
    return f"{head}\r\n".encode() + data


def response(link: Link, status: bytes = b"2") -> bytes:
    """The body of the next response, whose status has to begin like this."""
    head = link.read_through(b"\r\n\r\n")
    parts = []
    if length := LENGTH.search(head):
        parts.append(link.read(int(length[1])))
    elif b"chunked" in head:
        while part := link.read(int(link.read_through(b"\r\n"), 16) + 2)[:-2]:
            parts.append(part)
    body = b"".join(parts)
    if not head.startswith(b"HTTP/1.1 " + status):
        raise Failed(f"{head.splitlines()[0].decode()}: {body[:300]!r}")
    return body


def ask(link: Link, built: bytes) -> bytes:
    link.send(built)
    return response(link)


def pipeline(link: Link, requests: list[bytes], status: bytes = b"2") -> bytes:
    """Sends all requests at once, and returns all bodies."""
    link.send(b"".join(requests))
    return b"".join(response(link, status) for _ in requests)
