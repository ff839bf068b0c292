"""Calls and pushes through client libraries. A program for each language is both the worker and the caller."""

# Most modules here have no types.
# mypy: allow-untyped-calls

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
NODE_PACKAGE = "@nats-io/transport-node@3.5.0"


def python_program(name: str = "calls.py") -> list[str]:
    python = installed_python(PYTHON_PACKAGES, target_dir() / "peers" / "calls-python")
    return ["env", f"PYTHONPATH={ROOT}/clients/python", str(python), f"{ROOT}/perf/lib/clients/{name}"]


def rust_program(given: str | None) -> list[str]:
    """Builds perf/calls, unless its path is given."""
    if given:
        return [str(pathlib.Path(given).resolve())]
    target = target_dir() / "peers" / "calls-rust"
    build(["cargo", "build", "--release", "--target-dir", str(target)], "perf/calls")
    return [str(target / "release" / "calls")]


def typescript_program() -> list[str]:
    target = target_dir() / "peers" / "calls-node"
    if not (target / "node_modules").exists():
        build(["npm", "install", "--silent", "--prefix", str(target), NODE_PACKAGE], "perf/lib/clients")
    return ["env", f"NODE_PATH={target}/node_modules", "node", f"{ROOT}/perf/lib/clients/calls.mjs"]


def go_program() -> list[str]:
    program = str(target_dir() / "peers" / "calls-go")
    build(["go", "build", "-o", program], "perf/calls-go")
    return [program]


def build(command: list[str], folder: str) -> None:
    try:
        subprocess.run(command, cwd=ROOT / folder, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise Failed(f"{folder} could not be built: {error}") from error


def call(program: list[str], verb: str, worker: str, server: Process, url: str, in_flight: int, seconds: float, cpu: int | None) -> dict[str, object]:
    """Runs a client that does `verb`, and one that does `worker` if that is `call`. Both are on `cpu` if it is given."""
    client = [*program, "nats" if url.startswith("nats:") else "queen"]
    with contextlib.ExitStack() as running:
        workers = [running.enter_context(Child("the worker", [*client, worker, url], cpu=cpu))] if verb == "call" else []
        if workers:
            workers[0].wait_until(lambda: "ready" in workers[0].output_text().splitlines())
        caller = running.enter_context(Child("the caller", [*client, verb, url, in_flight, f"{seconds:g}", PAYLOAD_BYTES], cpu=cpu))
        caller.wait_until(lambda: "start" in caller.output_text().splitlines())
        cpu_before_s = server.cpu_s()
        time.sleep(seconds)
        with contextlib.suppress(subprocess.TimeoutExpired):
            caller.process.wait(END_MAX_S)
        used_s = server.cpu_s() - cpu_before_s
        if caller.process.returncode != 0:
            raise Failed(f"the caller of {url} has failed or hangs:\n" + "".join(child.output_text() for child in (caller, *workers)))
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
