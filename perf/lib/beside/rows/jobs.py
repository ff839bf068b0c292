"""Work on the store that happens once: an operator's requests, and background jobs."""

import contextlib
import functools
import json
import pathlib
import random
import time
from collections.abc import Callable

from ...harness.broker import environment
from ...harness.children import Child, Failed
from .. import http, kafka
from ..link import TIMEOUT_S
from ..row import Row, Step, asking, chunks, duration_s, in_turn
from ..servers import Needs, Queen, until
from . import durable
from .kafka import Topic, megabyte

KEYS = 20_000
FREQUENT_RETENTION = Needs(settings={"RETENTION_INTERVAL_MS": "1000"})


def new_group(queen: Queen, size: int, is_cold: bool = False) -> Step:
    durable.fill_partitions(queen, size)
    if is_cold:
        queen.restart()
    oldest = asking(queen, "pop/queue/n?consumerGroup=all&subscriptionMode=all&wait=true", None, b'"transactionId"')
    # A group that starts at the end finds nothing, so it has to look at every partition.
    return in_turn(oldest, lambda: queen.call("pop/queue/n?consumerGroup=new&subscriptionMode=new"))


def seek(queen: Queen, size: int) -> Step:
    durable.fill_cursors(queen, size)
    body = {"timestamp": "2020-01-01T00:00:00Z"}
    return asking(queen, "consumer-groups/g/queues/n/seek", body, b'"partitionsUpdated":%d' % size)


def delete_group(queen: Queen, size: int) -> Step:
    durable.fill_cursors(queen, size)
    return asking(queen, "consumer-groups/g", None, b'"deletedPartitions":%d' % size, method="DELETE")


def watch_segments(queen: Queen) -> Callable[[], bool]:
    """Returns a test of whether any of the present segments is left."""
    old = f"@segment WHERE stamp_us <= {time.time_ns() // 1000}"
    return lambda: queen.has_rows(old, 1)


