"""A proxy in front of PostgreSQL that holds one connection for good, and keeps both of its sockets open."""

import contextlib
import socket
import threading
import time
import urllib.parse

# The message that ends a statement, and commits it outside of a transaction.
SYNC = b"S\0\0\0\4"
COMMIT = b"Q\0\0\0\x0bCOMMIT\0"
PIECE_BYTES = 16_384


class HoldingProxy:
    def __init__(self, url):
        server = urllib.parse.urlsplit(url)
        self._server, self._listener = (server.hostname, server.port), socket.create_server(("127.0.0.1", 0))
        self.url = url.replace(f":{server.port}/", f":{self._listener.getsockname()[1]}/") + "?sslmode=disable"
        self.has_held, self._plan, self._sockets = threading.Event(), [], [self._listener]
        self._watched, self._held = {}, []
        # The speed of each connection, if it is limited.
        self.bytes_per_s = None
        threading.Thread(target=self._accept, daemon=True).start()

    def hold(self, marker, part):
        """Holds the next connection that sends `marker`, from its `request`, its last `sync`, its `commit`, or its `answer` on."""
        self._plan.append((marker, part))

    def cut_held(self):
        """Ends the connections that are held, and holds no others."""
        self._plan.clear()
        while self._held:
            with contextlib.suppress(OSError):
                self._held.pop().shutdown(socket.SHUT_RDWR)

    def watch(self, marker):
        """Returns a list that gets each piece of data with `marker` that the broker sends from now on."""
        self._watched = self._watched | {marker: []}
        return self._watched[marker]

    def close(self):
        for one in self._sockets:
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
            one.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                server, is_held = socket.create_connection(self._server), threading.Event()
                self._sockets += [client, server]
                for ends in (client, server), (server, client):
                    ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
                    threading.Thread(target=self._pass_on, args=(*ends, is_held), daemon=True).start()

    def _pass_on(self, source, sink, is_held):
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 20)) and not is_held.is_set():
                for marker, pieces in self._watched.items():
                    if marker in data and sink.getpeername()[1] == self._server[1]:
                        pieces.append(data)
                if self._plan and self._plan[0][0] in data:
                    part = self._plan.pop()[1]
                    is_held.set()
                    self._held += [source, sink]
                    self.has_held.set()
                    data = {"request": b"", "sync": data.removesuffix(SYNC), "commit": data.removesuffix(COMMIT), "answer": data}[part]
                while self.bytes_per_s and len(data) > PIECE_BYTES:
                    sink.sendall(data[:PIECE_BYTES])
                    data = data[PIECE_BYTES:]
                    time.sleep(PIECE_BYTES / self.bytes_per_s)
                sink.sendall(data)
            if not is_held.is_set():
                sink.shutdown(socket.SHUT_RDWR)
