"""clients/python while each of three brokers is restarted, and then killed."""

import asyncio
import collections
import itertools

import pytest
import three_brokers
from conftest import eventually_async
from own_client import LONG_S, echo, held, patient, running, status_becomes
from queen_client import Error

cluster = three_brokers.cluster
QUEUES = [f"q{number}" for number in range(4)]


@pytest.mark.early
async def test_calls_end_and_pushes_are_stored_once_through_restarts_and_kills(cluster):
    numbers, replies, errors, pushed, worked = (
        itertools.count(),
        collections.Counter(),
        collections.Counter(),
        [],
        set(),
    )
    stop = asyncio.Event()

    async def repeat(step, queue):
        while not stop.is_set():
            await step(queue, next(numbers))
            await asyncio.sleep(0.02)

    async def call(queue, number):
        try:
            assert await client.call(queue, number, timeout=2) == number
            replies[queue] += 1
        except Error as error:
            errors[error.code] += 1

    async def cancel(queue, number):
        await asyncio.gather(asyncio.wait_for(client.call(queue, number), 0.03), return_exceptions=True)

    async def push(partition, number):
        # The worker has to catch up in the end.
        if len(pushed) < len(worked) + 100:
            await client.push("jobs", number, partition=partition)
            pushed.append(number)

    async def progress():
        before, count = replies.copy(), len(pushed)
        await eventually_async(
            "progress", lambda: len(pushed) > count + 4 and all(replies[it] > before[it] + 4 for it in QUEUES)
        )

    def kill(number):
        cluster.nodes[number].kill()
        cluster.revive(number)

    async def workers():
        work = worker.work("jobs", lambda message: worked.add(message.payload), concurrency=4, lease=3)
        await asyncio.gather(work, *(worker.serve(queue, echo) for queue in QUEUES))

    async with patient(cluster.urls) as client, patient(cluster.urls[::-1]) as worker, running(workers()):
        async with asyncio.TaskGroup() as load:
            for step, queue in [*((call, it) for it in QUEUES * 3), (cancel, "nobody"), (push, "a"), (push, "b")]:
                load.create_task(repeat(step, queue))
            for fault, number in itertools.product([cluster.restart, kill], range(3)):
                await progress()
                await asyncio.to_thread(fault, number)
            await progress()
            stop.set()
        print(replies, errors, len(pushed))

        for broker in cluster.nodes:
            await status_becomes(broker, openRequests=0)
        await eventually_async("no call in the client", lambda: held(client) == 0)
        stored = []
        for partition in "a", "b":
            await client.push("jobs", -1, partition=partition)
            while stored[-1:] != [-1]:
                messages = await client.pop("jobs", group="audit", partition=partition, batch=1000, wait=LONG_S)
                stored += [message.payload for message in messages]
                await client.ack(messages[-1])
            stored.pop()
        assert sorted(stored) == sorted(pushed)
        await eventually_async("the worker to catch up", lambda: worked.issuperset(pushed))
