"""The parts of the report. Each is one run of a script that writes one JSON file into its --output directory."""

import pathlib
from collections.abc import Mapping

COMPARE = "compare --broker {broker} --loadgen {loadgen} --floor {floor} --rounds {rounds} --warmup 0.5"
PINNED = COMPARE + " --placements pinned"
FREE = COMPARE + " --placements free --peers="

# This part has a section of its own, which can be written without the others.
FAST_PATHS = "fast-paths"

PARTS = {
    "open-loop": PINNED + " --seconds {tail_seconds} --peers nats --only verbs-open",
    "ephemeral": PINNED + " --seconds {seconds} --peers nats,redis"
    " --only verbs-1,verbs-8,verbs-64,request-reply-8,request-reply-64,push,batches,parked",
    FAST_PATHS: PINNED + " --rust-calls {rust_calls} --seconds {double_seconds} --peers nats,redis"
    " --only python-1,python-64,rust-1,rust-64,verbs-spinning,pipelines,rembus-flood,rembus-flood-10",
    "shards": FREE + " --seconds {seconds} --only two-shards-own-queues,two-shards-random-queues",
    "sizing": "sizing --broker {broker} --loadgen {loadgen} --rounds {rounds} --seconds {seconds}",
    "rembus": PINNED + " --seconds {seconds} --peers rembus --only rembus-calls-16,rembus-publications-10",
    "edge": "edge --broker {broker} --rounds {rounds} --seconds {whole_seconds}",
    "cluster": "cluster --broker {broker} --loadgen {loadgen} --rounds {rounds} --seconds {seconds} --only mesh --allow-misses",
    # These come last, because the disk may stay busy after them.
    "durable": FREE + " --seconds {seconds} --only durable-push,durable-batches,durable-pop,durable-pipe,"
    "durable-keys,durable-transactions,durable-many-across",
    "kafka": "kafka --broker {broker} --loadgen {loadgen} --rounds {rounds} --seconds {seconds}"
    " --servers queen-sqlite,cached-sqlite,queen-postgres,kafka,kafka-fsync,bare-file"
    " --only produce-1k,latency,producers-1,consume-hot",
    "neighbours": "neighbours --broker {broker} --loadgen {loadgen} --rounds {rounds} --seconds {double_seconds}"
    " --store sqlite --peers nats --only main --allow-misses",
}


def command(part: str, programs: Mapping[str, pathlib.Path], rounds: int, seconds: float) -> list[str]:
    """The name of a part's script, and its arguments."""
    # A p99.9 needs more requests than a rate does.
    lengths = {"seconds": seconds, "whole_seconds": int(seconds), "tail_seconds": 4 * seconds}
    lengths["double_seconds"] = 2 * seconds
    return [word.format(rounds=rounds, **lengths, **programs) for word in PARTS[part].split()]
