"""The same neighbours for NATS."""

import json

from .. import http
from ..link import Link, expect
from ..row import Step, document, noise
from ..servers import Nats

CONNECT = b'CONNECT {"verbose":false}\r\n'
PING, PONG = b"PING\r\n", b"PONG\r\n"


def client(nats: Nats, commands: bytes = b"") -> Link:
    link = nats.link()
    link.send(CONNECT + commands + PING)
    link.read_through(PONG)
    return link


def publishing(nats: Nats, payload: str, count: int, subscribers: int) -> Step:
    publisher, links = client(nats), [client(nats, b"SUB n 1\r\n") for _ in range(subscribers)]
    payloads = [payload] * (count - 1) + [payload[:-5] + "<end>"]
    built = "".join(f"PUB n {len(text)}\r\n{text}\r\n" for text in payloads).encode()

    def step() -> None:
        publisher.send(built)
        for link in links:
            expect(link.read_through(b"<end>"), b"MSG n ", count)

    return step


def batches(nats: Nats, size: int) -> Step:
    return publishing(nats, noise(100), size, 1)


def documents(nats: Nats, size: int) -> Step:
    return publishing(nats, json.dumps(document(size), separators=(",", ":")), 1, 1)


def fan_out(nats: Nats, size: int) -> Step:
    return publishing(nats, noise(100), size, 100)


def wake(nats: Nats, size: int) -> Step:
    return publishing(nats, noise(100), 1, size)


def subscription_list(nats: Nats, size: int) -> Step:
    client(nats, b"".join(b"SUB n%d %d\r\n" % (n, n) for n in range(size)))
    link, built = nats.link(nats.monitor_port), http.request(f"/subsz?subs=1&limit={size}")
    return lambda: expect(http.ask(link, built), b'"subject"', size)


def pools(nats: Nats, size: int) -> Step:
    has_tls = nats.certificate.exists()

    def step() -> None:
        links = [Link(nats.port) for _ in range(size)]
        for link in links:
            link.read_through(b"\r\n")
            if has_tls:
                link.start_tls(nats.tls)
        for link in links:
            link.send(CONNECT + PING)
        for link in links:
            link.read_through(PONG)
            link.close()

    return step
