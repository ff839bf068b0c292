"""The text of docs/performance.md. A sentence either holds whatever is measured, or is derived from the results."""

import dataclasses
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ..cluster import record
from ..cluster.tables.mesh import MESSAGE_BYTES, MOVED_MESSAGES
from .chart import Panel
from .figures import Figure, Unit, factor, megabytes, micros, millis, number, seconds, size, table
from .parts import FAST_PATHS
from .results import Results


@dataclasses.dataclass(frozen=True)
class Chart:
    # Of its file in docs/images.
    name: str
    title: str
    panels: Sequence[Panel]


Blocks = Iterator["str | Chart"]

RATE, CPU = "rate_per_s", "cpu_us"
# The metrics of perf/compare that are not in microseconds.
UNITS: dict[str, Unit] = {RATE: number, "peak_bytes": size, "bytes_each": size}
COLUMNS = {"per second": RATE, "median": "p50", "p99": "p99", "CPU for each": CPU}
# The scripts' names of the sides, by the page's.
NATS = {"Queen": "queen", "NATS": "nats"}
REDIS = {"Queen": "queen", "Redis": "redis"}
KAFKA = {
    "Queen, SQLite": "queen-sqlite",
    "Queen, PostgreSQL": "queen-postgres",
    "Kafka with syncs": "kafka-fsync",
    "Queen, write caching": "cached-sqlite",
    "Kafka, defaults": "kafka",
}


def cell(results: Results, contest: str, side: str, metric: str) -> str:
    return results.contest(contest, side, metric).text(UNITS.get(metric, micros))


def side_rows(results: Results, loads: Mapping[str, str], sides: Mapping[str, str]) -> Iterator[list[str]]:
    """A row of `COLUMNS` for each side of each contest."""
    for load, contest in loads.items():
        for name, side in sides.items():
            yield [f"{load}: {name}", *(cell(results, contest, side, metric) for metric in COLUMNS.values())]


def version(results: Results, part: str, peer: str) -> str:
    return str(re.findall(r"\d+\.\d+\.\d+", results.parts[part]["peers"][peer])[0])


def batch_rates(results: Results) -> list[Figure]:
    """The records per second of Queen on SQLite, of Kafka with syncs, and of Kafka with its defaults."""
    return [results.kafka("produce-1k", side, "records_per_s") for side in ("queen-sqlite", "kafka-fsync", "kafka")]


def introduction(results: Results) -> Blocks:
    setup = results.setup
    yield f"""
    # Performance

    The broker's latency, throughput and cost, beside other brokers. Unless a section names another, figures are from this command, with the
    `{setup.profile}` build of commit {setup.commit}, on {setup.machine}:

    ```bash
    perf/report --rounds {setup.rounds} --seconds {setup.seconds:g}
    ```

    - **Compare within a table.** Its servers ran in turns, at normal priority. On another machine or day the figures differ.
    - **A figure is the median of the rounds.** Brackets and a chart's thin lines show their range, and ± half of it.
      Treat a smaller difference as none. Ratios are taken within each round. Panels of different measures or loads have their own scales.
    - **Servers and load share the machine,** and talk over loopback. *CPU* is the server's user and system time.
    - **Loads are closed loops** with messages of 256 bytes, unless stated otherwise. A closed loop is blind to stalls.

    [Benchmarks](../perf/README.md) has the method, and what such short runs do not show.
    """


