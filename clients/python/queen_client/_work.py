"""A worker on a durable queue. It pops single messages, because an ack may complete earlier ones of its partition."""

import asyncio
import inspect
from collections.abc import Callable
from dataclasses import dataclass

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
            [error] = await asyncio.gather(self._call_handler(message), return_exceptions=True)
            if error is None:
                await self.queues.ack(message)
            else:
                log.error("the handler of %r has failed", self.queue, exc_info=error)
                retry_after = error.retry_after if isinstance(error, Error) else None
                await self.queues.nack(message, error=f"{type(error).__name__}: {error}", retry_after=retry_after)
        except (Error, ValueError) as cause:
            log.warning("an ack of %r has failed: %s", self.queue, cause)
        finally:
            renewing.cancel()

    async def _call_handler(self, message: Message) -> None:
        if inspect.isawaitable(result := self.handler(message)):
            await result

    async def _renew(self, message: Message) -> None:
        while True:
            await asyncio.sleep(self.lease_s / RENEWALS_PER_LEASE)
            try:
                # The ack reports a lease that has ended.
                if not await renew(self.brokers, message, self.lease_s):
                    return
            except Error as error:
                log.warning("a renewal of %r has failed: %s", self.queue, error)
