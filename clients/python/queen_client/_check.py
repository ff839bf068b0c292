"""Checks of arguments. Each returns the value to use."""

import math
from collections.abc import Mapping

# The broker's limits.
WAIT_MAX_S = 300
BATCH_MAX = 10_000


def seconds(name: str, value: float, least: float = 0, most: float = WAIT_MAX_S) -> float:
    if not least <= value <= most or value == math.inf:
        raise ValueError(f"`{name}` must be a finite number of seconds from {least} to {most}, not {value!r}")
    return value


def headers(value: Mapping[str, str] | None) -> dict[str, str] | None:
    if value and not all(isinstance(text, str) for pair in value.items() for text in pair):
        raise TypeError("the names and values of `headers` must be strings")
    return dict(value) if value else None


def lease(value: float) -> int:
    return math.ceil(seconds("lease", value, 1, math.inf))


def count(name: str, value: int, most: int = BATCH_MAX) -> int:
    if not (isinstance(value, int) and 1 <= value <= most):
        raise ValueError(f"`{name}` must be an integer from 1 to {most}, not {value!r}")
    return value
