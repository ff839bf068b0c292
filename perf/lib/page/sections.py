"""The text of docs/performance.md. A sentence either holds whatever is measured, or is derived from the results."""

import dataclasses
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from ..cluster import record
from ..cluster.row import TIMES, Measured
from ..cluster.tables.mesh import MESSAGE_BYTES, MOVED_MESSAGES
from ..contests import OFFERED_PER_S, WORKER_PER_S
from ..numbers import Ratio
from .chart import Panel
from .figures import Figure, Unit, factor, megabytes, micros, millis, number, seconds, size, table, times
from .parts import FAST_PATHS
from .results import Results


@dataclasses.dataclass(frozen=True)
class Chart:
    # Of its file in docs/images.
    name: str
    title: str
    panels: Sequence[Panel]
    note: str = ""


Blocks = Iterator["str | Chart"]

RATE, CPU = "rate_per_s", "cpu_us"
# The metrics of perf/compare that are not in microseconds.
UNITS: dict[str, Unit] = {RATE: number, "peak_bytes": size, "bytes_each": size, "commits_each": number}
COLUMNS = {"per second": RATE, "median": "p50", "p99": "p99", "CPU for each": CPU}
METRICS = tuple(COLUMNS.values())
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


def ratio_cells(results: Results, contest: str, peer: str, metrics: Iterable[str]) -> list[str]:
    return [times(results.contest(contest, "queen", metric).over(results.contest(contest, peer, metric))) for metric in metrics]


def side_rows(results: Results, loads: Mapping[str, str], sides: Mapping[str, str], metrics: Sequence[str] = METRICS) -> Iterator[list[str]]:
    """For each contest, a row for each side, and then one with Queen's ratios to each of the others."""
    for load, contest in loads.items():
        for name, side in sides.items():
            yield [f"{load}: {name}" if load else name, *(cell(results, contest, side, metric) for metric in metrics)]
        ours, *others = sides
        for name in others:
            yield [f"*{ours} / {name}*", *ratio_cells(results, contest, sides[name], metrics)]


def rate_and_cpu(results: Results, contest: str, peer: str) -> Iterator[str]:
    """For each of the two: ours, the peer's, and the ratio."""
    for metric in RATE, CPU:
        yield from (cell(results, contest, side, metric) for side in ("queen", peer))
        yield from ratio_cells(results, contest, peer, [metric])


def origin(results: Results, flag: str) -> str:
    """For a section that can be measured alone."""
    setup = results.setup
    command = f"perf/report {flag} --rounds {setup.rounds} --seconds {setup.seconds:g}"
    return f"`{command}` measures this section, here with the\n`{setup.profile}` build of commit {setup.commit}, on {setup.machine}."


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
      Treat a smaller difference as none. Panels of different measures or loads have their own scales.
    - **Ratios are taken within each round.** If their range includes 1, the sides are reported as *level*: the run does not tell them apart.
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
    yield table(["open loop", *metrics], side_rows(results, {"": "verbs-open"}, NATS, list(metrics.values())))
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


def overload(results: Results) -> Blocks:
    yield f"""
    ## Calls under overload

    {origin(results, "--section overload")}

    One worker can do {WORKER_PER_S} calls a second, and each call has a deadline of 1 s. Calls arrive at random, in an open loop, so the
    load differs a little from the nominal one. The table has the replies a second that came in time. NATS {version(results, "overload", "nats")} has no
    deadlines, so its worker also gets the calls that nobody waits for. [Benchmarks](../perf/README.md#overload) has the method.
    """

    def row(per_s: int) -> list[str]:
        offered = results.contest(f"overload-{per_s}", "queen", "offered_per_s").text(number)
        return [str(per_s), offered, *(cell(results, f"overload-{per_s}", side, RATE) for side in NATS.values())]

    yield table(["calls a second", "offered", *(f"in time, {name}" for name in NATS)], map(row, OFFERED_PER_S))


