"""Measured figures, and their text in tables."""

import dataclasses
import re
import statistics
from collections.abc import Callable, Iterable, Sequence

from ..numbers import Ratio

# Writes a value with its unit.
Unit = Callable[[float], str]


@dataclasses.dataclass(frozen=True)
class Figure:
    """A value for each round."""

    rounds: Sequence[float]

    @property
    def median(self) -> float:
        return statistics.median(self.rounds)

    def over(self, other: Figure) -> Ratio:
        """The ratio within each round."""
        return Ratio.among([ours / theirs for ours, theirs in zip(self.rounds, other.rounds, strict=True)])

    def text(self, unit: Unit) -> str:
        """The median, with half the range of the rounds. A wide range is lopsided, so it is written out."""
        low, high = min(self.rounds), max(self.rounds)
        if high - low <= abs(self.median) / 100:
            return unit(self.median)
        if high - low > abs(self.median):
            return f"{unit(self.median)} ({unit(low)} to {unit(high)})"
        return f"{unit(self.median)} ±{(high - low) / 2 / abs(self.median):.0%}"


def number(value: float) -> str:
    """At most three significant digits."""
    return f"{float(f'{value:.3g}'):,.12g}"


def micros(time_us: float) -> str:
    for name, unit_us in (("s", 1e6), ("ms", 1e3)):
        if abs(time_us) >= 0.9995 * unit_us:
            return f"{number(time_us / unit_us)} {name}"
    return f"{number(time_us)} µs"


def millis(time_ms: float) -> str:
    return micros(time_ms * 1e3)


def seconds(time_s: float) -> str:
    return micros(time_s * 1e6)


def size(size_bytes: float) -> str:
    return megabytes(size_bytes / 1e6) if size_bytes >= 1e6 else f"{number(size_bytes)} bytes"


def megabytes(size_mb: float) -> str:
    return f"{number(size_mb)} MB"


def times(ratio: Ratio) -> str:
    """A ratio in a table."""
    return "level" if ratio.is_level else f"{ratio.median:.2f} ×"


def factor(ratio: Ratio) -> str:
    """A ratio in a sentence, between "is" and "that of"."""
    return f"level ({ratio.bounds_text()} times) with" if ratio.is_level else f"{ratio} times"


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A Markdown table with labels in the first column, and figures in the others."""
    first, *others = (f"| {' | '.join(cells)} |" for cells in (head, *rows))
    return "\n".join([first, "|---|" + "--:|" * (len(head) - 1), *others])


def unindented(block: str) -> str:
    return re.sub(r"(?m)^    ", "", block).strip()
