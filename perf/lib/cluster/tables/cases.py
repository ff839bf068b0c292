"""Events that have to meet a certain request, which an open loop would leave to chance."""

# mypy: allow-untyped-calls

import re
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from ...harness.children import Failed
from ...harness.postgres import postgres_programs, url_at
from ..brokers import Member, planned, started
from ..faults import SWITCHOVER_S
from ..row import Bench, Measured, Row

LEASE_S = 8
HELD_KEYS = tuple("abcdefgh")
PARTITIONS = 8
DELIVERIES = 50


def ack_in_switchover(bench: Bench) -> Iterator[Measured]:
    """One ack is on its way to the database at the cut, and the others come during it, at both brokers."""
    path = bench.relay(bench.database().port)
    first, second, _ = started(planned(bench, 3, DATABASE_URL=url_at(path.port)))

    def leased(queue: str) -> tuple[str, dict[str, str]]:
        first.call("configure", {"queue": queue, "options": {"leaseTime": LEASE_S}})
        for _ in range(3):
            first.push(queue)
        second.call("ack", second.pop(queue))
        return queue, second.pop(queue)

    def finish(broker: Member, queue: str, job: dict[str, str]) -> tuple[bool, bool]:
        """Waits for the next job. Returns whether the ack has failed, and whether that is the same job again."""
        has_failed = b'"success":true' not in broker.ask("ack", job)[1]
        popped = broker.wait_until(lambda: re.search(rb'"transactionId":"(.*?)"', broker.ask(f"pop/queue/{queue}?batch=1")[1]))
        return has_failed, popped[1].decode() == job["transactionId"]

    under_way, *later = map(leased, "abc")
    path.stall_one(greeting=b"queen commit")
    with ThreadPoolExecutor(3) as pool:
        workers = [pool.submit(finish, second, *under_way)]
        if not path.has_held.wait(10):
            raise Failed("the ack has not reached the database's connection")
        begun_s = time.monotonic()
        path.cut()
        workers += [pool.submit(finish, broker, *job) for broker, job in zip((first, second), later)]
        time.sleep(SWITCHOVER_S)
        path.mend()
    yield Measured("until each partition has delivered again", time.monotonic() - begun_s, "s", at_most=SWITCHOVER_S + 1.5)
    for name, found in zip(("failed acks", "jobs that ran twice"), zip(*(worker.result() for worker in workers))):
        yield Measured(name, sum(found), at_most=0)


def hang_before_commit(bench: Bench) -> Iterator[Measured]:
    database = bench.database()
    path = bench.relay(database.port)
    first, _, third = brokers = planned(bench, 3, DATABASE_URL=database.url)
    third.settings["DATABASE_URL"] = url_at(path.port)

    def transaction(*keys: str) -> object:
        return {"kv": [{"op": "put", "ns": "n", "key": key, "value": 1, "forever": True} for key in keys]}

    def write_s(key: str) -> float:
        begun_s = time.monotonic()
        first.wait_until(lambda: b'"success":true' in first.ask("transaction", transaction(key))[1])
        return time.monotonic() - begun_s

    for broker in started(brokers):
        broker.call("transaction", transaction(*HELD_KEYS))
    path.stall_one(before=b"Q\0\0\0\x0bCOMMIT\0")
    with ThreadPoolExecutor(1 + len(HELD_KEYS)) as pool:
        pool.submit(third.ask, "transaction", transaction(*HELD_KEYS), 2)
        if not path.has_held.wait(10):
            raise Failed("the transaction has sent no COMMIT")
        third.freeze()
        held = []
        for key in HELD_KEYS:
            held.append(pool.submit(write_s, key))
            # Each gets into a commit of its own.
            time.sleep(0.03)
        yield Measured("a write of another key", write_s("other"), "s", at_most=2)
        yield Measured("a write of one of its keys", max(write.result() for write in held), "s", at_most=2)


