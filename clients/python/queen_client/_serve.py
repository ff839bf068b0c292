"""The worker's side of request and reply.

Replies and credit for further calls go out on one connection, a `Feed`. Without one, each `exchange` sends the replies
that are ready and pops the next requests, and replies that become ready while it waits go out on another connection.
That also deals with all errors. Each request has its own task and context.
"""

import asyncio
import inspect
from collections.abc import Callable
from contextvars import copy_context
from time import monotonic
from typing import Any

from ._brokers import PROBE_AGAIN_S, Brokers
from ._calls import BATCH_BYTES_MAX
from ._context import RUNNING
from ._error import Error, WorkerError, is_about_body, is_about_owner, is_outage, log
from ._feed import ROUTE as FEED_ROUTE
from ._feed import Feed
from ._wire import ANY, EXCHANGED, Exchanged, Job, decode, encode
from ._workers import POP_WAIT_S, outlive

ROUTE = b"ephemeral/exchange"
REPLIES_BYTES_MAX = 1 << 20
# Once the handlers of a batch have kept the loop busy for this long, their replies go before the next handler.
HOLD_MAX_S = 0.005
# A pop takes only as many calls as can start within this time, judged by the last batch. The first takes one.
START_MAX_S = 0.02
# After a feed has ended, exchanges take over for this long.
FEED_AGAIN_S = 1
HANDLER_FAILED, REPLY_REFUSED = {"error": {"code": "handler_failed"}}, {"error": {"code": "reply_refused"}}


