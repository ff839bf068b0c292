"""The public API. It adds calls and workers to the operations on queues."""

import asyncio
import inspect
import math
import random
import signal
import ssl
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Self

from . import _check as check
from ._brokers import Brokers
from ._calls import Caller, Request
from ._connection import Address
from ._durable import Durable
from ._error import Error
from ._message import Message
from ._serve import Server
from ._token import Token, TokenSource
from ._wire import ANY, decode, encode
from ._work import Consumer
from ._workers import OWNER, Workers


class Client(Durable):
    """A client for one broker or cluster, to be shared by the tasks of one event loop. All times are in seconds.

    `urls` are `http://HOST:PORT`, `https://HOST:PORT` or `unix:///PATH`. The first is used until it fails, then the next.
    With `spread`, their order is random, so that many clients use all brokers.
    `token` is a JWT or an API key, or a function that returns one, which may be async. That is asked again after a 401.
    `tls` replaces the default context, for a private CA or a client certificate.
    `timeout` is the default for calls. Other operations are retried for that long, and each attempt may take a third.
    `deadline` is the default for the deadline of calls.
    `headers()` returns headers for each call and each pushed message, such as those of a trace.
    `on_broker_change(old, new)` gets the URLs whenever the client moves to another broker.

    Operations raise `Error`, or `TypeError` or `ValueError` for a wrong argument.
    """

    def __init__(
        self,
        urls: str | Iterable[str],
        *,
        token: TokenSource = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 30,
        deadline: float | None = None,
        spread: bool = False,
        headers: Callable[[], Mapping[str, str] | None] | None = None,
        on_broker_change: Callable[[str, str], object] | None = None,
    ) -> None:
        if inspect.iscoroutinefunction(on_broker_change):
            raise TypeError("`on_broker_change` must be a plain function")
        shared_token = Token(token, timeout)
        addresses = [Address(url, shared_token, tls) for url in ([urls] if isinstance(urls, str) else urls)]
        if not addresses:
            raise ValueError("`urls` is empty")
        if spread:
            # A forked or seeded program would get the same order each time from the module's generator.
            random.SystemRandom().shuffle(addresses)
        super().__init__(Brokers(addresses, check.seconds("timeout", timeout, 0.001), on_broker_change), headers)
        self._deadline_s = None if deadline is None else check.seconds("deadline", deadline, 0.001)

    def _reset(self) -> None:
        super()._reset()
        self._workers = Workers(self._brokers.timeout_s)
        self._caller: Caller | None = None
        if self._brokers.is_closed:
            self._workers.stop()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Lets `serve` and `work` finish their messages and return. Other operations then fail with `closed`.

        In a handler it returns at once, and the client closes when the handlers have finished.
        """
        self._bound()
        self._workers.stop()
        if OWNER.get() is self._workers:
            self._closing = asyncio.create_task(self._close())
        else:
            await self._close()

    def close_on_signal(self) -> None:
        """Closes the client at SIGTERM or SIGINT, so that its workers finish what they have. A second signal ends the process."""
        self._bound()
        loop, signals = asyncio.get_running_loop(), (signal.SIGTERM, signal.SIGINT)

        def stop() -> None:
            for number in signals:
                loop.remove_signal_handler(number)
            self._closing = loop.create_task(self.close())

        for number in signals:
            loop.add_signal_handler(number, stop)

    async def _close(self) -> None:
        try:
            await self._workers.wait()
        finally:
            self._brokers.close()
            if self._caller:
                await self._caller.close()

    async def call(
        self,
        queue: str,
        payload: Any,
        *,
        partition: str | None = None,
        timeout: float | None = None,
        deadline: float | None = None,
        fail_fast: bool = False,
        headers: Mapping[str, str] | None = None,
    ) -> Any:
        """Sends a request to an ephemeral queue and returns the reply, or raises the worker's `WorkerError`.

        Without a reply, the code is `no_reply`, and `reason` says why. After its `deadline`, a call is not started any
        more. With only a `timeout`, it stays in its queue. With `fail_fast`, it fails at once if the queue has no worker.
        """
        brokers = self._bound()
        if self._caller is None:
            self._caller = Caller(brokers)
        deadline = self._deadline_s if deadline is None else check.seconds("deadline", deadline, 0.001)
        if timeout is None:
            timeout_s = deadline or self._brokers.timeout_s
        else:
            timeout_s = min(check.seconds("timeout", timeout, 0.001), deadline or timeout)
        request = Request(0, queue, payload, 0, partition, 1 if deadline else None, bool(fail_fast))
        if headers or self._headers_hook:
            request.headers = self._headers(headers)
        return await self._caller.call(request, timeout_s)

    async def serve(
        self, queue: str, handler: Callable[[Any], Any], *, partition: str | None = None, concurrency: int = 64
    ) -> None:
        """Replies to each request with `handler(payload)`, which may be async and can read `current_call()`.

        A `WorkerError` goes to the caller. Any other exception is logged, and the caller only gets `handler_failed`.
        No handler starts after its call's deadline.

        It outlives outages. When it is cancelled, it first finishes the requests that it has, within the client's timeout.
        """
        server = Server(self._bound(), queue, partition, handler, check.count("concurrency", concurrency))
        await self._workers.run(server.run)

    async def work(
        self,
        queue: str,
        handler: Callable[[Message], object],
        *,
        group: str | None = None,
        concurrency: int = 1,
        lease: float = 30,
        time_limit: float | None = None,
    ) -> None:
        """Runs `handler(message)` for each message of a durable queue, and renews its lease while the handler awaits.

        A return completes the message, and an exception fails it. An `Error` with `retry_after` delays the next attempt.
        After `time_limit`, the handler is cancelled and its message fails. `message.lease_lost` is set if a renewal comes too late.
        Messages of one partition are handled one at a time, unless the queue has leases per message.
        It outlives outages and stops as `serve` does.
        """
        concurrency, lease_s = check.count("concurrency", concurrency), check.lease(lease)
        limit_s = None if time_limit is None else check.seconds("time_limit", time_limit, 0.001, math.inf)
        consumer = Consumer(self._bound(), self, queue, group, handler, concurrency, lease_s, limit_s)
        await self._workers.run(consumer.run)

    async def request(self, method: str, route: str, body: Any = None, *, wait: float = 0) -> Any:
        """Calls any route, which lies below /api/v1 unless it begins with a slash. Returns its JSON, its text, or `None`.

        `wait` is how long the broker may hold it. It is repeated only if it has certainly had no effect.
        """

        def read(text: bytes) -> Any:
            try:
                return decode(ANY, text) if text else None
            except Error:
                return text.decode(errors="replace")

        if not (method.isascii() and method.isalpha() and route.isascii() and route.isprintable() and " " not in route):
            raise ValueError("the method is no word, or the route has a character that has to be percent-encoded")
        encoded, wait = None if body is None else encode(body), check.seconds("wait", wait)
        return await self._bound().request(
            route.encode(), encoded, read, is_repeatable=False, wait_s=wait, method=method.upper().encode()
        )
