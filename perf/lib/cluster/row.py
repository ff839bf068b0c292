"""A row of a table: what it runs with, and the figures that it yields."""

import contextlib
import dataclasses
import pathlib
from collections.abc import Callable, Iterator, Sequence

from ..harness.children import free_port
from ..harness.postgres import Postgres
from ..harness.relay import Relay
from ..numbers import Ratio
from ..page.figures import number

# The unit of a ratio.
TIMES = "×"


@dataclasses.dataclass(frozen=True)
class Bench:
    """What a row starts ends with `running`, and has its files in `directory`."""

    running: contextlib.ExitStack
    # Ends after the last row.
    lasting: contextlib.ExitStack
    directory: pathlib.Path
    broker: str
    loadgen: str
    rounds: int
    seconds: float
    watch_s: float
    patience_s: float

    def database(self, *settings: str, primary: Postgres | None = None) -> Postgres:
        """Starts one on a TCP port."""
        return self.running.enter_context(Postgres(*settings, port=free_port(self.running), primary=primary.url if primary else None))

    def relay(self, server_port: int, delay_s: float = 0) -> Relay:
        return self.running.enter_context(Relay(server_port, delay_s))


@dataclasses.dataclass(frozen=True)
class Measured:
    """A figure, with the range in which it is wanted."""

    name: str
    value: float
    unit: str = ""
    at_most: float | None = None
    at_least: float | None = None
    # The wait was given up, so the real value is higher.
    is_lower_bound: bool = False
    # What the value is the median of.
    rounds: Sequence[float] = ()
    note: str = ""
    # Seconds since a fault, each with the longest latency of the messages that were due then.
    timeline_s: Sequence[Sequence[float]] = ()

    @classmethod
    def ratio(cls, name: str, rounds: list[float], at_most: float | None = None, at_least: float | None = None) -> Measured:
        ratio = Ratio.among(rounds)
        return cls(name, ratio.median, TIMES, at_most, at_least, rounds=rounds, note=ratio.range_text() if len(rounds) > 1 else "")

    @property
    def is_missed(self) -> bool:
        is_high = self.at_most is not None and (self.value > self.at_most or self.is_lower_bound)
        return is_high or (self.at_least is not None and self.value < self.at_least)

    def __str__(self) -> str:
        limits = {"at most": self.at_most, "at least": self.at_least}
        wanted = ", ".join(f"{word} {number(limit)}" for word, limit in limits.items() if limit is not None)
        value = f"{'over ' if self.is_lower_bound else ''}{number(self.value)} {self.unit}"
        return f"  {self.name:54} {value:14} {wanted:14} {'MISSED ' if self.is_missed else ''}{self.note}".rstrip()


@dataclasses.dataclass(frozen=True)
class Row:
    table: str
    name: str
    title: str
    measure: Callable[[Bench], Iterator[Measured]]
    system: str = "queen"

    @property
    def key(self) -> str:
        return f"{self.table}/{self.name}/{self.system}"

    def matches(self, pattern: str) -> bool:
        """A pattern has a table, a row or a system, or several of them with slashes."""
        return set(pattern.split("/")) <= {self.table, self.name, self.system}
