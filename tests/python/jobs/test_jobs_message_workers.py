"""Many workers on one partition with leases per message: the clients, several brokers, kills, and full partitions."""

import asyncio
import collections
import contextlib
import http.client
import itertools
import json
import os
import sqlite3
import subprocess
import time
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, connect, eventually, eventually_async
from job_site import GROUP, HOUR_MS, QUEUE, ack_of, names, start
from kafka_facade import peak_memory_mib
from kafka_node import new_name
from limited_memory import at_once, limited_program
from message_leases import BOUND, WITHOUT_JOB_CONTROL, Parallel
from own_client import patient, running


def short_or_long(name, short, long):
    return pytest.mark.parametrize(name, [short, pytest.param(long, marks=pytest.mark.full)])


def stored_number(site, query):
    if site.database:
        return int(site.sql(query))
    site.nodes[0].stop()
    with contextlib.closing(sqlite3.connect(site.nodes[0].data_dir / "queen.db")) as database:
        return database.execute(query.replace("@", "")).fetchone()[0]


async def consume_all(jobs, consumer, handler):
    async def consume():
        await consumer.group(GROUP).subscription_mode("all").each().consume(handler)

    async with running(consume()):
        await eventually_async("all jobs", lambda: jobs.pending() == 0)


async def test_twenty_published_workers_hold_jobs_of_one_partition_at_once(lease_node):
    jobs, all_busy, done = Parallel(lease_node.url, new_name()), asyncio.Barrier(20), []

    async def handle(job):
        await all_busy.wait()
        done.append(job["data"])

    async with connect(lease_node) as queen:
        await queen.queue(jobs.queue).config({"lease_mode": "message"}).create()
        jobs.push_many(60)
        await consume_all(jobs, queen.queue(jobs.queue).concurrency(20), handle)
    assert sorted(done) == list(range(60))


async def test_a_failure_in_a_batch_of_the_published_client_strands_no_job(parallel):
    parallel.configure(retryLimit=1)
    parallel.push_many(60)
    calls = collections.Counter()

    async def handle(job):
        calls[job["data"]] += 1
        if job["data"] % 7 == 0 and calls[job["data"]] == 1:
            raise ValueError("once")

    async with connect(parallel) as queen:
        await consume_all(parallel, queen.queue(parallel.queue).concurrency(4).batch(10), handle)
    assert calls == {n: 1 if n % 7 else 2 for n in range(60)} and parallel.letters() == []


async def test_our_own_workers_share_a_partition(parallel):
    parallel.push_many(16)
    all_busy = asyncio.Barrier(8)
    async with patient(parallel.url) as client, running(client.work(parallel.queue, lambda _: all_busy.wait(), concurrency=8)):
        await eventually_async("all jobs", lambda: parallel.pending() == 0)
    assert parallel.letters() == []


def test_loadgen_runs_jobs_on_one_partition(lease_node):
    command = [Path(os.environ["QUEEN_BIN"]).with_name("loadgen"), "jobs", "--lease-mode", "message", "--json", "-"]
    command += ["--target", lease_node.url, "--duration", "200ms", "--warmup", "0s", "--rate", "100", "--work", "1ms"]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, timeout=TIMEOUT_S, check=False).stdout)
    assert (report["plan"]["lease_mode"], report["plan"]["partitions"]) == ("message", 1)


@short_or_long("count", BOUND + 500, 100_000)
def test_any_number_of_jobs_pass_one_that_is_held_or_delayed(job_store, count):
    jobs = Parallel(start(job_store).url).create()
    [slow] = jobs.take("slow")
    jobs.push_many(count)
    for first in range(0, count, 250):
        if first == count // 2:
            jobs.delay(slow)
        messages = jobs.pop(batch=250)
        assert names(messages) == list(range(first, first + 250))
        jobs.ack_all(messages)
    assert jobs.pending() == 1 and 0 < stored_number(job_store, "SELECT length(spans) FROM @cursor") < 50


def pop_unless_stalled(jobs):
    """A pop waits at most five seconds for its turn. If that may be why it is empty, it is repeated."""
    started = time.monotonic()
    messages = jobs.pop()
    return messages if messages or time.monotonic() - started < 4 else jobs.await_pop()


def work_off(brokers, count, pop=pop_unless_stalled):
    """64 workers pop so many jobs, and each pop has to get one. Returns the number from each broker."""
    brokers[0].create().push_many(count)
    tickets = itertools.count()

    def work(number):
        jobs, done = brokers[number % len(brokers)], []
        while next(tickets) < count:
            [job] = pop(jobs)
            jobs.ack(job)
            done.append(job["data"])
        return done

    done = at_once(64, work)
    assert sorted(itertools.chain(*done)) == list(range(count)) and brokers[0].pending() == 0
    return [sum(map(len, done[at::len(brokers)])) for at in range(len(brokers))]


@short_or_long("count", 128, 4000)
def test_64_workers_get_no_empty_answer_while_jobs_are_due(parallel, count):
    work_off([parallel], count)


def test_workers_at_two_brokers_get_each_job_once(job_pair):
    work_off([Parallel(jobs.url) for jobs in job_pair], 128, Parallel.await_pop)