def beside_nats(results: Results) -> Blocks:
    def panel(title: str, contest: str, metric: str) -> Panel:
        bars = {name: results.contest(contest, side, metric) for name, side in NATS.items()}
        return Panel(title, UNITS.get(metric, micros), bars)

    yield f"""
    ## Request and reply

    The server runs on one core, and the load on another. A *pair* is a requester and a worker, each with its own connection.

    ### Beside NATS

    `request` and `exchange`, beside NATS {version(results, "open-loop", "nats")}. First an open loop over 8 pairs.
    Latency counts from when a request was due, so stalls show, including those of the host.
    """
    metrics = {"median": "p50", "p99": "p99", "p99.9": "p999", "CPU per round trip": CPU}
    panels = [panel(title, "verbs-open", metric) for title, metric in metrics.items()]
    yield Chart("latency", "Request and reply at 5,000 per second (lower is better)", panels)
    yield table(["open loop", *metrics], ([name, *(at.bars[name].text(micros) for at in panels)] for name in NATS))
    loads = {"1 pair": "verbs-1", "8 pairs": "verbs-8", "64 pairs": "verbs-64"}
    panels = [panel(load, contest, RATE) for load, contest in loads.items()]
    yield Chart("round-trips", "Round trips per second at full load (higher is better)", panels)
    yield table(["full load", *COLUMNS], side_rows(results, loads, NATS))


def beside_redis(results: Results) -> Blocks:
    yield f"""
    ### Beside Redis

    Round trips by push and pop, beside the lists of Redis {version(results, "ephemeral", "redis")}.
    That takes twice as many requests as `request` and `exchange`, and Queen's carry HTTP headers.
    """
    loads = {"8 pairs": "request-reply-8", "64 pairs": "request-reply-64"}
    yield table(["full load", *COLUMNS], side_rows(results, loads, REDIS))


def fast_paths(results: Results) -> Blocks:
    setup = results.setup
    yield f"""
    ## Clients, pipelines and spinning

    Messages have 128 bytes, and the peers are NATS {version(results, FAST_PATHS, "nats")} and Redis {version(results, FAST_PATHS, "redis")}.
    `perf/report --fast-paths --rounds {setup.rounds} --seconds {setup.seconds:g}` measures this section, here with the
    `{setup.profile}` build of commit {setup.commit}, on {setup.machine}.

    All calls share one client: `queen-client`, or else nats-py and async-nats. The caller and the worker share a core.
    """
    loads = {f"{name}, {count}": f"{name.lower()}-{count}" for name in ("Python", "Rust") for count in (1, 64)}
    yield table(["calls in flight", *COLUMNS], side_rows(results, loads, NATS))
    yield """
    From four cores on, a shard spins while requests keep coming, which trades CPU time for latency. Here `QUEEN_SPIN_US`
    switches that on and off. The load is an open loop of 5,000 round trips per second over 8 pairs.
    """
    sides = {"Queen, spinning": "queen", "Queen, not spinning": "sleeping", "NATS": "nats"}
    rows = ([name, *(cell(results, "verbs-spinning", side, of) for of in ("p50", "p99", CPU))] for name, side in sides.items())
    yield table(["open loop", "median", "p99", "CPU per round trip"], rows)
    yield "These senders do not wait for each response. Publications are counted once for each subscriber."
    streams = {
        "single pushes and pops in pipelines of 64, beside Redis": ("pipelines", "redis"),
        "Rembus publications to 1 subscriber, beside NATS": ("rembus-flood", "nats"),
        "to 10 subscribers": ("rembus-flood-10", "nats"),
    }
    rows = (
        [load, *(cell(results, contest, side, metric) for metric in (RATE, CPU) for side in ("queen", peer))]
        for load, (contest, peer) in streams.items()
    )
    yield table(["", "per second, Queen", "peer", "CPU for each, Queen", "peer"], rows)


