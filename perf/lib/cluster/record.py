"""The file with the latest result of each row."""

import dataclasses
import json
import pathlib
from typing import Any

from ..harness.children import Failed
from .row import Measured

FILE_NAME = "cluster.json"


@dataclasses.dataclass(frozen=True)
class Result:
    # Of the system that was measured.
    version: str
    machine: str
    figures: list[Measured]
    # Why the row did not get to its end.
    error: str = ""

    def check_types(self) -> None:
        texts = [self.version, self.machine, *(text for figure in self.figures for text in (figure.name, figure.unit, figure.note))]
        numbers = [number for figure in self.figures for number in (figure.value, *figure.rounds)]
        numbers += [number for figure in self.figures for at_s, latency_s in figure.timeline_s for number in (at_s, latency_s)]
        for values, kinds in (texts, (str,)), (numbers, (int, float)):
            if wrong := [value for value in values if not isinstance(value, kinds)]:
                raise TypeError(f"{wrong[0]!r} is no {kinds[-1].__name__}")

    def figure(self, name: str) -> Measured:
        for figure in self.figures:
            if figure.name == name:
                return figure
        raise Failed(f"the results lack the figure {name!r}; measure its row of perf/cluster again")


def parse(rows: dict[str, Any]) -> dict[str, Result]:
    return {key: Result(**row | {"figures": [Measured(**figure) for figure in row["figures"]]}) for key, row in rows.items()}


def load(file: pathlib.Path) -> dict[str, Result]:
    """The results by the keys of their rows."""
    try:
        results = parse(json.loads(file.read_text())) if file.exists() else {}
        for result in results.values():
            result.check_types()
        return results
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise Failed(f"{file} is damaged, or holds no results of perf/cluster ({error})") from error


def keep(file: pathlib.Path, key: str, result: Result) -> None:
    """Replaces the result of one row."""
    rows = {name: dataclasses.asdict(row) for name, row in (load(file) | {key: result}).items()}
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps(rows, indent=1) + "\n")
