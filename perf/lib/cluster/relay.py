"""A network path that can be slow, cut or stalled. Its threads need less CPU time than `DatabaseProxy`'s event loop."""

from __future__ import annotations

import collections
import contextlib
import select
import socket
import threading
import time

from ..children import HOST

READ_BYTES = 1 << 16


class Relay:
    """Connections to `port` lead to `server_port`, which may be changed. Responses are late by `delay_s`."""

    def __init__(self, running: contextlib.ExitStack, server_port: int, delay_s: float = 0) -> None:
        self.server_port, self._delay_s = server_port, delay_s
        self.has_stalled = threading.Event()
        self._is_cut = False
        self._sockets: set[socket.socket] = set()
        self._traps: list[tuple[bytes, bytes]] = []
        listener = running.enter_context(socket.create_server((HOST, 0)))
        self.port: int = listener.getsockname()[1]
        running.callback(self.cut)
        running.callback(shut, listener)
        threading.Thread(target=self._accept, args=[listener], daemon=True).start()

    def cut(self) -> None:
        """Closes all connections, and new ones until `mend`."""
        self._is_cut = True
        shut(*self._sockets.copy())

    def mend(self) -> None:
        self._is_cut = False

    def stall_one(self, greeting: bytes = b"", before: bytes = b"") -> None:
        """The next connection that has opened with `greeting` and sends `before` passes no request from there on."""
        self._traps.append((greeting, before))

    def _accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[listener.accept()[0]], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.socket() as server:
            ends = {client, server}
            self._sockets |= ends
            try:
                if not self._is_cut:
                    server.connect((HOST, self.server_port))
                    for end in ends:
                        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    responses = threading.Thread(target=self._pass_responses, args=[server, client], daemon=True)
                    responses.start()
                    self._pass_requests(client, server)
                    responses.join()
            finally:
                self._sockets -= ends

    def _pass_requests(self, client: socket.socket, server: socket.socket) -> None:
        opening = b""
        with contextlib.suppress(OSError):
            while data := client.recv(READ_BYTES):
                for greeting, before in self._traps:
                    if greeting in opening and before in data:
                        self._traps.clear()
                        server.sendall(data[: data.index(before)])
                        self.has_stalled.set()
                        return
                opening += data[: 1000 - len(opening)]
                server.sendall(data)
        shut(client, server)

    def _pass_responses(self, server: socket.socket, client: socket.socket) -> None:
        late: collections.deque[tuple[float, bytes]] = collections.deque()
        with contextlib.suppress(OSError):
            while True:
                # Unlike `poll`, `select` does not round up to milliseconds.
                if late and ((left_s := late[0][0] - time.monotonic()) <= 0 or not select.select([server], [], [], left_s)[0]):
                    client.sendall(late.popleft()[1])
                elif data := server.recv(READ_BYTES):
                    late.append((time.monotonic() + self._delay_s, data))
                else:
                    client.sendall(b"".join(data for _, data in late))
                    break
        shut(client, server)


def shut(*ends: socket.socket) -> None:
    for end in ends:
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)
