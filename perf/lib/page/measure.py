"""Runs the parts of the report, and keeps the results of those that succeed."""

import json
import pathlib
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence

from ..harness.children import Failed
from ..place import ROOT, machine, machine_text
from . import results
from .parts import PARTS, command
from .results import Setup

SCRIPTS = ROOT / "perf"
# What the measured programs are built from.
SOURCES = ("src", "shards", "clients", "loadgen", "perf/floor", "build.rs", "Cargo.toml", "Cargo.lock", ".cargo")


def setup_of(broker: pathlib.Path, rounds: int, seconds: float) -> Setup:
    """The setup of a run on this machine. Its commit is the last that changed the sources before the broker was built,
    so a commit to the docs or the scripts outdates no result."""
    version = subprocess.run([broker, "--version"], capture_output=True, text=True, check=False).stdout.strip()
    built_at = re.search(r"\b([0-9a-f]{12})\b(?!-dirty)", version)
    if not built_at:
        raise Failed(f"{broker} is not the build of a commit ({version}); commit your changes and build it again")
    log = ["git", "log", "-1", "--format=%H", built_at[1], "--", *SOURCES]
    commit = subprocess.run(log, cwd=ROOT, capture_output=True, text=True, check=False).stdout[:8]
    if not commit:
        raise Failed(f"{broker} was built at {built_at[1]}, which this repository does not have")
    profile = broker.parent.name
    if profile not in ("packaged", "dist", "release"):
        raise Failed(f"cannot tell how {broker} was built; it has to be in the directory packaged, dist or release")
    return Setup(commit, profile, machine_text(machine()), rounds, seconds)  # type: ignore[no-untyped-call]


def run(parts: Sequence[str], programs: Mapping[str, pathlib.Path], setup: Setup, directory: pathlib.Path) -> None:
    """Measures these parts anew. One that fails does not stop the others."""
    results.check_setup(directory, [part for part in PARTS if part not in parts], setup)
    for part in parts:
        results.discard(directory, part)
    for part in parts:
        print(f"\n== {part}", flush=True)
        started_s, output = time.monotonic(), directory / part
        shutil.rmtree(output, ignore_errors=True)
        script, *arguments = command(part, programs, setup.rounds, setup.seconds)
        code = exit_code([sys.executable, str(SCRIPTS / script), *arguments, "--output", str(output)])
        if code == 0:
            (file,) = output.glob("*.json")
            results.keep(directory, part, setup, json.loads(file.read_text()))
        print(f"== {part} {'FAILED after' if code else 'took'} {time.monotonic() - started_s:.0f} s", flush=True)


def exit_code(words: Sequence[str]) -> int:
    with subprocess.Popen(words) as script:
        try:
            return script.wait()
        finally:
            # After a signal, `subprocess.run` would kill the script before it has removed its data.
            script.terminate()
