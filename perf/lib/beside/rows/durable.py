"""Steady neighbours on durable queues, keys, locks and timers. Their queue is `n`."""

import base64
import itertools
import json
from collections.abc import Callable, Iterable
from functools import partial

from .. import http
from ..link import expect
from ..row import Row, Step, asking, chunks, document, in_turn, noise
from ..servers import Needs, Queen

POP_ALL = "pop/queue/n?subscriptionMode=all&partitions=0"
SMALL_CACHE = Needs(settings={"QUEEN_LOG_CACHE_BYTES": str(16 << 20)})
ENCRYPTION = Needs(settings={"QUEEN_ENCRYPTION_KEY": "0123456789abcdef" * 4})


def configure(queen: Queen, **options: object) -> None:
    queen.call("configure", {"queue": "n", "options": options})


def items(numbers: Iterable[int], width: int = 1, size: int = 100) -> list[dict[str, object]]:
    return [{"queue": "n", "partition": f"p{number % width}", "payload": noise(size)} for number in numbers]


def pushing(queen: Queen, messages: list[dict[str, object]]) -> Step:
    return asking(queen, "push", {"items": messages}, b'"queued"', len(messages))


def fill(queen: Queen, count: int, width: int = 1, size: int = 100) -> None:
    for chunk in chunks(count):
        pushing(queen, items(chunk, width, size))()


def fill_partitions(queen: Queen, count: int) -> None:
    fill(queen, count, count)


def fill_cursors(queen: Queen, count: int) -> None:
    """The group `g` consumes a message in each partition."""
    fill_partitions(queen, count)
    while count > 0:
        popped = queen.call(f"{POP_ALL}&consumerGroup=g&batch=500&autoAck=true&wait=true")
        expect(popped, b'"transactionId"')
        count -= popped.count(b'"transactionId"')


def fill_queues(queen: Queen, count: int) -> None:
    for chunk in chunks(count, 100):
        pushing(queen, [{"queue": f"n{number}", "payload": 1} for number in chunk])()


def pop_and_ack(queen: Queen, group: str, count: int, status: str) -> None:
    popped = json.loads(queen.call(f"{POP_ALL}&consumerGroup={group}&batch={count}&wait=true"))
    keys = "transactionId", "partitionId", "leaseId"
    acks = [{"status": status, **{key: message[key] for key in keys}} for message in popped["messages"]]
    expect(queen.call("ack/batch", {"consumerGroup": group, "acknowledgments": acks}), b'"success":true', count)


def fill_dead_letters(queen: Queen, count: int) -> None:
    for chunk in chunks(count):
        fill(queen, len(chunk), len(chunk), 1000)
        pop_and_ack(queen, "g", len(chunk), "dlq")


def scheduling(queen: Queen, numbers: range, delay_ms: int, size: int = 100) -> Step:
    timer = {"op": "schedule", "queue": "n", "delayMs": delay_ms}
    timer["payload"] = base64.b64encode(f'"{noise(size)}"'.encode()).decode()
    operations = [{**timer, "timerKey": f"t{n}", "txn": f"t{n}", "partition": f"p{n % 100}"} for n in numbers]
    return asking(queen, "timers", {"operations": operations}, b'"ok":true', len(numbers))


def putting(queen: Queen, numbers: range, size: int) -> Step:
    operations = [{"op": "put", "ns": "n", "key": f"k{n}", "value": noise(size), "forever": True} for n in numbers]
    return asking(queen, "kv", {"operations": operations}, b'"applied":true', len(numbers))


def wide_push(queen: Queen, size: int) -> Step:
    fill_partitions(queen, size)
    return pushing(queen, items(range(size), size))


def large_push(queen: Queen, size: int) -> Step:
    configure(queen, encryptionEnabled="QUEEN_ENCRYPTION_KEY" in queen.settings)
    return pushing(queen, items(range(size), 1, 1000))


def duplicates(queen: Queen, size: int) -> Step:
    messages = [{**item, "transactionId": f"t{number}"} for number, item in enumerate(items(range(size)))]
    for chunk in chunks(size):
        pushing(queen, messages[chunk.start : chunk.stop])()
    return asking(queen, "push", {"items": messages}, b'"duplicate"', size)


