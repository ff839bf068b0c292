"""Neighbours on ephemeral queues. Their queue is `n`."""

import re
from collections.abc import Sequence
from functools import partial

from ...harness.children import Failed
from .. import http
from ..link import expect
from ..row import Row, Step, asking, chunks, document, duration_s, in_turn, noise
from ..servers import Needs, Queen, until
from . import nats

BATCH_MAX = 10_000
LENGTH_MAX = 1_000_000
ONE = [{"payload": noise(100)}]
SOON_IDLE = Needs(settings={"QUEEN_EPHEMERAL_GROUP_IDLE_S": "4"})


def configure(queen: Queen, **options: object) -> None:
    queen.call("ephemeral/configure", {"queue": "n", "options": options})


def pushing(queen: Queen, payloads: Sequence[object]) -> Step:
    body = {"queue": "n", "messages": [{"payload": payload} for payload in payloads]}
    return asking(queen, "ephemeral/push", body, b'"pushed":%d' % len(payloads))


def popping(queen: Queen, count: int, query: str = "autoAck=true", batch: int = BATCH_MAX) -> Step:
    sizes = map(len, chunks(count, batch))
    return in_turn(*(asking(queen, f"ephemeral/pop?queue=n&batch={n}&{query}", None, b'"attempts"', n) for n in sizes))


def fill(queen: Queen, count: int) -> None:
    for chunk in chunks(count):
        queen.call("ephemeral/push", {"queue": "n", "messages": ONE * len(chunk)})


def spread(queen: Queen, count: int, over: str) -> None:
    """Pushes a message to each of many queues or partitions."""
    for chunk in chunks(count, 100):
        bodies = ({"queue": "n", over: f"n{number}", "messages": ONE} for number in chunk)
        http.pipeline(queen.client, [http.request("ephemeral/push", body) for body in bodies])


def batches(queen: Queen, size: int) -> Step:
    return in_turn(pushing(queen, [noise(100)] * size), popping(queen, size))


def pipeline(queen: Queen, size: int) -> Step:
    configure(queen, maxLength=10_000, policy="dropOldest")
    return partial(http.pipeline, queen.client, [http.request("ephemeral/push", {"queue": "n", "messages": ONE})] * size)


def documents(queen: Queen, size: int) -> Step:
    return in_turn(pushing(queen, [document(size)]), popping(queen, 1))


def malformed(queen: Queen, size: int) -> Step:
    built = http.request("ephemeral/push", {"queue": "n", "messages": [{"payload": document(size)}]})[:-1] + b"]"
    return partial(http.pipeline, queen.client, [built], b"400")


def acks(queen: Queen, size: int) -> Step:
    def ack() -> None:
        popped = b"".join(queen.call(f"ephemeral/pop?queue=n&batch={len(chunk)}") for chunk in chunks(size))
        ids = [{"id": found.decode()} for found in re.findall(rb'"id":"([^"]+)', popped)]
        expect(queen.call("ephemeral/ack", {"queue": "n", "acks": ids}), b'"acked"', size)

    return in_turn(partial(fill, queen, size), ack)


def exchange(queen: Queen, size: int) -> Step:
    pushes = [{"queue": f"n{number}", "messages": ONE} for number in range(size)]
    return asking(queen, "ephemeral/exchange", {"pushes": pushes}, b'"pushed":1', size)


def calls(queen: Queen, size: int, depth: int = 1) -> Step:
    """`depth` batches of calls on one connection, and a worker that replies to as many as it has popped."""
    caller, payload, count = queen.link(), noise(100), size * depth
    batches = ([{"id": n, "queue": "n", "payload": payload} for n in chunk] for chunk in chunks(count, size))
    built = b"".join(http.request("ephemeral/requests", {"requests": batch, "pipelined": True}) for batch in batches)
    pop = {"queue": "n", "batch": 1000, "autoAck": True, "wait": True}

    def step() -> None:
        caller.send(built)
        left = count
        replies: list[object] = []
        while left:
            popped = queen.call("ephemeral/exchange", {"pushes": replies, "pop": pop})
            expect(popped, b'"replyTo"')
            replies = [{"queue": inbox.decode(), "messages": ONE} for inbox in re.findall(rb'"replyTo":"([^"]+)', popped)]
            left -= len(replies)
        queen.call("ephemeral/exchange", {"pushes": replies})
        expect(b"".join(http.response(caller) for _ in range(depth)), b'"reply"', count)

    return step


def queue_list(queen: Queen, size: int) -> Step:
    spread(queen, size, "queue")
    return asking(queen, "ephemeral/queues", None, b':"n', size)


def depth(queen: Queen, size: int) -> Step:
    spread(queen, size, "partition")
    return asking(queen, "ephemeral/queues/n/depth", None, b':"n', size)


def new_group(queen: Queen, size: int) -> Step:
    spread(queen, size, "partition")
    return asking(queen, "ephemeral/pop?queue=n&group=g", None, b'"messages"')


