"""The README's table. Its rows are fixed, whoever wins, and each is written together with the section that it quotes."""

import re
from collections.abc import Mapping, Sequence

from ..harness.children import Failed
from .figures import Figure, Unit, micros, number, table
from .results import Results
from .sections import RATE, batch_rates

FILE = "README.md"
# The table that follows this line is replaced.
MARK = "<!-- perf/report writes this table. -->\n"
# No side has won every round.
UNDECIDED = "too close to call"

LABELS = (
    OUTAGES := "**One of three brokers fails: the longest time without service**",
    KAFKA_KILL := "for Kafka's clients, if it is killed",
    KAFKA_HANG := "for Kafka's clients, if it hangs",
    JOBS_KILL := "for durable jobs, if it is killed",
    JOBS_HANG := "for durable jobs, if it hangs",
    CALLS_KILL := "for calls at the other two, if it is killed",
    CALLS_HANG := "for calls at the other two, if it hangs",
    MESSAGES_HANG := "for messages that are kept only in memory, if it hangs",
    THREE := "**Three brokers**",
    JOBS := "durable jobs per second",
    SHARED_JOBS := "the same beside Kafka's share groups",
    JOB_CPU := "CPU time per job, with PostgreSQL's",
    NEARBY := "CPU time per call, in batches, with a worker at each broker",
    LONE := "CPU time of a single call between any two brokers",
    ONE := "**One broker**",
    OVERLOAD := "calls per second that are answered in time, if 100 arrive and the worker can do 50",
    MEDIAN := "median latency of a call, at 5,000 per second",
    TAIL := "its 99th percentile",
    PYTHON := "calls per second of one Python client, with 64 in flight",
    RUST := "the same in Rust",
    LISTS := "round trips per second by plain push and pop, with 8 in flight",
    BATCHES := "Kafka records of 1 KB per second, in batches, with a sync before each response",
    SINGLES := "Kafka records per second, one at a time, without syncs",
)

# Our cell, the peer's and the winner, by the label.
Rows = Mapping[str, Sequence[str]]


def winner(leads: Sequence[float], peer: str, margin: float = 0) -> str:
    """From our lead in each round."""
    return "Queen" if min(leads) > margin else peer if max(leads) < -margin else UNDECIDED


def cells(ours: Figure, theirs: Figure, peer: str, unit: Unit) -> list[str]:
    """A time should be low, and anything else high."""
    leads = [other - own if unit is micros else own - other for own, other in zip(ours.rounds, theirs.rounds, strict=True)]
    return [unit(ours.median), f"{peer}: {unit(theirs.median)}", winner(leads, peer)]


def contest(results: Results, name: str, peer: str = "NATS", metric: str = RATE) -> list[str]:
    ours, theirs = (results.contest(name, side, metric) for side in ("queen", peer.lower()))
    return cells(ours, theirs, peer, number if metric == RATE else micros)


def client_rows(results: Results) -> Rows:
    return {PYTHON: contest(results, "python-64"), RUST: contest(results, "rust-64")}


def overload_rows(results: Results) -> Rows:
    return {OVERLOAD: contest(results, "overload-100")}


def report_rows(results: Results) -> Rows:
    """All but the outages, which events.py has."""

    def calls(row: str) -> list[str]:
        ours, theirs = (results.cluster("cluster", f"calls/{row}/queen", f"CPU a call, {side}") for side in ("Queen", "NATS"))
        return cells(ours, theirs, "NATS", micros)

    def jobs(name: str, system: str, peer: str, unit: Unit) -> list[str]:
        ours, theirs = (results.cluster("jobs", f"jobs/messages/{side}", f"{name} over three") for side in ("queen", system))
        return cells(ours, theirs, peer, unit)

    our_batches, their_batches, _ = batch_rates(results)
    our_singles, their_singles = (results.kafka("producers-1", side, "records_per_s") for side in ("cached-sqlite", "kafka"))
    return {
        JOBS: jobs("rate", "nats", "JetStream", number),
        SHARED_JOBS: jobs("rate", "kafka", "Kafka", number),
        JOB_CPU: jobs("CPU a job", "nats", "JetStream", micros),
        NEARBY: calls("nearby"),
        LONE: calls("lone"),
        MEDIAN: contest(results, "verbs-open", metric="p50"),
        TAIL: contest(results, "verbs-open", metric="p99"),
        LISTS: contest(results, "request-reply-8", "Redis"),
        BATCHES: cells(our_batches, their_batches, "Kafka", number),
        SINGLES: cells(our_singles, their_singles, "Kafka", number),
        **client_rows(results),
        **overload_rows(results),
    }


def with_rows(readme: str, rows: Rows, cores: int | None = None) -> str:
    """The README with these rows replaced. The others stay, and without `cores` so does the table's head."""
    found = re.findall(re.escape(MARK) + r"((?:\|.*\n){2,})", readme)
    if len(found) != 1:
        raise Failed(f"{FILE} must have this line once, above its table: {MARK.strip()}")
    head, _, *old = (line.strip("| ").split(" | ") for line in found[0].splitlines())
    if cores:
        head = [f"on {cores} cores, which servers and clients share", "Queen", "beside it", "better"]
    merged = {**{label: texts for label, *texts in old}, **dict.fromkeys((OUTAGES, THREE, ONE), ("", "", "")), **rows}
    new = table(head, ([label, *merged[label]] for label in LABELS if label in merged))
    return readme.replace(MARK + found[0], f"{MARK}{new}\n")