def unlisted(bench: Bench) -> Iterator[Measured]:
    settings = {"DATABASE_URL": bench.database().url}
    fourth = Member(bench, 4, settings)
    listed = started(planned(bench, 3, **settings))
    fourth.list_peers([broker.mesh_port for broker in listed])
    fourth.start()
    fourth.wait_until(lambda: fourth.ask("/readyz")[0])
    # Longer than a broker waits for its peers.
    time.sleep(5)

    def fails(number: int) -> bool:
        queue = f"q{number}"
        status, _ = fourth.ask("ephemeral/push", {"queue": queue, "messages": [{"payload": "mark"}]}, 2)
        return status != 201 or b"mark" not in listed[0].ask(f"ephemeral/pop?queue={queue}&partition=Default&autoAck=true", None, 2)[1]

    is_ready = fourth.is_ready()
    with ThreadPoolExecutor(12) as pool:
        failed = sum(pool.map(fails, range(12))) if is_ready else 0
    yield Measured("of its 12 ephemeral pushes, reach no other broker", failed, at_most=0, note="it is ready" if is_ready else "it is not ready")


def beside_dump(bench: Bench) -> Iterator[Measured]:
    database = bench.database("shared_preload_libraries=pg_stat_statements")
    database.run("CREATE EXTENSION pg_stat_statements")
    database.run("CREATE TABLE filler AS SELECT generate_series(1, 500000)")
    first, second, _ = started(planned(bench, 3, DATABASE_URL=database.url))

    def pages() -> float:
        """For a delivery, after other traffic."""
        for _ in range(10):
            first.call("push", {"items": [{"queue": "busy", "partition": str(number), "payload": 1} for number in range(300)]})
        for number in range(-5, DELIVERIES):
            if number == 0:
                database.run("SELECT pg_stat_statements_reset()")
            first.push("jobs")
            second.pop("jobs", "wait=true&autoAck=true")
        return float(database.run("SELECT sum(shared_blks_hit + shared_blks_read) FROM pg_stat_statements")) / DELIVERIES

    alone = pages()
    yield Measured("a delivery reads, without a dump", alone, "pages")
    # Nobody reads its output, so it keeps its snapshot.
    dump = bench.running.enter_context(subprocess.Popen([postgres_programs() / "pg_dump", database.url], stdout=subprocess.PIPE))
    bench.running.callback(dump.kill)
    first.wait_until(lambda: database.run("SELECT 1 FROM pg_stat_activity WHERE query LIKE 'COPY public.filler%'"))
    # Old versions of rows cannot be pruned under a snapshot.
    yield Measured("during a dump", pages(), "pages", at_most=1.5 * alone)


def pops_without_partition(bench: Bench) -> Iterator[Measured]:
    """Of two brokers, so that a pop waits at every owner."""
    brokers = started(planned(bench, 2))

    def arrives(number: int) -> bool:
        queue = f"q{number}"
        with ThreadPoolExecutor(2) as pool:
            pops = [pool.submit(broker.call, f"ephemeral/pop?queue={queue}&wait=true&timeout=3000&autoAck=true") for broker in brokers]
            time.sleep(0.5)
            brokers[0].call("ephemeral/push", {"queue": queue, "partition": f"p{number}", "messages": [{"payload": 1}]})
            time.sleep(1.5)
            return any(pop.done() and pop.result().get("messages") for pop in pops)

    with ThreadPoolExecutor(PARTITIONS) as pool:
        yield Measured("pushes that wake a pop", sum(pool.map(arrives, range(PARTITIONS))), at_least=PARTITIONS)


ROWS = [
    Row("cases", "ack", "A switchover of 0.3 s during an ack", ack_in_switchover),
    Row("cases", "commit", "A broker hangs before a COMMIT", hang_before_commit),
    Row("cases", "unlisted", "A fourth broker that the others do not list", unlisted),
    Row("cases", "dump", "pg_dump with the brokers' role", beside_dump),
    Row("cases", "any-partition", "An ephemeral pop without a partition waits at each of two brokers", pops_without_partition),
]
