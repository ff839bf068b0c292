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

LATENCY = "request and reply, median and p99 at 5,000 per second"
PEAK = "request and reply, round trips per second of 64 pairs"
LISTS = "round trips per second by push and pop, 8 pairs"
PYTHON = "calls per second of the Python client, with 1 and 64 in flight"
RUST = "calls per second of the Rust client, with 1 and 64 in flight"
BATCHES = "Kafka records of 1 KB per second, in batches, into SQLite"
KAFKA_OUTAGE = "[one of three brokers is killed](docs/operate/cluster-failures.md): longest outage for Kafka clients"
EPHEMERAL_OUTAGE = "the same for ephemeral queues"
LABELS = (LATENCY, PEAK, LISTS, PYTHON, RUST, BATCHES, KAFKA_OUTAGE, EPHEMERAL_OUTAGE)

# Our cell and the peer's, by the label.
Rows = Mapping[str, Sequence[str]]


def peer_text(ours: Figure, theirs: Figure, unit: Unit) -> str:
    return unit(theirs.median) + (" (level)" if ours.over(theirs).is_level else "")


def cells(results: Results, peer: str, unit: Unit, contests: Sequence[str], metrics: Sequence[str] = (RATE,)) -> list[str]:
    pairs = [[results.contest(name, side, metric) for side in ("queen", peer.lower())] for name in contests for metric in metrics]
    return [
        " and ".join(unit(ours.median) for ours, _ in pairs),
        f"{peer}: " + " and ".join(peer_text(ours, theirs, unit) for ours, theirs in pairs),
    ]


def client_rows(results: Results) -> Rows:
    languages = {PYTHON: "python", RUST: "rust"}
    return {label: cells(results, "NATS", number, [f"{name}-1", f"{name}-64"]) for label, name in languages.items()}


def report_rows(results: Results) -> Rows:
    """All but the outages, which events.py has."""
    ours, *kafkas = batch_rates(results)
    synced, defaults = (peer_text(ours, theirs, number) for theirs in kafkas)
    return {
        LATENCY: cells(results, "NATS", micros, ["verbs-open"], ["p50", "p99"]),
        PEAK: cells(results, "NATS", number, ["verbs-64"]),
        LISTS: cells(results, "Redis", number, ["request-reply-8"]),
        BATCHES: [number(ours.median), f"Kafka: {defaults}, or {synced} if it syncs as Queen does"],
        **client_rows(results),
    }


def with_rows(readme: str, rows: Rows, cores: int | None = None) -> str:
    """The README with these rows replaced. The others stay, and without `cores` so does the table's head."""
    found = re.findall(re.escape(MARK) + r"((?:\|.*\n){2,})", readme)
    if len(found) != 1:
        raise Failed(f"{FILE} must have this line once, above its table: {MARK.strip()}")
    head, _, *old = (line.strip("| ").split(" | ") for line in found[0].splitlines())
    if cores:
        head = [f"on {cores} cores, which the load shares", "Queen", "beside it"]
    merged = {**{label: texts for label, *texts in old}, **rows}
    new = table(head, ([label, *merged[label]] for label in LABELS if label in merged))
    return readme.replace(MARK + found[0], f"{MARK}{new}\n")