def is_freeing(queen: Queen) -> bool:
    """Whether the broker still has a deleted file of bodies open."""
    for descriptor in pathlib.Path(f"/proc/{queen.child.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if descriptor.readlink().match("bodies/* (deleted)"):
                return True
    return False


def delete_queue(queen: Queen, size: int) -> Step:
    durable.fill_partitions(queen, size)
    delete = asking(queen, "resources/queues/n", None, b'"existed":true', method="DELETE")
    has_segments = watch_segments(queen)
    return in_turn(delete, lambda: until(lambda: not has_segments()))


def delete_topic(queen: Queen, size: int) -> Step:
    topic = Topic(queen)
    topic.producing(megabyte(), size)()
    has_segments = watch_segments(queen)

    def step() -> None:
        kafka.delete_topic(topic.link, topic.name)
        until(lambda: not has_segments() and not queen.metric("queen_store_sealed_files") and not is_freeing(queen))

    return step


def retention(queen: Queen, size: int) -> Step:
    durable.fill_partitions(queen, size)

    def is_trimmed(order: str) -> bool:
        """Looks at the first or the last partition. To count all would be a load of its own."""
        of_queue = "@partition WHERE queue_id = (SELECT id FROM @queue WHERE name = 'n')"
        return queen.has_rows(f"(SELECT log_start FROM {of_queue} ORDER BY number {order} LIMIT 1) p WHERE log_start > 0", 1)

    def step() -> float:
        durable.configure(queen, retentionEnabled=True, retentionSeconds=1)
        return duration_s(lambda: is_trimmed("ASC"), lambda: is_trimmed("DESC"))

    return step


def key_expiry(queen: Queen, size: int) -> Step:
    # All expire within the same second.
    due_s = time.monotonic() + 4 + size / 10_000
    for chunk in chunks(size, 256):
        put = {"op": "put", "ns": "n", "value": 1, "ttlSeconds": max(1, round(due_s - time.monotonic()))}
        queen.call("kv", {"operations": [{**put, "key": f"k{number}"} for number in chunk]})
    has_keys = functools.partial(queen.has_rows, "@key_value WHERE namespace = 'n' AND value IS NOT NULL")
    return lambda: duration_s(lambda: not has_keys(size), lambda: not has_keys(1))


def lease_expiry(queen: Queen, size: int) -> Step:
    durable.fill_partitions(queen, size)

    def pop_all(query: str) -> None:
        left = size
        while left > 0:
            left -= queen.call(f"{durable.POP_ALL}&batch=16&wait=true&{query}").count(b'"transactionId"')

    def step() -> None:
        pop_all("leaseSeconds=2")
        time.sleep(2)
        pop_all("autoAck=true")

    return step


def message_lease_expiry(queen: Queen, size: int) -> Step:
    """Each message gets a lease of its own. The workers return when all have ended, so one claim finds them all."""
    durable.configure(queen, leaseMode="message")
    durable.fill(queen, size)
    workers, lease_s = [queen.link() for _ in range(64)], 10

    def pop_all(query: str) -> None:
        pop, offsets = http.request(f"pop/queue/n?batch=1&wait=true&{query}"), set[int]()
        for chunk in chunks(size, len(workers)):
            for worker in workers[: len(chunk)]:
                worker.send(pop)
            offsets.update(json.loads(http.response(one, b"200"))["messages"][0]["offset"] for one in workers[: len(chunk)])
        if len(offsets) < size:
            raise Failed(f"only {len(offsets)} of {size} messages were leased at the same time")

    pop_all(f"leaseSeconds={lease_s}")
    time.sleep(lease_s)
    return lambda: pop_all("leaseSeconds=600")


def spool_drain(queen: Queen, size: int) -> Step:
    queen.call("system/maintenance", {"enabled": True})
    for chunk in chunks(size):
        asking(queen, "push", {"items": durable.items(chunk, 8, 1000)}, b'"buffered"', len(chunk))()

    def step() -> None:
        queen.call("system/maintenance", {"enabled": False})
        until(lambda: not queen.metric("queen_spool_pending_messages"))

    return step


@functools.cache
def updates() -> list[bytes]:
    """Batches with one update of each key."""
    return [kafka.batch((b"%08d" % key, random.randbytes(100)) for key in keys) for keys in chunks(KEYS, 1000)]


def compaction(queen: Queen, size: int) -> Step:
    topic, passes = Topic(queen, name="n"), max(2, size // KEYS)
    durable.configure(queen, kafkaConfigs={"cleanup.policy": "compact", "min.compaction.lag.ms": "3600000"})
    in_turn(*[topic.producing(batch) for batch in updates()] * passes)()

    def step() -> float:
        durable.configure(queen, kafkaConfigs={"min.compaction.lag.ms": None, "segment.ms": "1"})
        return duration_s(
            lambda: queen.metric("queen_compaction_read_bytes_total"),
            lambda: queen.metric("queen_compaction_removed_messages_total") >= (passes - 1) * KEYS,
        )

    return step


def rewrite(queen: Queen, size: int) -> Step:
    kept, deleted = Topic(queen), Topic(queen)
    in_turn(*[kept.producing(megabyte()), deleted.producing(megabyte(), 3)] * (size // 4))()

    def step() -> float:
        kafka.delete_topic(deleted.link, deleted.name)
        return duration_s(
            lambda: queen.metric("queen_store_rewritten_bytes_total"),
            lambda: queen.metric("queen_store_sealed_bytes") <= size * 500_000 + (64 << 20),
        )

    return step


def backup(queen: Queen, size: int) -> Step:
    Topic(queen).producing(megabyte(), size)()

    def step() -> None:
        command = [queen.program, "backup", queen.scratch / "backup"]
        with Child("the backup", command, environment(**queen.settings)) as child:
            if child.process.wait(TIMEOUT_S) != 0:
                raise Failed(f"the backup failed: {child.output_text()}")

    return step


def rotation(queen: Queen, size: int) -> Step:
    topic = Topic(queen, name="n")
    durable.configure(queen, encryptionEnabled=True)
    topic.producing(megabyte(), size)()
    old_key = queen.settings["QUEEN_ENCRYPTION_KEY"]
    queen.settings |= {"QUEEN_ENCRYPTION_KEY": old_key[::-1], "QUEEN_ENCRYPTION_KEY_PREVIOUS": old_key}
    # After the restart, the disk's rest could outlast the job.
    queen.settle()
    queen.restart()
    # The job begins only when nobody has written with the old key for a while. It must not end before the probes start.
    time.sleep(12 if queen.postgres else 0)
    keys = functools.partial(queen.metric, "queen_encryption_keys_in_use")
    return lambda: duration_s(lambda: keys() > 1, lambda: keys() == 1)


def due_timers(queen: Queen, size: int) -> Step:
    queen.call("system/kv-timers", {"timersFire": False})
    for chunk in chunks(size, 256):
        durable.scheduling(queen, chunk, 0)()
    fired = functools.partial(queen.metric, "queen_timers_fired_total")
    if fired():
        raise Failed("timers have fired during the set-up")

    def step() -> float:
        queen.call("system/kv-timers", {"timersFire": True})
        return duration_s(fired, lambda: fired() >= size)

    return step


def remove_letters(queen: Queen, size: int, is_purge: bool = False) -> Step:
    durable.fill_dead_letters(queen, size)

    def step() -> None:
        # A request stops after ten seconds.
        left = size
        while left > 0:
            answer = queen.call("dlq?queue=n", None, "DELETE") if is_purge else queen.call("dlq/redrive", {"queue": "n"})
            if not (removed := json.loads(answer)["deleted" if is_purge else "redriven"]):
                raise Failed(f"{left} dead letters were not removed")
            left -= removed

    return step


ROWS = [
    Row("new-group", "new groups on {} partitions", new_group, 100_000),
    Row("cold-queue", "the first pop of {} partitions after a start", functools.partial(new_group, is_cold=True), 20_000),
    Row("seek", "a seek in {} partitions", seek, 20_000, is_atomic=True),
    Row("delete-group", "deleting a group in {} partitions", delete_group, 20_000, is_atomic=True, is_cleanup=True),
    Row("delete-queue", "deleting a queue of {} partitions", delete_queue, 20_000, is_cleanup=True),
    Row("delete-topic", "deleting a topic of {} MB", delete_topic, 600, is_cleanup=True),
    Row("retention", "retention in {} partitions", retention, 20_000, needs=FREQUENT_RETENTION, is_cleanup=True),
    Row("key-expiry", "{} keys that expire", key_expiry, 20_000, needs=FREQUENT_RETENTION, is_cleanup=True),
    Row("durable-lease-expiry", "leases on {} partitions that expire", lease_expiry, 5000),
    Row("message-lease-expiry", "{} leases in one partition that expire", message_lease_expiry, 2000, size_max=2000),
    Row("spool-drain", "draining {} messages of 1 KB from the spool", spool_drain, 50_000, is_spooled=True),
    Row("compaction", "compaction of {} updates", compaction, 1_500_000, is_cleanup=True),
    Row("rewrite", "copying the live quarter out of {} MB of files", rewrite, 400, is_sqlite_only=True),
    Row("backup", "`queen backup` of {} MB to the same disk", backup, 200, is_sqlite_only=True),
    Row("rotation", "a new encryption key for {} MB", rotation, 50, needs=durable.ENCRYPTION),
    Row("due-timers", "{} timers that are due at once", due_timers, 20_000),
    Row("redrive", "redriving {} dead letters", remove_letters, 5000),
    Row("purge", "deleting {} dead letters", functools.partial(remove_letters, is_purge=True), 5000, is_cleanup=True),
]
