"""The probes: open loops of small requests, each from a loadgen with real-time priority."""

import contextlib
import functools
import json
import os
import pathlib
import signal
import subprocess
import time

from ..harness.broker import environment
from ..harness.children import HOST, Child, Failed
from .figures import Latency
from .link import TIMEOUT_S
from .servers import Server

LOADS = {
    "reply": "request-reply --style verbs --rate 1000 --pairs 8",
    "push": "durable-push --rate 200 --connections 8",
    "produce": "push --rate 200 --connections 8",
}
WARMUP_MS = 200


@functools.cache
def has_real_time() -> bool:
    return subprocess.run(["chrt", "--fifo", "2", "true"], capture_output=True, check=False).returncode == 0


class Probe:
    """One of `LOADS`. It measures from `measures_from_s` until it is stopped."""

    def __init__(self, name: str, loadgen: pathlib.Path, server: Server, running: contextlib.ExitStack, may_fail: bool) -> None:
        self.name, self._report = name, server.scratch / f"{name}.json"
        target = ("--target", f"kafka://{HOST}:{server.kafka_port}") if name == "produce" else server.target
        command = [loadgen, *LOADS[name].split(), *target, "--warmup", f"{WARMUP_MS}ms", "--duration", "10m", "--quiet"]
        command += ["--json", self._report, "--plot", os.devnull, "--server-pid", server.child.pid]
        command += ["--allow", "errors"] * may_fail
        self._child = Child(f"the probe {name}", command, environment(**({"QUEEN_TOKEN": server.token} if server.token else {})))
        running.callback(self._child.kill)
        threads = pathlib.Path(f"/proc/{self._child.pid}/task")
        self._child.wait_until(lambda: len(os.listdir(threads)) > 1)
        if has_real_time():
            for thread in map(int, os.listdir(threads)):
                # The main thread writes the report, and must not delay the executor of another probe.
                os.sched_setscheduler(thread, os.SCHED_FIFO, os.sched_param(1 if thread == self._child.pid else 2))
        # The warm-up begins once the executor has connected.
        self.measures_from_s = time.monotonic() + WARMUP_MS / 1000 + 0.05

    def stop(self) -> Latency:
        self._child.process.terminate()
        if self._child.process.wait(TIMEOUT_S) != 128 + signal.SIGTERM:
            raise Failed(f"the probe {self.name} failed:\n{self._child.output_text()}")
        latency_us = json.loads(self._report.read_text())["latency_us"]
        if not latency_us["max"]:
            raise Failed(f"the probe {self.name} has measured nothing")
        return Latency(*(latency_us[key] / 1000 for key in ("p50", "p99", "p999", "max")))
