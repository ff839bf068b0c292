"""The contests of perf/compare: which servers are compared, under which load, and with which target ratios.

The first side of a contest is ours. Every ratio is ours over another side's, so smaller is always better.
"""

import dataclasses

PINNED, FREE = "pinned", "free"

PEERS = ("redis", "nats", "queen-engine", "rembus")

# The contests that are compared with a baseline unless others are selected.
BASELINE_CONTESTS = ("request-reply-8", "verbs-8", "push", "batches", "durable-batches", "parked")

# How long a busy shard spins by default. With fewer than four cores it takes the setting.
SPIN_US = 1000

# The calls a second that the worker of the contests `overload-…` can do, and those that it is offered.
WORKER_PER_S = 50
OFFERED_PER_S = (25, 50, 60, 100)

# The names of the metrics in reports.
METRICS = {
    "p50": "median",
    "p99": "p99",
    "p999": "p99.9",
    "max": "longest",
    "cpu_us": "server CPU per message",
    "with_store_us": "server and PostgreSQL CPU per message",
    "peak_bytes": "peak memory",
    "bytes_each": "memory of each",
    "commits_each": "commits per job",
    "interval_us": "time per message",
    "missed_share": "missed of the possible replies",
}


@dataclasses.dataclass(frozen=True)
class Side:
    """A server of a contest, with the load that only it gets."""

    name: str
    # queen, baseline (an older build of it), floor, or one of PEERS.
    server: str
    # For queen and baseline: the cores, each of which has a data shard.
    data_cpus: str = "0"
    # Flags of loadgen for this side only.
    load: tuple = ()
    # The script in perf/wrk with which wrk generates the load, instead of loadgen.
    script: str = None
    # For durable queues: postgres (with a new database for each run) or sqlite. For nats: jetstream.
    store: str = None
    # For queen and baseline: QUEEN_SPIN_US, if the shards are to spin.
    spin_us: int = None


@dataclasses.dataclass(frozen=True)
class Limit:
    """The highest value of our metric: a multiple of another side's or, if `beside` is None, an absolute value."""

    metric: str
    at_most: float
    beside: str = None
    # A side that runs the same program as `beside`. If these two differ by more than `at_most` allows, the limit is as
    # high as their difference.
    again: str = None


@dataclasses.dataclass(frozen=True)
class Contest:
    """Several sides under the same load, measured in turns."""

    name: str
    title: str
    load: tuple
    sides: tuple
    limits: tuple = ()
    placements: tuple = (PINNED, FREE)
    # Flags of loadgen for the pacing.
    pace: tuple = ("--closed",)
    # If set, replaces `pace` by Poisson arrivals at this share of the rate that a closed loop reaches.
    share_of_peak: float = None
    # If set, how many long polls the server holds at once, to measure the memory of one.
    parked: int = None
    # If set, flood.py sends this many publications, instead of loadgen.
    publications: int = None
    subscribers: int = 1
    # If set, the client libraries of this language make calls, instead of loadgen.
    language: str = None
    # call, or push for durable pushes.
    verb: str = "call"
    in_flight: int = 1
    # The worker's verb: serve, or serve-uneven if each handler sleeps a random 0 to 5 ms.
    worker: str = "serve"
    # If set, pipelines.py sends pushes and pops in pipelines of this length, instead of loadgen.
    pipelined: int = None
    # The shortest warm-up and measured part that the load needs, whatever the options say.
    warmup_min_s: float = 0
    measured_min_s: float = 0

    def among(self, missing, placements):
        """The same contest without the missing servers, and only in the given placements.

        None if that leaves no other side to compare with, or no placement.
        """
        sides = tuple(side for side in self.sides if side.server not in missing)
        names = {side.name for side in sides}
        limits = tuple(limit for limit in self.limits if limit.beside is None or limit.beside in names)
        placements = tuple(placement for placement in self.placements if placement in placements)
        has_one_side_left = len(sides) == 1 and len(self.sides) > 1
        if has_one_side_left or not placements:
            return None
        return dataclasses.replace(self, sides=sides, limits=limits, placements=placements)

    def with_baseline(self, store="postgres"):
        """The same load on the new build, on the baseline, and on the baseline again; None if no side is `queen`.
        Durable queues are in `store`."""
        ours = next((side for side in self.sides if side.name == "queen"), None)
        if ours is None:
            return None
        ours = dataclasses.replace(ours, store=ours.store and store)
        older = [dataclasses.replace(ours, name=name, server="baseline") for name in ("baseline", "baseline again")]
        limit = Limit("bytes_each" if self.parked else "cpu_us", 1.03, "baseline", "baseline again")
        # Durable requests wait for commits, so they can get slower without costing more.
        limits = (limit, dataclasses.replace(limit, metric="interval_us")) if ours.store else (limit,)
        return dataclasses.replace(self, sides=(ours, *older), limits=limits)