def neighbours(results: Results) -> Blocks:
    part = results.parts["neighbours"]
    rows = {row["title"]: row["sides"] for row in part["rows"]}
    shared = {title: sides for title, sides in rows.items() if "nats" in sides}
    first = next(iter(shared.values()))

    def p99(side: Any, probe: str = "reply", when: str = "beside") -> Figure:
        return Figure([one[when][probe]["p99_ms"] for one in side["rounds"]])

    def cells(sides: Any, when: str) -> list[str]:
        ours = [p99(sides["sqlite"], probe, when).text(millis) for probe in ("push", "reply")]
        return [*ours, p99(sides["nats"], when=when).text(millis) if "nats" in sides else ""]

    yield f"""
    ## Beside a heavy neighbour

    The p99 of two open loops, 1,000 requests and replies and 200 durable pushes a second, while another client or a job uses the
    broker. It has SQLite, and all its threads are on one core. The loops ran {"with" if part["has_real_time"] else "without"}
    real-time priority, and NATS before Queen. [Benchmarks](../perf/README.md#neighbours) has the limits.
    """
    bars = {
        name: {"no neighbour": p99(first[side], when="alone"), **{title: p99(of[side]) for title, of in shared.items()}}
        for name, side in (("Queen", "sqlite"), ("NATS", "nats"))
    }
    end = max(max(figure.rounds) for figures in bars.values() for figure in figures.values())
    panels = [Panel(name, millis, figures, end) for name, figures in bars.items()]
    yield Chart("neighbours", "The p99 of request and reply beside a heavy neighbour (lower is better)", panels)
    lines = ([title, *cells(of, "beside"), ", ".join(of["sqlite"]["misses"]) or "none"] for title, of in rows.items())
    head = ["neighbour", "push", "reply", "reply of NATS", "limits missed"]
    yield table(head, [["none", *cells(first, "alone"), ""], *lines])


def ephemeral(results: Results) -> Blocks:
    yield """
    ## Ephemeral queues

    The *floor* is the smallest server on Queen's runtime. It replays a recorded response, so it shows the cost of the kernel and
    the runtime. Single pushes come from 16 connections, into a queue that nobody reads. Batches have 4 producers and 4 consumers.
    """
    pushes = side_rows(results, {"pushed one at a time": "push"}, REDIS | {"floor": "floor"})
    batches = side_rows(results, {"pushed and popped, 100 at a time": "batches"}, REDIS)
    yield table(["messages", *COLUMNS], [*pushes, *batches])
    own, random = (
        factor(results.contest(name, "two-shards", CPU).over(results.contest(name, "one-shard", CPU)))
        for name in ("two-shards-own-queues", "two-shards-random-queues")
    )
    yield f"""
    - **A waiting pop** takes {cell(results, "parked", "queen", "bytes_each")}, with its connection, queue and group.
      After a push to each of 15,000, all have their response within {cell(results, "parked", "queen", "max")}.
    - **Two data shards** take {own} the CPU of one for a round trip if each of 16 pairs keeps to a queue, and {random}
      if each request picks one at random. No figure here shows many cores: [Sizing](operate/sizing.md) estimates them.
    """


def durable(results: Results) -> Blocks:
    yield """
    ## Durable queues

    Over HTTP, with 16 connections, or 8 for batches. Every commit is synced, and concurrent requests share commits.
    CPU includes PostgreSQL's.
    """
    rows = (
        ("pushes of one message, per second", "push", RATE),
        ("their median", "push", "p50"),
        ("their p99", "push", "p99"),
        ("CPU for each", "push", "with_store_us"),
        ("messages per second, 100 per push to one of 8 partitions", "batches", RATE),
        ("CPU for each", "batches", "with_store_us"),
        ("the broker's peak memory meanwhile, with its cache", "batches", "peak_bytes"),
        ("cached messages popped per second, 100 at a time with `autoAck`", "pop", RATE),
        ("median from a lone push to a waiting pop", "pipe", "p50"),
        ("puts and gets of a key, per second", "keys", RATE),
        ("transactions of one ack and one push, per second", "transactions", RATE),
    )
    sides = ("queen-sqlite", "queen")
    yield table(
        ["", "SQLite", "PostgreSQL"],
        ([label, *(cell(results, f"durable-{load}", side, metric) for side in sides)] for label, load, metric in rows),
    )
    many, eight = (results.contest("durable-many-across", side, RATE) for side in ("many", "eight"))
    yield f"""
    A push writes a row for each partition. On PostgreSQL, pushes that spread their 100 messages over 100 of 100,000 partitions
    reach {factor(many.over(eight))} the rate of those to one of 8.
    """