def growth(queen: Queen, size: int) -> Step:
    return in_turn(*[pushing(queen, [noise(100)] * 500)] * (size // 500))


def new_options(queen: Queen, size: int) -> Step:
    spread(queen, size, "partition")
    return partial(configure, queen, ttlSeconds=3600, leaseSeconds=60)


def new_names(queen: Queen, size: int, over: str) -> Step:
    return partial(spread, queen, size, over)


def reset(queen: Queen, size: int) -> Step:
    fill(queen, size)
    return asking(queen, "ephemeral/reset", {"queue": "n"}, b'"dropped":%d' % size)


def delete(queen: Queen, size: int) -> Step:
    spread(queen, size // 10, "partition")
    fill(queen, size - size // 10)
    return asking(queen, "ephemeral/queue/n", None, b'"deleted":true', method="DELETE")


def delete_group(queen: Queen, size: int) -> Step:
    queen.call("ephemeral/pop?queue=n&group=g")
    fill(queen, size)
    popping(queen, size, "group=g", 500)()
    return asking(queen, "ephemeral/queues/n/groups/g", None, b'"deleted":true', method="DELETE")


def idle_group(queen: Queen, size: int) -> Step:
    def pop_as_both() -> None:
        for group in "idle", "busy":
            queen.call(f"ephemeral/pop?queue=n&partition=none&group={group}")

    for chunk in chunks(size, 5000):
        pop_as_both()
        fill(queen, len(chunk))
        popping(queen, len(chunk), "group=busy&autoAck=true", 500)()
    queen.call("ephemeral/pop?queue=n&group=busy")

    def is_removed() -> bool:
        return queen.metric("queen_ephemeral_bytes") < size * 50

    def step() -> None:
        if is_removed():
            raise Failed("the group was removed during the set-up")
        until(is_removed)

    return step


def sparse(queen: Queen, size: int) -> Step:
    for _ in range(size // 100):
        for partition, count in ("fast", 80), ("slow", 20):
            queen.call("ephemeral/push", {"queue": "n", "partition": partition, "messages": ONE * count})
    return popping(queen, size * 4 // 5, "partition=fast&autoAck=true", 500)


def dropping_s(queen: Queen, count: int) -> float:
    dropped = partial(queen.metric, "queen_ephemeral_dropped_total")
    return duration_s(dropped, lambda: dropped() >= count)


def expiry(queen: Queen, size: int) -> Step:
    fill(queen, size)

    def step() -> float:
        configure(queen, ttlSeconds=1)
        return dropping_s(queen, size)

    return step


def lease_expiry(queen: Queen, size: int) -> Step:
    configure(queen, leaseSeconds=1, retryLimit=1)
    fill(queen, size)

    def step() -> float:
        popping(queen, size, "autoAck=false", 500)()
        return dropping_s(queen, size)

    return step


ROWS = [
    Row("batches", "ephemeral batches of {}", batches, 5000, 20, size_max=BATCH_MAX, nats=nats.batches),
    Row("pipeline", "{} pipelined pushes", pipeline, 5000, 10),
    Row("documents", "ephemeral documents of {} MB", documents, 8, 4, size_max=64, nats=nats.documents),
    Row("tls-documents", "documents of {} MB over TLS", documents, 8, 2, size_max=64, needs=Needs(has_tls=True)),
    Row("malformed", "documents of {} MB with a wrong last byte", malformed, 8, 4, size_max=64),
    Row("acks", "ephemeral acks of {} messages", acks, 10_000, 4, size_max=BATCH_MAX),
    Row("exchange", "exchanges that push to {} queues", exchange, 1000, 10),
    Row("calls", "batches of {} calls", calls, 5000, 4, size_max=BATCH_MAX),
    Row("queue-list", "lists of {} queues", queue_list, 10_000, 2, nats=nats.subscription_list),
    Row("depth", "the depth of {} ephemeral partitions", depth, 10_000, 4, size_max=100_000),
    Row("ephemeral-group", "a new group on {} ephemeral partitions", new_group, 50_000, size_max=100_000),
    Row("growth", "a backlog that grows to {} messages", growth, 500_000, size_max=LENGTH_MAX),
    Row("new-queues", "creating {} ephemeral queues", partial(new_names, over="queue"), 50_000, size_max=99_000),
    Row("new-partitions", "creating {} partitions", partial(new_names, over="partition"), 50_000, size_max=100_000),
    Row("new-options", "new options for {} ephemeral partitions", new_options, 50_000, size_max=100_000),
    Row("reset", "resetting a queue of {} messages", reset, 500_000, size_max=LENGTH_MAX),
    Row("ephemeral-delete", "deleting {} messages in a tenth as many partitions", delete, 300_000, size_max=990_000),
    Row("ephemeral-delete-group", "deleting a group with {} leases", delete_group, 200_000, size_max=LENGTH_MAX),
    Row("idle-group", "an idle group that leaves {} messages", idle_group, 300_000, size_max=LENGTH_MAX, needs=SOON_IDLE),
    Row("sparse", "{} messages of which a fifth stay", sparse, 300_000, size_max=LENGTH_MAX),
    Row("expiry", "{} ephemeral messages that expire", expiry, 500_000, size_max=LENGTH_MAX),
    Row("lease-expiry", "{} ephemeral leases that expire", lease_expiry, 100_000, size_max=LENGTH_MAX),
]