def queen(*load, name="queen", data_cpus="0"):
    return Side(name, "queen", data_cpus, load)


def by_push_and_pop(pairs):
    at_most = 1.0 if pairs == 1 else 1.05
    return Contest(
        f"request-reply-{pairs}",
        f"request and reply by push and pop, {pairs} {'pair' if pairs == 1 else 'pairs'}",
        ("request-reply", "--pairs", str(pairs)),
        (queen("--style", "push-pop"), Side("redis", "redis"), Side("queen-engine", "queen-engine")),
        (
            *(Limit(metric, at_most, "redis") for metric in ("p50", "p99")),
            Limit("cpu_us", 1.0 if pairs == 8 else at_most, "redis"),
            Limit("cpu_us", 0.25, "queen-engine"),
        ),
    )


def by_the_verbs(pairs):
    return Contest(
        f"verbs-{pairs}",
        f"request and reply by request and exchange, {pairs} {'pair' if pairs == 1 else 'pairs'}",
        ("request-reply", "--pairs", str(pairs)),
        (queen("--style", "verbs"), Side("nats", "nats")),
        (Limit("p50", 1.1, "nats"), Limit("p99", 1.0, "nats"), Limit("cpu_us", 1.0, "nats")),
    )


def by_a_client(language, in_flight, rate_at_least, *limits):
    return Contest(
        f"{language}-{in_flight}",
        f"calls of 128 bytes through one {language.title().replace('script', 'Script')} client, {in_flight} in flight",
        (),
        (queen(), Side("nats", "nats")),
        (Limit("interval_us", 1 / rate_at_least, "nats"), *limits),
        (PINNED,),
        language=language,
        in_flight=in_flight,
    )


def uneven(language: str) -> Contest:
    """The handlers set the rate, so only the CPU time has a limit."""
    even = by_a_client(language, 16, 1)
    title = f"{even.title}, whose handlers each sleep 0 to 5 ms"
    return dataclasses.replace(even, name=f"{language}-uneven", title=title, limits=(Limit("cpu_us", 0.9, "nats"),), worker="serve-uneven")


def overload(offered_per_s: int) -> Contest:
    """Compares the replies within a deadline. The worker is so slow that no server needs much CPU time."""
    work = f"{1000 // WORKER_PER_S}ms"
    return Contest(
        f"overload-{offered_per_s}",
        f"{offered_per_s} calls a second with a deadline of 1 s, to a worker that can do {WORKER_PER_S}",
        # With this depth, no call waits in the caller.
        ("request-reply", "--pairs", "1", "--depth", "1000", "--work", work, "--deadline", "1s", "--allow", "errors"),
        (queen("--style", "pipelined"), Side("nats", "nats")),
        (Limit("missed_share", 0.1),),
        (PINNED,),
        pace=("--rate", str(offered_per_s)),
        # At 60 a second, the backlog takes five seconds to reach the deadline.
        warmup_min_s=5,
        measured_min_s=10,
    )


def rembus_calls(callers, limit):
    """Compares calls of Rembus components with our own requests, and with the published broker."""
    return Contest(
        f"rembus-calls-{callers}",
        f"calls of Rembus components, {callers} {'caller' if callers == 1 else 'callers'} of one method each",
        ("request-reply", "--pairs", str(callers), "--queues", str(callers)),
        (
            queen("--driver", "rembus"),
            queen("--style", "verbs", name="request"),
            Side("rembus", "rembus"),
        ),
        (limit,),
    )


