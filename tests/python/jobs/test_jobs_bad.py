"""One bad job hurts only itself: who is blamed, which jobs pass, and what a job costs beside others."""

import collections
import time

import pytest
from command import Cli
from conftest import connect, eventually, eventually_async
from job_site import GROUP, HOUR_MS, QUEUE, ack_of, names
from kafka_node import new_name
from limited_memory import at_once
from message_leases import BOUND, WITHOUT_JOB_CONTROL, Parallel
from own_client import running

from perf.lib.harness.postgres import query


@pytest.mark.parametrize("mode", ["message", "partition"])
async def test_a_batch_handler_that_raises_for_one_job_leaves_one_dead_letter(lease_node, mode):
    jobs, done = Parallel(lease_node.url, new_name()), []
    jobs.configure(leaseMode=mode)
    jobs.push_many(10)

    async def handle(batch):
        if 7 in names(batch):
            raise ValueError("bad")
        done.extend(names(batch))

    async def consume():
        await queen.queue(jobs.queue).group(GROUP).subscription_mode("all").batch(10).consume(handle)

    async with connect(jobs) as queen, running(consume()):
        await eventually_async("all jobs", lambda: jobs.pending() == 0)
    assert (jobs.letters(), sorted(done)) == ([7], [0, 1, 2, 3, 4, 5, 6, 8, 9])


def test_a_late_ack_counts_unless_it_is_in_a_transaction_or_another_worker_has_the_job(parallel):
    parallel.push("taken", "late", "in a transaction")
    taken, late, in_transaction = parallel.pop(batch=3, leaseSeconds=1)
    eventually("the end of the leases", lambda: parallel.unfinished() == (0, 0, 3))
    assert names(parallel.pop()) == ["taken"] and parallel.is_refused(taken)
    assert not parallel.ack(late).get("noop")
    answer = parallel.send("POST", "transaction", {"operations": [{"type": "ack"} | ack_of(in_transaction)]})
    assert not answer.body["success"]
    assert names(parallel.pop(batch=9)) == ["in a transaction"]


def test_a_job_that_always_comes_back_takes_turns_with_the_others(parallel):
    parallel.push_many(11)
    deliveries = collections.Counter()
    for _ in range(20):
        [job] = parallel.pop()
        deliveries[job["data"]] += 1
        parallel.ack(job, "completed" if job["data"] else "retry")
    assert deliveries == {0: 11} | dict.fromkeys(range(1, 10), 1)


def test_retries_take_turns_with_new_jobs_although_each_claim_first_loses_against_another_broker(job_pair):
    first, second = (Parallel(jobs.url) for jobs in job_pair)
    first.create().push_many(30)
    first.ack_all(first.pop(batch=10), "retry")
    attempts = []
    for jobs in [first, second] * 6:
        [job] = jobs.await_pop()
        attempts.append(job["deliveryAttempt"])
        jobs.ack(job)
    assert 4 <= attempts.count(1) <= 8, attempts


def with_due_retries(url, held, new=0):
    """A queue with 700 due retries, and these numbers of leased and new jobs."""

    def leased_before_the_retries_are_due():
        jobs = Parallel(url, new_name()).create()
        jobs.push_many(700 + held + new)
        jobs.ack_all(jobs.pop(batch=700), "failed", retryAfterMs=2500)
        return names(jobs.pop(batch=held)) == list(range(700, 700 + held)) and jobs

    jobs = eventually("leases of new jobs only", leased_before_the_retries_are_due)
    eventually("the retries", lambda: jobs.unfinished()[2] == 700)
    return jobs


@pytest.mark.parametrize("batch", [1, 100, 500])
def test_due_retries_fill_a_partition_that_has_nothing_new(job_store, batch):
    held = BOUND - min(5 * batch, 600)
    jobs = with_due_retries(job_store.start().url, held)
    while retries := jobs.pop(batch=batch):
        held += len(retries)
    assert held == BOUND


