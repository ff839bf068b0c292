"""A client's brokers: which one is in use, the idle connections to it, and requests with retries."""

import asyncio
import math
import random
from collections.abc import Callable
from time import monotonic
from typing import TypeVar

from ._connection import Address, Connection
from ._error import Error, closed, is_outage, is_unserved

T = TypeVar("T")

IDLE_CONNECTIONS_MAX = 64
CONNECT_MAX_S = 3
# A silent broker takes this part of an operation's time, which leaves the rest for the others.
ATTEMPT_SHARE = 1 / 3
BACKOFF_FIRST_S, BACKOFF_MAX_S = 0.05, 1


class Brokers:
    def __init__(self, addresses: list[Address], timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.connect_s = min(CONNECT_MAX_S, timeout_s * ATTEMPT_SHARE)
        self.current = addresses[0]
        self.is_closed = False
        self._addresses = addresses
        # One for the client, so that calls which have failed together share their next attempt.
        self._jitter = random.uniform(0.5, 1)
        self._connections: set[Connection] = set()
        self._idle: list[Connection] = []

    async def connect(self, address: Address, within_s: float = math.inf) -> Connection:
        if not self.is_closed:
            connection = Connection(address, self._connections)
            await connection.open(min(self.connect_s, within_s))
            if not self.is_closed:
                return connection
            connection.close()
        raise closed()

    def fail_over(self, failed: Address) -> None:
        if failed is self.current:
            self.current = self._addresses[(self._addresses.index(failed) + 1) % len(self._addresses)]

    def backoff_s(self, failures: int, error: Error) -> float:
        """The pause before the next attempt: none until each broker had its turn, and infinite if time will not help."""
        rounds, turn = divmod(failures, len(self._addresses))
        if turn:
            return 0
        if not is_outage(error):
            return math.inf
        return error.retry_after or min(BACKOFF_MAX_S, BACKOFF_FIRST_S * rounds * rounds) * self._jitter

    async def request(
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
    ) -> T:
        """Sends a request that the broker may hold for `wait_s`. It is retried until its timeout, or until `stop`."""
        now, timeout_s = monotonic(), timeout_s or self.timeout_s
        wait_end, deadline = now + wait_s, now + wait_s + timeout_s - spent_s
        failures, doubt = 0, None
        while True:
            address, connection = self.current, self._take_idle(now)
            try:
                if not connection:
                    connection = await self.connect(address, deadline - now)
                    now = monotonic()
                query = b""
                # A GET is a pop, whose attempts share one wait.
                if body is None and (wait_s := max(0, wait_end - now)):
                    query = b"&wait=true&timeout=%d" % max(1, round(wait_s * 1000))
                silent_at = now + wait_s + min(timeout_s * ATTEMPT_SHARE, deadline - now)
                return await connection.ask(target + query, body, read, silent_at)
            except Error as error:
                if not is_unserved(error):
                    if not is_outage(error):
                        raise
                    doubt = error
                self.fail_over(address)
                failures += 1
                pause_s = self.backoff_s(failures, error)
                is_late = monotonic() + pause_s >= deadline or (pause_s and stop and stop.is_set())
                if is_late or (doubt and not is_repeatable):
                    # After an attempt with an unknown outcome, the error must not say that nothing was sent.
                    raise doubt or error
            finally:
                if connection:
                    self._release(connection)
            await asyncio.sleep(pause_s)
            now = monotonic()

    def close(self) -> None:
        self.is_closed = True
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
