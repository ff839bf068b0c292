"""A proxy in front of PostgreSQL that holds one connection for good, and keeps both of its sockets open."""

import time

from perf.lib.harness.relay import DatabaseProxy, Trap

# The message that ends a statement, and commits it outside of a transaction.
SYNC = b"S\0\0\0\4"
COMMIT = b"Q\0\0\0\x0bCOMMIT\0"
PIECE_BYTES = 16_384
# What the server still gets of a piece of data, by the part that is held.
PASSED = {
    "request": lambda _: b"",
    "sync": lambda data: data.removesuffix(SYNC),
    "commit": lambda data: data.removesuffix(COMMIT),
    "answer": lambda data: data,
}


class HoldingProxy(DatabaseProxy):
    read_bytes = 1 << 20

    def __init__(self, url):
        # The speed of each connection, if it is limited.
        self.bytes_per_s, self._watched = None, {}
        super().__init__(url)
        self.url += "?sslmode=disable"

    def hold(self, marker, part):
        """Holds the next connection that sends `marker`, from its `request`, its last `sync`, its `commit`, or its `answer` on."""
        self.set_trap(Trap(marker, PASSED[part], holds_responses=True))

    def watch(self, marker):
        """Returns a list that gets each piece of data with `marker` that the broker sends from now on."""
        self._watched = self._watched | {marker: []}
        return self._watched[marker]

    def send_request(self, connection, data):
        for marker, pieces in self._watched.items():
            if marker in data:
                pieces.append(data)
        self._send(connection.server, data)

    def send_response(self, connection, data):
        self._send(connection.client, data)

    def _send(self, sink, data):
        while self.bytes_per_s and len(data) > PIECE_BYTES:
            sink.sendall(data[:PIECE_BYTES])
            data = data[PIECE_BYTES:]
            time.sleep(PIECE_BYTES / self.bytes_per_s)
        sink.sendall(data)
