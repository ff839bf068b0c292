"""A run of loadgen in the background."""

# mypy: allow-untyped-calls

import json
import re
import uuid
from typing import Any

from ..harness.broker import environment
from ..harness.children import HOST, Child, Failed
from .row import Bench

FAULTS = ("lost", "duplicated", "reordered", "corrupted")


def target(scheme: str, *ports: int) -> list[str]:
    return ["--target", ",".join(f"{scheme}://{HOST}:{port}" for port in ports)]


class Load:
    def __init__(self, bench: Bench, scenario: str, flags: list[str]) -> None:
        self._file = bench.directory / f"{uuid.uuid4()}.json"
        files = ["--json", self._file, "--plot", self._file.with_suffix(".svg")]
        self.child = Child("loadgen", [bench.loadgen, *scenario.split(), *flags, *files], environment())
        bench.running.callback(self.child.kill)

    def wait_until_measuring(self) -> None:
        self.child.wait_until(lambda: re.search(r"\d/[\d.]+ s|s measured", self.child.output_text()))

    def report(self) -> Any:
        """Waits for the end."""
        self.child.process.wait(180)
        if not self._file.exists():
            raise Failed(f"loadgen has failed: {self.child.output_text()[-1000:]}")
        return json.loads(self._file.read_text())
