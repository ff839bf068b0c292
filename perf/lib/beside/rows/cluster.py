"""Neighbours whose ephemeral partitions belong to another broker, or move. Requests and replies of the probe pass that broker too."""

import itertools
import time
from functools import partial

from .. import http
from ..link import expect
from ..row import Row, Step, asking, chunks, document, in_turn, noise
from ..servers import Needs, Queen, until
from .durable import fill_queues

ClusterRow = partial(Row, needs=Needs(has_peer=True))
# Each broker owns some of so many partitions.
WIDTH = 8


def passing(queen: Queen, payloads: list[object]) -> Step:
    """Pushes the payloads to each partition, and pops them."""
    steps = []
    for number in range(WIDTH):
        body = {"queue": "n", "partition": f"p{number}", "messages": [{"payload": payload} for payload in payloads]}
        pop = f"ephemeral/pop?queue=n&partition=p{number}&batch={len(payloads)}&autoAck=true"
        steps += [asking(queen, "ephemeral/push", body, b'"pushed"'), asking(queen, pop, None, b'"attempts"', len(payloads))]
    return in_turn(*steps)


def batches(queen: Queen, size: int) -> Step:
    return passing(queen, [noise(100)] * size)


def documents(queen: Queen, size: int) -> Step:
    return passing(queen, [document(size)])


def hand_over(queen: Queen, size: int) -> Step:
    for chunk in chunks(size):
        messages = [{"payload": noise(100)}] * len(chunk)
        queen.call("ephemeral/push", {"queue": "n", "partition": f"p{chunk.start * WIDTH // size}", "messages": messages})

    def step() -> None:
        queen.peer.close()
        held_bytes = queen.metric("queen_ephemeral_bytes")
        queen.start_peer()
        until(lambda: queen.metric("queen_ephemeral_bytes") < held_bytes * 0.9)

    return step


def dashboards(queen: Queen, size: int) -> Step:
    """A step is one second of all pages, which ask at the same moment. 100 queues with targets and backlogs fill their lists."""
    for number in range(100):
        queen.call("ephemeral/configure", {"queue": f"e{number}", "options": {"sla": "99% within 1s"}})
        queen.call("ephemeral/push", {"queue": f"e{number}", "messages": [{"payload": 1}]})
    fill_queues(queen, 1000)
    until(lambda: b'"missing":[]' in queen.call("live?cluster=true"))
    pages, seconds = [queen.link() for _ in range(size)], itertools.count()

    def ask_all(path: str) -> None:
        for page in pages:
            page.send(http.request(path))
        for page in pages:
            expect(http.response(page), b'"missing":[]')

    def step() -> None:
        second = next(seconds)
        # A page asks for the whole history only when it opens.
        ask_all("live?cluster=true" + (f"&sinceMs={int(time.time() - 3) * 1000}" if second else ""))
        if second % 5 == 0:
            ask_all("slow?cluster=true&limit=50")

    return step


ROWS = [
    ClusterRow("forward", "batches of {} to eight partitions of two brokers", batches, 2000, 4, size_max=10_000),
    ClusterRow("forward-documents", "documents of {} MB, in the same way", documents, 1, 2, size_max=10),
    ClusterRow("hand-over", "a broker that leaves and joins, with {} messages", hand_over, 100_000, size_max=1_000_000),
    ClusterRow("dashboards", "{} open dashboards of two brokers", dashboards, 10, 1, size_max=1000),
]
