"""Runs contests: measures each side in turns, and starts a new server for every run."""

import contextlib
import dataclasses
import json
import os
import pathlib
import re
import shutil
import subprocess
import threading
from typing import Any

from .broker import exchange, record_answers, start_broker, start_floor
from .calls import call
from .harness.children import HOST, Failed
from .contests import PINNED, Contest
from .flood import flood
from .neighbours import Neighbour
from .numbers import median
from .peers import start_jetstream
from .pipelines import pipelines
from .place import ROOT

SERVER_CPU, LOAD_CPU = 0, 1

# What wrk, or one of our scripts for it, prints if requests have failed.
TROUBLES = ("Non-2xx", "Socket errors", "rolled back", "rejected acks")
# How loadgen names calls that have missed their deadline.
MISSES = ("timeout", "too_late", "late_reply")
SCHEMES = {"redis": "redis", "nats": "nats", "rembus": "ws"}

# Estimates of the time that a run takes in addition to its warm-up and measured part: starting, draining, stopping.
OVERHEAD_S = {"queen-engine": 4.0}
OVERHEAD_DEFAULT_S = 1.0
PARKING_S = 12.0
# Includes filling queues, reading back, and creating a schema.
DURABLE_S = 12.0
BACKLOG_MAX_S = 120


@dataclasses.dataclass(frozen=True)
class Tools:
    """The programs of a comparison, and its scratch directory."""

    broker: pathlib.Path
    floor: pathlib.Path
    loadgen: pathlib.Path
    peers: object
    scratch: pathlib.Path
    # An older build of the broker.
    baseline: pathlib.Path = None
    # The neighbour in durable contests.
    beside: str = None
    # The command of each language's caller and worker.
    clients: dict = None


@dataclasses.dataclass(frozen=True)
class Timing:
    """The number of rounds and the length of each run."""

    rounds: int
    warmup_s: float
    measured_s: float

    def lengths_s(self, contest: Contest) -> tuple[float, float]:
        """The warm-up and the measured part of a contest's runs."""
        return max(self.warmup_s, contest.warmup_min_s), max(self.measured_s, contest.measured_min_s)

    def run_s(self, contest, side):
        """The estimated duration of a run."""
        overhead_s = PARKING_S if contest.parked else OVERHEAD_S.get(side.server, OVERHEAD_DEFAULT_S)
        if side.store:
            overhead_s = DURABLE_S
        return sum(self.lengths_s(contest)) + overhead_s

    def contest_s(self, contest):
        """The estimated duration of a contest."""
        round_s = sum(self.run_s(contest, side) for side in contest.sides)
        calibration_s = self.run_s(contest, contest.sides[0]) if contest.share_of_peak else 0
        return len(contest.placements) * (self.rounds * round_s + calibration_s)