def kafka(results: Results) -> Blocks:
    def panel(title: str, load: str) -> Panel:
        return Panel(title, number, {name: results.kafka(load, side, "records_per_s") for name, side in KAFKA.items()})

    def row(label: str, load: str, metric: str, unit: Unit, without: str = "") -> list[str]:
        sides = KAFKA.values()
        return [label, *("" if side == without else results.kafka(load, side, metric).text(unit) for side in sides)]

    yield f"""
    ## Kafka clients

    Beside one node of Apache Kafka {results.parts["kafka"]["kafka"]}, with 8 partitions and uncompressed records.
    By default Queen syncs a record before it acknowledges it, as Kafka does with `flush.messages=1`. Kafka by default does not,
    like Queen with [write caching](guide/queue-options.md#write-caching), here on SQLite. CPU and memory include PostgreSQL's.
    """
    panels = [panel("1 KB, in batches of 64", "produce-1k"), panel("100 bytes, one at a time", "producers-1")]
    yield Chart("kafka", "Records produced per second (higher is better)", panels)
    paced = number(results.kafka("latency", "queen-sqlite", "records_per_s").median)
    rows = (
        row("records of 1 KB per second, in batches of 64", "produce-1k", "records_per_s", number),
        row("CPU for each", "produce-1k", CPU, micros),
        row("records of 100 bytes per second, one at a time", "producers-1", "records_per_s", number),
        row(f"median of a produce of 16 KB, open loop at {paced} records per second", "latency", "p50_ms", millis),
        row("its p99", "latency", "p99_ms", millis),
        row("CPU to serve kcat a recent record of 1 KB", "consume-hot", CPU, micros, without="cached-sqlite"),
        row("most memory, without the page cache", "memory", "memory_mb", megabytes, without="cached-sqlite"),
        row("from the start to the first acknowledged record", "start", "start_ms", millis),
    )
    yield table(["", *KAFKA], rows)
    ours, synced, defaults = batch_rates(results)
    disk = results.kafka("produce-1k", "bare-file", "mb_per_s")
    yield f"""
    In batches, Queen on SQLite reaches {factor(ours.over(synced))} the rate of Kafka with syncs, and
    {factor(ours.over(defaults))} that of Kafka with its defaults.

    - A plain file on this disk takes {disk.text(number)} MB per second, with a sync after each MB. Without syncs, a short run
      measures a burst into the page cache.
    - Kafka has its default heap of 1 GiB. It is warmed up, but its JVM may still be compiling during a load's first rounds.
    """


def rembus(results: Results) -> Blocks:
    yield f"""
    ## Rembus components

    Beside the broker of the Python package rembus {version(results, "rembus", "rembus")}.
    Queen routes all calls of a broker [on one core](internals/decisions.md#one-router-for-all-rembus-links-of-a-broker).
    """
    loads = {"calls of 16 callers": "rembus-calls-16", "deliveries to 10 subscribers": "rembus-publications-10"}
    # Without latencies: that of a publication only shows how large a backlog the server accepts.
    columns = [(side, metric) for metric in (RATE, CPU) for side in ("queen", "rembus")]
    rows = ([load, *(cell(results, contest, *column) for column in columns)] for load, contest in loads.items())
    yield table(["", "per second, Queen", "rembus", "CPU for each, Queen", "rembus"], rows)


def tls_and_tokens(results: Results) -> Blocks:
    def cpu(load: str, side: str) -> str:
        return Figure([loads[load][side][CPU] for loads in results.parts["edge"]["rounds"]]).text(micros)

    yield """
    ## TLS and tokens

    The certificate has a P-256 key. The token is signed with HS256, and cached after its first use.
    A new connection pays for a handshake, so keep connections open. Its cost depends on the key exchange that the host's
    OpenSSL makes the client ask for: P-384 takes several times as long as X25519.
    """
    sides = ("plain", "tokens", "TLS", "TLS and tokens")
    loads = {"one message": "push", "100 messages": "push-batch", "one message on a new connection": "connect"}
    rows = ([label, *(cpu(load, side) for side in sides)] for label, load in loads.items())
    yield table(["CPU per ephemeral push", *sides], rows)