def fast_paths(results: Results) -> Blocks:
    yield f"""
    ## Clients, pipelines and spinning

    Messages have 128 bytes, and the peers are NATS {version(results, FAST_PATHS, "nats")} and Redis {version(results, FAST_PATHS, "redis")}.
    {origin(results, "--fast-paths")}

    All calls share one client: Queen's, or else nats-py, async-nats, nats.js and nats.go. The caller and the worker share a core.
    In the *uneven* rows, each handler sleeps for a random 0 to 5 ms.
    """
    counts = {"1": "1", "64": "64", "16 uneven": "uneven"}
    loads = {f"{name}, {count}": f"{name.lower()}-{suffix}" for name in ("Python", "Rust", "TypeScript", "Go") for count, suffix in counts.items()}
    loads["loadgen, which only batches, 64"] = "requests-64"
    yield table(["calls in flight", *COLUMNS], side_rows(results, loads, NATS))
    yield """
    From four cores on, a shard spins while requests keep coming, which trades CPU time for latency. Here `QUEEN_SPIN_US`
    switches that on and off. The load is an open loop of 5,000 round trips per second over 8 pairs.
    """
    sides = {"Queen, spinning": "queen", "Queen, not spinning": "sleeping", "NATS": "nats"}
    yield table(["open loop", "median", "p99", "CPU per round trip"], side_rows(results, {"": "verbs-spinning"}, sides, ["p50", "p99", CPU]))
    yield "These senders do not wait for each response. Publications are counted once for each subscriber."
    streams = {
        "single pushes and pops in pipelines of 64, beside Redis": ("pipelines", "redis"),
        "the same with pops that do not wait": ("pipelines-no-wait", "redis"),
        "durable pushes through the Python client, 64 in flight, beside JetStream with syncs": ("python-pushes", "jetstream"),
        "Rembus publications to 1 subscriber, beside NATS": ("rembus-flood", "nats"),
        "to 10 subscribers": ("rembus-flood-10", "nats"),
    }
    rows = ([load, *rate_and_cpu(results, contest, peer)] for load, (contest, peer) in streams.items())
    yield table(["", "per second, Queen", "peer", "ratio", "CPU for each, Queen", "peer", "ratio"], rows)


