"""A worker's connection to the route `serve`, and the credit that stands on it. `Server` decides what it sends.

It handles no trouble. It takes no more requests then, and closes after its last response, so no delivery is lost.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from time import monotonic

from ._brokers import ATTEMPT_SHARE, Brokers
from ._connection import Connection
from ._error import Error, is_outage, is_unserved
from ._silence import POPS_SILENCE_S
from ._wire import EXCHANGED, Exchanged, decode_lines
from ._workers import POP_WAIT_S

ROUTE = b"ephemeral/serve"


class Feed:
    """`on_end` is called at the end of each response, with the replies that have to be sent again."""

    def __init__(
        self, brokers: Brokers, connection: Connection, on_line: Callable[[Exchanged], None], on_end: Callable[[list[bytes]], None]
    ) -> None:
        # At most this many calls may still arrive.
        self.credit = 0
        self.is_ending = False
        self.closed = asyncio.Event()
        # Set if requests have ended with an unknown outcome.
        self.error: Error | None = None
        self._brokers, self._connection, self._on_line, self._on_end = brokers, connection, on_line, on_end
        self._silent_s = POP_WAIT_S + brokers.timeout_s * ATTEMPT_SHARE
        # The replies and the batch of each request whose response has not ended, and the sum of these batches.
        self._sent: deque[tuple[list[bytes], int]] = deque()
        self._granted = 0
        # The credit that the current response passes on.
        self._open = 0
        self._is_stopping = False
        connection.on_lines, connection.on_change = self._on_lines, self._on_change
        connection.silence_max_s, connection.is_movable = POPS_SILENCE_S, True

    def takes_requests(self) -> bool:
        """If not, it closes as soon as no response is open."""
        connection = self._connection
        if self.is_ending or connection.address is not self._brokers.current or not connection.is_usable(monotonic()):
            self.is_ending = True
            if not self._sent:
                connection.close()
        return not self.is_ending

    def send(self, body: bytes, replies: list[bytes], batch: int) -> None:
        self._sent.append((replies, batch))
        self._granted += batch
        self.credit += batch
        self._connection.send(ROUTE, body, self._on_response)
        self._connection.expire_at(monotonic() + self._silent_s)
        self._brokers.watch()

    def _on_lines(self, text: bytes) -> None:
        # The request has been served.
        self._sent[0][0].clear()
        for line in decode_lines(EXCHANGED, text):
            if line.open is not None:
                self._open = line.open
            elif line.stopping:
                self.is_ending = self._is_stopping = True
                self._brokers.fail_over(self._connection.address)
            elif line.pop_error:
                self.is_ending = True
            else:
                self.credit -= len(line.messages)
                self._on_line(line)

    def _on_response(self, response: bytes | Error) -> None:
        replies, batch = self._sent.popleft()
        self._granted -= batch
        self.credit, self._open = self._open + self._granted, 0
        if not self._sent:
            self._connection.expire_at(math.inf)
        if isinstance(response, Error):
            self.is_ending = True
            if response.status or self._is_stopping or is_unserved(response):
                return self._on_end(replies)
            self.error = response
            if is_outage(response):
                self._brokers.fail_over(self._connection.address)
        self._on_end([])

    def _on_change(self) -> None:
        if self._connection.error:
            self.closed.set()
