"""The kept results of the report's parts: a file for each, with the setup that it was measured in."""

import dataclasses
import json
import pathlib
import zlib
from collections.abc import Collection, Iterable
from typing import Any

from ..cluster import record
from ..harness.children import Failed
from .figures import Figure
from .parts import PARTS


@dataclasses.dataclass(frozen=True)
class Setup:
    """What all figures of the page have in common."""

    commit: str
    # Cargo's, such as `dist`, or `packaged` for what ./release has built.
    profile: str
    machine: str
    rounds: int
    seconds: float


@dataclasses.dataclass(frozen=True)
class Results:
    setup: Setup
    # The JSON of each part's script.
    parts: dict[str, Any]

    def contest(self, name: str, side: str, metric: str) -> Figure:
        """A figure of perf/compare."""
        contests = {found["name"]: found["rounds"] for part in self.parts.values() for found in part.get("contests", ())}
        return complete([sides.get(side, {}) for sides in contests.get(name, ())], metric, f"{side} in {name}")

    def cluster(self, part: str, row: str, name: str) -> Figure:
        """A figure of perf/cluster."""
        figure = record.parse(self.parts[part])[row].figure(name)
        return Figure(figure.rounds or [figure.value])

    def kafka(self, row: str, server: str, metric: str) -> Figure:
        """A figure of perf/kafka."""
        return complete(self.parts["kafka"]["rows"].get(row, {}).get(server, []), metric, f"{server} in {row}")


def complete(rounds: list[dict[str, float]], metric: str, whose: str) -> Figure:
    if not rounds or any(figures.get(metric) is None for figures in rounds):
        raise Failed(f"the results lack {metric} of {whose}; measure its part again")
    return Figure([figures[metric] for figures in rounds])


def path(directory: pathlib.Path, part: str) -> pathlib.Path:
    return directory / f"{part}.json"


def checksum(setup: object, result: object) -> int:
    """Shows that a result is what its script wrote, so that the pages can rely on its shape."""
    return zlib.crc32(json.dumps([setup, result]).encode())


def keep(directory: pathlib.Path, part: str, setup: Setup, result: object) -> None:
    kept = {"setup": dataclasses.asdict(setup), "result": result}
    path(directory, part).write_text(json.dumps(kept | {"checksum": checksum(**kept)}, indent=1))


def discard(directory: pathlib.Path, part: str) -> None:
    path(directory, part).unlink(missing_ok=True)


def read(directory: pathlib.Path, part: str) -> tuple[Setup, Any]:
    try:
        kept = json.loads(path(directory, part).read_text())
        if checksum(kept["setup"], kept["result"]) != kept.get("checksum"):
            raise ValueError("its checksum is wrong or missing")
        return Setup(**kept["setup"]), kept["result"]
    except (ValueError, KeyError, TypeError) as error:
        raise Failed(f"{path(directory, part)} is damaged ({error}); remove it, and measure its part again") from error


def check_setup(directory: pathlib.Path, parts: Iterable[str], setup: Setup) -> None:
    """Fails if one of these parts has a result from another setup."""
    for part in parts:
        if path(directory, part).exists():
            for name, value in dataclasses.asdict(read(directory, part)[0]).items():
                if value != (wanted := getattr(setup, name)):
                    raise Failed(f"the result of {part} has {name} {value}, not {wanted}; measure all parts again")


def missing(directory: pathlib.Path, parts: Iterable[str] = tuple(PARTS)) -> list[str]:
    return [part for part in parts if not path(directory, part).exists()]


def load(directory: pathlib.Path, parts: Collection[str] = tuple(PARTS)) -> Results:
    """The results of these parts. Fails if one is missing, or their setups differ."""
    if lacking := missing(directory, parts):
        advice = f"measure them with --only {','.join(lacking)}" if len(parts) == len(PARTS) else "measure the section again"
        raise Failed(f"{directory} lacks results, so no page is written; {advice}")
    setup, _ = read(directory, next(iter(parts)))
    check_setup(directory, parts, setup)
    return Results(setup, {part: read(directory, part)[1] for part in parts})
