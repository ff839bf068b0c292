"""Neighbours with many connections."""

import time
from functools import partial

from .. import http
from ..link import Link, expect
from ..row import Row, Step, noise
from ..servers import Needs, Queen, base64url, unsigned, until
from . import durable, ephemeral, nats

# Its private key does not exist any more.
PUBLIC_KEY = """-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEDfWoblOfkpsHnf5SDNcHaakxPGMQ
rGPKsPsRosV1QP5kUpTiAQtMUJUonEWJDEtCOy4T8qXoZPhi29eHYk9wGw==
-----END PUBLIC KEY-----"""
TOKENS = Needs(
    settings={"JWT_ENABLED": "true", "JWT_SECRET": "s" * 32, "JWT_PUBLIC_KEY": PUBLIC_KEY, "QUEEN_KAFKA_SASL": "plain"}
)


def pools(queen: Queen, size: int) -> Step:
    built = http.request("/livez")

    def step() -> None:
        links = [Link(queen.port) for _ in range(size)]
        if queen.has_tls:
            for link in links:
                link.start_tls(queen.tls)
        for link in links:
            link.send(built)
        for link in links:
            http.response(link)
            link.close()

    return step


def wrong_tokens(queen: Queen, size: int) -> Step:
    """No cache helps against a wrong signature."""
    token = f"{unsigned('ES256', {'role': 'admin'})}.{base64url(bytes(range(1, 65)))}"
    built = [http.request("/auth/me", token=token)] * size
    return lambda: expect(http.pipeline(queen.client, built, b"401"), b"signature", size)


def park(queen: Queen, size: int, path: str) -> list[Link]:
    """Opens connections with a waiting pop each. `path` may have {} for their number."""
    links = [queen.link() for _ in range(size)]
    for number, link in enumerate(links):
        link.send(http.request(path.format(number) + "&wait=true&autoAck=true"))
        if number % 100 == 0:
            time.sleep(0.002)
    until(lambda: queen.metric("queen_parked_long_polls") >= size)
    return links


def woken(links: list[Link], push: Step) -> Step:
    def step() -> None:
        push()
        for link in links:
            expect(http.response(link), b'"id"')

    return step


def wake(queen: Queen, size: int) -> Step:
    return woken(park(queen, size, "ephemeral/pop?queue=n"), ephemeral.pushing(queen, [noise(100)] * size))


def durable_wake(queen: Queen, size: int) -> Step:
    durable.configure(queen)
    links = park(queen, size, "pop/queue/n?consumerGroup=g{}&subscriptionMode=all")
    return woken(links, partial(durable.fill, queen, 1))


def hang_up(queen: Queen, size: int) -> Step:
    links = park(queen, size, "ephemeral/pop?queue=n")

    def step() -> None:
        for link in links:
            link.close()
        # The probes have some too.
        until(lambda: queen.metric("queen_shard_connections") < 50)

    return step


ROWS = [
    Row("tls", "pools of {} TLS connections, RSA 2048", pools, 50, 4, needs=Needs(has_tls=True), nats=nats.pools),
    Row("connects", "pools of {} plain connections", pools, 400, 2, size_max=4000, nats=nats.pools),
    Row("tokens", "{} pipelined requests with a wrong ES256 token", wrong_tokens, 200, 5, needs=TOKENS),
    Row("wake", "a push that wakes {} waiting pops", wake, 3000, size_max=ephemeral.BATCH_MAX, nats=nats.wake),
    Row("durable-wake", "a durable push that wakes {} groups", durable_wake, 1000, size_max=10_000),
    Row("hang-up", "{} waiting pops that disconnect", hang_up, 3000, size_max=15_000),
]
