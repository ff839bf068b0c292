"""The parts of the report. Each is one run of a script that writes one JSON file into its --output directory."""

import pathlib
from collections.abc import Mapping

COMPARE = "compare --broker {broker} --loadgen {loadgen} --warmup 0.5"
PINNED = COMPARE + " --rounds {rounds} --placements pinned"
FREE = COMPARE + " --placements free --peers="
CLUSTER = "cluster --broker {broker} --loadgen {loadgen} --allow-misses"

# Two equal sides come out level in 15 of 16 runs of five rounds, but only in 3 of 4 runs of three.
ROUNDS, SECONDS = 5, 2.0
# The most rounds of parts that are slow, or whose sides are far apart.
FEW_ROUNDS = 3

FAST_PATHS = "fast-paths"
# The sections that can be measured and written without the others, with their parts.
SECTION_PARTS = {FAST_PATHS: [FAST_PATHS], "workers": ["workers", "worker-clients"], "direct": ["direct"], "overload": ["overload"]}

PARTS = {
    "open-loop": PINNED + " --seconds {tail_seconds} --peers nats --only verbs-open",
    "ephemeral": PINNED + " --floor {floor} --seconds {seconds} --peers nats,redis"
    " --only verbs-1,verbs-8,verbs-64,request-reply-8,request-reply-64,push,batches,parked",
    FAST_PATHS: PINNED + " --rust-calls {rust_calls} --seconds {longer_seconds} --peers nats,redis"
    " --only python-1,python-64,python-uneven,rust-1,rust-64,rust-uneven,typescript-1,typescript-64,typescript-uneven,go-1,go-64,go-uneven,"
    "python-pushes,requests-64,verbs-spinning,pipelines,pipelines-no-wait,rembus-flood,rembus-flood-10",
    "overload": COMPARE + " --rounds {few_rounds} --placements pinned --seconds {seconds} --peers nats"
    " --only overload-25,overload-50,overload-60,overload-100",
    "shards": FREE + " --rounds {rounds} --seconds {seconds} --only two-shards-own-queues,two-shards-random-queues",
    "sizing": "sizing --broker {broker} --loadgen {loadgen} --rounds {few_rounds} --seconds {seconds} --allow-misses",
    "rembus": COMPARE + " --rounds {few_rounds} --placements pinned --seconds {seconds} --peers rembus"
    " --only rembus-calls-16,rembus-publications-10",
    "edge": "edge --broker {broker} --rounds {rounds} --seconds {whole_seconds}",
    "cluster": CLUSTER + " --rounds {rounds} --seconds {seconds} --only mesh,calls",
    "events": CLUSTER + " --only events",
    # These come last, because the disk may stay busy after them.
    "durable": FREE + " --rounds {few_rounds} --seconds {seconds} --only durable-push,durable-batches,durable-pop,durable-pipe,"
    "durable-keys,durable-transactions,durable-many-across",
    "jobs": CLUSTER + " --rounds {few_rounds} --seconds {longer_seconds} --only jobs/partitions,jobs/messages,jobs/store-threads",
    "workers": COMPARE + " --rounds {rounds} --placements free --seconds {seconds} --peers nats --only workers,workers-backlog",
    "worker-clients": "workers --broker {broker} --rounds {rounds} --seconds {seconds} --allow-misses"
    " --servers queen-sqlite kafka-fsync kafka --only python-20 share-1",
    "kafka": "kafka --broker {broker} --loadgen {loadgen} --rounds {rounds} --seconds {seconds}"
    " --servers queen-sqlite,cached-sqlite,queen-postgres,kafka,kafka-fsync,bare-file"
    " --only produce-1k,latency,producers-1,consume-hot",
    "neighbours": "neighbours --broker {broker} --loadgen {loadgen} --rounds {few_rounds} --seconds {longer_seconds}"
    " --store sqlite --peers nats --only main --allow-misses",
    "direct": "tier --broker {broker} --loadgen {loadgen} --rounds {few_rounds} --allow-misses"
    " --only direct-costs direct-link direct-neighbour",
}


def command(part: str, programs: Mapping[str, pathlib.Path], rounds: int, seconds: float) -> list[str]:
    """The name of a part's script, and its arguments."""
    # A p99.9 needs more requests than a rate does.
    lengths = {"seconds": seconds, "longer_seconds": 1.5 * seconds, "whole_seconds": int(1.5 * seconds), "tail_seconds": 3 * seconds}
    return [word.format(rounds=rounds, few_rounds=min(rounds, FEW_ROUNDS), **lengths, **programs) for word in PARTS[part].split()]