def neighbours(results: Results) -> Blocks:
    part = results.parts["neighbours"]
    rows = {row["title"]: row["sides"] for row in part["rows"]}
    shared = {title: sides for title, sides in rows.items() if "nats" in sides}
    first = next(iter(shared.values()))
    priority = f"The probes ran {'with' if part['has_real_time'] else 'without'} real-time priority."

    def p99(side: Any, probe: str = "reply", when: str = "beside") -> Figure:
        return Figure([one[when][probe]["p99_ms"] for one in side["rounds"]])

    def cells(sides: Any, when: str) -> list[str]:
        ours = [p99(sides["sqlite"], probe, when).text(millis) for probe in ("push", "reply")]
        return [*ours, p99(sides["nats"], when=when).text(millis) if "nats" in sides else ""]

    yield f"""
    ## Beside a heavy neighbour

    The p99 of two open-loop *probes*, 1,000 requests and replies and 200 durable pushes a second, while another client or a job uses the
    broker. It has SQLite, and all its threads are on one core. {priority}
    NATS was measured before Queen. [Benchmarks](../perf/README.md#neighbours) has the limits.
    """
    bars = {
        name: {"no neighbour": p99(first[side], when="alone"), **{title: p99(of[side]) for title, of in shared.items()}}
        for name, side in (("Queen", "sqlite"), ("NATS", "nats"))
    }
    end = max(max(figure.rounds) for figures in bars.values() for figure in figures.values())
    panels = [Panel(name, millis, figures, end) for name, figures in bars.items()]
    yield Chart("neighbours", "The p99 of request and reply beside a heavy neighbour (lower is better)", panels, priority)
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
    - **Two data shards:** the CPU time of a round trip is {own} that on one shard if each of 16 pairs keeps to a queue.
      It is {random} that on one shard if each request picks a queue at random.
      No figure here shows many cores: [Sizing](operate/sizing.md) estimates them.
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
    A push writes a row for each partition. On PostgreSQL, the rate of pushes that spread their 100 messages over 100 of 100,000 partitions
    is {factor(many.over(eight))} that of pushes to one of 8.
    """


def workers(results: Results) -> Blocks:
    yield f"""
    ## Workers

    {origin(results, "--section workers")}

    64 workers take empty jobs of 128 bytes from one partition on SQLite, with a lease for each message. The peer is JetStream of NATS
    {version(results, "workers", "nats")} with `sync_interval: always`. Queen also syncs each lease and ack before it responds, and JetStream does not.
    """
    loads = {"while 64 producers push": "workers", "from a backlog": "workers-backlog"}
    yield table(["jobs", "per second", "CPU for each"], side_rows(results, loads, {"Queen": "queen", "JetStream": "jetstream"}, [RATE, CPU]))
    clients = results.parts["worker-clients"]
    took = Figure(clients["loads"]["python-20"]["queen-sqlite"]["took_s"])
    yield f"""
    Workers share commits: a job from the backlog takes {cell(results, "workers-backlog", "queen", "commits_each")} commits.
    Twenty workers with the Python client `queen-mq` finish 400 jobs of 100 ms in {took.text(seconds)}, where 2 s is the minimum.

    Java's share consumers take one empty job per poll from one partition, beside Apache Kafka {clients["kafka"]}. These servers ran one after the other.
    """
    shares = clients["loads"]["share-1"]
    found = {name: shares[side] for name, side in KAFKA.items() if side in shares}
    rows = ([name, Figure(figures[RATE]).text(number), Figure(figures[CPU]).text(micros)] for name, figures in found.items())
    yield table(["64 share consumers", "jobs per second", "CPU for each"], rows)


def direct_writes(results: Results) -> Blocks:
    def text(figure: Measured) -> str:
        rounds = list(figure.rounds or [figure.value])
        if figure.unit == TIMES:
            return times(Ratio.among(rounds))
        return Figure(rounds).text(lambda value: f"{number(value)} {figure.unit}".strip())

    yield f"""
    ## Direct writes

    {origin(results, "--section direct")}

    Kafka producers send batches of 1 MB to a *plain* topic on PostgreSQL, or to one with [direct writes](operate/direct-writes.md).
    The bucket is a SeaweedFS on the same cores, and its CPU time is not counted. Rates and costs are from one run each.
    For the p99s, it keeps its files in memory and has the lowest priority, and the small pushes are an open loop of 400 per second.
    """
    figures = (Measured(**figure) for figure in results.parts["direct"]["figures"])
    yield table(["", "measured"], ([figure.name, text(figure)] for figure in figures))


def kafka_ratios(results: Results) -> str:
    """Between the servers that give the same guarantee."""
    pairs = {"Queen, SQLite": "Kafka with syncs", "Queen, PostgreSQL": "Kafka with syncs", "Queen, write caching": "Kafka, defaults"}
    columns = {
        "rate in batches": ("produce-1k", "records_per_s"),
        "CPU for each": ("produce-1k", CPU),
        "rate, one at a time": ("producers-1", "records_per_s"),
        "median": ("latency", "p50_ms"),
        "p99": ("latency", "p99_ms"),
    }

    def ratio(ours: str, load: str, metric: str) -> str:
        return times(results.kafka(load, KAFKA[ours], metric).over(results.kafka(load, KAFKA[pairs[ours]], metric)))

    rows = ([f"{ours} / {theirs}", *(ratio(ours, *column) for column in columns.values())] for ours, theirs in pairs.items())
    return table(["ratios", *columns], rows)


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
    yield kafka_ratios(results)
    ours, synced, defaults = batch_rates(results)
    disk = results.kafka("produce-1k", "bare-file", "mb_per_s")
    yield f"""
    In batches, the rate of Queen on SQLite is {factor(ours.over(synced))} that of Kafka with syncs.
    It is {factor(ours.over(defaults))} that of Kafka with its defaults.

    - A plain file on this disk takes {disk.text(megabytes)} per second, with a sync after each MB. Without syncs, a short run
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
    rows = ([load, *rate_and_cpu(results, contest, "rembus")] for load, contest in loads.items())
    yield table(["", "per second, Queen", "rembus", "ratio", "CPU for each, Queen", "rembus", "ratio"], rows)