def rembus_publications(subscribers):
    return Contest(
        f"rembus-publications-{subscribers}",
        f"publications of a Rembus component to {subscribers} {'subscriber' if subscribers == 1 else 'subscribers'}",
        ("fan-out", "--groups", str(subscribers)),
        (queen("--driver", "rembus"), Side("rembus", "rembus")),
    )


def rembus_flood(name, publications, subscribers):
    whom = "one subscriber" if subscribers == 1 else f"{subscribers} subscribers"
    return Contest(
        name,
        f"{publications:,} publications of 128 bytes to {whom}, sent without waiting",
        (),
        (queen(), Side("nats", "nats")),
        (Limit("cpu_us", 0.8, "nats"),),
        (PINNED,),
        publications=publications,
        subscribers=subscribers,
    )


def two_shards(pairs, limits):
    return Contest(
        f"two-shards-{pairs}",
        f"two data shards compared with one, request and reply by push and pop, {pairs} pairs",
        ("request-reply", "--pairs", str(pairs), "--style", "push-pop"),
        (queen(name="two-shards", data_cpus="0,1"), queen(name="one-shard")),
        limits,
        # The server needs both cores.
        (FREE,),
    )


def shards_by_the_verbs(name, queues, spread, limits):
    return Contest(
        f"two-shards-{name}",
        f"two data shards compared with one, request and reply by request and exchange, 16 pairs, {name}",
        ("request-reply", "--pairs", "16", "--queues", str(queues), "--spread", spread, "--style", "verbs"),
        (queen(name="two-shards", data_cpus="0,1"), queen(name="one-shard")),
        limits,
        (FREE,),
    )


def on_defaults(pairs):
    return dataclasses.replace(
        by_the_verbs(pairs),
        name=f"defaults-{pairs}",
        title=f"{by_the_verbs(pairs).title}, both servers on their defaults",
        sides=(queen("--style", "verbs", data_cpus=""), Side("nats", "nats")),
        limits=tuple(Limit(metric, 1.0, "nats") for metric in ("p50", "p99", "cpu_us")),
        placements=(FREE,),
    )


def durable(name, title, load, limits):
    """Compares the broker on PostgreSQL, queen-engine on the same PostgreSQL, and the broker on SQLite."""
    sides = (
        Side("queen", "queen", store="postgres"),
        Side("queen-engine", "queen-engine", store="postgres"),
        Side("queen-sqlite", "queen", store="sqlite"),
    )
    limits = tuple(Limit(metric, at_most, "queen-engine") for metric, at_most in limits)
    # PostgreSQL needs a core as well. With two cores, the server, the load and PostgreSQL share them.
    return Contest(f"durable-{name}", f"durable: {title}", load, sides, limits, (FREE,))


def by_script(name, title):
    """Compares requests that loadgen does not know, at a third of the time per request that queen-engine takes."""
    script = f"{name}.lua"
    sides = (
        Side("queen", "queen", store="postgres", script=script),
        Side("queen-engine", "queen-engine", store="postgres", script=script),
        Side("queen-sqlite", "queen", store="sqlite", script=script),
    )
    limits = (Limit("interval_us", 1 / 3, "queen-engine"),)
    return Contest(f"durable-{name}", f"durable: {title}", (), sides, limits, (FREE,))


def many_partitions(name, title, many, at_least):
    """Compares pushes to 100,000 partitions with pushes of 100 messages to one of 8 partitions."""
    sides = (
        Side("many", "queen", load=many, store="postgres"),
        Side("eight", "queen", load=("--partitions", "8", "--prefill", str(MANY)), store="postgres"),
    )
    limits = (Limit("interval_us", 1 / at_least, "eight"),)
    return Contest(f"durable-{name}", f"durable: {title}", DURABLE_BATCHES, sides, limits, (FREE,))