def test_healthy_jobs_pass_any_number_of_retries_which_outlast_a_kill_and_come_when_due(job_store):
    node, waiting = job_store.start(), 2 * BOUND + 500
    jobs = Parallel(node.url).create()
    jobs.push_many(waiting + 5)
    for _ in range(waiting // 500):
        jobs.ack_all(jobs.pop(batch=500), "failed", retryAfterMs=HOUR_MS)
    soon = jobs.pop(batch=3)
    assert names(soon) == [waiting, waiting + 1, waiting + 2]
    jobs.push_many(100)
    others = jobs.pop(batch=102)
    due = time.monotonic() + 3
    jobs.ack_all(soon + others[2:], "failed", retryAfterMs=3000)
    jobs.ack_all(others[:2])
    node.kill()
    node.start()
    assert jobs.pending() == waiting + 103
    retried = jobs.await_pop(batch=BOUND)
    assert time.monotonic() >= due and {job["deliveryAttempt"] for job in retried} == {2}
    assert names(retried) == names(soon + others[2:]) and jobs.unfinished() == (103, waiting, 0)


def test_shelved_jobs_count_for_max_size_and_go_with_a_seek_a_purge_or_an_ack(lease_node):
    jobs = Parallel(lease_node.url, new_name()).create(maxSize=200)
    jobs.push_many(200)
    held = jobs.pop(batch=200)
    jobs.delay(*held)
    assert jobs.try_push("one too many").status == 429
    assert not jobs.ack(held[150] | {"leaseId": None}).get("noop")
    listed = jobs.ok("GET", f"messages?queue={jobs.queue}&status=completed")["messages"]
    assert [message["transactionId"] for message in listed] == [held[150]["transactionId"]]
    jobs.remove_below(120)
    assert jobs.unfinished() == (0, 79, 0) and jobs.pop() == [] and jobs.pending() == 79
    jobs.seek(198)
    assert names(jobs.pop(batch=9)) == [198, 199] and jobs.unfinished() == (2, 0, 0)


def test_without_the_feature_retries_fill_a_partition_which_pops_are_told_until_it_is_on(job_store):
    jobs = Parallel(job_store.start(**WITHOUT_JOB_CONTROL).url).create()
    jobs.push_many(BOUND + 1)
    jobs.delay(*jobs.pop(batch=BOUND))
    for route in f"pop/queue/{QUEUE}", f"pop/queue/{QUEUE}/partition/0":
        answer = jobs.send("GET", f"{route}?consumerGroup={GROUP}&wait=true&timeout=50")
        assert answer.status == 204 and "2000 unfinished" in answer.headers["x-queen-full"]
    jobs.ok("PUT", "system/features", {"enable": ["job-control"]})
    assert names(jobs.await_pop()) == [BOUND]
    assert "x-queen-full" not in jobs.send("GET", f"pop/queue/{QUEUE}?consumerGroup={GROUP}").headers


@pytest.mark.parametrize("waiting", [1, 100])
def test_the_age_of_a_group_leaves_out_jobs_that_are_not_due(job_store, waiting):
    jobs = Parallel(job_store.start().url).create()
    cli, check = Cli(jobs.url), ("check", "lag", "--critical", "1s")
    jobs.push_many(waiting)
    held = jobs.pop(batch=waiting)
    eventually("an old job", lambda: jobs.ok("GET", "consumer-groups")[0]["maxTimeLag"] >= 2)
    cli.run(*check, code=2)
    jobs.delay(*held)
    cli.run(*check)
    [group] = jobs.ok("GET", "consumer-groups")
    assert (group["totalLag"], group["maxTimeLag"]) == (waiting, 0)


@pytest.mark.usefixtures("own_server")
@pytest.mark.parametrize("ends_leases", [False, True])
def test_a_job_beside_many_leases_takes_at_most_5_kb_of_wal(database, start_node, ends_leases, record_property):
    jobs, count = Parallel(start_node("http", DATABASE_URL=database).url).create(), 120
    jobs.push_many(BOUND - 100 + count)
    held = collections.deque(job for own in at_once(19, lambda _: [jobs.pop()[0] for _ in range(100)]) for job in own)
    began = query(database, "SELECT pg_current_wal_insert_lsn()")
    for _ in range(count):
        held.append(jobs.pop()[0])
        jobs.ack(held.popleft() if ends_leases else held.pop())
    wal_bytes = int(query(database, f"SELECT pg_current_wal_insert_lsn() - '{began}'")) // count
    record_property("bytes of WAL", wal_bytes)
    assert wal_bytes <= 5000


@pytest.mark.usefixtures("own_server")
def test_so_does_a_job_beside_many_leases_and_due_retries(database, start_node):
    count = 100
    jobs = with_due_retries(start_node("http", DATABASE_URL=database).url, held=1600, new=count)
    began = query(database, "SELECT pg_current_wal_insert_lsn()")
    for _ in range(count):
        jobs.ack(jobs.pop()[0])
    assert int(query(database, f"SELECT pg_current_wal_insert_lsn() - '{began}'")) // count <= 5000
