"""Jobs in a partition in which very many others wait for their retry."""

import json
import statistics
import time
from typing import Any

from ...harness.children import Failed
from ..row import Row, Step, chunks
from ..servers import Needs, Queen
from . import durable

HOUR_MS = 3_600_000
MEMORY_MIB = 256
# What a healthy job may cost, over its cost in a queue without retries. And how late a retry may be.
COST_RATIO_MAX = 2
LATE_MAX_S = 1


def pop(queen: Queen, queue: str, query: str = "") -> list[dict[str, Any]]:
    answer = queen.call(f"pop/queue/{queue}?{query}")
    return list(json.loads(answer)["messages"]) if answer else []


def ack_of(job: dict[str, Any], status: str, **members: object) -> dict[str, object]:
    return {name: job[name] for name in ("transactionId", "partitionId", "leaseId")} | {"status": status} | members


def ack(queen: Queen, jobs: list[dict[str, Any]], status: str, **members: object) -> None:
    acks = [ack_of(job, status, **members) for job in jobs]
    if queen.call("ack/batch", {"acknowledgments": acks}).count(b'"success":true') != len(jobs):
        raise Failed("an ack was refused")


def push(queen: Queen, queue: str, count: int) -> None:
    queen.call("push", {"items": [item | {"queue": queue} for item in durable.items(range(count))]})


def job_s(queen: Queen, queue: str) -> float:
    """The median time for a push, a pop and an ack."""
    times_s = []
    for _ in range(50):
        began_s = time.monotonic()
        push(queen, queue, 1)
        ack(queen, pop(queen, queue), "completed")
        times_s.append(time.monotonic() - began_s)
    return statistics.median(times_s)


def check_retries(queen: Queen, count: int, gap_ms: int) -> float:
    """Lets retries come due one after the other. Returns the most that one was late, in seconds."""
    push(queen, "n", count)
    jobs, failed_s, late_s = pop(queen, "n", f"batch={count}"), time.monotonic(), 0.0
    delays_ms = {job["transactionId"]: 3000 + number * gap_ms for number, job in enumerate(jobs)}
    acks = [ack_of(job, "failed", retryAfterMs=delays_ms[job["transactionId"]]) for job in jobs]
    queen.call("ack/batch", {"acknowledgments": acks})
    while delays_ms:
        if not (jobs := pop(queen, "n", "batch=100&wait=true&timeout=10000")):
            raise Failed(f"{len(delays_ms)} retries have not come")
        late_s = max(late_s, *(time.monotonic() - failed_s - delays_ms.pop(job["transactionId"]) / 1000 for job in jobs))
        ack(queen, jobs, "completed")
    return late_s


def waiting_retries(queen: Queen, size: int) -> Step:
    """The set-up also checks what the retries cost a healthy job, that they come in time, and that a kill loses none."""
    for queue in "n", "plain":
        options = {"leaseMode": "message", "backoffMs": 9 * HOUR_MS, "backoffMaxMs": 9 * HOUR_MS, "backoffJitterPercent": 50}
        queen.call("configure", {"queue": queue, "options": options})
    for chunk in chunks(size):
        push(queen, "n", len(chunk))
        ack(queen, pop(queen, "n", f"batch={len(chunk)}"), "failed")
    queen.child.kill()
    queen.restart()
    if (delayed := json.loads(queen.call("resources/queues/n"))["totals"]["unfinished"]["delayed"]) != size:
        raise Failed(f"{delayed} of {size} retries wait after a kill")
    ratio = statistics.median(job_s(queen, "n") / job_s(queen, "plain") for _ in range(9))
    late_s = check_retries(queen, 1000, gap_ms=3)
    print(f"beside {size:,} retries, a job takes {ratio:.2f} times as long, and a retry is up to {late_s:.3f} s late")
    if ratio > COST_RATIO_MAX or late_s > LATE_MAX_S:
        raise Failed(f"the limits are {COST_RATIO_MAX} times and {LATE_MAX_S} s")

    def step() -> None:
        push(queen, "n", 10)
        jobs = pop(queen, "n", "batch=20")
        ack(queen, jobs[:-1], "completed")
        ack(queen, jobs[-1:], "failed", retryAfterMs=2500 if jobs[-1]["deliveryAttempt"] == 1 else HOUR_MS)

    return step


ROWS = [
    Row("waiting-retries", "jobs beside {} that wait for their retry", waiting_retries, 1_000_000, 50, needs=Needs(memory_mib=MEMORY_MIB)),
]
