"""Faults for single requests to the mock of S3."""

import contextlib
import threading

from conftest import TIMEOUT_S
from tier_proxy import kind_of
from tier_s3 import MODIFIED, error

# A request hangs before the bucket acts on it, before its answer, or halfway through that. Or it is refused at once.
HANGS = ["before", "after", "halfway"]
REFUSALS = {"500": (500, error("InternalError")), "503": (503, error("SlowDown"))}


def kind(request):
    """The step that a request is."""
    return kind_of(request.command, request.path, request.headers) if request.name or request.command == "POST" else "list"


@contextlib.contextmanager
def faults(bucket, fault_of):
    """Gives each request the fault that `fault_of` names, if any. Hanging ones get no answer. Yields the kinds that were hit."""
    hit, lock, ended = [], threading.Lock(), threading.Event()

    def intercept(request):
        with lock:
            if not (fault := fault_of(request)):
                return None
            hit.append(kind(request))
        if fault in REFUSALS:
            return REFUSALS[fault]
        if fault != "before":
            status, content, *headers = getattr(bucket, request.command.lower())(request)
        if fault == "halfway":
            # An empty answer lacks one byte.
            content = (content.encode() if isinstance(content, str) else content) or b" "
            headers = {"ETag": '"e"', "Last-Modified": MODIFIED, "Content-Length": len(content)} | dict(headers)
            head = f"HTTP/1.1 {status} \r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items())
            request.wfile.write(f"{head}\r\n".encode() + content[:len(content) // 2])
        ended.wait(3 * TIMEOUT_S)
        raise ConnectionError("the request has hung")

    bucket.intercept = intercept
    try:
        yield hit
    finally:
        bucket.intercept = lambda _: None
        ended.set()


def first_of_each(key, fault):
    """A `fault_of` for the first request with each key. A false key stands for requests that pass."""
    seen = set()

    def fault_of(request):
        is_first = (it := key(request)) and it not in seen
        seen.add(it)
        return is_first and fault

    return fault_of
