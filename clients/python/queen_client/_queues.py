"""Push, pop, ack and leases, on both kinds of queues."""

import asyncio
import math
import os
import time
import uuid
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import quote, urlencode

from . import _check as check
from ._brokers import Brokers
from ._error import Error, log
from ._message import Message
from ._wire import ANY, decode, encode

# Pushes and acks in flight. Pops do not count, because they may wait for these, and neither do renewals.
POSTS_MAX = 64
ERROR_CHARACTERS_MAX = 2000
# A warning about a push is logged once for each queue. Beyond this many queues, all are forgotten.
WARNED_QUEUES_MAX = 1000


class Queues:
    def __init__(self, brokers: Brokers) -> None:
        self._brokers = brokers
        self._posts = asyncio.Semaphore(POSTS_MAX)
        self._warned_queues: set[str] = set()

    async def push(
        self,
        queue: str,
        payload: Any,
        *,
        partition: str | None = None,
        headers: Mapping[str, str] | None = None,
        transaction_id: str | None = None,
    ) -> str:
        """Stores a message in a durable queue. Returns its transaction id, by which the queue drops repeated pushes."""
        if transaction_id == "":
            raise ValueError("`transaction_id` is empty")
        transaction_id = _uuid7() if transaction_id is None else transaction_id
        item = _given(queue=queue, partition=partition, headers=check.headers(headers), transactionId=transaction_id)
        body = {"items": [{**item, "payload": payload}]}
        await self._post(b"push", body, lambda results: self._check_push(queue, results[0]), is_repeatable=True)
        return transaction_id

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
        return await pop_durable(self._brokers, queue, group, partition, batch, wait, lease_s)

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
        message = {"payload": payload, **_given(headers=check.headers(headers))}
        body = _given(queue=queue, partition=partition, messages=[message])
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
        target = _target("ephemeral/pop", queue=queue, group=group, partition=partition, batch=batch, autoAck=flag)
        return await self._brokers.request(target, None, read, is_repeatable=not auto_ack, wait_s=wait)

    def _check_push(self, queue: str, result: Any) -> None:
        if (status := result["status"]) not in ("queued", "duplicate", "buffered"):
            raise Error(result.get("code", "bad_response"), f"the push has the status {status!r}")
        if "warning" in result and queue not in self._warned_queues:
            if len(self._warned_queues) >= WARNED_QUEUES_MAX:
                self._warned_queues.clear()
            self._warned_queues.add(queue)
            log.warning("a push to %r is stored, but %s", queue, result["warning"])

    async def _ack(
        self, message: Message, status: str, error: str | None = None, retry_after_s: float | None = None
    ) -> None:
        if not message._lease_id:
            if error is not None or retry_after_s is not None:
                raise ValueError("an ephemeral message takes neither `error` nor `retry_after`")
            body = _given(queue=message.queue, group=message._group, acks=[{"id": message.id, "status": status}])
            # The id does not name the lease, so a repeated failure could hit the next delivery.
            return await self._post(b"ephemeral/ack", body, _check_ephemeral_ack, is_repeatable=status == "completed")
        body = _given(
            consumerGroup=message._group,
            transactionId=message.id,
            partitionId=message._partition_id,
            leaseId=message._lease_id,
            status=status,
            error=error and error[:ERROR_CHARACTERS_MAX].replace("\0", "?").encode(errors="replace").decode(),
            retryAfterMs=None if retry_after_s is None else math.ceil(retry_after_s * 1000),
        )
        await self._post(b"ack", body, _check_ack, is_repeatable=True)

    async def _post(self, target: bytes, body: object, verify: Callable[[Any], None], is_repeatable: bool) -> None:
        began = time.monotonic()
        try:
            async with asyncio.timeout(self._brokers.timeout_s if self._posts.locked() else None):
                await self._posts.acquire()
        except TimeoutError:
            raise Error("unreachable", f"all {POSTS_MAX} connections stayed busy until the timeout") from None
        try:
            spent_s = time.monotonic() - began
            await self._brokers.request(
                target, encode(body), lambda it: verify(decode(ANY, it)), is_repeatable=is_repeatable, spent_s=spent_s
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

    path = f"pop/queue/{_segment(queue)}" + ("" if partition is None else f"/partition/{_segment(partition)}")
    mode = None if group is None else "all"
    target = _target(path, consumerGroup=group, batch=batch, leaseSeconds=lease_s, subscriptionMode=mode)
    return await brokers.request(target, None, read, is_repeatable=True, wait_s=wait_s, stop=stop)


async def renew(brokers: Brokers, message: Message, lease_s: int) -> bool:
    """Returns false if the lease has ended."""
    target, body = f"lease/{_segment(message._lease_id)}/extend".encode(), encode({"seconds": lease_s})
    return await brokers.request(
        target, body, lambda it: bool(decode(ANY, it)["success"]), is_repeatable=True, timeout_s=lease_s
    )


def _given(**members: object) -> dict[str, object]:
    return {name: value for name, value in members.items() if value is not None}


def _segment(name: str) -> str:
    if not name:
        raise ValueError("the name of a queue or partition is empty")
    return quote(name, safe="").replace(".", "%2E")


def _target(path: str, **query: object) -> bytes:
    return f"{path}?{urlencode(_given(**query), quote_via=quote)}".encode()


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


def _uuid7() -> str:
    """The broker deduplicates ids that begin with their time without reading its store."""
    octets = bytearray((time.time_ns() // 1_000_000).to_bytes(6) + os.urandom(10))
    octets[6], octets[8] = 0x70 | octets[6] & 0x0F, 0x80 | octets[8] & 0x3F
    return str(uuid.UUID(bytes=bytes(octets)))
