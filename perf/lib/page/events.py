"""The manual's table of what each event costs each protocol, and the chart of a kill, from the results of perf/cluster."""

import re
from collections.abc import Mapping

from ..cluster.call_probes import CALLS, DEADLINE_S, FROM_THIRD, TO_THIRD
from ..cluster.probes import RATE_PER_S, WIDTH
from ..cluster.record import Result
from ..cluster.row import Measured
from ..cluster.systems import DURABLE, EPHEMERAL, GROUP, JETSTREAM, KAFKA, NATS, REMBUS, SHORT_TIMEOUTS, TUNED
from ..cluster.tables.events import ABSENCE, EVENTS, EVENTS_AT_ALL, FAULTY, ROWS, STEP_S, Event
from ..harness.children import Failed
from . import readme
from .chart import Lines, latency_chart
from .figures import table, unindented

PAGE = "docs/operate/cluster-failures.md"
CHART = "docs/images/kill.svg"
HEADING = "## What each event costs\n"
NOTICE = "<!-- perf/report writes this section. Its text is in perf/lib/page/events.py. -->"
# The time between two messages of a probe's queue.
RESOLUTION_S = WIDTH / RATE_PER_S
# The system and the figure of each.
COLUMNS = {
    "durable": ("queen", DURABLE),
    "ephemeral": ("queen", EPHEMERAL),
    "Rembus": ("queen", REMBUS),
    "Kafka on Queen": ("queen", KAFKA),
    "NATS": ("nats", NATS),
    "JetStream": ("nats", JETSTREAM),
    "Apache Kafka": ("kafka", KAFKA),
}
COLUMNS_AT_ALL = {
    "calls": ("queen", CALLS),
    "from a caller there": ("queen", FROM_THIRD),
    "to a lone worker there": ("queen", TO_THIRD),
    "Kafka group": ("queen", GROUP),
    "NATS: calls": ("nats", CALLS),
    "NATS: from a caller there": ("nats", FROM_THIRD),
    "NATS: to a lone worker there": ("nats", TO_THIRD),
}


def files(results: Mapping[str, Result], old_page: str, old_readme: str) -> dict[str, str]:
    return {PAGE: page(results, old_page), CHART: chart(results), readme.FILE: readme.with_rows(old_readme, readme_rows(results))}


def page(results: Mapping[str, Result], old: str) -> str:
    """The page, with the table as its first section."""
    if lacking := [row.key for row in ROWS if row.key not in results or results[row.key].error]:
        raise Failed(f"results are missing, so no table is written; run: perf/cluster --only {','.join(lacking)}")
    introduction, *sections = re.split(r"(?m)^(?=## )", old)
    return "".join([introduction, section(results), *(text for text in sections if not text.startswith(HEADING))])


def figure_of(results: Mapping[str, Result], event: str, system: str, name: str) -> Measured:
    return results[f"events/{event}/{system}"].figure(name)


def readme_rows(results: Mapping[str, Result]) -> readme.Rows:
    def cells(event: str, name: str, system: str, peer: str, peers_name: str = "") -> list[str]:
        ours, theirs = figure_of(results, event, "queen", name), figure_of(results, event, system, peers_name or peer)
        return [f"{seconds(ours)} s", f"{peer}: {seconds(theirs)} s", readme.winner([theirs.value - ours.value], peer, RESOLUTION_S)]

    return {
        readme.KAFKA_KILL: cells("kill", KAFKA, "kafka", KAFKA),
        readme.KAFKA_HANG: cells("hang", KAFKA, "kafka", KAFKA),
        readme.JOBS_KILL: cells("kill", DURABLE, "nats", JETSTREAM),
        readme.JOBS_HANG: cells("hang", DURABLE, "nats", JETSTREAM),
        readme.CALLS_KILL: cells("calls-kill", CALLS, "nats", NATS, CALLS),
        readme.CALLS_HANG: cells("calls-hang", CALLS, "nats", NATS, CALLS),
        readme.MESSAGES_HANG: cells("hang", EPHEMERAL, "nats", NATS),
    }