class Server:
    def __init__(
        self, brokers: Brokers, queue: str, partition: str | None, handler: Callable[[Any], Any], concurrency: int
    ) -> None:
        self._brokers, self._queue, self._handler, self._concurrency = brokers, queue, handler, concurrency
        self._loop = asyncio.get_running_loop()
        pop = {"queue": queue, "wait": True, "timeout": POP_WAIT_S * 1000, "autoAck": True}
        self._pop_members = encode(pop if partition is None else {**pop, "partition": partition})[1:-1]
        # By the id of their job.
        self._handlers: dict[int, asyncio.Task[None]] = {}
        # Requests wait better in their queue, where other workers can take them and the broker sees an overload.
        self._unstarted = 0
        self._last_batch, self._batch_max = 0, 1
        self._replies: list[bytes] = []
        self._sender: asyncio.Task[None] | None = None
        self._hold_until = 0.0
        # Handlers wait here while overdue replies are sent.
        self._gate = asyncio.Lock()
        self._progress = asyncio.Event()
        self._is_popping = False
        self._feed: Feed | None = None
        self._feed_at = 0.0
        self._is_flush_due = False
        # Set after handlers have kept the loop busy. What is read next may have arrived that early.
        self._unread_since = 0.0

    async def run(self, stop: asyncio.Event) -> None:
        self._context, self._stop = copy_context(), stop
        try:
            try:
                await self._pop_until(stop)
            except Error:
                await self._finish()
                raise
            await self._finish()
        finally:
            self._is_popping = False
            tasks = [task for task in (*self._handlers.values(), self._sender) if task]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _pop_until(self, stop: asyncio.Event) -> None:
        has_failed = False
        while not stop.is_set():
            if not has_failed and monotonic() >= self._feed_at:
                pause_s = await self._use_feed()
                self._feed_at = monotonic() + pause_s
                continue
            replies = [] if self._unstarted else self._take_replies()
            room = self._concurrency - len(self._handlers) - len(self._replies)
            if self._unstarted or not room:
                await self._next_progress()
                continue
            self._is_popping = True
            if self._replies:
                self._send_soon()
            body = self._body(replies, min(room, self._batch_max))
            try:
                refusal = await self._brokers.request(
                    ROUTE, body, self._on_response, is_repeatable=False, wait_s=POP_WAIT_S, stop=stop, is_movable=True
                )
            except Error as error:
                if replies and is_about_body(error):
                    await self._on_refusal(replies, error)
                else:
                    await outlive(error, self._queue, is_first=not has_failed)
                has_failed = True
            else:
                has_failed = False
                if refusal:
                    if refusal.status == 503 and not is_about_owner(refusal):
                        self._brokers.fail_over(self._brokers.current)
                    await outlive(refusal, self._queue)

    async def _use_feed(self) -> float:
        """Serves on a feed until that ends. Returns the time until the next is worth a try."""
        brokers, address = self._brokers, self._brokers.current
        self._is_popping = True
        self._send_soon()
        try:
            connection = await brokers.take()
            if not await brokers.probe(connection, FEED_ROUTE, b"{}"):
                return PROBE_AGAIN_S
        except Error as error:
            if error.code == "unreachable":
                brokers.fail_over(address)
            return FEED_AGAIN_S if is_outage(error) or error.status == 401 else PROBE_AGAIN_S
        feed = self._feed = Feed(brokers, connection, self._on_line, self._on_feed_response)
        try:
            self._flush()
            await feed.closed.wait()
        finally:
            self._feed = None
            connection.close()
        if feed.error:
            self._send_soon()
            await outlive(feed.error, self._queue, is_first=True)
        return FEED_AGAIN_S

    def _body(self, replies: list[bytes], batch: int) -> bytes:
        if batch > 0:
            return b'{"pushes":[%b],"pop":{%b,"batch":%d}}' % (b",".join(replies), self._pop_members, batch)
        return b'{"pushes":[%b]}' % b",".join(replies)

    def _send_on_feed(self, may_pop: bool) -> bool:
        """Sends the replies with new credit, or credit alone once none is left. Returns false if no feed takes them."""
        feed, replies = self._feed, self._replies
        if not feed:
            return False
        if self._stop.is_set() or sum(map(len, replies)) > BATCH_BYTES_MAX:
            feed.is_ending = True
        if not feed.takes_requests():
            return False
        wanted = min(self._concurrency - len(self._handlers), self._batch_max - self._unstarted) if may_pop else 0
        batch = max(0, wanted - feed.credit)
        if replies or (batch and not feed.credit):
            self._replies = []
            feed.send(self._body(replies, batch), replies, batch)
        return True

    def _flush(self) -> None:
        self._is_flush_due = False
        if not self._send_on_feed(may_pop=True) and self._is_popping:
            self._start_sender()

    def _on_feed_response(self, unserved: list[bytes]) -> None:
        self._replies += unserved
        if self._feed and (unserved or not self._feed.credit):
            self._send_soon()

    def _on_line(self, line: Exchanged) -> None:
        now = monotonic()
        self._start(line, self._unread_since or now)
        if line.messages:
            # It runs right after the handlers have started, so quick replies share its request.
            self._is_flush_due = True
            self._loop.call_soon(self._on_started, now)

    def _on_started(self, read_at: float) -> None:
        if self._unstarted:
            self._is_flush_due = False
        elif (busy_s := monotonic() - read_at) > START_MAX_S:
            # Credit that stands while a handler blocks takes calls which cannot start.
            self._fit_batch(busy_s)
            self._unread_since = read_at
            # Timers run after the loop has read its sockets. It takes a second read to find a close behind the last bytes.
            self._loop.call_later(0, self._loop.call_later, 0, self._on_polled, read_at)
        else:
            self._flush()

    def _on_polled(self, read_at: float) -> None:
        if self._unread_since == read_at:
            self._unread_since = 0
        self._flush()

    async def _finish(self) -> None:
        while self._handlers or self._replies or self._sender:
            self._send_soon()
            await self._next_progress()

    async def _next_progress(self) -> None:
        self._progress.clear()
        await self._progress.wait()

    def _on_response(self, body: bytes) -> Error | None:
        """Returns the pop's error. Handlers start before `_pop_until` wakes, so quick replies catch its exchange."""
        exchanged = decode(EXCHANGED, body)
        if exchanged.messages:
            self._is_popping = False
        self._start(exchanged, monotonic())
        return exchanged.pop_error.as_error() if exchanged.pop_error else None

    def _start(self, exchanged: Exchanged, arrived: float) -> None:
        for push in exchanged.pushes:
            if push.code:
                log.warning("a reply of %r has failed: %s", self._queue, push.as_error())
        if exchanged.messages:
            self._hold_until = arrived + HOLD_MAX_S
            self._unstarted = self._last_batch = self._unstarted + len(exchanged.messages)
            for job in exchanged.messages:
                # `create_task` and a generated name cost a lone call several percent.
                task = asyncio.Task(self._handle(job, arrived), loop=self._loop, name="handler", context=self._context.copy())
                self._handlers[id(job)] = task

    async def _handle(self, job: Job, arrived: float) -> None:
        try:
            if self._gate.locked() or (self._replies and monotonic() > self._hold_until):
                await self._send_overdue()
            self._unstarted -= 1
            if not self._unstarted:
                self._fit_batch(monotonic() - arrived)
                if self._feed:
                    self._send_soon()
            self._progress.set()
            if job.deadline_ms is None or monotonic() < arrived + job.deadline_ms / 1000:
                RUNNING.set((job, arrived))
                reply = self._handler(job.payload)
                if inspect.isawaitable(reply):
                    reply = await reply
                if isinstance(reply, WorkerError):
                    raise reply
                self._reply(job.reply_to, {"payload": reply})
        except WorkerError as error:
            self._reply(job.reply_to, {"error": {"code": error.worker_code, "message": error.message}})
        except (Exception, asyncio.CancelledError):  # noqa: BLE001 - a handler may raise anything
            log.exception("the handler of %r has failed", self._queue)
            self._reply(job.reply_to, HANDLER_FAILED)
        finally:
            del self._handlers[id(job)]
            self._progress.set()
        if self._is_popping:
            self._send_soon()

    def _fit_batch(self, start_s: float) -> None:
        """Takes the time until the last handler of a batch has started."""
        if start_s > START_MAX_S:
            self._batch_max = max(1, int(self._last_batch * START_MAX_S / start_s))
        else:
            self._batch_max = min(max(self._batch_max, 2 * self._last_batch), self._concurrency)

    def _reply(self, inbox: str | None, message: object) -> None:
        if inbox is None:
            return
        try:
            self._replies.append(encode({"queue": inbox, "messages": (message,)}))
        except Exception:  # noqa: BLE001 - the encoder runs the payload's own code
            log.exception("a reply of %r cannot be encoded", self._queue)
            self._reply(inbox, REPLY_REFUSED)

    async def _send_overdue(self) -> None:
        async with self._gate:
            if self._replies and monotonic() > self._hold_until:
                if not self._send_on_feed(may_pop=False):
                    await self._send(self._take_replies())
                self._hold_until = monotonic() + HOLD_MAX_S

    def _take_replies(self) -> list[bytes]:
        taken, self._replies = self._replies, []
        while (half := len(taken) // 2) and sum(map(len, taken)) > REPLIES_BYTES_MAX:
            taken, self._replies = taken[:half], taken[half:] + self._replies
        return taken

    def _send_soon(self) -> None:
        if not self._feed:
            self._start_sender()
        elif not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _start_sender(self) -> None:
        if self._replies and not self._sender:
            self._sender = self._loop.create_task(self._send_all())

    async def _send_all(self) -> None:
        while self._replies:
            await self._send(self._take_replies())
        self._sender = None
        self._progress.set()

    async def _send(self, replies: list[bytes]) -> None:
        body = self._body(replies, 0)
        try:
            await self._brokers.request(ROUTE, body, self._on_response, is_repeatable=False, is_movable=True)
        except Error as error:
            await self._on_refusal(replies, error)

    async def _on_refusal(self, replies: list[bytes], error: Error) -> None:
        if is_about_body(error) and (half := len(replies) // 2):
            await self._send(replies[:half])
            await self._send(replies[half:])
            return
        log.warning("%d replies of %r have failed: %s", len(replies), self._queue, error)
        # An older broker refuses every error.
        if error.status in (400, 413) and not replies[0].endswith(encode([REPLY_REFUSED]) + b"}"):
            inbox = decode(ANY, replies[0][: replies[0].index(b',"messages":[')] + b"}")["queue"]
            await self._send([encode({"queue": inbox, "messages": (REPLY_REFUSED,)})])