class Turns:
    """Runs contests, all with the same tools and timing."""

    def __init__(self, tools, timing):
        self.tools = tools
        self.timing = timing

    def all_rounds(self, contest, placement):
        """Runs all rounds of a contest. Each round has one measurement per side, and starts with another side."""
        pace = contest.pace
        if contest.share_of_peak:
            peak = self.run(contest, placement, contest.sides[0], pace, "peak")
            rate = round(contest.share_of_peak * peak["rate_per_s"])
            print(f"  a closed loop reaches {peak['rate_per_s']:,.0f}/s; pacing at {rate:,}/s", flush=True)
            pace = ("--rate", str(rate), "--arrivals", "poisson")
        rounds = []
        for number in range(1, self.timing.rounds + 1):
            measured = dict.fromkeys(side.name for side in contest.sides)
            first = (number - 1) % len(contest.sides)
            for side in contest.sides[first:] + contest.sides[:first]:
                measured[side.name] = self.run(contest, placement, side, pace, f"round-{number}")
                print(f"  round {number}  {measurement_text(side, measured[side.name])}", flush=True)
            rounds.append(measured)
        return rounds

    def run(self, contest, placement, side, pace, name):
        """Makes one measurement on a new server. Failed checks of the load generator are part of the result."""
        directory = self.tools.scratch / contest.name / placement / name
        directory.mkdir(parents=True, exist_ok=True)
        report = directory / f"{side.name}.json"
        with contextlib.ExitStack() as undo:
            database = undo.enter_context(self.tools.peers.database()) if side.store == "postgres" else None
            undo.callback(shutil.rmtree, directory / f"data-{side.name}", ignore_errors=True)
            neighbour = Neighbour(self.tools.beside, self.tools.loadgen) if side.store and self.tools.beside else None
            settings = (database or {}) | neighbour.settings() if neighbour else database
            server = undo.enter_context(self.server(side, placement, directory, settings))
            if neighbour:
                undo.enter_context(neighbour.running())
            if contest.publications or contest.pipelined:
                undo.callback(os.sched_setaffinity, 0, os.sched_getaffinity(0))
                os.sched_setaffinity(0, {LOAD_CPU})
                if contest.pipelined:
                    return pipelines(side.server, server.port, server.cpu_s, contest.pipelined, *self.timing.lengths_s(contest))
                return flood(side.server, server.port, server.cpu_s, contest.publications, contest.subscribers)
            if contest.language:
                program, cpu = self.tools.clients[contest.language], LOAD_CPU if placement == PINNED else None
                return call(program, contest.verb, contest.worker, server, url(side, server), contest.in_flight, self.timing.measured_s, cpu)
            if side.script:
                return self.run_wrk(server, placement, side.script)
            if contest.parked:
                with ParkedMemory(server, contest.parked) as memory:
                    measured = self.run_loadgen(contest, placement, side, pace, server, report)
                return measured | {"bytes_each": memory.bytes_each}
            measured = self.run_loadgen(contest, placement, side, pace, server, report)
            if contest.load[0] == "jobs" and side.server == "queen":
                jobs = scraped(server, "queen_process_ack_messages_total")
                measured["commits_each"] = scraped(server, "queen_store_commits_total") / jobs if jobs else None
            return measured

    def server(self, side, placement, directory, database):
        cpu = SERVER_CPU if placement == PINNED else None
        if side.server in ("queen", "baseline"):
            binary = self.tools.broker if side.server == "queen" else self.tools.baseline
            return start_broker(binary, directory / f"data-{side.name}", side.data_cpus, database, side.spin_us)
        if side.server == "floor":
            on_a_core = [] if cpu is None else ["--cpu", cpu]
            return start_floor(self.tools.floor, *on_a_core, "--answers", self.recorded_answers())
        if side.store == "jetstream":
            return start_jetstream(self.tools.peers.nats, cpu, directory / f"data-{side.name}")
        return self.tools.peers.start(side.server, cpu, database)

    def recorded_answers(self):
        """The directory with the broker's recorded answers. Records them at the first use."""
        directory = self.tools.scratch / "answers"
        if not directory.exists():
            directory.mkdir()
            with start_broker(self.tools.broker, self.tools.scratch / "recorded", SERVER_CPU) as broker:
                record_answers(broker.port, directory)
        return directory

    def load_command(self, contest, placement, side):
        """The command that generates the load, without its target and pacing."""
        cpus = ["--cpus", str(LOAD_CPU)] if placement == PINNED else []
        # A backlog is measured from its first message on, until it is empty.
        is_backlog = contest.load[0] == "durable-pop" or (contest.load[0] == "jobs" and "--prefill" in contest.load)
        warmup_s, measured_s = (0, BACKLOG_MAX_S) if is_backlog else self.timing.lengths_s(contest)
        times = ["--warmup", f"{warmup_s:g}s", "--duration", f"{measured_s:g}s"]
        return ["loadgen", *contest.load, *side.load, *times, *cpus]

    def run_loadgen(self, contest, placement, side, pace, server, report):
        command = [self.tools.loadgen, *self.load_command(contest, placement, side)[1:], *pace, "--quiet"]
        command += ["--target", url(side, server)]
        if side.store == "postgres":
            command += ["--postgres-pid", self.tools.peers.cluster().server.pid]
        command += ["--server-pid", server.pid, "--json", report, "--plot", report.with_suffix(".svg")]
        ran = subprocess.run([str(word) for word in command], capture_output=True, text=True, stdin=subprocess.DEVNULL)
        if ran.returncode not in (0, 1) or not report.exists():
            raise Failed(f"`{' '.join(ran.args)}` exited with code {ran.returncode}:\n{ran.stdout}{ran.stderr}")
        return measurement(json.loads(report.read_text()), report)

    def run_wrk(self, server, placement, script):
        cpus = ["taskset", "-c", str(LOAD_CPU)] if placement == PINNED else []
        seconds = round(self.timing.warmup_s + self.timing.measured_s)
        command = [*cpus, "wrk", "-t1", "-c16", f"-d{seconds}s", "-s", ROOT / "perf" / "wrk" / script]
        cpu_before_s = server.cpu_s()
        ran = subprocess.run([*map(str, command), f"http://{HOST}:{server.port}"], capture_output=True, text=True)
        cpu_s = server.cpu_s() - cpu_before_s
        requests = re.search(r"(\d+) requests in", ran.stdout)
        rate = re.search(r"Requests/sec:\s+([\d.]+)", ran.stdout)
        if not requests or not rate or any(trouble in ran.stdout for trouble in TROUBLES):
            raise Failed(f"wrk failed:\n{ran.stdout}{ran.stderr}")
        rate_per_s = float(rate.group(1))
        return {
            "rate_per_s": rate_per_s,
            "interval_us": 1e6 / rate_per_s,
            "cpu_us": 1e6 * cpu_s / int(requests.group(1)),
            "faults": {},
        }


