"""One HTTP/1.1 connection. It writes requests, also pipelined ones, and gives each response to its callback."""

import asyncio
import ipaddress
import math
import selectors
import socket
import ssl
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from time import monotonic
from typing import cast
from urllib.parse import quote, unquote, urlsplit

import httptools

from ._error import Error, log
from ._token import Token
from ._wire import refusal

READ_BYTES = 64 << 10
# For a response, or for one line of a streamed one.
RESPONSE_BYTES_MAX = 256 << 20
# Below the usual idle timeouts of brokers and proxies, so that no request crosses their close.
IDLE_MAX_S = 25
IDLE_UNCHECKED_S = 0.02


class Address:
    """Where a broker is, and the headers of all requests to it."""

    def __init__(self, url: str, token: Token, tls: ssl.SSLContext | None) -> None:
        parts = urlsplit(url)
        if "@" in parts.netloc or parts.query or parts.fragment:
            raise ValueError("a broker's URL has no user, query or fragment")
        if parts.scheme == "unix" and parts.path and not parts.netloc:
            self.path, self.host, prefix = unquote(parts.path), "", ""
        elif parts.scheme in ("http", "https") and parts.hostname:
            self.path, self.host, prefix = "", parts.hostname, quote(parts.path.rstrip("/"), "/%")
        else:
            raise ValueError(f"{url!r} is not http://HOST:PORT, https://HOST:PORT or unix:///PATH")
        if tls and parts.scheme == "http":
            raise ValueError(f"`tls` is given, but {url!r} is not https://")
        self.url = url
        # How often bytes have arrived from it.
        self.reads = 0
        self.tls = (tls or ssl.create_default_context()) if parts.scheme == "https" else None
        self.port = parts.port or (443 if self.tls else 80)
        self.root, self.prefix = prefix.encode(), prefix.encode() + b"/api/v1/"
        self.headers = b"host: %b\r\n" % (parts.netloc or "localhost").encode("idna")
        self.token = token


async def _look_up(host: str) -> list[str]:
    """Takes a thread of its own. Those of the event loop may all be busy with handlers."""
    try:
        return [str(ipaddress.ip_address(host))]
    except ValueError:
        thread = ThreadPoolExecutor(1, "queen-client-dns")
    try:
        found = await asyncio.wrap_future(thread.submit(socket.getaddrinfo, host, None, type=socket.SOCK_STREAM))
    finally:
        thread.shutdown(wait=False)
    return list(dict.fromkeys(str(entry[4][0]) for entry in found))


