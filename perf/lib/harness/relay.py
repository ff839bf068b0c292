"""A TCP proxy on loopback that can be slow, cut or held, and one in front of PostgreSQL that counts round trips."""

import collections
import contextlib
import dataclasses
import select
import socket
import threading
import time
import urllib.parse
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from typing import NamedTuple, Self

from .children import HOST
from .postgres import with_port

# How long a round lasts in each attempt of `fewest_round_trips`.
ROUNDS_S = (0.03, 0.03, 0.05, 0.05, 0.1, 0.1, 0.2, 0.4, 0.8)


@dataclasses.dataclass(eq=False)
class Connection:
    client: socket.socket
    server: socket.socket
    holds_requests: bool = False
    holds_responses: bool = False


class Trap(NamedTuple):
    """For the next connection that has opened with `greeting` and sends `marker`. `passed` gives the part of that piece
    of data which still arrives. No later request does, and with `holds_responses` no response either, nor a close."""

    marker: bytes
    passed: Callable[[bytes], bytes]
    greeting: bytes = b""
    holds_responses: bool = False


class Relay:
    """Connections to `port` lead to `server_port`, which may be changed. Responses are late by `delay_s`.

    It listens at `address`, and dials from the host `source`. Subclasses may override how data and closes are passed on.
    """

    read_bytes = 1 << 16

    def __init__(self, server_port: int, delay_s: float = 0, address: tuple[str, int] = (HOST, 0), source: str = "") -> None:
        self.server_port, self._delay_s, self._source = server_port, delay_s, source
        self.has_held = threading.Event()
        self._is_cut = False
        self._connections: set[Connection] = set()
        self._traps: list[Trap] = []
        self._listener = socket.create_server(address)
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def reset(self) -> None:
        """Closes all connections."""
        for connection in self._connections.copy():
            shut(connection.client, connection.server)

    def cut(self) -> None:
        """The same, and closes new ones until `mend`."""
        self._is_cut = True
        self.reset()

    def mend(self) -> None:
        self._is_cut = False

    def set_trap(self, trap: Trap) -> None:
        self._traps.append(trap)

    def stall_one(self, greeting: bytes = b"", before: bytes = b"") -> None:
        """The next connection that has opened with `greeting` and sends `before` passes no request from there on."""
        self.set_trap(Trap(before, lambda data: data[: data.index(before)], greeting))

    def cut_held(self) -> None:
        """Closes the connections that are held, and holds no others."""
        self._traps.clear()
        for connection in self._connections.copy():
            if connection.holds_requests:
                shut(connection.client, connection.server)

    def close(self) -> None:
        shut(self._listener)
        self._listener.close()
        self.cut()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def send_request(self, connection: Connection, data: bytes) -> None:
        connection.server.sendall(data)

    def send_response(self, connection: Connection, data: bytes) -> None:
        connection.client.sendall(data)

    def send_close(self, connection: Connection) -> None:
        shut(connection.client, connection.server)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection = Connection(self._listener.accept()[0], socket.socket())
                threading.Thread(target=self._serve, args=[connection], daemon=True).start()

    def _serve(self, connection: Connection) -> None:
        self._connections.add(connection)
        with contextlib.suppress(OSError):
            if not self._is_cut:
                if self._source:
                    connection.server.bind((self._source, 0))
                connection.server.connect((HOST, self.server_port))
                for end in connection.client, connection.server:
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                responses = threading.Thread(target=self._pass_responses, args=[connection], daemon=True)
                responses.start()
                self._pass_requests(connection)
                responses.join()
        if not connection.holds_responses:
            self._connections.discard(connection)
            connection.client.close()
            connection.server.close()

    def _pass_requests(self, connection: Connection) -> None:
        opening = b""
        with contextlib.suppress(OSError):
            while not connection.holds_requests and (data := connection.client.recv(self.read_bytes)):
                for trap in self._traps:
                    if trap.greeting in opening and trap.marker in data:
                        self._traps.clear()
                        connection.holds_requests, connection.holds_responses = True, trap.holds_responses
                        self.send_request(connection, trap.passed(data))
                        self.has_held.set()
                        return
                opening += data[: 1000 - len(opening)]
                self.send_request(connection, data)
        if not connection.holds_requests:
            self.send_close(connection)

    def _pass_responses(self, connection: Connection) -> None:
        late: collections.deque[tuple[float, bytes]] = collections.deque()
        with contextlib.suppress(OSError):
            while not connection.holds_responses:
                left_s = late[0][0] - time.monotonic() if late else 0
                # Unlike `poll`, `select` does not round up to milliseconds.
                if late and (left_s <= 0 or not select.select([connection.server], [], [], left_s)[0]):
                    self.send_response(connection, late.popleft()[1])
                elif data := connection.server.recv(self.read_bytes):
                    late.append((time.monotonic() + self._delay_s, data))
                else:
                    connection.client.sendall(b"".join(data for _, data in late))
                    break
        if not connection.holds_responses:
            self.send_close(connection)


def shut(*ends: socket.socket) -> None:
    for end in ends:
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)


class DatabaseProxy(Relay):
    """A relay to the database at a URL. Brokers connect to `url`."""

    def __init__(self, url: str, delay_s: float = 0) -> None:
        # The responses that wait for the end of the round, while round trips are counted.
        self._waiting: list[tuple[Connection, bytes]] | None = None
        self._lock = threading.Lock()
        super().__init__(urllib.parse.urlsplit(url).port or 5432, delay_s)
        self.url = with_port(url, self.port)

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

    def send_response(self, connection: Connection, data: bytes) -> None:
        with self._lock:
            if self._waiting is not None:
                return self._waiting.append((connection, data))
        return super().send_response(connection, data)

    def _release(self, holds_next: bool) -> bool:
        """Returns whether any response has waited."""
        with self._lock:
            waiting, self._waiting = self._waiting, [] if holds_next else None
            for connection, data in waiting or []:
                with contextlib.suppress(OSError):
                    connection.client.sendall(data)
        return bool(waiting)
