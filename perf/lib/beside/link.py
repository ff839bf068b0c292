"""A neighbour's connections, and the control: a replay of their traffic against a sink."""

import contextlib
import select
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from typing import ClassVar

from ..harness.children import HOST, Failed

TIMEOUT_S = 120
_scratch = memoryview(bytearray(256 << 10))


class Link:
    """A TCP connection with a buffer of unread bytes."""

    # While recording: the bytes that a link has sent, the number that it has received, or None when it was closed.
    tape: ClassVar[list[tuple[Link, bytes | int | None]] | None] = None

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._unread = bytearray()

    def start_tls(self, context: ssl.SSLContext) -> None:
        """Sends the ClientHello. The next `send` completes the handshake, so that many can be under way at once."""
        self.socket = secure = context.wrap_socket(self.socket, server_hostname=HOST, do_handshake_on_connect=False)
        secure.setblocking(False)
        with contextlib.suppress(ssl.SSLWantReadError):
            secure.do_handshake()
        secure.settimeout(TIMEOUT_S)

    def send(self, data: bytes) -> None:
        """Also receives meanwhile, because a server stops reading a pipeline whose responses pile up."""
        self._record(data)
        rest = memoryview(data)[self.socket.send(data) :]
        while rest:
            poll = select.poll()
            poll.register(self.socket, select.POLLIN | select.POLLOUT)
            if any(events & select.POLLIN for _, events in poll.poll(TIMEOUT_S * 1000)):
                self._receive()
            else:
                rest = rest[self.socket.send(rest) :]

    def read(self, size: int) -> bytes:
        while len(self._unread) < size:
            self._receive()
        data = bytes(memoryview(self._unread)[:size])
        del self._unread[:size]
        return data

    def read_through(self, mark: bytes) -> bytes:
        start = 0
        while (at := self._unread.find(mark, start)) < 0:
            start = max(0, len(self._unread) - len(mark))
            self._receive()
        return self.read(at + len(mark))

    def close(self) -> None:
        self._record(None)
        self.socket.close()

    def _receive(self) -> None:
        size = self.socket.recv_into(_scratch)
        if not size:
            raise Failed(f"the server closed a connection after {bytes(self._unread[-300:])!r}")
        self._record(size)
        self._unread += _scratch[:size]

    def _record(self, event: bytes | int | None) -> None:
        if Link.tape is not None:
            Link.tape.append((self, event))


def expect(response: bytes, mark: bytes, count: int = 1) -> None:
    """Fails unless `mark` occurs at least `count` times. A neighbour that is refused would be a light one."""
    if (found := response.count(mark)) < count:
        raise Failed(f"expected {mark[:40]!r} {count} times, but found it {found} times in {response[:300]!r}")


@contextlib.contextmanager
def sink_for(step: Callable[[], object]) -> Iterator[Callable[[], None]]:
    """Takes the step once. Yields one that sends the same bytes to a sink, and gets as many back as from the server."""
    tape: list[tuple[Link, bytes | int | None]] = []
    Link.tape = tape
    try:
        step()
    finally:
        Link.tape = None
    clients: dict[Link, socket.socket] = {}
    accepted: dict[Link, socket.socket] = {}

    def play(ends: dict[Link, socket.socket], connect: Callable[[], socket.socket]) -> None:
        for link, event in tape:
            if link not in ends:
                ends[link] = connect()
                ends[link].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if event is None:
                ends.pop(link).close()
                continue
            data = event if isinstance(event, bytes) else _scratch[:event]
            if isinstance(event, bytes) == (ends is clients):
                ends[link].sendall(data)
            else:
                _discard(ends[link], len(data))

    with socket.create_server((HOST, 0), backlog=4096) as listener:

        def replay() -> None:
            sink = threading.Thread(target=play, args=(accepted, lambda: listener.accept()[0]), daemon=True)
            sink.start()
            play(clients, lambda: socket.create_connection(listener.getsockname(), TIMEOUT_S))
            sink.join()

        try:
            replay()
            yield replay
        finally:
            for end in (*clients.values(), *accepted.values()):
                end.close()


def _discard(end: socket.socket, size: int) -> None:
    while size:
        received = end.recv_into(_scratch, min(size, len(_scratch)))
        if not received:
            raise Failed("a connection of the sink was closed")
        size -= received
