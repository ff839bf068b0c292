"""What `serve` and `work` share: how they stop, and which errors they outlive."""

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import ContextVar, copy_context
from typing import Any

from ._error import Error, is_outage, log

# A stop waits for the pop, because closing its connection could lose the messages that are on their way.
POP_WAIT_S = 1
PAUSE_S = 0.2

# Set in a worker, and so in its handlers.
OWNER: ContextVar[Workers | None] = ContextVar("queen_client.workers", default=None)


class Workers:
    """The running workers of a client."""

    def __init__(self, stop_timeout_s: float) -> None:
        self._stop_timeout_s = POP_WAIT_S + stop_timeout_s
        self._running: dict[asyncio.Task[None], asyncio.Event] = {}
        self._is_stopped = False

    async def run(self, worker: Callable[[asyncio.Event], Coroutine[Any, Any, None]]) -> None:
        """A first cancellation sets the worker's event and waits for it. A second one cancels it."""
        if self._is_stopped:
            return
        stop, context = asyncio.Event(), copy_context()
        context.run(OWNER.set, self)
        task = asyncio.create_task(worker(stop), context=context)
        self._running[task] = stop
        task.add_done_callback(self._running.pop)
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            stop.set()
            await self._wait_for(task)
            raise
        if not task.cancelled():
            task.result()

    def stop(self) -> None:
        self._is_stopped = True
        for stop in self._running.values():
            stop.set()

    async def wait(self) -> None:
        await asyncio.gather(*(self._wait_for(task) for task in self._running))

    async def _wait_for(self, task: asyncio.Task[None]) -> None:
        # `run` reports an error, unless it was cancelled.
        await asyncio.gather(asyncio.wait_for(task, self._stop_timeout_s), return_exceptions=True)


async def outlive(error: Error, queue: str, is_first: bool = False) -> None:
    """Pauses after a pop that may succeed later, and raises any other error. The first in a row may be its broker's end."""
    if not is_outage(error) and error.status not in (408, 429):
        raise error
    log.warning("cannot pop from %r, and keeps trying: %s", queue, error)
    if error.code != "timeout" and not (is_first and error.code == "connection_lost"):
        await asyncio.sleep(error.retry_after or PAUSE_S)
