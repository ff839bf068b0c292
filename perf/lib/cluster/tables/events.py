"""The longest time without service of each protocol while something happens to a cluster, mostly to its third server."""

import contextlib
import dataclasses
import pathlib
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

from .. import faults
from ..call_probes import CALLS, FROM_THIRD, TO_THIRD
from ..probes import Outage
from ..row import Bench, Measured, Row
from ..systems import DURABLE, EPHEMERAL, GROUP, KAFKA, REMBUS, Peer, Queen, System

ABSENCE = "the database's absence"
FAULTY = "faulty messages"
# What counts as no interruption.
BRIEF_S = 1.0
GRACEFUL = {DURABLE: BRIEF_S, EPHEMERAL: BRIEF_S}
UNHARMED = dict.fromkeys((DURABLE, EPHEMERAL, REMBUS, KAFKA), BRIEF_S)
HUNG = {DURABLE: BRIEF_S, EPHEMERAL: 4.5, REMBUS: 5}
RECONNECTED = UNHARMED | {DURABLE: 3, KAFKA: 3}
ALL = (0, 1, 2)
PEERS = ("nats", "kafka")
# JetStream is watched for longer: its elections take seconds, and loadgen retries only every 5 s.
NATS_EXTRA_S = 9
# A timeline's range around its fault, and its resolution.
BEFORE_S, AFTER_S, STEP_S = 3, 12, 0.1


@dataclasses.dataclass(frozen=True)
class Event:
    name: str
    title: str
    fault: Callable[[Any], AbstractContextManager[float]]
    # For Queen. The database's absence is added for the protocols that need it.
    wanted_s: dict[str, float]
    queen: Callable[[Bench], Queen] = Queen
    peers: tuple[str, ...] = ()
    has_clients_at_all: bool = False
    # It is watched for this long, and then until Kafka's clients have service.
    watch_s: float = 7.5
    waits_for_kafka: bool = True
    has_tuned_client: bool = False
    may_fail_requests: bool = True
    has_timeline: bool = False

    def measure(self, name: str, bench: Bench) -> Iterator[Measured]:
        """Each round has new servers. An outage is the median of its rounds, and a count is the highest."""
        rounds = []
        for _ in range(bench.rounds):
            with tempfile.TemporaryDirectory(dir=bench.directory) as directory, contextlib.ExitStack() as running:
                rounds.append(list(self._round(name, dataclasses.replace(bench, running=running, directory=pathlib.Path(directory)))))
        for figures in zip(*rounds, strict=True):
            worst, values = max(figures, key=lambda figure: (figure.is_lower_bound, figure.value)), [figure.value for figure in figures]
            yield dataclasses.replace(worst, value=statistics.median(values), rounds=values) if worst.unit else worst

    def _round(self, name: str, bench: Bench) -> Iterator[Measured]:
        is_queen = name == "queen"
        watch_s = max(bench.watch_s, self.watch_s + (NATS_EXTRA_S if name == "nats" else 0))
        fault_s, absence_s, outages = self._watch(self.queen(bench) if is_queen else Peer(bench, name), watch_s, bench.patience_s)
        if absence_s:
            yield Measured(ABSENCE, absence_s, "s")
        for protocol, outage in outages.items():
            wanted_s = self.wanted_s.get(protocol) if is_queen else None
            if wanted_s and protocol in (DURABLE, KAFKA):
                wanted_s += absence_s
            note, timeline_s = listed(outage.failed_requests), timeline(outage.latencies_s, fault_s) if self.has_timeline else ()
            yield Measured(protocol, outage.longest_s, "s", wanted_s, is_lower_bound=not outage.is_over, note=note, timeline_s=timeline_s)
        if is_queen and not self.may_fail_requests:
            failed = sum(sum(outages[protocol].failed_requests.values()) for protocol in (DURABLE, EPHEMERAL, REMBUS))
            yield Measured("failed requests", failed, at_most=0)
        found = {f"{fault} ({protocol})": count for protocol, outage in outages.items() for fault, count in outage.faults.items()}
        yield Measured(FAULTY, sum(found.values()), at_most=0 if is_queen else None, note=listed(found))

    def _watch(self, system: System, watch_s: float, patience_s: float) -> tuple[float, float, dict[str, Outage]]:
        """Returns the time of the fault, how long the database was absent, and the outages."""
        probes = system.probes_at_all() if self.has_clients_at_all else system.probes(self.has_tuned_client)
        for probe in probes.values():
            probe.begin()
        if self.has_timeline:
            # The first second has new connections.
            time.sleep(1 + BEFORE_S)
            watch_s = max(watch_s, AFTER_S)
        fault_s = time.monotonic()
        with self.fault(system) as absence_s:
            deadline = time.monotonic() + patience_s
            time.sleep(watch_s)
            while self.waits_for_kafka and time.monotonic() < deadline and any(probe.is_waiting() for probe in probes.values()):
                time.sleep(0.1)
            for probe in probes.values():
                probe.stop()
            # loadgen notices its signal within 0.1 s.
            time.sleep(0.3)
        return fault_s, absence_s, {name: probe.outage() for name, probe in probes.items() if self.waits_for_kafka or name != KAFKA}