def chart(results: Mapping[str, Result]) -> str:
    def lines(event: str, name: str, system: str, peer: str) -> Lines:
        found = {label: figure_of(results, event, side, name).timeline_s for label, side in (("Queen", "queen"), (peer, system))}
        if not all(found.values()):
            raise Failed(f"the results lack a timeline; run: perf/cluster --only events/{event}")
        return found

    panels = {
        "Kafka records, from producer to consumer": lines("kill", KAFKA, "kafka", "Apache Kafka"),
        "Calls of clients at the other two brokers": lines("calls-kill", CALLS, "nats", "NATS"),
    }
    note = f"The slowest message of those sent in each {STEP_S} s, under a light load. A failed call counts as {DEADLINE_S} s."
    return latency_chart("Latency while one of three brokers is killed (lower is better)", panels, note, "kill")


def section(results: Mapping[str, Result]) -> str:
    versions = ", ".join(dict.fromkeys(results[row.key].version for row in ROWS))
    machines = " and ".join(dict.fromkeys(results[row.key].machine for row in ROWS))
    settings = ", ".join(f"`{name}={value}`" for name, value in SHORT_TIMEOUTS.items())
    faults = "".join(
        f"\n- {row.title}, on {results[row.key].version}: of the messages, {figure.note}."
        for row in ROWS
        for figure in results[row.key].figures
        if figure.name == FAULTY and figure.value
    )
    introduction = """
    The longest time without service of any queue or partition, in seconds. Three brokers have default timings and a light load.
    Clients use the first two, and the third suffers. Kafka's clients use all three. An empty cell was not measured.
    """
    at_all = """
    Here the third broker has clients too. Each broker has a caller and a worker in Python, which know all three. Calls have a deadline
    of 1 s, and their outage lasts from the first failed call until the first reply after the last. The group has its coordinator at the
    third broker, and waits for a commit ten times a second.
    """
    notes = f"""
    - Kafka's client is librdkafka with its defaults. In the first table it has no group, and in brackets it has {settings}.
    - JetStream and Apache Kafka keep three replicas. JetStream's client retries after 5 s without a response.
    - Durable queues and JetStream run jobs with leases of 5 s. NATS keeps no messages, so it has nothing to move.{faults}
    - "Over" marks an outage that outlasted the measurement. Other than for calls, a figure may be {RESOLUTION_S} s too short. [`perf/cluster --only events`](../../perf/README.md#clusters) measured
      {versions} on {machines}.
    """
    rows = table(["event", *COLUMNS], (cells(results, event, COLUMNS) for event in EVENTS))
    rows_at_all = table(["event", *COLUMNS_AT_ALL], (cells(results, event, COLUMNS_AT_ALL) for event in EVENTS_AT_ALL))
    return "\n\n".join(map(unindented, (HEADING, introduction, rows, at_all, rows_at_all, notes, NOTICE))) + "\n\n"


def cells(results: Mapping[str, Result], event: Event, columns: Mapping[str, tuple[str, str]]) -> list[str]:
    found = {(row.system, figure.name): figure for row in ROWS if row.name == event.name for figure in results[row.key].figures}
    absence = found.get(("queen", ABSENCE))
    texts = [event.title + (f", in {seconds(absence)} s" if absence else "")]
    for system, name in columns.values():
        figure, tuned = found.get((system, name)), found.get((system, TUNED))
        texts.append((seconds(figure) if figure else "") + (f" ({seconds(tuned)})" if tuned and name == KAFKA else ""))
    return texts


def seconds(figure: Measured) -> str:
    values = figure.rounds or [figure.value]
    ends = dict.fromkeys(f"{value:.{1 if value < 10 else 0}f}" for value in (min(values), max(values)))
    return ("over " if figure.is_lower_bound else "") + " to ".join(ends)
