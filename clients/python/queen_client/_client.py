"""The public API. It adds calls and workers to the operations of `Queues`."""

import asyncio
import random
import ssl
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Self

from . import _check as check
from ._brokers import Brokers
from ._calls import Caller, Request
from ._connection import Address
from ._message import Message
from ._queues import Queues
from ._serve import Server
from ._work import Consumer
from ._workers import OWNER, Workers


class Client(Queues):
    """A client for one broker or cluster, to be shared by the tasks of one event loop. All times are in seconds.

    `urls` are `http://HOST:PORT`, `https://HOST:PORT` or `unix:///PATH`. The first is used until it fails, then the next.
    With `spread`, their order is random, so that many clients use all brokers.
    `token` is a JWT or an API key. `tls` replaces the default context, for a private CA or a client certificate.
    `timeout` is the default for calls. Other operations are retried for that long, and each attempt may take a third.
    `deadline` is the default for the deadline of calls.

    Operations raise `Error`, or `TypeError` or `ValueError` for a wrong argument.
    """

    def __init__(
        self,
        urls: str | Iterable[str],
        *,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 30,
        deadline: float | None = None,
        spread: bool = False,
    ) -> None:
        addresses = [Address(url, token, tls) for url in ([urls] if isinstance(urls, str) else urls)]
        if not addresses:
            raise ValueError("`urls` is empty")
        if spread:
            # A forked or seeded program would get the same order each time from the module's generator.
            random.SystemRandom().shuffle(addresses)
        super().__init__(Brokers(addresses, check.seconds("timeout", timeout, 0.001)))
        self._workers = Workers(timeout)
        self._caller: Caller | None = None
        self._deadline_s = None if deadline is None else check.seconds("deadline", deadline, 0.001)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Lets `serve` and `work` finish their messages and return. Other operations then fail with `closed`.

        In a handler it returns at once, and the client closes when the handlers have finished.
        """
        self._workers.stop()
        if OWNER.get() is self._workers:
            self._closing = asyncio.create_task(self._close())
        else:
            await self._close()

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
        if self._caller is None:
            self._caller = Caller(self._brokers)
        deadline = self._deadline_s if deadline is None else check.seconds("deadline", deadline, 0.001)
        if timeout is None:
            timeout_s = deadline or self._brokers.timeout_s
        else:
            timeout_s = min(check.seconds("timeout", timeout, 0.001), deadline or timeout)
        request = Request(0, queue, payload, 0, partition, 1 if deadline else None, bool(fail_fast))
        if headers:
            request.headers = check.headers(headers)
        return await self._caller.call(request, timeout_s)

    async def serve(
        self, queue: str, handler: Callable[[Any], Any], *, partition: str | None = None, concurrency: int = 64
    ) -> None:
        """Replies to each request with `handler(payload)`, which may be async and can read `current_call()`.

        A `WorkerError` goes to the caller. Any other exception is logged, and the caller only gets `handler_failed`.
        No handler starts after its call's deadline.

        It outlives outages. When it is cancelled, it first finishes the requests that it has, within the client's timeout.
        """
        await self._workers.run(
            Server(self._brokers, queue, partition, handler, check.count("concurrency", concurrency)).run
        )

    async def work(
        self,
        queue: str,
        handler: Callable[[Message], object],
        *,
        group: str | None = None,
        concurrency: int = 1,
        lease: float = 30,
    ) -> None:
        """Runs `handler(message)` for each message of a durable queue, and renews its lease while the handler awaits.

        A return completes the message, and an exception fails it. An `Error` with `retry_after` delays the next attempt.
        Messages of one partition are handled one at a time, unless the queue has leases per message.
        It outlives outages and stops as `serve` does.
        """
        consumer = Consumer(
            self._brokers, self, queue, group, handler, check.count("concurrency", concurrency), check.lease(lease)
        )
        await self._workers.run(consumer.run)
