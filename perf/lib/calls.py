"""Request and reply through client libraries. A program for each language is both the worker and the caller."""

# Most modules here have no types.
# mypy: allow-untyped-calls

from __future__ import annotations

import contextlib
import json
import pathlib
import subprocess
import time

from .harness.children import Child, Failed, Process
from .need import installed_python, target_dir
from .place import ROOT

PAYLOAD_BYTES = 128
END_MAX_S = 60
# The peer's client, and what ours depends on. Ours is imported from the checkout.
PYTHON_PACKAGES = ("nats-py==2.17.0", "httptools==0.9.0", "msgspec==0.23.0")


def python_program(name: str = "calls.py") -> list[str]:
    python = installed_python(PYTHON_PACKAGES, target_dir() / "peers" / "calls-python")
    return ["env", f"PYTHONPATH={ROOT}/clients/python", str(python), f"{ROOT}/perf/lib/clients/{name}"]


def rust_program(given: str | None) -> list[str]:
    """Builds perf/calls, unless its path is given."""
    if given:
        return [str(pathlib.Path(given).resolve())]
    target = target_dir() / "peers" / "calls-rust"
    command = ["cargo", "build", "--release", "--target-dir", str(target)]
    try:
        subprocess.run(command, cwd=ROOT / "perf" / "calls", check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise Failed(f"perf/calls could not be built: {error}") from error
    return [str(target / "release" / "calls")]


def call(program: list[str], server: Process, url: str, in_flight: int, seconds: float, cpu: int | None) -> dict[str, object]:
    """Runs a worker and a caller, both on `cpu` if it is given, and returns the measurement."""
    client = [*program, "nats" if url.startswith("nats:") else "queen"]
    with Child("the worker", [*client, "serve", url], cpu=cpu) as worker:
        worker.wait_until(lambda: "ready" in worker.output_text().splitlines())
        with Child("the caller", [*client, "call", url, in_flight, f"{seconds:g}", PAYLOAD_BYTES], cpu=cpu) as caller:
            caller.wait_until(lambda: "start" in caller.output_text().splitlines())
            cpu_before_s = server.cpu_s()
            time.sleep(seconds)
            with contextlib.suppress(subprocess.TimeoutExpired):
                caller.process.wait(END_MAX_S)
            used_s = server.cpu_s() - cpu_before_s
            if caller.process.returncode != 0:
                raise Failed(f"the caller of {url} has failed or hangs:\n{caller.output_text()}{worker.output_text()}")
            result = json.loads(caller.output_text().splitlines()[-1])
    return {
        "rate_per_s": result["calls"] / result["seconds"],
        "interval_us": 1e6 * result["seconds"] / result["calls"],
        "p50": result["p50_us"],
        "p99": result["p99_us"],
        "cpu_us": 1e6 * used_s / result["calls"],
        # A wrong reply fails the caller.
        "faults": {},
    }
