"""A row of the table of neighbours."""

import base64
import dataclasses
import random
import time
from collections.abc import Callable, Iterator
from typing import Any

from . import http
from .link import expect
from .servers import Nats, Needs, Queen, until

# What a neighbour does once. It fails unless the server has done all of it. A job that has to wait for the server to
# begin returns its duration in seconds.
Step = Callable[[], object]


@dataclasses.dataclass(frozen=True)
class Row:
    name: str
    # With {} for the size.
    title: str
    # Sets up a server for a size, and returns the step.
    prepare: Callable[[Any, int], Step]
    size: int
    # Steps a second, or None for a job that happens once.
    per_s: float | None = None
    # What the broker's limits allow.
    size_max: int | None = None
    needs: Needs = dataclasses.field(default_factory=Needs)
    nats: Callable[[Nats, int], Step] | None = None
    # Whether `prepare` works with Apache Kafka too.
    is_kafka: bool = False
    # Whether a step is one write that the broker must not split.
    is_atomic: bool = False
    # Deletion, retention or compaction. Only beside these do durable writes have a limit on PostgreSQL.
    is_cleanup: bool = False
    is_sqlite_only: bool = False
    # Whether the probe's pushes may be answered as `buffered`, which loadgen counts as an error.
    is_spooled: bool = False

    def scaled(self, scale: float) -> Row:
        """The row with larger steps, and as many times fewer, so that the load stays the same."""
        size = max(1, round(self.size * scale))
        size = min(size, self.size_max or size)
        return dataclasses.replace(self, size=size, per_s=self.per_s and self.per_s * self.size / size)

    @property
    def text(self) -> str:
        return self.title.format(f"{self.size:,}") + (f", {self.per_s:.3g}/s" if self.per_s else "")


def asking(queen: Queen, path: str, body: object, mark: bytes, count: int = 1, method: str = "") -> Step:
    """A step of one request, whose response has `mark` at least `count` times."""
    built = http.request(path, body, method)
    return lambda: expect(http.ask(queen.client, built), mark, count)


def in_turn(*steps: Step) -> Step:
    return lambda: [step() for step in steps]


def duration_s(has_begun: Callable[[], object], has_ended: Callable[[], object]) -> float:
    """Waits for a background job."""
    until(has_begun)
    began_s = time.monotonic()
    until(has_ended)
    # Below the gap between two polls, a duration is chance.
    return max(time.monotonic() - began_s, 0.2)


def chunks(count: int, size: int = 500) -> Iterator[range]:
    """Divides a set-up into small requests, whose turns do not hide those of the row."""
    return (range(start, min(start + size, count)) for start in range(0, count, size))


def noise(size: int) -> str:
    """A text that hardly compresses."""
    return base64.b64encode(random.randbytes(size))[:size].decode()


def document(megabytes: int) -> list[object]:
    """JSON of many small values: each element takes 100 bytes."""
    elements: list[object] = [{"id": 10_000 + n, "tags": ["a", "b"], "text": noise(60)} for n in range(10_000)]
    return elements * megabytes
