"""Batches concurrent durable pushes.

A batch has one attempt in one of a few lanes. If that fails, its pushes go on outside the lanes, by queue and in ever smaller parts. So
neither a refusal nor a retry holds up others. Their transaction ids make each repeat safe.
"""

import asyncio
import copy
import math
from collections import deque
from collections.abc import Coroutine
from time import monotonic
from typing import Any

import msgspec

from ._brokers import Brokers
from ._error import Error, is_about_item, is_outage, log
from ._wire import ANY, decode

# One batch fills while the other is committed.
LANES = 2
BATCH_ITEMS_MAX, BATCH_BYTES_MAX = 1000, 256 << 10
# Of the batches that have failed, this many are sent at a time.
REPAIRS_MAX = 16
# Pushes that began within this share of the timeout give up together.
SAME_AGE_SHARE = 0.02
# A warning about a push is logged once for each queue. Beyond this many queues, all are forgotten.
WARNED_QUEUES_MAX = 1000


class Item(msgspec.Struct):
    queue: str
    encoded: bytes
    future: asyncio.Future[None]
    began: float

    def fail(self, error: Error) -> None:
        if not self.future.done():
            self.future.set_exception(copy.copy(error))


class Pusher:
    def __init__(self, brokers: Brokers) -> None:
        self._brokers = brokers
        self._queued: deque[Item] = deque()
        self._lanes = 0
        self._repairs = asyncio.Semaphore(REPAIRS_MAX)
        self._tasks: set[asyncio.Task[None]] = set()
        self._warned_queues: set[str] = set()

    def push(self, queue: str, encoded: bytes) -> asyncio.Future[None]:
        item = Item(queue, encoded, asyncio.get_running_loop().create_future(), monotonic())
        self._queued.append(item)
        if self._lanes < LANES:
            self._lanes += 1
            self._start(self._run_lane())
        return item.future

    async def push_in_order(self, queue: str, encoded: list[bytes]) -> None:
        """Each batch is sent once the one before is stored."""
        left = deque(encoded)
        while left:
            batch: list[bytes] = []
            size = 0
            while left and len(batch) < BATCH_ITEMS_MAX and (not batch or size + len(left[0]) <= BATCH_BYTES_MAX):
                size += len(left[0])
                batch.append(left.popleft())
            for result in await self._send(batch, monotonic()):
                if error := self._error_of(queue, result):
                    raise error

    def warn(self, queue: str, result: Any) -> None:
        if "warning" in result and queue not in self._warned_queues:
            if len(self._warned_queues) >= WARNED_QUEUES_MAX:
                self._warned_queues.clear()
            self._warned_queues.add(queue)
            log.warning("a push to %r is stored, but %s", queue, result["warning"])

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run_lane(self) -> None:
        try:
            while batch := self._take_batch():
                if error := await self._try(batch, is_retried=False):
                    by_queue: dict[str, list[Item]] = {}
                    for item in batch:
                        by_queue.setdefault(item.queue, []).append(item)
                    for part in by_queue.values():
                        self._start(self._repair(part, error, is_own=len(by_queue) == 1))
                # Those that were waiting for this batch may push again.
                await asyncio.sleep(0)
        finally:
            self._lanes -= 1

    def _take_batch(self) -> list[Item]:
        batch: list[Item] = []
        size = 0
        while self._queued and len(batch) < BATCH_ITEMS_MAX:
            size += len(self._queued[0].encoded)
            if batch and size > BATCH_BYTES_MAX:
                break
            if not (item := self._queued.popleft()).future.done():
                batch.append(item)
        return batch

    async def _repair(self, items: list[Item], first: Error, is_own: bool) -> None:
        """Takes pushes to one queue whose batch has failed. `is_own` says that it had no others."""
        error = first if is_own and is_about_item(first) else None
        if not error:
            async with self._repairs:
                error = await self._try(items, doubt=first)
        if error and is_about_item(error) and (half := len(items) // 2):
            for part in items[:half], items[half:]:
                await self._repair(part, first, is_own=False)
        elif error:
            # In an outage, only the time of the oldest is over.
            last = items[0].began + self._brokers.timeout_s * SAME_AGE_SHARE if is_outage(error) else math.inf
            for item in items:
                if item.began <= last:
                    item.fail(error)
            if younger := [item for item in items if not item.future.done()]:
                await self._repair(younger, error, is_own=False)

    async def _try(self, items: list[Item], is_retried: bool = True, doubt: Error | None = None) -> Error | None:
        """Returns the error of the whole batch, or gives each item its result."""
        if not (items := [item for item in items if not item.future.done()]):
            return None
        try:
            results = await self._send([item.encoded for item in items], items[0].began, is_retried, doubt)
        except Error as error:
            return error
        for item, result in zip(items, results, strict=True):
            if refusal := self._error_of(item.queue, result):
                item.fail(refusal)
            elif not item.future.done():
                item.future.set_result(None)
        return None

    async def _send(self, items: list[bytes], began: float, is_retried: bool = True, doubt: Error | None = None) -> list[Any]:
        def read(body: bytes) -> list[Any]:
            results = decode(ANY, body)
            return [{"status": None} | results[at] for at in range(len(items))]

        body = b'{"items":[%b]}' % b",".join(items)
        return await self._brokers.request(
            b"push", body, read, is_repeatable=True, spent_s=monotonic() - began, is_movable=True, is_retried=is_retried, earlier=doubt
        )

    def _error_of(self, queue: str, result: Any) -> Error | None:
        if (status := result["status"]) not in ("queued", "duplicate", "buffered"):
            return Error(result.get("code", "bad_response"), f"the push has the status {status!r}")
        self.warn(queue, result)
        return None
