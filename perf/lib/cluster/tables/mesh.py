"""What it costs that a message crosses two healthy brokers."""

# mypy: allow-untyped-calls

import itertools
import re
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ...broker import LIMITS
from ...harness.children import Failed
from ..brokers import Member, planned, started
from ..load import Load, target
from ..row import Bench, Measured, Row

MOVED_PARTITIONS, MOVED_MESSAGES, MESSAGE_BYTES = 32, 100_000, 2000
MESSAGES_PER_PUSH = 250
WAKES = 7
FORWARDED = "queen_ephemeral_forwarded_total"
# In this time, a waiting pop's polls of the database become rare.
PAUSE_S = 1.2


def queues(broker: Member) -> Any:
    return broker.call("ephemeral/queues")["queues"]


def forwarding(bench: Bench) -> Iterator[Measured]:
    """Each run has a new queue, which either broker may own. Consecutive runs of both kinds form a pair."""
    broker, _ = started(planned(bench, 2))
    scenario = f"request-reply --style verbs --closed --pairs 1 --warmup 500ms --duration {max(bench.seconds, 1.5) * 1000:.0f}ms"

    def pair_us() -> tuple[float, float]:
        medians_us = {}
        for _ in range(20):
            before = broker.metric(FORWARDED)
            load = Load(bench, scenario, target("http", broker.port))
            report = load.report()
            # The owner may forward a few requests too, for the set-up.
            is_owner = broker.metric(FORWARDED) - before < report["sent"] / 2
            medians_us[is_owner] = report["latency_us"]["p50"]
            if load.child.process.returncode:
                raise Failed(f"loadgen has failed: {load.child.output_text()}")
            if len(medians_us) == 2:
                return medians_us[True], medians_us[False]
        raise Failed("one of the brokers never owned a queue")

    pairs = [pair_us() for _ in range(bench.rounds)]
    for name, rounds in zip(("at the owner", "at the other broker"), zip(*pairs)):
        yield Measured(name, statistics.median(rounds), "µs", rounds=rounds)
    yield Measured.ratio("ratio", [other / owner for owner, other in pairs], at_most=2.5)


def hand_over(bench: Bench) -> Iterator[Measured]:
    leaving, staying = started(planned(bench, 2, **LIMITS))

    def push(broker: Member, partition: str, count: int) -> None:
        messages = [{"payload": "x" * (MESSAGE_BYTES - 2)}] * count
        broker.call("ephemeral/push", {"queue": "moved", "partition": partition, "messages": messages})

    def pop(partition: str) -> None:
        staying.call(f"ephemeral/pop?queue=moved&partition={partition}&batch=1&autoAck=true")

    def will_move(partition: str) -> bool:
        push(leaving, partition, 1)
        is_there = any(queue["depth"] for queue in queues(leaving))
        pop(partition)
        return is_there

    partitions = itertools.cycle(list(filter(will_move, map(str, range(4 * MOVED_PARTITIONS))))[:MOVED_PARTITIONS])
    for _ in range(MOVED_MESSAGES // MESSAGES_PER_PUSH):
        push(leaving, next(partitions), MESSAGES_PER_PUSH)
    signalled_s, longest_s = time.monotonic(), 0.0
    leaving.process.terminate()

    def probe() -> object:
        nonlocal longest_s
        begun_s, partition = time.monotonic(), next(partitions)
        push(staying, partition, 1)
        pop(partition)
        longest_s = max(longest_s, time.monotonic() - begun_s)
        return re.search(r"handed over rings=\d+", leaving.output_text())

    leaving.wait_until(probe)
    yield Measured("duration", time.monotonic() - signalled_s, "s", at_most=1.5)
    yield Measured("longest push and pop", longest_s * 1e3, "ms", at_most=100)
    if (arrived := sum(queue["depth"] for queue in queues(staying))) != MOVED_MESSAGES:
        raise Failed(f"{arrived} of {MOVED_MESSAGES} messages have arrived within the default QUEEN_SHUTDOWN_GRACE_MS")


def wakes(bench: Bench) -> Iterator[Measured]:
    """From the response to a push until that to the pop, which may come first."""
    linked = started(planned(bench, 2, DATABASE_URL=bench.database().url))
    apart = started(planned(bench, 2, DATABASE_URL=bench.database().url, QUEEN_SYNC_ENABLED="0"))
    sides = {"at the same broker": [linked[1]] * 2, "at the other broker": linked, "there, without the mesh": apart}

    def delay_ms(pushed_to: Member, waits_at: Member) -> float:
        queue = f"q{time.monotonic_ns()}"

        def take() -> float:
            waits_at.pop(queue, "wait=true&autoAck=true")
            return time.monotonic()

        pushed_to.push(queue)
        take()
        with ThreadPoolExecutor(1) as pool:
            taken = pool.submit(take)
            time.sleep(PAUSE_S)
            pushed_to.push(queue)
            pushed_s = time.monotonic()
            return (taken.result() - pushed_s) * 1e3

    turns = [[delay_ms(*pair) for pair in sides.values()] for _ in range(WAKES)]
    for (name, pair), rounds in zip(sides.items(), zip(*turns)):
        yield Measured(name, statistics.median(rounds), "ms", at_most=5 if pair is linked else None, rounds=rounds)


ROWS = [
    Row("mesh", "forwarding", "The median of an ephemeral request and its reply", forwarding),
    Row("mesh", "hand-over", "A stopping broker hands over 200 MB", hand_over),
    Row("mesh", "wakes", "From a durable push to a waiting pop", wakes),
]