def timeline(latencies_s: Iterable[tuple[float, float]], fault_s: float) -> list[tuple[float, float]]:
    steps: dict[int, float] = {}
    for due_s, latency_s in latencies_s:
        if -BEFORE_S <= due_s - fault_s <= AFTER_S:
            step = round((due_s - fault_s) / STEP_S)
            steps[step] = max(steps.get(step, 0), latency_s)
    return [(step * STEP_S, latency_s) for step, latency_s in sorted(steps.items())]


def listed(counts: dict[str, int]) -> str:
    return ", ".join(f"{count} {name}" for name, count in counts.items())


EVENTS = [
    Event("restart", "A broker restarts", faults.restart, GRACEFUL | {KAFKA: 0.5}, peers=PEERS, watch_s=3, may_fail_requests=False),
    Event("rolling", "All restart in turn", partial(faults.restart, servers=ALL), GRACEFUL, partial(Queen, first_stays_up=False), peers=PEERS, watch_s=4),
    Event("kill", "A broker is killed", faults.kill, UNHARMED | {EPHEMERAL: 0.1, KAFKA: 0.5}, peers=PEERS, has_timeline=True),
    Event("hang", "A broker hangs", faults.hang, HUNG | {KAFKA: 5.5}, peers=PEERS, has_tuned_client=True),
    Event("bulk", "It hangs with megabytes on their way to it", faults.hang_under_bulk, HUNG, waits_for_kafka=False),
    Event("stutter", "It stands still for 200 ms of each second", faults.stutter, UNHARMED, peers=PEERS, watch_s=5),
    Event("mesh-cut", "The mesh is cut between two brokers", faults.cut_mesh, UNHARMED | {EPHEMERAL: 6}, partial(Queen, has_mesh_relays=True), watch_s=12),
    Event("database-cut", "A broker loses its database", faults.cut_database, UNHARMED | {KAFKA: 15}, partial(Queen, relayed=(2,))),
    Event("stall", "A connection to PostgreSQL stalls", faults.stall_connection, UNHARMED | {DURABLE: 2, KAFKA: 2}, partial(Queen, relayed=(0,))),
    Event("switchover", "PostgreSQL is switched over", faults.switch_over, RECONNECTED | {DURABLE: 1.5}, partial(Queen, relayed=ALL)),
    Event("database-restart", "PostgreSQL restarts", faults.restart_database, RECONNECTED),
    Event("pooler", "It restarts behind PgBouncer", faults.restart_database, RECONNECTED, partial(Queen, has_pooler=True)),
    Event("failover", "It crashes, and its standby takes over", faults.fail_over, RECONNECTED, partial(Queen, relayed=ALL, has_standby=True)),
]

AT_ALL = partial(Event, peers=("nats",), has_clients_at_all=True)
EVENTS_AT_ALL = [
    AT_ALL("calls-kill", "A broker is killed", faults.kill, {CALLS: 0.1, FROM_THIRD: 0.1, TO_THIRD: 0.2, GROUP: 1}, watch_s=3, has_timeline=True),
    AT_ALL("calls-hang", "A broker hangs", faults.hang, {CALLS: 0.2, FROM_THIRD: 1, TO_THIRD: 2, GROUP: 10}, watch_s=6),
]

ROWS = [
    Row("events", event.name, event.title, partial(event.measure, system), system)
    for system in ("queen", "nats", "kafka")
    for event in EVENTS + EVENTS_AT_ALL
    if system == "queen" or system in event.peers
]
