"""Leases that acks renew, the count of expired ones, and pops that meet a cursor in commit."""

import asyncio
import concurrent.futures
import time

import pytest
from conftest import connect, eventually, eventually_async
from job_site import GROUP, QUEUE, SWITCH, Jobs, ack_of, names, start

# Longer than a lease of several partitions is left alone: at the broker that granted it, and at another.
SLACK_S, SEARCH_SLACK_S = 0.2, 5.2


def lease(jobs, query):
    """Leases two partitions with three messages each for an hour, or one if the query allows no more."""
    for partition in "ab":
        jobs.push(*(f"{partition}{number}" for number in range(3)), partition=partition)
    target = f"pop/queue/{jobs.queue}?consumerGroup={GROUP}&subscriptionMode=all&leaseSeconds=3600&{query}"
    return jobs.ok("GET", target)["messages"]


def expiry(jobs, message):
    """The earliest among the partitions of its lease. So short an extension changes none."""
    return jobs.ok("POST", f"lease/{message['leaseId']}/extend", {"seconds": 1})["expiresAt"]


def test_progress_renews_all_of_a_batch_that_the_broker_chose(job_store):
    broker = start(job_store)
    for number, (query, renews) in enumerate([("autopilot=true", True), ("", True), ("autopilot=true&batch=9", False)]):
        jobs = broker.of(f"jobs-{number}")
        messages = lease(jobs, query)
        ways = [
            ("transaction", {"operations": [ack_of(messages[0], type="ack")]}),
            ("ack/batch", {"consumerGroup": GROUP, "acknowledgments": [ack_of(messages[1])]}),
            # This one ends the lease in its own partition.
            ("ack", ack_of(messages[2])),
        ]
        for route, body in ways[:len(messages) - 1]:
            before = expiry(jobs, messages[0])
            time.sleep(SLACK_S)
            jobs.ok("POST", route, body)
            eventually(f"{route} {query}", lambda j=jobs, m=messages[0], b=before, r=renews: (expiry(j, m) > b) == r)


def test_progress_at_another_broker_renews_all_partitions(job_pair):
    one, other = job_pair
    messages = lease(one, "autopilot=true")
    before = expiry(one, messages[0])
    time.sleep(SEARCH_SLACK_S)
    other.ack(messages[0])
    eventually("the renewal", lambda: expiry(one, messages[0]) > before)


@pytest.mark.full
async def test_the_published_worker_runs_slow_jobs_once(broker):
    jobs, runs = Jobs(broker.url), []
    jobs.configure(leaseTime=10)
    for partition in "abcd":
        jobs.push(*(f"{partition}{number}" for number in range(25)), partition=partition)

    async def run(job):
        runs.append(job["data"])
        await asyncio.sleep(0.2)

    async def work():
        await queen.queue(QUEUE).group(GROUP).subscription_mode("all").concurrency(20).each().consume(run)

    async with connect(broker) as queen:
        worker = asyncio.create_task(work())
        await eventually_async("all jobs", lambda: len(set(runs)) == 100)
        worker.cancel()
    assert len(runs) == 100


def test_expired_leases_are_counted_by_queue(job_store):
    node = job_store.start()
    jobs = Jobs(node.url)
    jobs.push("a")
    jobs.ack(*jobs.pop(), "retry")
    jobs.pop(leaseSeconds=1)
    jobs.ok("POST", "ephemeral/configure", {"queue": "calls", "options": {"leaseSeconds": 1}})
    jobs.ok("POST", "ephemeral/push", {"queue": "calls", "messages": [{"payload": 1}]})
    jobs.ok("GET", "ephemeral/pop?queue=calls&autoAck=false")
    jobs.ack(*jobs.await_pop())
    assert jobs.ok("GET", "ephemeral/pop?queue=calls&autoAck=true&wait=true")["messages"]
    page = node.send("GET", "/metrics/prometheus")[1].decode().splitlines()
    for kind, queue in ("durable", QUEUE), ("ephemeral", "calls"):
        assert f'queen_queue_expired_leases_total{{kind="{kind}",queue="{queue}"}} 1' in page


def test_pops_with_auto_ack_do_not_take_a_full_partition_for_empty(job_store):
    jobs = start(job_store, **SWITCH).of("shop.urgent")
    jobs.push(*map(str, range(200)))
    jobs.configure(priority=1, namespace="shop")
    jobs.of("shop.later").push("later")
    taken = names(jobs.pop(autoAck="true"))
    with concurrent.futures.ThreadPoolExecutor(8) as clients:
        for query in {}, {"wait": "true", "timeout": 1}, {"route": "pop", "namespace": "shop"}:
            for messages in clients.map(lambda query: jobs.pop(autoAck="true", batch=2, **query), [query] * 24):
                assert len(messages) == 2, query
                taken += names(messages)
    assert sorted(map(int, taken)) == list(range(len(taken)))
