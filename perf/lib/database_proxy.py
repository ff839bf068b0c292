"""A proxy in front of PostgreSQL that delays its responses, and counts the round trips that a client waits for."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
import urllib.parse
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait

# How long a round lasts in each attempt of `fewest_round_trips`.
ROUNDS_S = (0.03, 0.03, 0.05, 0.05, 0.1, 0.1, 0.2, 0.4, 0.8)


class DatabaseProxy:
    """Brokers connect to `url`. Every response is late by `delay_s`, which may be changed at any time."""

    def __init__(self, url: str, delay_s: float = 0) -> None:
        self.delay_s = delay_s
        self._server = urllib.parse.urlsplit(url)
        # The responses that wait for the end of the round, while round trips are counted.
        self._held: list[Callable[[], None]] | None = None
        listener = socket.create_server(("127.0.0.1", 0), backlog=128)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.url = url.replace(f":{self._server.port}/", f":{listener.getsockname()[1]}/")
        self._loop, self._closed = asyncio.new_event_loop(), asyncio.Event()
        self._thread = threading.Thread(target=self._run, args=[listener], daemon=True)
        self._thread.start()

    def __enter__(self) -> DatabaseProxy:  # noqa: PYI034 - Scripts import this on Python 3.9, which has no Self.
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._closed.set)
        self._thread.join()

    def round_trips(self, action: Callable[[], object], round_s: float = 0.05) -> int:
        """Runs `action`, and passes responses on only at the end of each round. Returns the rounds that it took.

        That is its number of serial round trips, or more if a step between two of them has outlasted a round.
        """
        rounds = 0
        self._release(holds_next=True)
        with ThreadPoolExecutor(1) as pool:
            done = pool.submit(action)
            while wait([done], round_s).not_done:
                rounds += self._release(holds_next=True)
        self._release(holds_next=False)
        done.result()
        return rounds

    def fewest_round_trips(self, prepare: Callable[[], Callable[[], object]], wanted: int) -> int:
        """Counts for actions from `prepare`, with ever longer rounds, until one takes no more than `wanted`."""
        counts = []
        for round_s in ROUNDS_S:
            counts.append(self.round_trips(prepare(), round_s))
            if counts[-1] <= wanted:
                break
        return min(counts)

    def _release(self, holds_next: bool) -> bool:
        """Returns whether any response was held."""

        async def release() -> bool:
            held, self._held = self._held, [] if holds_next else None
            for send in held or []:
                send()
            return bool(held)

        return asyncio.run_coroutine_threadsafe(release(), self._loop).result()

    def _run(self, listener: socket.socket) -> None:
        async def serve() -> None:
            with contextlib.closing(await asyncio.start_server(self._relay, sock=listener)):
                await self._closed.wait()

        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(serve())

    async def _relay(self, from_broker: asyncio.StreamReader, to_broker: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(to_broker):
            from_server, to_server = await asyncio.open_connection(self._server.hostname, self._server.port)
            await asyncio.gather(self._pass_requests(from_broker, to_server), self._pass_responses(from_server, to_broker))

    async def _pass_requests(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(sink):
            while data := await source.read(1 << 18):
                sink.write(data)
                await sink.drain()

    async def _pass_responses(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        waiting: list[bytes] = []

        def send_oldest() -> None:
            data = waiting.pop(0)
            if not sink.is_closing():
                sink.write(data)

        with contextlib.suppress(OSError), contextlib.closing(sink):
            while data := await source.read(1 << 18):
                waiting.append(data)
                if self._held is None:
                    self._loop.call_later(self.delay_s, send_oldest)
                else:
                    self._held.append(send_oldest)
