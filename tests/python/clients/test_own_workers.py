"""What holds for both `serve` and `work` of clients/python."""

import asyncio
import contextvars

import pytest
from conftest import eventually_async
from own_client import echo, patient, running

USER = contextvars.ContextVar("user")


@pytest.mark.parametrize(("worker", "push"), [("serve", "push_ephemeral"), ("work", "push")])
async def test_neither_the_context_nor_the_cancellation_of_a_handler_reaches_the_next(broker, worker, push):
    seen = []

    async def handle(_):
        seen.append(USER.get())
        USER.set("handler")
        if len(seen) == 2:
            asyncio.current_task().cancel()
            await asyncio.sleep(0)

    async with patient(broker.url) as client:
        for number in range(3):
            await getattr(client, push)("q", number)
        USER.set("worker")
        async with running(getattr(client, worker)("q", handle, concurrency=1)):
            await eventually_async("three messages", lambda: len(seen) >= 3)
    assert set(seen) == {"worker"}


async def test_a_handler_that_closes_its_client_still_completes_its_message(broker):
    async with patient(broker.url) as client, patient(broker.url) as server, patient(broker.url) as worker:
        await asyncio.gather(client.call("q", 1), server.serve("q", lambda _: server.close()))
        for number in 1, 2:
            await client.push("q", number)
        await worker.work("q", lambda _: worker.close(), lease=3600)
        assert [message.payload for message in await client.pop("q")] == [2]
        await eventually_async("both to close", lambda: server._brokers.is_closed and worker._brokers.is_closed)


async def test_workers_that_had_not_started_at_the_close_return(broker):
    async with patient(broker.url) as client:
        workers = asyncio.gather(client.serve("q", echo), client.work("q", echo))
    assert await workers == [None, None]