class Connection(asyncio.BufferedProtocol):
    """Each request's callback is called once, with the body of a 2xx response or with an error."""

    _transport: asyncio.Transport

    def __init__(self, address: Address, registry: set[Connection]) -> None:
        self.address = address
        # Why it has ended.
        self.error: Error | None = None
        self.is_writable = True
        # The silence after which its requests have the broker pinged, and whether they end if there is no answer.
        self.silence_max_s = math.inf
        self.is_movable = False
        # If set, it gets the bodies of 200 responses as they arrive, in whole lines.
        self.on_lines: Callable[[bytes], None] | None = None
        # Called when it has ended or is writable again.
        self.on_change: Callable[[], None] = lambda: None
        self.awaited: deque[Callable[[bytes | Error], None]] = deque()
        self._registry = registry
        self._loop = asyncio.get_running_loop()
        self._parser = httptools.HttpResponseParser(self)
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._body = bytearray()
        self._held_bytes = 0
        self._retry_after: float | None = None
        self._ignored = b""
        self._answered_at = monotonic()
        self._deadline = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf

    async def open(self, timeout_s: float) -> None:
        address = self.address
        try:
            async with asyncio.timeout(timeout_s):
                if address.path:
                    await self._loop.create_unix_connection(lambda: self, address.path)
                else:
                    await self._connect_to_any(await _look_up(address.host))
        except OSError as cause:
            is_tls = isinstance(cause, ssl.SSLError) and not isinstance(cause, ssl.SSLEOFError)
            raise Error("tls" if is_tls else "unreachable", f"{address.url}: {str(cause) or repr(cause)}") from cause
        if self.error:
            raise Error("unreachable", self.error.message)

    async def _connect_to_any(self, hosts: list[str]) -> None:
        address = self.address
        name = address.host if address.tls else None
        for host in hosts:
            try:
                await self._loop.create_connection(lambda: self, host, address.port, ssl=address.tls, server_hostname=name)
                return
            except OSError as cause:
                if host == hosts[-1] or isinstance(cause, ssl.SSLError):
                    raise

    def send(
        self, target: bytes, body: bytes | None, done: Callable[[bytes | Error], None], copies: int = 1, method: bytes = b""
    ) -> None:
        """Writes a request, by default a POST, or a GET if there is no body. A relative target lies below /api/v1."""
        address = self.address
        prefix = address.root if target.startswith(b"/") else address.prefix
        start = b"%b %b%b HTTP/1.1\r\n%b%b" % (
            method or (b"GET" if body is None else b"POST"), prefix, target, address.headers, address.token.header
        )
        if body is None:
            request = start + b"\r\n"
        else:
            request = b"%bcontent-type: application/json\r\ncontent-length: %d\r\n\r\n%b" % (start, len(body), body)
        self.awaited += (done,) * copies
        self._transport.write(request * copies)

    def ask[T](
        self, target: bytes, body: bytes | None, read: Callable[[bytes], T], deadline: float, copies: int = 1, method: bytes = b""
    ) -> asyncio.Future[T]:
        """Sends a request. `read` gets the first response a turn of the loop before the caller wakes up."""
        future: asyncio.Future[T] = self._loop.create_future()

        # Without quotes, the type would be built for each request.
        def done(response: bytes | Error) -> None:
            if future.done():
                return
            self._deadline = math.inf
            try:
                if isinstance(response, Error):
                    raise response
                future.set_result(read(response))
            except Error as error:
                future.set_exception(error)
            except (LookupError, TypeError, AttributeError) as cause:
                future.set_exception(Error("bad_response", f"{self.address.url} has sent unexpected JSON: {cause!r}"))

        self.send(target, body, done, copies, method)
        self.expire_at(deadline)
        return future

    def expire_at(self, deadline: float) -> None:
        """It closes with `timeout` then, unless this is called again."""
        self._deadline = deadline
        # A timer costs as much as a request, so one that is due earlier stays.
        if deadline < self._timer_at:
            self._watch()

    def is_usable(self, now: float) -> bool:
        """Whether a request may be sent. Closes a connection that has been idle for too long."""
        idle_s = now - self._answered_at
        is_idle = idle_s > IDLE_UNCHECKED_S and not self.awaited and not self.error
        if is_idle and (idle_s > IDLE_MAX_S or self._transport.is_closing() or self._is_readable()):
            self.close()
        return not self.error

    def close(self, error: Error | None = None, unanswered: Error | None = None) -> None:
        """Requests without a response get `unanswered`, or else `error`."""
        if self.error:
            return
        self.error = error or Error("connection_lost", f"the connection to {self.address.url} has ended")
        self._registry.discard(self)
        self._transport.abort()
        self._body.clear()
        if self._timer:
            self._timer.cancel()
        while self.awaited:
            self.awaited.popleft()(unanswered or self.error)
        self.on_change()

    def _is_readable(self) -> bool:
        """Finds a close that the event loop has not seen yet, because the program has kept it busy."""
        try:
            with selectors.DefaultSelector() as selector:
                selector.register(self._transport.get_extra_info("socket"), selectors.EVENT_READ)
                return bool(selector.select(0))
        except (OSError, ValueError):
            return True

    def _watch(self) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer_at, left_s = self._deadline, self._deadline - monotonic()
        if left_s <= 0:
            self.close(Error("timeout", f"{self.address.url} did not respond in time"))
        elif left_s < math.inf:
            self._timer = self._loop.call_later(left_s, self._watch)

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._registry.add(self)

    def eof_received(self) -> None:
        self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self.close(Error("connection_lost", f"{self.address.url}: {exc}") if exc else None)

    def pause_writing(self) -> None:
        self.is_writable = False

    def resume_writing(self) -> None:
        self.is_writable = True
        self.on_change()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._held_bytes += nbytes
        self.address.reads += 1
        try:
            self._parser.feed_data(self._buffer[:nbytes])
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as cause:
            self.close(Error("bad_response", f"{self.address.url}: {cause.__context__ or cause}"))
        if self._held_bytes > RESPONSE_BYTES_MAX:
            self.close(Error("bad_response", f"a response is larger than {RESPONSE_BYTES_MAX} bytes"))

    # Called by the parser.

    def on_header(self, name: bytes, value: bytes) -> None:
        name = name.lower()
        if name == b"retry-after" and value.isdigit():
            self._retry_after = float(value)
        elif name == b"x-queen-ignored" and value != self._ignored:
            self._ignored = value
            log.warning("%s has ignored: %s", self.address.url, value.decode(errors="replace"))

    def on_body(self, body: bytes) -> None:
        if self.on_lines and self._parser.get_status_code() == 200 and (end := body.rfind(b"\n") + 1):
            lines, body = body[:end], body[end:]
            if self._body:
                lines = b"".join((self._body, lines))
                self._body.clear()
            self._held_bytes = 0
            self.on_lines(lines)
        self._body += body

    def on_message_complete(self) -> None:
        status, body, retry_after = self._parser.get_status_code(), bytes(self._body), self._retry_after
        self._body.clear()
        self._held_bytes, self._retry_after, self._answered_at = 0, None, monotonic()
        if status < 200:
            return
        if not self.awaited:
            return self.close()
        if status < 300:
            self.address.token.has_worked = True
        self.awaited.popleft()(body if status < 300 else refusal(status, body, retry_after))
        if not self._parser.should_keep_alive():
            self.close(unanswered=Error("unreachable", f"{self.address.url} has closed before it read the request"))