def tls_and_tokens(results: Results) -> Blocks:
    def cpu(load: str, side: str) -> str:
        plain, figure = (Figure([loads[load][name][CPU] for loads in results.parts["edge"]["rounds"]]) for name in ("plain", side))
        return "level with plain" if side != "plain" and figure.over(plain).is_level else figure.text(micros)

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
    yield """
    Calls of 128 bytes on one queue of three brokers, beside three NATS servers with a queue group. CPU is the sum of the three.
    *At random* is the mean over all placements of the caller, the worker and the queue's owner.
    """

    def calls(label: str, row: str, metric: str) -> list[str]:
        ours, theirs = (results.cluster("cluster", f"calls/{row}/queen", f"{metric}, {side}") for side in NATS)
        return [label, ours.text(micros), theirs.text(micros), times(ours.over(theirs))]

    lines = (
        calls("at random, CPU of a lone call", "lone", "CPU a call"),
        calls("at random, CPU per call with 64 in flight", "batches", "CPU a call"),
        calls("a caller and a worker at each broker, CPU per call with 64 in flight at each", "nearby", "CPU a call"),
        calls("the same in an open loop at 5,000 per second, median", "nearby-open", "median"),
        calls("its p99", "nearby-open", "p99"),
    )
    yield table(["three servers", "Queen", "NATS", "ratio"], lines)


def jobs(results: Results) -> Blocks:
    def text(row: str, name: str, unit: Unit = micros) -> str:
        return results.cluster("jobs", f"jobs/{row}", name).text(unit)

    def cells(row: str) -> list[str]:
        own = ("CPU a job at one broker", "of that, PostgreSQL's over three")
        at_one, database = (text(row, name) if row.endswith("queen") else "" for name in own)
        return [text(row, "rate over three", number), text(row, "CPU a job over three"), database, at_one]

    yield """
    ### Jobs on three brokers

    64 workers at each broker take empty jobs of 128 bytes from a backlog. Queen syncs each lease and ack to one PostgreSQL. The peers keep
    three replicas, and do not sync each write. These clusters ran one after the other.
    """
    rows = {
        "Queen, 128 partitions": "partitions/queen",
        "Queen, one partition with leases per message": "messages/queen",
        "JetStream": "messages/nats",
        "Apache Kafka's share consumers": "messages/kafka",
    }
    head = ["", "jobs per second", "CPU for each", "of that, PostgreSQL", "CPU with one broker"]
    yield table(head, ([label, *cells(row)] for label, row in rows.items()))
    one, three = (text("store-threads/queen", f"busiest store thread {side}") for side in ("at one broker", "over three"))
    yield f"""
    With 128 partitions, the busiest store thread spends {one} on a job at one broker, and {three} at three.
    [Scaling](operate/scaling.md#more-brokers-for-jobs) says what follows for more cores.
    """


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
    | more neighbours, such as open dashboards, also on PostgreSQL and beside Apache Kafka | `perf/neighbours` |
    | contention and capacity of a cluster | `perf/cluster`, `perf/capacity` |
    | your own broker and load | [`loadgen`](operate/loadgen.md) |
    """


SECTIONS = (
    introduction,
    beside_nats,
    beside_redis,
    overload,
    fast_paths,
    neighbours,
    ephemeral,
    durable,
    workers,
    kafka,
    direct_writes,
    rembus,
    tls_and_tokens,
    several_brokers,
    jobs,
    faults,
    the_rest,
)
