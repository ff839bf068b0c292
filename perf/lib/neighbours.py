"""Kafka clients that keep a broker busy while perf/compare measures something else.

Their rates are fixed, so that a faster build does not get a busier neighbour.
"""

import base64
import contextlib
import itertools
import os
import pathlib
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Iterator

from .harness.broker import kafka_settings
from .harness.children import HOST, Failed, free_port

NEIGHBOURS = ("producer", "reader")

# Records have 1 KB.
PRODUCED_PER_S = 30_000
READ_PER_S = 60_000
RECORDS_PER_FETCH = 1000
BACKLOG_RECORDS = 100_000
# A third of the backlog, so that the reader finds nothing in it.
CACHE_BYTES = 32 << 20

TOPIC = "neighbour"
LEAD_S = 0.3
TIMEOUT_S = 60


class Neighbour:
    """One of `NEIGHBOURS`, for one run of a broker."""

    def __init__(self, kind: str, loadgen: pathlib.Path) -> None:
        self.kind = kind
        self.loadgen = loadgen
        self.port = free_port()
        self.address = f"{HOST}:{self.port}"

    def settings(self) -> dict[str, str]:
        """What the broker needs for it."""
        settings = kafka_settings(self.port) | {"QUEEN_KAFKA_DEFAULT_PARTITIONS": "1"}
        return settings | ({"QUEEN_LOG_CACHE_BYTES": str(CACHE_BYTES)} if self.kind == "reader" else {})

    def running(self) -> contextlib.AbstractContextManager[None]:
        """It is at work within this context, and fails it if it has not been all the time."""
        return self._producing() if self.kind == "producer" else self._reading()

    @contextlib.contextmanager
    def _producing(self) -> Iterator[None]:
        load = f"push --target kafka://{self.address} --size 1000 --incompressible 1 --batch 256 --partitions 8"
        load += f" --connections 4 --depth 5 --rate {PRODUCED_PER_S} --arrivals constant --warmup 0s --duration 10m"
        command = [str(self.loadgen), *load.split(), "--quiet", "--plot", os.devnull]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as producer:
            try:
                time.sleep(LEAD_S)
                yield
                if producer.poll() is not None:
                    raise Failed(f"the busy producer has ended: {producer.communicate()[1]}")
            finally:
                producer.kill()

    @contextlib.contextmanager
    def _reading(self) -> Iterator[None]:
        text = base64.b64encode(os.urandom(750 * BACKLOG_RECORDS))
        lines = b"\n".join(text[at : at + 1000] for at in range(0, len(text), 1000))
        kcat = f"kcat -P -b {self.address} -t {TOPIC} -X batch.size=262144 -X linger.ms=20"
        if subprocess.run(kcat.split(), input=lines, timeout=TIMEOUT_S, check=False).returncode != 0:
            raise Failed("kcat did not write the backlog of the cold reader")
        is_over = threading.Event()
        reader = threading.Thread(target=self._read, args=[is_over], daemon=True)
        reader.start()
        try:
            time.sleep(LEAD_S)
            yield
            if not reader.is_alive():
                raise Failed("the cold reader has ended")
        finally:
            is_over.set()
            reader.join()

    def _read(self, is_over: threading.Event) -> None:
        """Fetches the backlog again and again, and does not look at the records."""
        buffer = memoryview(bytearray(8 << 20))
        with socket.create_connection((HOST, self.port), TIMEOUT_S) as connection, connection.makefile("rb") as stream:
            due_s = time.monotonic()
            for offset in itertools.cycle(range(0, BACKLOG_RECORDS, RECORDS_PER_FETCH)):
                connection.sendall(fetch_request(offset))
                size = int.from_bytes(stream.read(4), "big")
                if stream.readinto(buffer[:size]) < 1000:
                    raise Failed(f"the cold reader got no records at offset {offset}")
                due_s += RECORDS_PER_FETCH / READ_PER_S
                if is_over.wait(max(0, due_s - time.monotonic())):
                    return


def fetch_request(offset: int) -> bytes:
    """A Fetch of version 4 for a MiB of the first partition."""
    header = struct.pack(">hhih", 1, 4, 0, -1)
    limits = struct.pack(">iiiib", -1, 500, 1, 1 << 20, 0)
    topic = struct.pack(">ih", 1, len(TOPIC)) + TOPIC.encode() + struct.pack(">iiqi", 1, 0, offset, 1 << 20)
    return struct.pack(">i", len(header + limits + topic)) + header + limits + topic