def several_brokers(results: Results) -> Blocks:
    found = record.parse(results.parts["cluster"])
    right, wrong, _ = (Figure(figure.rounds) for figure in found["mesh/forwarding/queen"].figures)
    took, longest = found["mesh/hand-over/queen"].figures
    wakes = found["mesh/wakes/queen"].figures
    yield """
    ## Several brokers

    Two brokers on one machine. A network adds its round trips. See also [failures in a cluster](operate/cluster-failures.md).
    """
    rows = (
        ("median of request and reply, 1 pair, at the broker that owns the queue", right.text(micros)),
        ("the same at the other broker", wrong.text(micros)),
        (f"a stopping broker hands over {size(MOVED_MESSAGES * MESSAGE_BYTES)}", seconds(took.value)),
        ("longest push and pop of a moving partition meanwhile", millis(longest.value)),
    )
    yield table(["ephemeral queues", "time"], rows)
    yield """
    For durable queues, the time counts from the response to a push until a waiting pop has the message. It is negative if the
    pop's response comes first. The other broker reads the message from PostgreSQL, after a hint from the mesh or else at its next poll.
    """
    yield table(
        ["the pop waits", "median", f"longest of {len(wakes[0].rounds)}"],
        ([wake.name, millis(wake.value), millis(max(wake.rounds))] for wake in wakes),
    )


def faults(results: Results) -> Blocks:
    """Those of the broker fail their part, so these are the peers'."""
    if found := [fault for part in results.parts.values() for fault in part.get("faults", ())]:
        yield "## Faults of other brokers"
        yield "\n".join(f"- {fault}" for fault in found)


def the_rest(_: Results) -> Blocks:
    yield """
    ## Other measurements

    | subject | script |
    |---|---|
    | queen-engine, or an older build | `perf/compare` |
    | Kafka's Java clients, compression, transactions, groups, cold reads, the facade | `perf/kafka`, `perf/member-leaves` |
    | compaction, tiering, encryption at rest | `perf/compaction`, `perf/tier`, `perf/encryption` |
    | many partitions, timers or delayed retries, the start of a large store | `perf/partitions`, `perf/timers`, `perf/retries`, `perf/start` |
    | more neighbours, also on PostgreSQL and beside Apache Kafka | `perf/neighbours` |
    | the dashboard's cost | `perf/pages` |
    | your own broker and load | [`loadgen`](operate/loadgen.md) |
    """


SECTIONS = (
    introduction,
    beside_nats,
    beside_redis,
    fast_paths,
    neighbours,
    ephemeral,
    durable,
    kafka,
    rembus,
    tls_and_tokens,
    several_brokers,
    faults,
    the_rest,
)


def headline(results: Results) -> str:
    """The table of the README."""

    def with_nats(label: str, contest: str, unit: Unit, *metrics: str) -> list[str]:
        ours, theirs = (
            " and ".join(unit(results.contest(contest, side, metric).median) for metric in metrics)
            for side in NATS.values()
        )
        return [f"request and reply, {label}", ours, f"NATS: {theirs}"]

    queen, synced, defaults = (number(rate.median) for rate in batch_rates(results))
    kafkas = f"Kafka: {defaults}, or {synced} if it syncs as Queen does"
    rows = (
        with_nats("median and p99 at 5,000 per second", "verbs-open", micros, "p50", "p99"),
        with_nats("round trips per second of 64 pairs", "verbs-64", number, RATE),
        ["Kafka records of 1 KB per second, in batches, into SQLite", queen, kafkas],
    )
    cores = results.parts["kafka"]["machine"]["cores"]
    return table([f"on {cores} cores, which the load shares", "Queen", "beside it"], rows)