class ParkedMemory:
    """Waits until the broker counts all pops as parked, and then divides the growth of its resident memory by them."""

    CHECK_INTERVAL_S = 0.2

    def __init__(self, server, count):
        self.server = server
        self.count = count
        self.bytes_each = None
        self.is_over = threading.Event()
        # The memory that a first request takes must not count.
        self.parked()
        self.before_bytes = server.resident_bytes()
        self.thread = threading.Thread(target=self.check)

    def parked(self):
        return scraped(self.server, "queen_parked_long_polls")

    def check(self):
        while not self.is_over.wait(self.CHECK_INTERVAL_S):
            # The broker does not answer while it accepts thousands of connections, or after it has ended.
            with contextlib.suppress(OSError, Failed):
                if self.parked() >= self.count:
                    self.bytes_each = (self.server.resident_bytes() - self.before_bytes) / self.count
                    return

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.is_over.set()
        self.thread.join()


def scraped(server, name):
    """The value of one of the broker's metrics."""
    metrics = exchange(server.port, "GET", "/metrics/prometheus").decode()
    return int(re.search(rf"^{name} (\d+)$", metrics, re.MULTILINE).group(1))


def url(side, server):
    return f"{SCHEMES.get(side.server, 'http')}://{HOST}:{server.port}"


def measurement(report, path):
    """The figures of a loadgen report that the comparison uses. Latencies are in microseconds."""
    server = report["server"] or {}
    kinds = ("lost", "duplicated", "reordered", "corrupted", "errors")
    # Only a slow worker excuses a missed deadline.
    may_miss = report["plan"].get("deadline_s") and report["plan"].get("work_s")
    if may_miss:
        report = report | {"errors": sum(n for kind, n in report["errors_by_kind"].items() if kind not in MISSES)}
    return {
        "rate_per_s": report["rate_per_s"],
        "paced_per_s": report["plan"]["rate_per_s"],
        "interval_us": 1e6 / report["rate_per_s"] if report["rate_per_s"] else None,
        **{metric: report["latency_us"][metric] or None for metric in ("p50", "p99", "p999", "max")},
        "cpu_us": server.get("cpu_us_per_message"),
        "with_store_us": with_store_us(report),
        "peak_bytes": server.get("peak_rss_bytes"),
        "faults": {kind: report[kind] for kind in kinds if report.get(kind)},
        "report": str(path),
    } | (in_time(report) if may_miss else {})


def in_time(report: dict[str, Any]) -> dict[str, float]:
    """The share of the possible replies that did not come in time. Those are the load or the workers' capacity,
    whichever is less. Random arrivals make the load differ from the nominal rate."""
    offered_per_s = report["due"] / report["duration_s"]
    possible_per_s = min(offered_per_s, report["plan"]["pairs"] / report["plan"]["work_s"])
    return {"offered_per_s": offered_per_s, "missed_share": max(0, 1 - report["rate_per_s"] / possible_per_s)}


def with_store_us(report):
    """The CPU time of a durable message, including that of PostgreSQL if it is used; None for other messages."""
    used = [report[part]["cpu_us_per_message"] for part in ("server", "postgres") if report.get(part)]
    is_durable = report.get("scenario", "").startswith("durable-")
    return sum(used) if is_durable and used and None not in used else None


def measurement_text(side, measured):
    """A measurement as one line of text."""
    words = [f"{side.name:14} {measured['rate_per_s']:9,.0f}/s"]
    for name, metric in (("p50", "p50"), ("p99", "p99"), ("max", "max"), ("CPU", "cpu_us"), ("all CPU", "with_store_us")):
        if measured.get(metric) is not None:
            words.append(f"{name} {measured[metric]:9,.1f} us")
    if measured.get("bytes_each"):
        words.append(f"{measured['bytes_each']:,.0f} bytes each")
    words += [f"{kind.upper()} {count:,}" for kind, count in measured["faults"].items()]
    return "  ".join(words)


def medians(rounds, side):
    """The median of each metric over all rounds of a side."""
    metrics = dict.fromkeys(metric for measured in rounds for metric in measured[side])
    figures = [metric for metric in metrics if metric not in ("faults", "report")]
    return {metric: median(measured[side].get(metric) for measured in rounds) for metric in figures}
