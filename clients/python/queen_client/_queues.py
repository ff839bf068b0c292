"""Push, pop, ack and leases, on both kinds of queues."""

import asyncio
import math
import os
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from . import _check as check
from ._bodies import ack_of, given, item_of, segment, target_of, timer_of
from ._brokers import Brokers
from ._error import Error
from ._message import Message, Push
from ._pushes import BATCH_BYTES_MAX, Pusher
from ._wire import ANY, decode, encode

# Requests in flight that have a connection each. Pops do not count, because they may wait for these, and neither do renewals.
POSTS_MAX = 64
TIMERS_MAX = 256


class Process:
    """`os.getpid` would be a system call for each operation."""

    id = os.getpid()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: setattr(Process, "id", os.getpid()))


class Queues:
    def __init__(self, brokers: Brokers, headers: Callable[[], Mapping[str, str] | None] | None) -> None:
        self._brokers, self._headers_hook = brokers, headers
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pid = Process.id
        self._reset()

    def _reset(self) -> None:
        self._brokers.reset()
        self._posts = asyncio.Semaphore(POSTS_MAX)
        self._pusher = Pusher(self._brokers)

    def _bound(self) -> Brokers:
        """Each operation begins here. In a new event loop or process, the client starts afresh."""
        loop = asyncio.get_running_loop()
        if loop is not self._loop or self._pid != Process.id:
            if loop is self._loop:
                raise RuntimeError("a forked process needs an event loop of its own, as from `asyncio.run`")
            if self._loop and self._pid == Process.id and self._loop.is_running():
                raise RuntimeError("the client is in use in the event loop of another thread")
            if self._loop:
                self._reset()
            self._loop, self._pid = loop, Process.id
        return self._brokers

    def _headers(self, own: Mapping[str, str] | None) -> dict[str, str] | None:
        return check.headers({**(self._headers_hook() or {}), **(own or {})} if self._headers_hook else own)

    async def push(
        self,
        queue: str,
        payload: Any,
        *,
        partition: str | None = None,
        headers: Mapping[str, str] | None = None,
        transaction_id: str | None = None,
        delay: float | None = None,
    ) -> str:
        """Stores a message in a durable queue, now or after `delay`. Returns its transaction id, by which the queue drops repeats."""
        self._bound()
        push = Push(queue, payload, partition, self._headers(headers), transaction_id, delay)
        if delay is not None:
            await self._schedule([timer := timer_of(push)])
            return str(timer["txn"])
        item = item_of(push)
        await self._pusher.push(queue, encode(item))
        return str(item["transactionId"])

    async def push_many(
        self,
        queue: str,
        payloads: Iterable[Any],
        *,
        partition: str | None = None,
        headers: Mapping[str, str] | None = None,
        delay: float | None = None,
    ) -> list[str]:
        """Stores messages in this order, and returns their transaction ids. After an error, the first of them may be stored."""
        self._bound()
        if isinstance(payloads, str | bytes | Mapping):
            raise TypeError("`payloads` is a single payload; use `push`, or put it into a list")
        headers = self._headers(headers)
        pushes = [Push(queue, payload, partition, headers, None, delay) for payload in payloads]
        if delay is None:
            items = [item_of(push) for push in pushes]
            await self._pusher.push_in_order(queue, [encode(item) for item in items])
            return [item["transactionId"] for item in items]
        timers = [timer_of(push) for push in pushes]
        count = max(1, min(TIMERS_MAX, BATCH_BYTES_MAX // max((len(timer["payload"]) for timer in timers), default=1)))
        for first in range(0, len(timers), count):
            await self._schedule(timers[first : first + count])
        return [timer["txn"] for timer in timers]

    async def pop(
        self,
        queue: str,
        *,
        group: str | None = None,
        partition: str | None = None,
        batch: int = 1,
        wait: float = 0,
        lease: float | None = None,
    ) -> list[Message]:
        """Leases up to `batch` messages of one partition of a durable queue. A new group starts at the oldest message."""
        lease_s = None if lease is None else check.lease(lease)
        batch, wait = check.count("batch", batch), check.seconds("wait", wait)
        return await pop_durable(self._bound(), queue, group, partition, batch, wait, lease_s)

    async def ack(self, message: Message) -> None:
        """Completes a message. Under the lease of a durable partition, that also completes the earlier ones."""
        await self._ack(message, "completed")

    async def nack(self, message: Message, *, error: str | None = None, retry_after: float | None = None) -> None:
        """Fails a message, which uses up an attempt. Only durable ones take a delay, and a text for their dead letter."""
        if retry_after is not None:
            check.seconds("retry_after", retry_after, 0, math.inf)
        await self._ack(message, "failed", error, retry_after)

    async def push_ephemeral(
        self, queue: str, payload: Any, *, partition: str | None = None, headers: Mapping[str, str] | None = None
    ) -> None:
        """Adds a message to an ephemeral queue."""
        message = {"payload": payload, **given(headers=self._headers(headers))}
        body = given(queue=queue, partition=partition, messages=[message])
        await self._post(b"ephemeral/push", body, lambda result: result["pushed"], is_repeatable=False)

    async def pop_ephemeral(
        self,
        queue: str,
        *,
        group: str | None = None,
        partition: str | None = None,
        batch: int = 1,
        wait: float = 0,
        auto_ack: bool = False,
    ) -> list[Message]:
        """Takes up to `batch` messages from an ephemeral queue. With `auto_ack` they need no ack, and never come back."""

        def read(body: bytes) -> list[Message]:
            items = decode(ANY, body)["messages"]
            return [
                Message(it["payload"], it.get("headers", {}), queue, it["partition"], it["id"], it["attempts"], group)
                for it in items
            ]

        batch, wait = check.count("batch", batch), check.seconds("wait", wait)
        flag = "true" if auto_ack else None
        target = target_of("ephemeral/pop", queue=queue, group=group, partition=partition, batch=batch, autoAck=flag)
        return await self._bound().request(target, None, read, is_repeatable=not auto_ack, wait_s=wait)

    async def _schedule(self, timers: list[dict[str, Any]]) -> None:
        result = await self._post(b"timers", {"operations": timers}, lambda it: it["results"][0], is_repeatable=True)
        self._pusher.warn(timers[0]["queue"], result)

    async def _ack(
        self, message: Message, status: str, error: str | None = None, retry_after_s: float | None = None
    ) -> None:
        if not message._lease_id:
            if error is not None or retry_after_s is not None:
                raise ValueError("an ephemeral message takes neither `error` nor `retry_after`")
            body = given(queue=message.queue, group=message._group, acks=[{"id": message.id, "status": status}])
            # The id does not name the lease, so a repeated failure could hit the next delivery.
            return await self._post(b"ephemeral/ack", body, _check_ephemeral_ack, is_repeatable=status == "completed")
        await self._post(b"ack", ack_of(message, status, error, retry_after_s), _check_ack, is_repeatable=True)
        message._state.is_settled = True

    async def _post[T](self, target: bytes, body: object, read: Callable[[Any], T], is_repeatable: bool) -> T:
        brokers, began = self._bound(), time.monotonic()
        try:
            async with asyncio.timeout(brokers.timeout_s if self._posts.locked() else None):
                await self._posts.acquire()
        except TimeoutError:
            raise Error("unreachable", f"all {POSTS_MAX} connections stayed busy until the timeout") from None
        try:
            spent_s = time.monotonic() - began
            return await brokers.request(
                target, encode(body), lambda it: read(decode(ANY, it)), is_repeatable=is_repeatable, spent_s=spent_s
            )
        finally:
            self._posts.release()


async def pop_durable(
    brokers: Brokers,
    queue: str,
    group: str | None,
    partition: str | None,
    batch: int,
    wait_s: float,
    lease_s: int | None,
    stop: asyncio.Event | None = None,
) -> list[Message]:
    def read(body: bytes) -> list[Message]:
        return [_durable(it, queue, group) for it in decode(ANY, body)["messages"]] if body else []

    path = f"pop/queue/{segment(queue)}" + ("" if partition is None else f"/partition/{segment(partition)}")
    mode = None if group is None else "all"
    target = target_of(path, consumerGroup=group, batch=batch, leaseSeconds=lease_s, subscriptionMode=mode)
    return await brokers.request(target, None, read, is_repeatable=True, wait_s=wait_s, stop=stop)


async def renew(brokers: Brokers, message: Message, lease_s: int, left_s: float) -> bool:
    """Returns false if the lease has ended."""
    target, body = f"lease/{segment(message._lease_id)}/extend".encode(), encode({"seconds": lease_s})
    return await brokers.request(
        target, body, lambda it: bool(decode(ANY, it)["success"]), is_repeatable=True, timeout_s=max(left_s, 1)
    )


def _durable(it: Any, queue: str, group: str | None) -> Message:
    headers = it.get("headers", {})
    # With the queue option `kafkaPayload`, they are a list whose values need not be text.
    pairs = headers.items() if isinstance(headers, dict) else [(pair["key"], pair.get("value")) for pair in headers]
    headers = {name: value for name, value in pairs if isinstance(value, str)}
    lease = group, it["partitionId"], it["leaseId"]
    return Message(it["data"], headers, queue, it["partition"], it["transactionId"], it["deliveryAttempt"], *lease)


def _check_ack(results: Any) -> None:
    if not results[0]["success"]:
        raise Error("lease_lost", results[0].get("error") or "the lease has ended")


def _check_ephemeral_ack(response: Any) -> None:
    outcome = response["results"][0]["outcome"]
    if outcome not in ("acked", "redelivered"):
        raise Error("unreachable" if outcome == "unavailable" else "lease_lost", f"the ack's outcome is {outcome!r}")
