"""When clients/python leaves its broker, and when it stays."""

import asyncio
import json
import time

import pytest
from conftest import eventually_async
from own_client import echo, failure, mock_broker, patient, response, running, started
from queen_client import Client


async def test_a_caller_and_an_idle_worker_leave_a_silent_broker_before_any_timeout(tmp_path):
    with started(tmp_path / "first") as first, started(tmp_path / "second") as second:
        urls = [first.url, second.url]
        async with patient(urls) as caller, patient(urls) as worker, running(worker.serve("q", echo)):
            await caller.call("q", 0)
            with first.frozen():
                stuck = asyncio.create_task(caller.call("q", "stuck"))
                await eventually_async("both at the second", lambda: second.parked() and caller._brokers.current.url == second.url)
                assert await caller.call("q", "moved") == "moved"
            async with patient(first.url) as other, running(other.serve("q", echo)):
                assert await stuck == "stuck"


async def test_neither_a_slow_call_nor_a_blocked_loop_makes_a_client_leave(broker):
    async def slow(payload):
        for _ in range(3):
            await asyncio.sleep(0.3)
            time.sleep(0.6)  # noqa: ASYNC251
        return payload

    async with mock_broker(lambda _: None) as other, patient([broker.url, other]) as client, running(client.serve("q", slow)):
        assert await client.call("q", 1) == 1
        assert client._brokers.current.url == broker.url


@pytest.mark.parametrize("not_sent", [True, False])
async def test_a_client_stays_after_a_forwarding_error_and_repeats_only_what_was_not_sent(not_sent):
    attempts = []

    def answer(body):
        attempts.append(body)
        line = {"id": body.get("requests", [{"id": 0}])[0]["id"], "reply": 7, "pushed": 1}
        if len(attempts) % 2:
            line |= {"status": 503, "code": "ephemeral_forward_failed", "notSent": not_sent}
        return response(json.dumps(line).encode() + b"\n", 200 if "requests" in body else line.get("status", 201))

    async with mock_broker(answer) as url, mock_broker(lambda _: response(b"", 400)) as other, patient([url, other]) as client:
        for operation in client.push_ephemeral, client.call:
            if not not_sent:
                assert (await failure(operation("q", 1))).code == "ephemeral_forward_failed"
            await operation("q", 1)
    assert len(attempts) == 4


@pytest.mark.parametrize(("spread", "count"), [(False, 1), (True, 2)])
def test_clients_that_spread_begin_at_any_url(spread, count):
    assert len({Client(["http://a", "http://b"], spread=spread)._brokers.current.url for _ in range(40)}) == count