@pytest.mark.full
def test_two_brokers_each_serve_a_quarter(job_pair, record_property):
    record_property("jobs", served := work_off([Parallel(jobs.url) for jobs in job_pair], 4000))
    assert min(served) >= 1000


@pytest.mark.full
def test_64_workers_share_their_commits(job_store, record_property):
    jobs, rounds = Parallel(start(job_store).url).create(), 50
    jobs.push_many(64 * rounds)
    before = job_store.nodes[0].metric("queen_store_commits_total")
    links = [http.client.HTTPConnection("127.0.0.1", job_store.nodes[0].port, timeout=TIMEOUT_S) for _ in range(64)]

    # Python's threads are too slow to keep 64 requests in flight.
    def ask(method, route, bodies):
        for link, body in zip(links, bodies, strict=True):
            link.request(method, f"/api/v1/{route}", body)
        return [json.load(link.getresponse()) for link in links]

    for _ in range(rounds):
        popped = ask("GET", f"pop/queue/{QUEUE}", [None] * 64)
        ask("POST", "ack", [json.dumps(ack_of(answer["messages"][0])) for answer in popped])
    assert jobs.pending() == 0
    commits = (job_store.nodes[0].metric("queen_store_commits_total") - before) / (64 * rounds)
    record_property("commits a job", commits)
    assert commits < 0.25


def test_any_broker_acknowledges_and_extends_what_another_has_leased(job_pair):
    one, other = (Parallel(jobs.url).create() for jobs in job_pair)
    [a] = other.take("a")
    # Each time, the other's copy of the cursor lacks the lease.
    other.ack(one.take("b")[0])
    [c] = one.take("c")
    assert other.ok("POST", f"lease/{c['leaseId']}/extend", {"seconds": 7200})["success"]
    [d] = one.take("d")
    assert other.ok("POST", "transaction", {"operations": [ack_of(d, type="ack")], "requiredLeases": [d["leaseId"]]})["success"]
    assert other.pop() == []
    one.ack(a, "failed")
    assert names(other.await_pop(batch=9)) == ["a"] and one.pending() == 2


def test_leases_delays_acks_and_failures_outlast_a_kill(job_store):
    jobs = Parallel(start(job_store).url).create(retryLimit=1)
    leased, delayed, completed, failed, dead = jobs.take("leased", "delayed", "completed", "failed", "dead")
    jobs.push("new")
    jobs.delay(delayed)
    jobs.ack(dead, "dlq")
    jobs.ack(completed)
    jobs.ack(failed, "failed")
    job_store.nodes[0].kill()
    job_store.nodes[0].start()
    assert jobs.unfinished() == (1, 1, 1)
    assert jobs.ok("POST", f"lease/{leased['leaseId']}/extend", {})["success"]
    jobs.ack(leased)
    # A last retry comes alone.
    messages = jobs.pop(batch=9) + jobs.pop(batch=9)
    jobs.ack_all(messages, "failed")
    assert (names(messages), jobs.letters()) == (["failed", "new"], ["dead", "failed"])


@pytest.mark.full
def test_no_job_vanishes_or_returns_after_its_ack_while_the_broker_is_killed(job_store):
    jobs, count, seen, acked = Parallel(start(job_store).url).create(), 3000, set(), set()
    jobs.push_many(count)

    def kill():
        for progress in range(300, count, 300):
            eventually("progress", lambda progress=progress: len(seen) >= progress)
            job_store.nodes[0].kill()
            job_store.nodes[0].start()

    def work():
        while True:
            try:
                before = acked.copy()
                messages = jobs.pop(batch=3, leaseSeconds=2, wait="true", timeout=200)
                assert before.isdisjoint(names(messages))
                seen.update(names(messages))
                acked.update(job["data"] for job in messages if not jobs.is_refused(job))
                if not messages and jobs.pending() == 0:
                    return
            except (OSError, http.client.HTTPException):
                time.sleep(0.05)

    at_once(17, lambda number: work() if number else kill())
    assert len(seen) == count


@pytest.mark.full
def test_a_thousand_full_partitions_fit_into_256_mib(job_store, tmp_path, record_property):
    node = job_store.start(program=limited_program(tmp_path, 256), **WITHOUT_JOB_CONTROL)
    # Delays of different lengths cannot be stored as one range.
    jobs = Parallel(node.url).create(backoffMs=24 * HOUR_MS, backoffJitterPercent=50)

    def fill(first):
        for partition in map(str, range(first, 1000, 4)):
            jobs.push_many(BOUND + 1, partition)
            jobs.ack_all(jobs.pop(route=f"pop/queue/{QUEUE}/partition/{partition}", batch=BOUND), "failed")

    at_once(4, fill)
    for _ in range(2):
        assert at_once(16, lambda _: jobs.pop(partitions=0)) == [[]] * 16
        for route in "consumer-groups", f"consumer-groups/{GROUP}", f"messages?queue={QUEUE}":
            jobs.ok("GET", route)
        assert jobs.unfinished() == (0, 1000 * BOUND, 0)
        record_property("peak MiB", peak_memory_mib(node.pid))
        node.kill()
        node.start()
    jobs.remove_below(BOUND)
    assert names(jobs.await_pop()) == [BOUND]
