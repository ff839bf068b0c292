"""The caller's side of request and reply: batches on the route `requests`.

A call is queued in a `Pool` until a `Channel` takes it, and is open there until its line arrives. One channel carries
all calls if pipelining reaches the broker. Behind an HTTP proxy, each open batch needs a channel of its own.
"""

import asyncio
import copy
import itertools
import math
from collections import Counter, OrderedDict
from functools import partial
from time import monotonic
from typing import Any

import msgspec

from ._brokers import PROBE_AGAIN_S, Brokers
from ._connection import Address, Connection
from ._error import Error, closed, is_about_body, is_about_owner, is_outage, is_unserved
from ._silence import CALLS_SILENCE_S
from ._wire import OUTCOME, decode_lines, encode

ROUTE = b"ephemeral/requests"
EMPTY_BATCH = b'{"requests":[],"pipelined":true}'
OPEN_CALLS_MAX = 10_000
CHANNELS_MAX = 256
# Beyond that, only calls to queues with few open batches get a channel. So a service that is down does not stop calls to the others.
SPARE_CHANNELS_MAX, BATCHES_OF_QUEUE_MAX = 768, 8
# A larger call has a channel to itself, because the broker closes the connection of a body above its limit.
BATCH_BYTES_MAX = 60_000
# The broker ends a call at its timeout. If it has not done so this much later, it counts as silent.
GRACE_S = 2
SWEEP_S = 0.1


class LargeCall(Exception):
    """The call belongs in the pool for large ones."""


class Request(msgspec.Struct, omit_defaults=True, rename="camel", gc=False):
    id: int
    queue: str
    payload: Any
    timeout: int
    partition: str | None = None
    # If it is set, it is sent with the same value as `timeout`, which is all that an older broker knows.
    deadline: int | None = None
    fail_fast: bool = False
    headers: dict[str, str] | None = None


class Call(msgspec.Struct):
    request: Request
    future: asyncio.Future[Any]
    deadline: float
    # Halved whenever its batch is refused, until the call that is to blame is alone.
    batch_max: int | None = None

    def fail(self, error: Error) -> None:
        if not self.future.done():
            # A shared exception would collect the tracebacks of all callers.
            self.future.set_exception(copy.copy(error))


class Channel:
    """A connection with its open calls."""

    def __init__(self, pool: Pool, connection: Connection, is_pipelined: bool) -> None:
        self.open: dict[int, Call] = {}
        self.connection = connection
        self._pool, self._is_pipelined = pool, is_pipelined
        # Then it takes no more calls, and closes after its last.
        self._is_draining = False
        self._cancelled: list[int] = []
        connection.on_lines, connection.on_change = self._on_lines, self._on_change
        connection.silence_max_s, connection.is_movable = CALLS_SILENCE_S, False

    def takes_calls(self, address: Address, now: float) -> bool:
        is_free = (self._is_pipelined or not self.open) and not self._is_draining
        return is_free and self.connection.address is address and self.connection.is_usable(now)

    def send(self, calls: dict[int, Call], items: list[bytes]) -> None:
        body = b'{"requests":[%b],"pipelined":true}' if self._is_pipelined else b'{"requests":[%b]}'
        self._post(body % b",".join(items), tuple(calls))
        self.open.update(calls)

    def cancel(self, number: int) -> None:
        if not self._cancelled:
            asyncio.get_running_loop().call_soon(self._send_cancelled)
        self._cancelled.append(number)

    def sweep(self, now: float) -> None:
        for number in [number for number, call in self.open.items() if call.deadline + GRACE_S < now]:
            self.open.pop(number).fail(Error("timeout", f"{self.connection.address.url} did not respond in time"))
            self._is_draining = True
            self._pool.brokers.fail_over(self.connection.address)
        self._close_if_abandoned()

    def _send_cancelled(self) -> None:
        numbers, self._cancelled = self._cancelled, []
        self._close_if_abandoned()
        if self._is_pipelined and not self.connection.error:
            body = encode({"requests": [], "cancel": numbers, "pipelined": True})
            self._post(body, ())

    def _close_if_abandoned(self) -> None:
        must_close = self._is_draining or (self.open and not self._is_pipelined)
        if must_close and all(call.future.done() for call in self.open.values()):
            self.connection.close()

    def _on_lines(self, text: bytes) -> None:
        replies = 0
        for line in decode_lines(OUTCOME, text):
            call = self.open.pop(line.id, None)
            if call is None or call.future.done():
                if line.stopping:
                    self._is_draining = True
                    self._pool.brokers.fail_over(self.connection.address)
                continue
            if line.status is None:
                call.future.set_result(line.reply)
                replies += 1
            else:
                self._on_refusal([call], line.as_error())
        self._pool.lines_arrived(replies)

    def _on_response(self, numbers: tuple[int, ...], token: bytes, response: bytes | Error) -> None:
        connection = self.connection
        if isinstance(response, Error):
            self._on_refusal([self.open.pop(number) for number in numbers if number in self.open], response)
        if self.open and not connection.awaited and not connection.error:
            if self._is_pipelined and isinstance(response, Error) and response.status == 401:
                self._resuming = asyncio.create_task(self._resume(token, response, is_first=bool(numbers)))
            elif numbers and self._is_pipelined:
                # The calls of earlier batches need a response to arrive in.
                self._post(EMPTY_BATCH, ())
            else:
                connection.close()

    async def _resume(self, refused: bytes, error: Error, is_first: bool) -> None:
        """Gives the open calls a response to arrive in, once there is a valid token."""
        failure = await self._pool.brokers.token.renew(refused, error, is_first=True)
        if failure and failure.status == 401:
            # These calls may have run, so they must not be sent again with another token.
            return self.connection.close(Error(failure.code, failure.message, failure.status))
        if failure or not is_first:
            await asyncio.sleep(SWEEP_S)
        if self.open and not self.connection.awaited and not self.connection.error:
            self._post(EMPTY_BATCH, ())

    def _post(self, body: bytes, numbers: tuple[int, ...]) -> None:
        self.connection.send(ROUTE, body, partial(self._on_response, numbers, self._pool.brokers.token.header))

    def _on_refusal(self, calls: list[Call], error: Error) -> None:
        # A call's own timeout is not the broker's fault, and neither is a close after a cancellation.
        is_fault = is_unserved(error) or (is_outage(error) and error.code != "no_reply")
        if is_fault and not is_about_owner(error) and not all(call.future.done() for call in calls):
            self._pool.brokers.fail_over(self.connection.address)
        for call in calls:
            if is_about_body(error) and len(calls) > 1:
                call.batch_max = len(calls) // 2
                self._pool.queued[call.request.id] = call
            else:
                call.fail(error)
        self._pool.flush_soon()

    def _on_change(self) -> None:
        if error := self.connection.error:
            while self.open:
                self.open.popitem()[1].fail(error)
            self._pool.channels = tuple(it for it in self._pool.channels if it is not self)
        self._pool.flush_soon()