def documents(queen: Queen, size: int) -> Step:
    pop = asking(queen, f"{POP_ALL}&autoAck=true&wait=true", None, b'"transactionId"')
    return in_turn(pushing(queen, [{"queue": "n", "payload": document(size)}]), pop)


def transaction(queen: Queen, size: int) -> Step:
    body = {"operations": [{"type": "push", "items": items(range(size))}]}
    return asking(queen, "transaction", body, b'"success":true', size)


def popping_again(queen: Queen, count: int) -> Step:
    """Each pop is a new group's, so that the backlog lasts."""
    paths = (f"{POP_ALL}&consumerGroup=g{number}&batch={count}&autoAck=true" for number in itertools.count())
    return lambda: expect(queen.call(next(paths)), b'"transactionId"', count)


def large_pops(queen: Queen, size: int) -> Step:
    fill(queen, size, 1, 1000)
    return popping_again(queen, size)


def acks(queen: Queen, size: int, is_wide: bool = False) -> Step:
    fill(queen, size, size if is_wide else 1)
    groups = itertools.count()
    return lambda: pop_and_ack(queen, f"g{next(groups)}", size, "completed")


def cold_fetch(queen: Queen, size: int) -> Step:
    fill(queen, 40_000, 1, 1000)
    entries = ({"queue": "n", "partition": "p0", "offset": at} for at in range(0, 40_001 - size, size))
    bodies = ({"entries": [{**entry, "maxBytes": size * 1002}], "maxBytes": size * 1002} for entry in entries)
    steps = itertools.cycle([asking(queen, "fetch", body, b'"offset"', size * 9 // 10) for body in bodies])
    return lambda: next(steps)()


def wide_fetch(queen: Queen, size: int) -> Step:
    fill_partitions(queen, size)
    entries = [{"queue": "n", "partition": f"p{number}", "offset": 0} for number in range(size)]
    return asking(queen, "fetch", {"entries": entries}, b'"offset"', size)


def key_writes(queen: Queen, size: int) -> Step:
    return putting(queen, range(256), size)


def key_reads(queen: Queen, size: int) -> Step:
    for chunk in chunks(1000, 50):
        putting(queen, chunk, size)()
    body = {"operations": [{"op": "getPrefix", "ns": "n", "prefix": "k", "limit": 1000}]}
    return asking(queen, "kv", body, b'"value"', 1000)


def locks(queen: Queen, size: int) -> Step:
    operations = [{"op": "acquire", "name": f"l{n}", "owner": "o", "limit": 64, "ttlSeconds": 60} for n in range(size)]
    return asking(queen, "locks", {"operations": operations}, b'"acquired":true', size)


def timers(queen: Queen, size: int) -> Step:
    return scheduling(queen, range(256), 3_600_000, size)


def queue_push(queen: Queen, size: int) -> Step:
    fill_queues(queen, size)
    return pushing(queen, [{"queue": f"n{number}", "payload": 1} for number in range(size)])


def discovery(queen: Queen, size: int) -> Step:
    for chunk in chunks(size, 100):
        pushing(queen, [{"queue": f"n.q{number}", "payload": 1} for number in chunk])()
    paths = (f"pop?namespace=n&subscriptionMode=all&autoAck=true&consumerGroup=g{n}" for n in itertools.count())
    return lambda: expect(queen.call(next(paths)), b'"transactionId"')


def extension(queen: Queen, size: int) -> Step:
    fill_partitions(queen, size)
    lease = json.loads(queen.call(f"{POP_ALL}&batch={size}&wait=true"))["leaseId"]
    return asking(queen, f"lease/{lease}/extend", {}, b'"success":true')


def changed(queen: Queen, size: int) -> Step:
    fill_partitions(queen, size)
    ask = asking(queen, "partitions/changed", {"entries": [{"queue": "n"}]}, b'"p', 1000)
    return in_turn(ask, asking(queen, "resources/partitions", None, b'"p', 600))


def traces(queen: Queen, size: int) -> Step:
    fill(queen, 1)
    message = json.loads(queen.call(f"{POP_ALL}&wait=true"))["messages"][0]
    trace = {key: message[key] for key in ("partitionId", "transactionId")} | {"data": noise(size), "traceNames": "t"}
    record = partial(http.pipeline, queen.client, [http.request("traces", trace)] * 10)
    return in_turn(record, asking(queen, "traces/by-name/t?limit=100", None, b'"data"', 10))


def fill_timers_and_locks(queen: Queen, count: int) -> None:
    for chunk in chunks(count, 64):
        scheduling(queen, chunk, 3_600_000)()
        queen.call("locks", {"operations": [{"op": "acquire", "name": f"l{n}", "ttlSeconds": 600} for n in chunk]})


def reading(fill_with: Callable[[Queen, int], None], *paths: str) -> Callable[[Queen, int], Step]:
    """A neighbour that gets each of these paths."""

    def prepare(queen: Queen, size: int) -> Step:
        fill_with(queen, size)
        return in_turn(*(partial(http.ask, queen.client, http.request(path)) for path in paths))

    return prepare


queue_lists = reading(fill_queues, "resources/queues", "resources/overview", "resources/namespaces", "status")
partition_lists = reading(fill_partitions, "resources/queues/n", "resources/queues/n/depth", "status/queues/n")
group_lists = reading(fill_cursors, "consumer-groups", "consumer-groups/g", "consumer-groups/lagging?minLagSeconds=0")
message_lists = reading(fill_dead_letters, "messages?queue=n&limit=1000", "dlq?queue=n&limit=1000")
timer_lists = reading(fill_timers_and_locks, "timers/n?limit=1000", "locks?limit=1000")
scrapes = reading(fill_queues, "/metrics/prometheus", "/metrics", "/status", "live", "slow", "/openapi.json")

ROWS = [
    Row("wide-push", "pushes to {} partitions", wide_push, 1000, 5, size_max=20_000),
    Row("queue-push", "pushes to {} durable queues", queue_push, 1000, 4, size_max=10_000),
    Row("large-push", "durable pushes of {} messages of 1 KB", large_push, 5000, 2, size_max=20_000, is_atomic=True),
    Row("encrypted-push", "encrypted pushes of {} KB", large_push, 5000, 2, 20_000, ENCRYPTION, is_atomic=True),
    Row("duplicates", "pushes of {} duplicates", duplicates, 10_000, 2, size_max=20_000),
    Row("durable-documents", "durable documents of {} MB", documents, 8, 1, size_max=60, is_atomic=True),
    Row("transaction", "transactions of {} pushes", transaction, 20_000, 1, size_max=50_000, is_atomic=True),
    Row("large-pops", "durable pops of {} messages of 1 KB", large_pops, 10_000, 4, size_max=10_000),
    Row("durable-acks", "durable pops and acks of {} messages", acks, 10_000, 2, size_max=10_000),
    Row("wide-acks", "pops and acks in {} partitions", partial(acks, is_wide=True), 1000, 4, size_max=4000, is_atomic=True),
    Row("discovery", "new groups on a namespace of {} queues", discovery, 500, 2, size_max=5000),
    Row("extend", "extensions of a lease on {} partitions", extension, 1000, 4, size_max=4000, is_atomic=True),
    Row("cold-fetch", "fetches of {} uncached messages of 1 KB", cold_fetch, 4000, 5, size_max=4000, needs=SMALL_CACHE),
    Row("wide-fetch", "fetches from {} partitions", wide_fetch, 1024, 10, size_max=1024),
    Row("key-writes", "writes of 256 keys of {} bytes", key_writes, 4000, 5, size_max=65_000, is_atomic=True),
    Row("key-reads", "reads of 1,000 keys of {} bytes", key_reads, 4000, 5, size_max=4000),
    Row("locks", "permits of {} semaphores", locks, 64, 5, size_max=64, is_atomic=True),
    Row("timers", "schedules of 256 timers of {} bytes", timers, 4000, 5, is_atomic=True),
    Row("traces", "ten traces of {} bytes, and their list", traces, 6000, 5, size_max=60_000),
    Row("timer-lists", "pages of 1,000 from {} timers and locks", timer_lists, 2000, 5),
    Row("changed", "pages of the changes in {} partitions", changed, 5000, 4),
    Row("durable-lists", "lists and sums of {} durable queues", queue_lists, 2000, 2),
    Row("partition-lists", "descriptions of a queue of {} partitions", partition_lists, 10_000, 1),
    Row("group-lists", "the lag of a group in {} partitions", group_lists, 5000, 1),
    Row("message-lists", "pages of 1,000 from {} messages and dead letters", message_lists, 2000, 4),
    Row("scrapes", "metrics, status and live page with {} queues", scrapes, 1000, 5),
]