def workers(name, title, *load):
    """Compares leases per message on SQLite with JetStream. Both sync a push before they confirm it."""
    return Contest(
        name,
        f"64 workers with empty jobs on one partition, {title}",
        ("jobs", "--connections", "64", "--partitions", "1", "--work", "0s", "--size", "128", *load),
        (Side("queen", "queen", load=("--lease-mode", "message"), store="sqlite"), Side("jetstream", "nats", store="jetstream")),
        (Limit("interval_us", 1.0, "jetstream"), Limit("commits_each", 0.25)),
        (FREE,),
    )


MANY = 100_000
IN_MANY = ("--partitions", str(MANY), "--prefill", str(MANY))
DURABLE_BATCHES = ("durable-push", "--connections", "8", "--batch", "100", "--size", "256")

DURABLE = (
    durable(
        "push",
        "push of one message of 256 bytes, 16 connections",
        ("durable-push", "--connections", "16", "--size", "256"),
        (("interval_us", 1 / 8), ("p50", 1 / 6)),
    ),
    durable(
        "batches",
        "push of 100 messages of 256 bytes, each to one of 8 partitions, 8 connections",
        (*DURABLE_BATCHES, "--partitions", "8"),
        (("interval_us", 1 / 3), ("with_store_us", 1 / 2)),
    ),
    durable(
        "pop",
        "pop with autoAck of up to 100 messages of 256 bytes over 8 partitions, 8 connections",
        ("durable-pop", "--connections", "8", "--batch", "100", "--partitions", "8", "--prefill", "200000"),
        (("interval_us", 1 / 4),),
    ),
    durable(
        "pipe",
        "push to a waiting pop, one message of 256 bytes in flight",
        ("durable-pipe", "--pairs", "1", "--size", "256"),
        (("p50", 1 / 3),),
    ),
    durable(
        "spread",
        "push of a message of 256 bytes to each of 100 of 10,000 partitions, 8 connections",
        (*DURABLE_BATCHES, "--partitions", "10000", "--prefill", "10000", "--across", "100"),
        (),
    ),
    by_script("acks", "pop of one message of 256 bytes and its ack in turns, 16 connections"),
    by_script("keys", "put and get of a key in turns, 16 connections"),
    by_script("transactions", "transactions of one ack and one push of 256 bytes, 16 connections"),
    many_partitions(
        "many-each",
        "100 messages to one of 100,000 partitions, compared with 100 messages to one of 8",
        IN_MANY,
        0.7,
    ),
    many_partitions(
        "many-across",
        "a message to each of 100 of 100,000 partitions, compared with 100 messages to one of 8",
        (*IN_MANY, "--across", "100"),
        0.4,
    ),
)

PUSH = ("push", "--connections", "16", "--size", "256")

