"""The manual's table of what each event costs each protocol, from the results of perf/cluster."""

import re
from collections.abc import Mapping

from ..cluster.call_probes import CALLS, FROM_THIRD, TO_THIRD
from ..cluster.record import Result
from ..cluster.row import Measured
from ..cluster.systems import DURABLE, EPHEMERAL, GROUP, JETSTREAM, KAFKA, NATS, REMBUS, SHORT_TIMEOUTS, TUNED
from ..cluster.tables.events import ABSENCE, EVENTS, EVENTS_AT_ALL, FAULTY, ROWS, Event
from ..harness.children import Failed
from . import readme
from .figures import table
from .render import unindented

PAGE = "docs/operate/cluster-failures.md"
HEADING = "## What each event costs\n"
NOTICE = "<!-- perf/report --events writes this section. Its text is in perf/lib/page/events.py. -->"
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


def page(results: Mapping[str, Result], old: str) -> str:
    """The page, with the table as its first section."""
    if lacking := [row.key for row in ROWS if row.key not in results or results[row.key].error]:
        raise Failed(f"results are missing, so no table is written; run: perf/cluster --only {','.join(lacking)}")
    introduction, *sections = re.split(r"(?m)^(?=## )", old)
    return "".join([introduction, section(results), *(text for text in sections if not text.startswith(HEADING))])


def readme_rows(results: Mapping[str, Result]) -> readme.Rows:
    def outage(system: str, name: str) -> str:
        (figure,) = (figure for figure in results[f"events/kill/{system}"].figures if figure.name == name)
        return f"{seconds(figure)} s"

    return {
        readme.KAFKA_OUTAGE: [outage("queen", KAFKA), f"Kafka: {outage('kafka', KAFKA)}"],
        readme.EPHEMERAL_OUTAGE: [outage("queen", EPHEMERAL), f"NATS: {outage('nats', NATS)}"],
    }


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
    - A range is that of several runs. Other than for calls, a figure may be 0.2 s too short. [`perf/cluster --only events`](../../perf/README.md#clusters) measured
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
