"""A worker on a durable queue. It pops single messages, because an ack may complete earlier ones of its partition."""

import asyncio
import inspect
from collections.abc import Callable
from dataclasses import dataclass
from time import monotonic

from ._brokers import Brokers
from ._error import Error, log
from ._message import Message
from ._queues import Queues, pop_durable, renew
from ._workers import POP_WAIT_S, outlive

RENEWALS_PER_LEASE = 3


@dataclass
class Consumer:
    brokers: Brokers
    queues: Queues
    queue: str
    group: str | None
    handler: Callable[[Message], object]
    concurrency: int
    lease_s: int
    time_limit_s: float | None

    async def run(self, stop: asyncio.Event) -> None:
        loops = (self._pop_until(stop) for _ in range(self.concurrency))
        for error in await asyncio.gather(*loops, return_exceptions=True):
            if error:
                raise error

    async def _pop_until(self, stop: asyncio.Event) -> None:
        try:
            while not stop.is_set():
                try:
                    for message in await pop_durable(
                        self.brokers, self.queue, self.group, None, 1, POP_WAIT_S, self.lease_s, stop
                    ):
                        await self._handle(message)
                except Error as error:
                    await outlive(error, self.queue)
        finally:
            stop.set()

    async def _handle(self, message: Message) -> None:
        renewing = asyncio.create_task(self._renew(message))
        try:
            # A task of its own keeps the handler's context variables and cancellation from the next message.
            error = await self._outcome(asyncio.create_task(self._call_handler(message)))
            message._state.is_handled = True
            if message._state.is_settled:
                if error:
                    log.error("the handler of %r has failed after its ack", self.queue, exc_info=error)
            elif message.lease_lost.is_set():
                # The handler may have stopped for that reason, so its message has neither succeeded nor failed.
                pass
            elif error is None:
                await self.queues.ack(message)
            else:
                log.error("the handler of %r has failed", self.queue, exc_info=error)
                retry_after = error.retry_after if isinstance(error, Error) else None
                await self.queues.nack(message, error=f"{type(error).__name__}: {error}", retry_after=retry_after)
        except (Error, ValueError) as cause:
            log.warning("an ack of %r has failed: %s", self.queue, cause)
        finally:
            renewing.cancel()

    async def _outcome(self, handling: asyncio.Task[None]) -> BaseException | None:
        try:
            await asyncio.wait([handling], timeout=self.time_limit_s)
        except asyncio.CancelledError:
            handling.cancel()
            await asyncio.gather(handling, return_exceptions=True)
            raise
        if handling.cancel():
            # It may not heed that, so nobody waits for it.
            handling.add_done_callback(lambda task: task.cancelled() or task.exception())
            return TimeoutError(f"the handler has exceeded its time limit of {self.time_limit_s} s")
        return asyncio.CancelledError() if handling.cancelled() else handling.exception()

    async def _call_handler(self, message: Message) -> None:
        try:
            if inspect.isawaitable(result := self.handler(message)):
                await result
            elif inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise TypeError("the handler has a `yield`, so it has not run")
        finally:
            # One that has blocked the loop beyond its lease has finished all the same.
            message._state.is_handled = True

    async def _renew(self, message: Message) -> None:
        ends = monotonic() + self.lease_s
        while monotonic() < ends:
            await asyncio.sleep(self.lease_s / RENEWALS_PER_LEASE)
            try:
                sent = monotonic()
                if message._state.is_settled or not await renew(self.brokers, message, self.lease_s, ends - sent):
                    break
                ends = sent + self.lease_s
            except Error as error:
                log.warning("a renewal of %r has failed: %s", self.queue, error)
        if not (message._state.is_settled or message._state.is_handled):
            log.warning("the lease on message %s of %r is lost, and its handler still runs", message.id, self.queue)
            message.lease_lost.set()