CONTESTS = (
    *map(by_push_and_pop, (1, 8, 64)),
    *map(by_the_verbs, (1, 8, 64)),
    dataclasses.replace(
        by_the_verbs(8),
        name="verbs-open",
        title="open loop at 5,000 per second, request and reply by request and exchange, 8 pairs",
        pace=("--rate", "5000"),
    ),
    Contest(
        "verbs-spinning",
        "open loop at 5,000 per second on a spinning shard, request and reply of 128 bytes, 8 pairs",
        ("request-reply", "--pairs", "8", "--size", "128"),
        (
            dataclasses.replace(queen("--style", "verbs"), spin_us=SPIN_US),
            queen("--style", "verbs", name="sleeping"),
            Side("nats", "nats"),
        ),
        (Limit("p50", 0.7, "nats"), Limit("p99", 0.6, "nats")),
        (PINNED,),
        pace=("--rate", "5000"),
    ),
    *map(overload, OFFERED_PER_S),
    by_a_client("python", 1, 1.4),
    by_a_client("python", 64, 1.5),
    by_a_client("rust", 1, 1.2),
    by_a_client("rust", 64, 1.5, Limit("cpu_us", 0.6, "nats")),
    by_a_client("typescript", 1, 1),
    by_a_client("typescript", 64, 1.5),
    by_a_client("go", 1, 1),
    by_a_client("go", 64, 1.2),
    *map(uneven, ("python", "rust", "typescript", "go")),
    Contest(
        "requests-64",
        "calls of 128 bytes from a client that only batches, 64 in flight",
        ("request-reply", "--pairs", "1", "--depth", "64", "--size", "128", "--deadline", "1s"),
        (queen("--style", "pipelined", "--batch", "64"), Side("nats", "nats")),
        (Limit("cpu_us", 0.6, "nats"),),
        (PINNED,),
    ),
    Contest(
        "python-pushes",
        "durable pushes of 128 bytes through one Python client, 64 in flight",
        (),
        (Side("queen", "queen", store="sqlite"), Side("jetstream", "nats", store="jetstream")),
        (Limit("interval_us", 1 / 1.5, "jetstream"),),
        (PINNED,),
        language="python",
        verb="push",
        in_flight=64,
    ),
    Contest(
        "push",
        "push of one message of 256 bytes, 16 connections",
        PUSH,
        (queen(), Side("redis", "redis"), Side("queen-engine", "queen-engine"), Side("floor", "floor")),
        (Limit("cpu_us", 0.45, "queen-engine"), Limit("cpu_us", 1.3, "floor")),
    ),
    Contest(
        "batches",
        "push and drain in batches of 100 messages of 256 bytes, 4 connections each",
        ("push-pop", "--connections", "4", "--batch", "100", "--size", "256"),
        (queen(), Side("redis", "redis"), Side("queen-engine", "queen-engine")),
        (Limit("cpu_us", 1 / 3, "queen-engine"),),
    ),
    Contest(
        "pipelines",
        "single pushes and pops of 128 bytes in pipelines of 64, 4 connections each",
        ("push-pop", "--connections", "4", "--depth", "64", "--size", "128"),
        (queen(), Side("redis", "redis")),
        (Limit("interval_us", 1.0, "redis"),),
        (PINNED,),
    ),
    Contest(
        "pipelines-no-wait",
        "single pushes and pops that do not wait, of 128 bytes in pipelines of 64, 4 connections",
        (),
        (queen(), Side("redis", "redis")),
        (Limit("interval_us", 1.0, "redis"),),
        (PINNED,),
        pipelined=64,
    ),
    rembus_calls(1, Limit("p50", 1.3, "request")),
    # That is at least 0.8 times the rate.
    rembus_calls(16, Limit("interval_us", 1.25, "request")),
    *map(rembus_publications, (1, 10)),
    rembus_flood("rembus-flood", 3_000_000, 1),
    rembus_flood("rembus-flood-10", 500_000, 10),
    two_shards(64, (Limit("cpu_us", 1.25, "one-shard"),)),
    two_shards(8, ()),
    shards_by_the_verbs("own-queues", 16, "own", (Limit("cpu_us", 1.15, "one-shard"),)),
    shards_by_the_verbs("random-queues", 16, "uniform", ()),
    shards_by_the_verbs("one-queue", 1, "own", ()),
    *map(on_defaults, (1, 8, 64)),
    Contest(
        "parked",
        "15,000 parked pops, then a push to each, all due at once",
        ("parked", "--parked", "15000", "--connections", "16", "--depth", "16"),
        (queen(),),
        # All pushes are due within a millisecond, so the longest latency is the time until all pops are woken.
        (Limit("bytes_each", 4096), Limit("max", 1e6)),
        (PINNED,),
        pace=("--rate", "15000000", "--arrivals", "constant"),
        parked=15_000,
    ),
    Contest(
        "half-of-the-peak",
        "open loop at half of the peak rate, Poisson arrivals, request and reply by push and pop, 64 pairs",
        ("request-reply", "--pairs", "64", "--style", "push-pop"),
        (queen(),),
        (Limit("p999", 5000),),
        share_of_peak=0.5,
    ),
    Contest(
        "generator",
        "the load generator compared with wrk, both on the floor, push of 256 bytes, 16 connections",
        PUSH,
        (Side("loadgen", "floor"), Side("wrk", "floor", script="push.lua")),
        # That is at least 0.8 times the rate of wrk.
        (Limit("interval_us", 1.25, "wrk"),),
        (PINNED,),
    ),
    *DURABLE,
    workers("workers", "while 64 producers push them"),
    workers("workers-backlog", "from a backlog", "--prefill", "20000"),
)
