"""What is measured beside a neighbour, and whether that keeps the limits."""

import dataclasses
import re
import statistics
from collections.abc import Callable, Iterable, Mapping

SLOWDOWN_MAX = 3
SLACK_MS = 1
RATE_SHARE_MIN = 0.9
JOB_P999_MS = 5
TURN_MAX_MS = 2
NATS_SLOW_MS = 5
NATS_LEAD = 5
# Twice this would be the whole of the slowest percent.
STOLEN_SHARE_MAX = 0.005
TRIES_MAX = 3
# Without a neighbour, a p99 above both of these is a stall of the machine.
QUIET_P99_MS = 5
QUIET_P99_OVER_P50 = 5


@dataclasses.dataclass(frozen=True)
class Latency:
    p50_ms: float
    p99_ms: float
    p999_ms: float
    max_ms: float

    @property
    def has_stalled(self) -> bool:
        """Only meaningful without a neighbour."""
        return self.p99_ms > max(QUIET_P99_MS, QUIET_P99_OVER_P50 * self.p50_ms)


@dataclasses.dataclass(frozen=True)
class Turn:
    """The longest poll of a task, and how many took more than 2 ms and 5 ms of CPU."""

    task: str
    longest_ms: float
    # The broker keeps only a task's maximum since its start. If that is the set-up's, it is an upper bound.
    is_bound: bool
    long_polls: int
    stalls: int


def turns(before: Mapping[str, float], after: Mapping[str, float]) -> list[Turn]:
    """What two scrapes tell about the polls between them, the longest first."""
    found = []
    for series, longest_s in after.items():
        family, _, labels = series.partition("{")
        if family != "queen_task_longest_poll_seconds":
            continue
        counters = (f"queen_task_{name}_total{{{labels}" for name in ("long_polls", "stalls"))
        long_polls, stalls = (int(after.get(name, 0) - before.get(name, 0)) for name in counters)
        is_bound = longest_s == before.get(series)
        if long_polls or not is_bound:
            longest_ms = min(longest_s * 1000, 5) if is_bound and not stalls else longest_s * 1000
            task = dict(re.findall(r'(\w+)="([^"]*)"', labels))["task"]
            found.append(Turn(task, longest_ms, is_bound, long_polls, stalls))
    return sorted(found, key=lambda turn: -turn.longest_ms)


@dataclasses.dataclass
class Round:
    """One server beside one neighbour, once. Latencies are by probe."""

    beside: dict[str, Latency] = dataclasses.field(default_factory=dict)
    alone: dict[str, Latency] = dataclasses.field(default_factory=dict)
    control: dict[str, Latency] = dataclasses.field(default_factory=dict)
    # Of a steady neighbour: its share of the planned rate, and its median step.
    rate_share: float | None = None
    step_ms: float | None = None
    job_s: float | None = None
    busy_share: float = 0
    # The time in which a hypervisor gave the cores to other guests, over the length of the measurement.
    stolen_share: float = 0
    # None if the server does not count them.
    turns: list[Turn] | None = None


def undisturbed(measure: Callable[[], Round]) -> Round:
    """Measures again if the hypervisor took the cores away. The latencies have no say in which try counts."""
    tries = [measure()]
    while tries[-1].stolen_share > STOLEN_SHARE_MAX and len(tries) < TRIES_MAX:
        tries.append(measure())
    return min(tries, key=lambda one: one.stolen_share)


def unstalled(measure: Callable[[], Round]) -> Round:
    """Repeats a measurement without a neighbour if a probe has stalled, because limits are derived from it."""
    for _ in range(TRIES_MAX):
        figures = measure()
        if not any(latency.has_stalled for latency in figures.beside.values()):
            break
    return figures


def median(values: Iterable[float | None]) -> float | None:
    measured = [value for value in values if value is not None]
    return statistics.median(measured) if measured else None


def median_round(rounds: list[Round]) -> Round:
    """The median of each figure. The turns are those of the round whose longest turn is the median."""

    def latencies(all_rounds: list[dict[str, Latency]]) -> dict[str, Latency]:
        return {
            probe: Latency(*map(statistics.median, zip(*(dataclasses.astuple(one[probe]) for one in all_rounds))))
            for probe in all_rounds[0]
        }

    return Round(
        latencies([one.beside for one in rounds]),
        latencies([one.alone for one in rounds]),
        latencies([one.control for one in rounds]),
        median(one.rate_share for one in rounds),
        median(one.step_ms for one in rounds),
        median(one.job_s for one in rounds),
        statistics.median(one.busy_share for one in rounds),
        statistics.median(one.stolen_share for one in rounds),
        sorted(rounds, key=lambda one: one.turns[0].longest_ms if one.turns else 0)[len(rounds) // 2].turns,
    )


def limit_ms(figures: Round, probe: str, is_atomic: bool = False) -> float:
    """The highest p99 that holds. A durable write may also wait for one atomic write of the neighbour."""
    quiet = [of[probe] for of in (figures.alone, figures.control) if probe in of]
    # A stall must not widen the limit.
    quiet_ms = max(latency.p50_ms if latency.has_stalled else latency.p99_ms for latency in quiet)
    wait_ms = (figures.step_ms or 1000 * (figures.job_s or 0)) if is_atomic and probe != "reply" else 0
    return max(quiet_ms * SLOWDOWN_MAX, quiet_ms + SLACK_MS) + wait_ms


def misses(figures: Round, limits_ms: Mapping[str, float], baseline: Round | None, nats: Round | None) -> list[str]:
    """The limits that a row exceeds. It holds if there are none."""
    reply = figures.beside["reply"] if "reply" in limits_ms else None
    theirs_ms = nats.beside["reply"].p99_ms if nats else 0
    is_missed = {
        **{probe: figures.beside[probe].p99_ms > limit for probe, limit in limits_ms.items()},
        "rate": figures.rate_share is not None and figures.rate_share < RATE_SHARE_MIN,
        "p99.9": figures.job_s is not None and reply and reply.p999_ms >= JOB_P999_MS,
        "duration": figures.job_s and baseline and baseline.job_s and figures.job_s > baseline.job_s * SLOWDOWN_MAX,
        "turn": any(turn.long_polls for turn in figures.turns or []),
        "NATS": reply and theirs_ms > NATS_SLOW_MS and reply.p99_ms * NATS_LEAD > theirs_ms,
    }
    return [name for name, missed in is_missed.items() if missed]
