"""Ratios of paired measurements, on which all published figures are based.

Each round measures two servers one after the other and yields a ratio, for which the conditions were the same. The
figure is the median of these ratios. Its spread is the smallest and the largest of them.
"""

import dataclasses
import statistics


@dataclasses.dataclass(frozen=True)
class Ratio:
    """The median, the smallest and the largest of the rounds' ratios."""

    median: float
    smallest: float
    largest: float

    @classmethod
    def of(cls, ours, theirs):
        """The ratio of two columns with one value per round. Rounds that lack a value, or where `theirs` is 0, do not
        count; None if no round counts."""
        pairs = [(our, their) for our, their in zip(ours, theirs) if our is not None and their]
        if not pairs:
            return None
        return cls.among([our / their for our, their in pairs])

    @classmethod
    def among(cls, ratios: "list[float]") -> "Ratio":
        return cls(statistics.median(ratios), min(ratios), max(ratios))

    @property
    def is_level(self) -> bool:
        """Whether the range includes 1, so that the rounds do not tell the sides apart."""
        return self.smallest <= 1 <= self.largest

    def bounds_text(self, digits: int = 2) -> str:
        return f"{self.smallest:.{digits}f} to {self.largest:.{digits}f}"

    def range_text(self, digits: int = 2) -> str:
        return f"({self.bounds_text(digits)}{', level' if self.is_level else ''})"

    def __str__(self):
        return f"{self.median:.2f} {self.range_text()}"


def median(values):
    """The median of all values that are not None; None if there are none."""
    measured = [value for value in values if value is not None]
    return statistics.median(measured) if measured else None


def median_round(values):
    """The index of the round with the median value, or with the lower of two; None if nothing was measured."""
    measured = sorted((value, index) for index, value in enumerate(values) if value is not None)
    return measured[(len(measured) - 1) // 2][1] if measured else None


def widened(at_most, again):
    """The limit of a ratio, or the difference between two sides that run the same program if that is larger.

    `again` is the ratio of these two sides, or None.
    """
    return max(at_most, again.median, 1 / again.median) if again and again.median else at_most


def verdict(value, at_most):
    """Whether a value is within its limit, as text. A value that equals the limit is."""
    if value is None:
        return "not measured"
    return "held" if value <= at_most else "not held"


def seconds_text(seconds):
    """A duration as text: `95 s`, `12 min`."""
    return f"{seconds:.0f} s" if seconds < 120 else f"{seconds / 60:.0f} min"
