"""Deadlines, reasons and workers' errors in clients/python."""

import asyncio
import time

import pytest
from conftest import eventually_async, eventually_awaited
from own_client import LONG_S, echo, failure, patient, running, started
from queen_client import WorkerError, current_call


async def test_a_caller_learns_at_once_how_a_handler_has_failed(tmp_path):
    def handler(kind):
        if kind == "own":
            raise WorkerError("no_such_customer", "7 is unknown")
        return {"returned": WorkerError("gone"), "large": "x" * 20_000, "odd": object(), "good": 1}[kind]

    with started(tmp_path, QUEEN_MAX_BODY_BYTES="10000") as broker:
        async with patient(broker.url) as client, running(client.serve("q", handler)):
            kinds = "own", "returned", "secret", "large", "odd"
            good, *errors = await asyncio.gather(client.call("q", "good"), *(failure(client.call("q", kind)) for kind in kinds))
    own, returned, *others = errors
    assert (good, type(own), own.code, own.status) == (1, WorkerError, "worker_error", 422)
    assert (own.worker_code, own.message, returned.worker_code) == ("no_such_customer", "7 is unknown", "gone")
    assert [(it.code, it.reason) for it in others] == [("no_reply", it) for it in ("handler_failed", "reply_refused", "reply_refused")]
    assert "secret" not in str(others[0])


async def test_a_handler_reads_the_deadline_and_the_headers_of_its_call(broker):
    def handler(_):
        return [current_call().deadline, current_call().headers]

    async with patient(broker.url, deadline=200) as client, patient(broker.url) as plain, running(client.serve("q", handler)):
        left_s, headers = await client.call("q", 1, headers={"trace": "t"})
        assert 100 < left_s <= 200.001 and headers == {"trace": "t"}
        assert (await client.call("q", 1, deadline=90))[0] <= 90.001 and (await client.call("q", 1, timeout=80))[0] <= 80.001
        assert await plain.call("q", 1) == [None, {}]
        await client.push_ephemeral("plain", 1, headers={"a": "b"})
        assert (await client.pop_ephemeral("plain"))[0].headers == {"a": "b"}
        with pytest.raises(ValueError, match="deadline"):
            await client.call("q", 1, deadline=0)


async def test_no_handler_starts_after_its_deadline(broker):
    ran = []

    def handler(name):
        ran.append(name)
        time.sleep(1.1 if name == "slow" else 0)

    async with patient(broker.url) as client:
        assert (await failure(client.call("q", "while away", deadline=0.05))).reason == "timeout"
        slow, behind = asyncio.create_task(client.call("q", "slow")), asyncio.create_task(failure(client.call("q", "behind", deadline=1)))
        await eventually_async("both calls", lambda: behind.done() or broker.row("q")["depth"] == 2)
        async with running(client.serve("q", handler)):
            await asyncio.gather(slow, behind, client.call("q", "last"))
    assert ran == ["slow", "last"]


async def test_a_call_fails_fast_only_without_a_worker(broker):
    async with patient(broker.url) as client:
        async def has_no_worker():
            return (await failure(client.call("q", 1, fail_fast=True, deadline=0.1))).reason == "no_worker"

        await eventually_awaited("the broker to know its workers", has_no_worker)
        async with running(client.serve("q", echo)):
            await eventually_async("the worker's pop", broker.parked)
            assert await client.call("q", 1, fail_fast=True) == 1


async def test_a_worker_whose_handler_blocks_leaves_waiting_calls_in_their_queue(broker):
    depths = []

    def handler(_):
        depths.append(broker.row("q")["depth"])
        time.sleep(0.03)

    async with patient(broker.url, deadline=LONG_S) as client:
        calls = asyncio.gather(*(client.call("q", 1) for _ in range(16)))
        await eventually_async("all calls", lambda: (broker.row("q") or {}).get("depth") == 16)
        async with running(client.serve("q", handler, concurrency=8)):
            await calls
    assert all(depth >= 14 - taken for taken, depth in enumerate(depths))
