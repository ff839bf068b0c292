"""One publisher that never waits, and subscribers that only count, so that they keep up with any server."""

import contextlib
import select
import socket
import threading
import time
from collections.abc import Callable

from .beside.link import Link, expect
from .beside.rows import nats, rembus

# The mark occurs nowhere else in what a server sends.
MARK = b"#"
PAYLOAD = b"x" * 127 + MARK
MASK = b"\x37\xfa\x21\x3d"
PUBLICATIONS_PER_WRITE = 10_000
# What has not arrived after this long a silence is lost.
SILENCE_S = 10


def open_rembus(publisher: Link, subscribers: list[Link]) -> bytes:
    """Subscribes, and returns a publication. It is masked as a real client's is."""
    for link in (publisher, *subscribers):
        link.send(rembus.UPGRADE)
        expect(link.read_through(b"\r\n\r\n"), b"HTTP/1.1 101")
    for link in subscribers:
        link.send(rembus.command("n", "subscribe") + rembus.command("__config__", "reactive", 1))
        rembus.expect_successes(link, 2)
    frame = rembus.cbor([rembus.PUBLICATION, "n", [PAYLOAD]])
    return bytes([0x82, 128 | 126, 0, len(frame), *MASK, *(byte ^ MASK[at % 4] for at, byte in enumerate(frame))])


def open_nats(publisher: Link, subscribers: list[Link]) -> bytes:
    """The same for core NATS over plain TCP."""
    for link in (publisher, *subscribers):
        commands = b"" if link is publisher else b"SUB n 1\r\n"
        link.send(b'CONNECT {"verbose":false,"pedantic":false}\r\n' + commands + nats.PING)
        link.read_through(nats.PONG)
    return b"PUB n %d\r\n%s\r\n" % (len(PAYLOAD), PAYLOAD)


def publish(connection: socket.socket, publication: bytes, count: int) -> None:
    block = memoryview(publication * PUBLICATIONS_PER_WRITE)
    # If the server closes the connection, the rest counts as lost.
    with contextlib.suppress(OSError):
        for left in range(count, 0, -PUBLICATIONS_PER_WRITE):
            connection.sendall(block[: left * len(publication)])


def count_arrivals(connections: list[socket.socket], count: int) -> int:
    buffer, arrived = bytearray(1 << 20), 0
    with contextlib.suppress(OSError):
        while arrived < count and (readable := select.select(connections, [], [], SILENCE_S)[0]):
            for connection in readable:
                if not (size := connection.recv_into(buffer)):
                    return arrived
                arrived += buffer.count(MARK, 0, size)
    return arrived


def flood(server: str, port: int, cpu_s: Callable[[], float], publications: int, subscribers: int) -> dict[str, object]:
    """Sends publications through a server, and returns the measurement, which counts deliveries."""
    count = publications * subscribers
    with contextlib.ExitStack() as opened:
        publisher, *links = (opened.enter_context(contextlib.closing(Link(port))) for _ in range(1 + subscribers))
        publication = (open_nats if server == "nats" else open_rembus)(publisher, links)
        sender = threading.Thread(target=publish, args=(publisher.socket, publication, publications), daemon=True)
        started_s, cpu_before_s = time.monotonic(), cpu_s()
        sender.start()
        arrived = count_arrivals([link.socket for link in links], count)
        took_s, used_s = time.monotonic() - started_s, cpu_s() - cpu_before_s
        sender.join()
    return {
        "rate_per_s": arrived / took_s,
        "interval_us": 1e6 * took_s / arrived if arrived else None,
        "cpu_us": 1e6 * used_s / arrived if arrived else None,
        "faults": {} if arrived == count else {"lost" if arrived < count else "duplicated": abs(count - arrived)},
    }
