"""Rembus components as neighbours. Their topic is `n`."""

import struct

from ...harness.children import HOST
from ..link import Link, expect
from ..row import Row, Step, document, in_turn, noise
from ..servers import Queen
from . import durable, nats

PUBLICATION, CALL, COMMAND, RESPONSE = 1, 2, 3, 4
UPGRADE = (
    f"GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: cXFxcXFxcXFxcXFxcXFxcQ==\r\n\r\n"
).encode()


def cbor(value: object) -> bytes:
    def head(major: int, number: int) -> bytes:
        return bytes([major << 5 | number]) if number < 24 else struct.pack(">BI", major << 5 | 26, number)

    if value is None or value is True:
        return b"\xf5" if value else b"\xf6"
    if isinstance(value, int):
        return head(0, value)
    if isinstance(value, bytes):
        return head(2, len(value)) + value
    if isinstance(value, str):
        return head(3, len(value)) + value.encode()
    if isinstance(value, list):
        return head(4, len(value)) + b"".join(map(cbor, value))
    if isinstance(value, dict):
        return head(5, len(value)) + b"".join(cbor(key) + cbor(member) for key, member in value.items())
    return struct.pack(">Bd", 0xFB, value)


def frame(*elements: object) -> bytes:
    """A binary WebSocket message, with a mask of zeros."""
    data = cbor(list(elements))
    if len(data) < 126:
        size = bytes([128 | len(data)])
    else:
        size = struct.pack(">BH", 254, len(data)) if len(data) < 1 << 16 else struct.pack(">BQ", 255, len(data))
    return b"\x82" + size + bytes(4) + data


def receive(link: Link) -> bytes:
    """The next binary message."""
    while True:
        opcode, size = link.read(2)
        data = link.read(size if size < 126 else int.from_bytes(link.read(2 if size == 126 else 8), "big"))
        if opcode == 0x82:
            return data


def expect_successes(link: Link, count: int) -> None:
    for _ in range(count):
        data = receive(link)
        # The id is between the kind and the status.
        expect(data[1:2] + data[11:], bytes([RESPONSE, 0]))


def command(topic: str, verb: str, number: int = 0) -> bytes:
    members: dict[str, dict[str, object]] = {"subscribe": {"msg_from": 0.0}, "reactive": {"status": True}}
    return frame(COMMAND, b"%08d" % number, topic, {"cmd": verb, **members.get(verb, {})})


def component(queen: Queen, *commands: bytes) -> Link:
    link = queen.link()
    link.send(UPGRADE)
    expect(link.read_through(b"\r\n\r\n"), b"HTTP/1.1 101")
    link.send(b"".join(commands) + command("__config__", "reactive", 1))
    expect_successes(link, len(commands) + 1)
    return link


def publishing(queen: Queen, payload: object, count: int, subscribers: int) -> Step:
    publisher, links = component(queen), [component(queen, command("n", "subscribe")) for _ in range(subscribers)]
    built = b"".join(frame(PUBLICATION, "n", [payload, mark]) for mark in ["<more>"] * (count - 1) + ["<end>"])

    def step() -> None:
        publisher.send(built)
        for link in links:
            expect(link.read_through(b"<end>"), b"<more>", count - 1)

    return step


def fan_out(queen: Queen, size: int) -> Step:
    return publishing(queen, noise(94), size, 100)


def documents(queen: Queen, size: int) -> Step:
    return publishing(queen, document(size), 1, 1)


def calls(queen: Queen, size: int) -> Step:
    caller, callee = component(queen), component(queen, command("n", "expose"))
    built = b"".join(frame(CALL, b"%08d" % number, "n", None, [noise(100)]) for number in range(size))

    def step() -> None:
        caller.send(built)
        callee.send(b"".join(frame(RESPONSE, receive(callee)[3:11], 0, 1) for _ in range(size)))
        expect_successes(caller, size)

    return step


def subscriptions(queen: Queen, size: int) -> Step:
    link, verbs = component(queen), ("subscribe", "unsubscribe")
    built = b"".join(command(f"n{n}/*" if n % 2 else f"n{n}", verb, n) for verb in verbs for n in range(size))

    def step() -> None:
        link.send(built)
        expect_successes(link, 2 * size)

    return step


def stored(queen: Queen, size: int) -> Step:
    durable.configure(queen)
    # A running broker takes seconds to join a new queue to its topic.
    queen.restart()
    link, built = component(queen), frame(PUBLICATION, "n", [document(size)])

    def step() -> None:
        link.send(built)
        expect(queen.call(f"{durable.POP_ALL}&autoAck=true&wait=true"), b'"transactionId"')

    return step


def pushed(queen: Queen, size: int) -> Step:
    durable.configure(queen)
    queen.restart()
    link, push = component(queen, command("n", "subscribe")), durable.pushing(queen, [{"queue": "n", "payload": document(size)}])
    return in_turn(push, lambda: receive(link))


ROWS = [
    Row("rembus-fan-out", "{} publications to 100 subscribers", fan_out, 200, 10, nats=nats.fan_out),
    Row("rembus-documents", "Rembus publications of {} MB", documents, 4, 4, size_max=50),
    Row("rembus-calls", "{} Rembus calls at once", calls, 2000, 5, size_max=10_000),
    Row("rembus-subscriptions", "{} subscriptions that begin and end", subscriptions, 2000, 2, size_max=10_000),
    Row("rembus-stored", "publications of {} MB to a durable queue", stored, 2, 2, size_max=50, is_atomic=True),
    Row("rembus-pushed", "pushes of {} MB to a Rembus subscriber", pushed, 2, 2, size_max=20, is_atomic=True),
]
