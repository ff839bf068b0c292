"""The loads of perf/sizing, and the text of docs/operate/sizing.md."""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence

from .figures import Figure, number, table
from .results import Results

SHARDS = 4
BATCHES = "push-pop --batch 100 --partitions 64 --connections 64"
DURABLE = "durable-push --partitions 64 --connections 64"

# The microseconds of each thread for an operation.
Times = Mapping[str, float]


@dataclasses.dataclass(frozen=True)
class Load:
    title: str
    # For loadgen.
    arguments: str
    # Whether one shard has work that more shards would not share.
    has_hot_shard: bool = False
    is_on_postgres: bool = False
    is_kafka: bool = False


LOADS = {
    "requests": Load("request and reply, 64 queues", "request-reply --style verbs --pairs 64 --queues 64"),
    "hot-queue": Load("request and reply, one queue", "request-reply --style verbs --pairs 64", has_hot_shard=True),
    "batches": Load("ephemeral message in batches of 100, one queue", BATCHES, has_hot_shard=True),
    # A pop without a partition costs more than a push, so a closed loop may fill the queue.
    "sharded": Load("the same, sharded, 400,000 a second", BATCHES + " --sharded --rate 400000"),
    "rembus": Load("Rembus call", "request-reply --driver rembus --pairs 64 --queues 64", has_hot_shard=True),
    "durable": Load("durable push, SQLite", DURABLE),
    "durable-batches": Load("durable message in batches of 100, SQLite", DURABLE + " --batch 100"),
    "postgres": Load("durable push, PostgreSQL", DURABLE, is_on_postgres=True),
    "kafka": Load("Kafka record in batches of 100, SQLite", DURABLE + " --batch 100", is_kafka=True),
}


def shard_times(times: Times) -> list[float]:
    """From the busiest."""
    return sorted((us for thread, us in times.items() if thread.startswith("queen-data")), reverse=True)


def single_threads(times: Times) -> dict[str, float]:
    """The threads of which a broker has one, however many shards it has."""
    return {thread: us for thread, us in times.items() if not thread.startswith(("queen-data", "queen-offload"))}


def row(load: Load, rounds: Sequence[Times]) -> list[str]:
    shards = [Figure(column).median for column in zip(*map(shard_times, rounds))]
    others = {name: Figure([times.get(name, 0) for times in rounds]).median for name in single_threads(rounds[0])}
    total = Figure([sum(times.values()) for times in rounds]).median
    # Less is what an idle thread takes.
    others = dict(sorted(((f"`{name}`", us) for name, us in others.items() if us >= total / 100), key=lambda it: -it[1]))
    measured = [load.title, ", ".join(map(number, shards)), ", ".join(f"{name} {number(us)}" for name, us in others.items())]
    limits = others | ({"one shard": shards[0]} if load.has_hot_shard else {})
    if not limits:
        return [*measured, "none", "", ""]
    first, us = max(limits.items(), key=lambda it: it[1])
    return [*measured, first, number(1e6 / us), f"{total / us:.1f}"]


def page(results: Results) -> Iterator[str]:
    setup, rounds = results.setup, results.parts["sizing"]["threads_us"]
    yield f"""
    # Sizing

    More cores give a broker more shards, but some work stays on one thread. This page says which thread saturates first, and what
    to do then.

    **The last two columns are computed, not measured.** Only the CPU times are measured: by `perf/sizing`, with {SHARDS} shards, the
    `{setup.profile}` build of commit {setup.commit}, and {setup.machine}.
    A thread that needs 10 µs per operation saturates at 100,000 a second. If all threads together need 40 µs, four cores are then busy.
    """
    head = ["operation, with 256 bytes", "µs of each shard", "µs of other threads", "saturates first", "at this many per second", "busy cores"]
    yield table(head, (row(load, rounds[name]) for name, load in LOADS.items()))
    yield """
    - The disk, the network or PostgreSQL may saturate before any thread. PostgreSQL's own CPU time is left out.
    - Under a higher load, threads work in larger batches and wake less often, so real rates tend to be higher.
    - The busiest shard also serves connections. More shards would take over some of those, so such a load can use a few more cores.
    - The broker is not part of a cluster here, so no request is forwarded.

    To keep a latency SLA, stay below half of such a rate, and measure your own load with [`loadgen`](loadgen.md).
    The [dashboard](page.md) shows the load of each shard and role.

    ## Beyond that

    | what saturates | what helps |
    |---|---|
    | One shard, by an ephemeral queue | More queues, or partitions in a [sharded](../guide/ephemeral.md#one-queue-on-all-cores) one |
    | The first shard, by Rembus | [Linked brokers](rembus.md), since each has one router |
    | The store role, or a thread of SQLite | Larger batches. Then a [cluster](cluster.md) on PostgreSQL, where each broker has a store role |
    | PostgreSQL | [Direct writes, or several clusters](scaling.md) |

    Cores beyond the computed number add little to that load. Several brokers on one large machine can use them. Give each its own cores
    with `taskset` or systemd's `CPUAffinity=`. `QUEEN_DATA_CPUS` alone would leave their stores on the same core.
    A job queue [uses all of them](scaling.md#more-brokers-for-jobs) if it has many partitions.
    """
