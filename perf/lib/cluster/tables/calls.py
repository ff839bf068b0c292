"""Calls on one ephemeral queue of three brokers, beside three plain NATS servers with a queue group."""

# mypy: allow-untyped-calls

import ctypes
import dataclasses
import statistics
from collections.abc import Iterator
from functools import partial
from typing import Any

from ...harness.children import Failed, Process
from ..brokers import planned, started
from ..load import Load, target
from ..row import Bench, Measured, Row
from .jobs import nats_cluster

OURS, NATS = "Queen", "NATS"
# The broker's workers pop up to --batch calls. NATS sends them ahead.
STYLES = {OURS: "--style pipelined --batch 64", NATS: ""}
# All tries miss a given owner in one of ten million cases.
TRIES_MAX = 40
DEFAULT_TENANT = (1).to_bytes(16)

Figures = dict[str, float]


@dataclasses.dataclass(frozen=True)
class Placement:
    """Servers are numbered from 0, where the first caller is."""

    name: str
    # Its probability.
    weight: float
    # loadgen puts its first worker at the second of these, if there is one.
    targets: tuple[int, ...]
    # The brokers that may own the queue.
    owners: tuple[int, ...] = (0, 1, 2)


AT_RANDOM = {
    OURS: [
        Placement("all at one broker", 1 / 9, (0,), (0,)),
        Placement("caller with worker, owner apart", 2 / 9, (0,), (1, 2)),
        Placement("caller at the owner, worker apart", 2 / 9, (0, 1), (0,)),
        Placement("worker at the owner, caller apart", 2 / 9, (0, 1), (1,)),
        Placement("all apart", 2 / 9, (0, 1), (2,)),
    ],
    NATS: [Placement("caller with worker", 1 / 3, (0,)), Placement("apart", 2 / 3, (0, 1))],
}
AT_EACH = {side: [Placement("", 1, (0, 1, 2))] for side in STYLES}


class Clusters:
    def __init__(self, bench: Bench, flags: str) -> None:
        self._bench, self._flags = bench, flags
        self._brokers = started(planned(bench, 3))
        self._servers: dict[str, list[Process]] = {OURS: [*self._brokers], NATS: nats_cluster(bench)}
        self._old_queues: set[str] = set()

    def measure(self, side: str, placement: Placement) -> Figures:
        """loadgen names its queue at random, so it is restarted until the owner fits."""
        servers = self._servers[side]
        scenario = f"request-reply --size 128 --deadline 1s --warmup 500ms --duration {self._bench.seconds * 1000:.0f}ms"
        flags = target("http" if side == OURS else "nats", *(servers[at].port for at in placement.targets))
        flags += ["--server-pid", ",".join(str(server.pid) for server in servers)]
        for _ in range(TRIES_MAX):
            load = Load(self._bench, f"{scenario} {STYLES[side]} {self._flags}", flags)
            if len(placement.owners) == len(servers) or self._owner(load) in placement.owners:
                report = load.report()
                if load.child.process.returncode:
                    raise Failed(f"loadgen has failed at {side}: {load.child.output_text()[-2000:]}")
                return figures_of(report)
            load.child.stop()
        raise Failed(f"no queue had the owner for: {placement.name}")

    def _owner(self, load: Load) -> int:
        """Waits until loadgen has declared its queue."""
        first = self._brokers[0]
        (queue,) = load.child.wait_until(lambda: {queue["queue"] for queue in first.call("ephemeral/queues")["queues"]} - self._old_queues)
        self._old_queues.add(queue)
        return owner([broker.name for broker in self._brokers], queue)


def owner(members: list[str], queue: str, partition: str = "Default") -> int:
    """The index of the member that owns a partition, by the frozen hash of shards/lib/fabric/src/members.rs."""
    xxh3 = ctypes.CDLL("libxxhash.so.0").XXH3_64bits_withSeed
    xxh3.argtypes, xxh3.restype = (ctypes.c_char_p, ctypes.c_size_t, ctypes.c_uint64), ctypes.c_uint64
    key = DEFAULT_TENANT + len(queue).to_bytes(4) + (queue + partition).encode()
    scores = [xxh3(key, len(key), xxh3(member.encode(), len(member), 0)) for member in members]
    return scores.index(max(scores))


def figures_of(report: Any) -> Figures:
    latency_us = report["latency_us"]
    return {"CPU a call": report["server"]["cpu_us_per_message"], "median": latency_us["p50"], "p99": latency_us["p99"], "rate": report["rate_per_s"]}


def compare(placements: dict[str, list[Placement]], flags: str, limits: Figures, bench: Bench) -> Iterator[Measured]:
    """A side's figure is the weighted mean of its placements. Each round starts with the other side."""
    clusters = Clusters(bench, flags)
    turns = [(side, placement) for side, own in placements.items() for placement in own]
    rounds = [{turn: clusters.measure(*turn) for turn in turns[:: -1 if number % 2 else 1]} for number in range(bench.rounds)]
    for name, limit in limits.items():
        means = {side: [sum(each.weight * found[side, each][name] for each in own) for found in rounds] for side, own in placements.items()}
        for side, own in placements.items():
            notes = {each: f"{statistics.median(found[side, each]['rate'] for found in rounds):,.0f}/s" for each in own}
            yield Measured(f"{name}, {side}", statistics.median(means[side]), "µs", rounds=means[side], note=notes.pop(own[0]) if len(own) == 1 else "")
            for each, note in notes.items():
                values = [found[side, each][name] for found in rounds]
                yield Measured(f"  {each.name}", statistics.median(values), "µs", rounds=values, note=note)
        yield Measured.ratio(f"{name}, ours over NATS", [ours / theirs for ours, theirs in zip(means[OURS], means[NATS])], at_most=limit)


def row(name: str, title: str, placements: dict[str, list[Placement]], flags: str, limits: Figures) -> Row:
    return Row("calls", name, title, partial(compare, placements, flags, limits))


ROWS = [
    row("lone", "One call at a time, with caller and worker at random brokers", AT_RANDOM, "--closed --pairs 1", {"CPU a call": 0.75}),
    row("batches", "The same with 64 calls in flight", AT_RANDOM, "--closed --pairs 1 --depth 64", {"CPU a call": 1}),
    row("nearby", "A worker and a caller with 64 calls in flight at each broker", AT_EACH, "--closed --pairs 3 --depth 64", {"CPU a call": 0.7}),
    row("nearby-open", "The same in an open loop, at 5,000 calls a second in all", AT_EACH, "--rate 5000 --pairs 3 --depth 64", {"median": 0.9, "p99": 0.7}),
]
