"""A client's brokers: which one is in use, the idle connections to it, and requests with retries."""

import asyncio
import contextlib
import math
import random
from collections.abc import Callable
from time import monotonic

from ._connection import Address, Connection
from ._error import Error, closed, is_about_owner, is_outage, is_unserved
from ._silence import CALLS_SILENCE_S, POPS_SILENCE_S, until_silent
from ._wire import OUTCOME, decode_lines

IDLE_CONNECTIONS_MAX = 64
CONNECT_MAX_S = 3
# A silent broker takes this part of an operation's time, which leaves the rest for the others.
ATTEMPT_SHARE = 1 / 3
BACKOFF_FIRST_S, BACKOFF_MAX_S = 0.05, 1
PROBE_AGAIN_S = 60


class Brokers:
    def __init__(self, addresses: list[Address], timeout_s: float, on_change: Callable[[str, str], object] | None) -> None:
        self.timeout_s, self.token, self._on_change = timeout_s, addresses[0].token, on_change
        self.connect_s = min(CONNECT_MAX_S, timeout_s * ATTEMPT_SHARE)
        self.current = addresses[0]
        self.is_closed = False
        self._addresses = addresses
        # One for the client, so that calls which have failed together share their next attempt.
        self._jitter = random.uniform(0.5, 1)
        self.reset()

    def reset(self) -> None:
        """Forgets what belongs to an event loop, without touching it: after a fork, the parent still uses its connections."""
        self._connections: set[Connection] = set()
        self._idle: list[Connection] = []
        self._watching: asyncio.Task[None] | None = None
        self.token.reset()

    async def connect(self, address: Address, within_s: float = math.inf) -> Connection:
        if not self.is_closed:
            await self.token.fetch()
            connection = Connection(address, self._connections)
            await connection.open(min(self.connect_s, within_s))
            if not self.is_closed:
                return connection
            connection.close()
        raise closed()

    async def take(self) -> Connection:
        """An idle connection to the current broker, or else a new one."""
        return self._take_idle(monotonic()) or await self.connect(self.current)

    async def probe(self, connection: Connection, route: bytes, empty: bytes) -> bool:
        """Whether the broker sees a request that is pipelined behind another. If not, the connection is closed."""
        can_pipeline = False
        connection.silence_max_s, connection.is_movable = CALLS_SILENCE_S, True
        self.watch()
        try:
            body = await connection.ask(route, empty, bytes, monotonic() + self.connect_s, copies=2)
            can_pipeline = any(line.open == 0 for line in decode_lines(OUTCOME, body))
            if can_pipeline and connection.error:
                raise connection.error
            return can_pipeline
        finally:
            if not can_pipeline:
                connection.close()

    def fail_over(self, failed: Address) -> None:
        if failed is self.current:
            self.current = self._addresses[(self._addresses.index(failed) + 1) % len(self._addresses)]
            if self._on_change and self.current is not failed:
                # The loop logs what it raises.
                asyncio.get_running_loop().call_soon(self._on_change, failed.url, self.current.url)

    def watch(self) -> None:
        """Looks out for silence while requests wait. Behind a single URL, there is nowhere else to go."""
        if len(self._addresses) > 1 and not self.is_closed and (not self._watching or self._watching.done()):
            self._watching = asyncio.create_task(self._leave_if_silent())

    async def _leave_if_silent(self) -> None:
        address = None
        while address is not self.current:
            address = self.current
            if await until_silent(address, self._connections, self._ping):
                self.fail_over(address)
                for connection in [it for it in self._connections if it.address is address]:
                    if connection.is_movable:
                        connection.close(Error("timeout", f"{address.url} has not answered a ping"))
                    else:
                        connection.on_change()

    async def _ping(self, address: Address) -> None:
        with contextlib.suppress(Error):
            connection = self._take_idle(monotonic()) or await self.connect(address)
            try:
                connection.silence_max_s, connection.is_movable = math.inf, False
                await connection.ask(b"ephemeral/requests", b'{"requests":[]}', bytes, math.inf)
            finally:
                self._release(connection)

    def backoff_s(self, failures: int, error: Error) -> float:
        """The pause before the next attempt: none until each broker had its turn, and infinite if time will not help."""
        rounds, turn = divmod(failures, len(self._addresses))
        if turn:
            return 0
        if not is_outage(error):
            return math.inf
        return error.retry_after or min(BACKOFF_MAX_S, BACKOFF_FIRST_S * rounds * rounds) * self._jitter

    async def request[T](
        self,
        target: bytes,
        body: bytes | None,
        read: Callable[[bytes], T],
        *,
        is_repeatable: bool,
        wait_s: float = 0,
        timeout_s: float | None = None,
        spent_s: float = 0,
        stop: asyncio.Event | None = None,
        is_movable: bool = False,
        is_retried: bool = True,
        earlier: Error | None = None,
        method: bytes = b"",
    ) -> T:
        """Sends a request that the broker may hold for `wait_s`. It is retried until its timeout, or until `stop`.

        One that is movable does not wait for a silent broker. That also goes for a pop that waits and can be repeated.
        `earlier` is the error of an attempt that the caller has made.
        """
        is_pop = body is None and not method
        is_movable = is_movable or (is_repeatable and is_pop and wait_s > 0)
        now, timeout_s = monotonic(), timeout_s or self.timeout_s
        wait_end, deadline = now + wait_s, now + wait_s + timeout_s - spent_s
        failures, has_renewed, token = 0, False, b""
        doubt = earlier if earlier and is_outage(earlier) and not is_unserved(earlier) else None
        while True:
            if now >= deadline:
                raise doubt or earlier or Error("unreachable", "no connection took the request before its timeout")
            address, connection = self.current, self._take_idle(now)
            try:
                if not connection:
                    connection = await self.connect(address, deadline - now)
                    now = monotonic()
                connection.silence_max_s, connection.is_movable = POPS_SILENCE_S if is_movable else math.inf, is_movable
                if is_movable:
                    self.watch()
                query = b""
                # The attempts of a pop share one wait.
                if is_pop and (wait_s := max(0, wait_end - now)):
                    query = b"&wait=true&timeout=%d" % max(1, round(wait_s * 1000))
                silent_at = now + wait_s + min(timeout_s * ATTEMPT_SHARE, deadline - now)
                token = self.token.header
                return await connection.ask(target + query, body, read, silent_at, method=method)
            except Error as failure:
                error: Error | None = failure
            finally:
                if connection:
                    self._release(connection)
            if error and error.status == 401:
                error, has_renewed = await self.token.renew(token, error, not has_renewed), True
            if error:
                if not is_unserved(error):
                    if not is_outage(error):
                        raise error
                    doubt = error
                if not is_about_owner(error):
                    self.fail_over(address)
                failures += 1
                pause_s = self.backoff_s(failures, error)
                is_late = monotonic() + pause_s >= deadline or (pause_s and stop and stop.is_set())
                if is_late or not is_retried or (doubt and not is_repeatable):
                    # After an attempt with an unknown outcome, the error must not say that nothing was sent.
                    raise doubt or error
                await asyncio.sleep(pause_s)
            now = monotonic()

    def close(self) -> None:
        self.is_closed = True
        if self._watching:
            self._watching.cancel()
        for connection in list(self._connections):
            connection.close(closed())

    def _take_idle(self, now: float) -> Connection | None:
        while self._idle:
            connection = self._idle.pop()
            if connection.address is self.current and connection.is_usable(now):
                return connection
            connection.close()
        return None

    def _release(self, connection: Connection) -> None:
        if connection.error or connection.awaited or len(self._idle) >= IDLE_CONNECTIONS_MAX:
            connection.close()
        else:
            self._idle.append(connection)