class Pool:
    """Channels, and the calls that wait for one. They share one timer, and only connecting takes a task."""

    def __init__(self, brokers: Brokers, is_for_large: bool) -> None:
        self.brokers, self._is_for_large = brokers, is_for_large
        self.queued: OrderedDict[int, Call] = OrderedDict()
        self.channels: tuple[Channel, ...] = ()
        self._loop = asyncio.get_running_loop()
        self._connecting: asyncio.Task[None] | None = None
        self._proxied_until: dict[Address, float] = {}
        self._is_flush_due = self._is_sweep_due = False
        # Whether no other call is likely to follow the next one in the same turn of the loop.
        self._is_alone = True

    def start(self, request: Request, deadline: float) -> asyncio.Future[Any]:
        call = self.queued[request.id] = Call(request, self._loop.create_future(), deadline)
        if self._is_alone:
            self._is_alone = False
            self._flush()
        elif not self._is_flush_due:
            self.flush_soon()
        if not self._is_sweep_due:
            self._sweep_later()
        return call.future

    def cancel(self, request: Request) -> None:
        request.payload = None
        self.queued.pop(request.id, None)
        for channel in self.channels:
            if request.id in channel.open:
                channel.cancel(request.id)

    async def close(self) -> None:
        self._fail_queued(closed())
        if self._connecting:
            self._connecting.cancel()
            await asyncio.wait([self._connecting])

    def lines_arrived(self, replies: int) -> None:
        if replies:
            self._is_alone = replies == 1
        if self.queued:
            self.flush_soon()

    def flush_soon(self) -> None:
        if self.queued and not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Sends one batch, and leaves the next to the next turn of the loop."""
        self._is_flush_due = False
        now, room = monotonic(), OPEN_CALLS_MAX
        for channel in self.channels:
            room -= len(channel.open)
        if len(self.channels) >= CHANNELS_MAX and not (room := min(room, self._bring_forward())):
            return
        for channel in self.channels:
            if channel.takes_calls(self.brokers.current, now):
                if room and channel.connection.is_writable:
                    self._send_batch(channel, room, now)
                return
        if self.queued and not self._connecting:
            for channel in self.channels:
                # It leads to a broker that is no longer in use.
                if not channel.open:
                    channel.connection.close()
            if len(self.channels) < CHANNELS_MAX + SPARE_CHANNELS_MAX:
                self._connecting = self._loop.create_task(self._connect())

    def _bring_forward(self) -> int:
        """Moves the calls that may have a channel to the front of the queue, and returns their number."""
        busy = [{call.request.queue for call in channel.open.values()} for channel in self.channels if channel.open]
        if len(busy) < CHANNELS_MAX:
            return len(self.queued)
        batches = Counter(queue for queues in busy for queue in queues)
        numbers = [number for number, call in self.queued.items() if batches[call.request.queue] < BATCHES_OF_QUEUE_MAX]
        for number in reversed(numbers):
            self.queued.move_to_end(number, last=False)
        return len(numbers)

    def _send_batch(self, channel: Channel, room: int, now: float) -> None:
        """Payloads are encoded only here, so a queued call holds no copy of its own."""
        calls: dict[int, Call] = {}
        items: list[bytes] = []
        size = 0
        while self.queued and size <= BATCH_BYTES_MAX:
            number, call = self.queued.popitem(False)
            if call.future.done():
                continue
            call.request.timeout = math.ceil((call.deadline - now) * 1000) if call.deadline > now else 1
            if call.request.deadline:
                call.request.deadline = call.request.timeout
            try:
                item = encode(call.request)
            except Exception as error:  # noqa: BLE001 - its caller gets it
                call.future.set_exception(error)
                continue
            size += len(item)
            if call.batch_max:
                room = min(room, call.batch_max)
            if items and (size > BATCH_BYTES_MAX or len(items) >= room):
                self.queued[number] = call
                self.queued.move_to_end(number, last=False)
                break
            if size > BATCH_BYTES_MAX and not self._is_for_large:
                call.future.set_exception(LargeCall())
            else:
                calls[number] = call
                items.append(item)
        if calls:
            channel.send(calls, items)
        if self.queued:
            self.flush_soon()

    async def _connect(self) -> None:
        address = self.brokers.current
        try:
            connection = await self.brokers.connect(address)
            if self._is_for_large or monotonic() < self._proxied_until.get(address, 0):
                self.channels += (Channel(self, connection, is_pipelined=False),)
            elif await self.brokers.probe(connection, ROUTE, EMPTY_BATCH):
                self.channels += (Channel(self, connection, is_pipelined=True),)
            else:
                self._proxied_until[address] = monotonic() + PROBE_AGAIN_S
        except Error as error:
            if error.status != 401 and not is_about_owner(error):
                self.brokers.fail_over(address)
            # No call was sent, so no outcome is in doubt.
            is_doubt = is_outage(error) and not is_unserved(error)
            self._fail_queued(Error("unreachable", error.message) if is_doubt else error)
        finally:
            self._connecting = None
        self.flush_soon()

    def _fail_queued(self, error: Error) -> None:
        while self.queued:
            self.queued.popitem(last=False)[1].fail(error)

    def _sweep_later(self) -> None:
        self._is_sweep_due = True
        self.brokers.watch()
        self._loop.call_later(SWEEP_S, self._sweep)

    def _sweep(self) -> None:
        now, self._is_sweep_due = monotonic(), False
        for call in [call for call in self.queued.values() if call.deadline < now]:
            del self.queued[call.request.id]
            call.fail(Error("unreachable", "no connection took the call before its timeout"))
        for channel in self.channels:
            channel.sweep(now)
        if self.queued or any(channel.open for channel in self.channels):
            self.flush_soon()
            self._sweep_later()


class Caller:
    """All calls of a client, and their retries. Large ones have a pool of their own, so they hold up no small one."""

    def __init__(self, brokers: Brokers) -> None:
        self._brokers = brokers
        self._numbers = itertools.count()
        self._small, self._large = Pool(brokers, is_for_large=False), Pool(brokers, is_for_large=True)

    async def call(self, request: Request, timeout_s: float) -> Any:
        request.id = next(self._numbers)
        pool, deadline, failures = self._small, monotonic() + timeout_s, 0
        token, has_renewed = self._brokers.token, False
        while not self._brokers.is_closed:
            header = token.header
            try:
                return await pool.start(request, deadline)
            except asyncio.CancelledError:
                pool.cancel(request)
                raise
            except LargeCall:
                pool = self._large
            except Error as failure:
                error: Error | None = failure
                if failure.status == 401 and failure._is_response:
                    # Without a header, the first token was fetched after this attempt began. It is not known to be refused.
                    error, has_renewed = await token.renew(header, failure, not has_renewed), bool(header)
                if error:
                    failures += 1
                    pause_s = self._brokers.backoff_s(failures, error)
                    if not is_unserved(error) or monotonic() + pause_s >= deadline:
                        raise error from None
                    await asyncio.sleep(pause_s)
        raise closed()

    async def close(self) -> None:
        await self._small.close()
        await self._large.close()
