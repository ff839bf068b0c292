"""`call` and `serve` of clients/python, directly and through an HTTP proxy."""

import asyncio
import functools
import math
import os
import shutil
import subprocess
import time

import pytest
from conftest import eventually, eventually_async, free_ports
from own_client import echo, failure, held, mock_broker, patient, post, response, running, started, status_becomes
from queen_client import _calls, _serve

TOO_DEEP = functools.reduce(lambda inner, _: [inner], range(200), 0)
TOO_LARGE = "x" * 300_000


@pytest.fixture
def broker(tmp_path):
    with started(tmp_path, QUEEN_MAX_BODY_BYTES="262144") as broker:
        yield broker


@pytest.fixture(params=["direct", "http-keep-alive", "httpclose"])
def url(request, broker, tmp_path):
    if request.param == "direct":
        yield broker.url
        return
    [port] = free_ports(1)
    (tmp_path / "haproxy.cfg").write_text(f"""listen queen
        mode http
        option {request.param}
        timeout connect 5m
        timeout client 5m
        timeout server 5m
        option abortonclose
        bind 127.0.0.1:{port}
        server one {broker.url.removeprefix("http://")}\n""")
    program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
    with subprocess.Popen([program, "-db", "-n", "200", "-f", tmp_path / "haproxy.cfg"]) as proxy:
        yield f"http://127.0.0.1:{port}"
        proxy.kill()


async def test_each_call_gets_its_own_reply_and_a_slow_one_holds_up_none(url):
    released = asyncio.Event()

    async def handle(payload):
        if payload == "slow":
            await released.wait()
        return payload

    payloads = [None, False, "a\nb é 👑", 2**70, {"status": 504}, "x" * 200_000, *range(1500)]
    async with patient(url) as client, running(client.serve('a "b"/é', handle)):
        call = functools.partial(client.call, 'a "b"/é')
        slow = asyncio.create_task(call("slow"))
        assert await asyncio.gather(*map(call, payloads)) == payloads
        assert await call("later") == "later"
        released.set()
        assert await slow == "slow"


async def test_cancelled_calls_leave_nothing_behind(broker, url):
    async with patient(url) as client:
        calls = [asyncio.create_task(client.call("nobody", number)) for number in range(200)]
        await asyncio.sleep(0)
        for call in calls[:50]:
            call.cancel()
        await status_becomes(broker, openRequests=150)
        kept = asyncio.create_task(client.call("later", 7))
        await status_becomes(broker, openRequests=151)
        for call in calls:
            call.cancel()
        await status_becomes(broker, openRequests=1)
        await eventually_async("one call", lambda: held(client) == 1)
        async with running(client.serve("later", echo)):
            assert await kept == 7
    await status_becomes(broker, openRequests=0, parked=0)
    assert asyncio.all_tasks() == {asyncio.current_task()}


async def test_concurrent_calls_share_a_request_and_a_lone_one_is_written_at_once():
    batches = []

    def answer(body):
        batches.append(len(body["requests"]))
        return response(b"".join(b'{"id":%d,"reply":0}\n' % it["id"] for it in body["requests"]))

    async with mock_broker(answer) as url, patient(url) as client:
        await client.call("q", 0)
        await asyncio.gather(*(client.call("q", 0) for _ in range(64)))
    assert batches == [1, 1, 63]


async def test_a_bad_request_harms_no_other_call(broker):
    async with patient(broker.url) as client:
        good = [asyncio.create_task(client.call("q", 0))]
        await status_becomes(broker, openRequests=1)
        bad = []
        for queue, payload in ("q", TOO_DEEP), ("", 1), ("q", TOO_LARGE), ("q", object()):
            bad.append(asyncio.create_task(client.call(queue, payload)))
            good.append(asyncio.create_task(client.call("q", len(good))))
        *refused, unencodable = await asyncio.gather(*bad, return_exceptions=True)
        assert [error.status for error in refused] == [400, 400, 413]
        assert isinstance(unencodable, TypeError)
        async with running(client.serve("q", echo)):
            assert await asyncio.gather(*good) == [0, 1, 2, 3, 4]


async def test_a_failing_handler_or_a_bad_reply_harms_no_other_call(broker, caplog):
    seen = []

    async def handle(payload):
        seen.append(payload)
        if payload in ("raises", "cancelled"):
            raise KeyError("the cause") if payload == "raises" else asyncio.CancelledError()
        return {"deep": TOO_DEEP, "large": TOO_LARGE, "object": object()}.get(payload, payload)

    odd = b'{"payload":1e999},{"payload":"\\ud800"},{"payload":%b}' % (b"9" * 5000)
    post(broker, "ephemeral/push", b'{"queue":"q","messages":[%b]}' % odd)
    async with patient(broker.url) as client:
        payloads = [0, "raises", 1, "cancelled", 2, "deep", 3, "large", 4, "object", 5]
        calls = [asyncio.create_task(client.call("q", payload)) for payload in payloads]
        await status_becomes(broker, openRequests=len(calls))
        async with running(client.serve("q", handle)):
            assert await asyncio.gather(*calls[::2]) == [0, 1, 2, 3, 4, 5]
            await eventually_async("the refused reply", lambda: "payload_too_large" in caplog.text)
    # An older broker takes no error from a worker, and leaves these calls open.
    assert {(await failure(call)).code for call in calls[1::2]} <= {"no_reply", "closed"}
    assert {(await failure(call)).code for call in [client.call("q", 1), client.push("q", 1)]} == {"closed"}
    assert seen[:2] == [math.inf, "\ud800"]
    assert "the cause" in caplog.text


async def test_errors_of_calls_have_the_brokers_code(broker, monkeypatch):
    monkeypatch.setattr(_calls, "SWEEP_S", 3600)
    post(broker, "ephemeral/configure", {"queue": "full", "options": {"maxLength": 1}})
    async with patient(broker.url) as client:
        await client.push_ephemeral("full", 1)
        error = await failure(client.call("full", 2))
        assert (error.code, error.status) == ("queue_full", 429)
        error = await failure(client.call("nobody", 1, partition="p", timeout=0.05))
        assert (error.code, error.status) == ("no_reply", 504)
        assert [message.partition for message in await client.pop_ephemeral("nobody", wait=60)] == ["p"]


async def test_calls_beyond_the_bound_wait_in_the_client(broker, monkeypatch):
    monkeypatch.setattr(_calls, "OPEN_CALLS_MAX", 10)
    async with patient(broker.url) as client:
        calls = asyncio.gather(*(client.call("q", number) for number in range(50)))
        await status_becomes(broker, openRequests=10)
        assert (await failure(client.call("q", 0, timeout=0.01))).code == "unreachable"
        async with running(client.serve("q", echo)):
            assert await calls == list(range(50))


async def test_large_calls_that_wait_for_a_connection_hold_up_no_small_one(broker, monkeypatch):
    monkeypatch.setattr(_calls, "CHANNELS_MAX", 2)
    monkeypatch.setattr(_calls, "SPARE_CHANNELS_MAX", 0)
    async with patient(broker.url) as client, running(client.serve("q", echo)):
        large = asyncio.gather(*(client.call("later", "x" * 61_000) for _ in range(3)))
        await status_becomes(broker, openRequests=2)
        assert await client.call("q", 7) == 7
        async with running(client.serve("later", len)):
            assert await large == [61_000] * 3


async def test_handlers_that_block_do_not_hold_back_the_replies_of_their_batch(broker):
    def handle(number):
        time.sleep(2 * _serve.HOLD_MAX_S)
        eventually("the earlier replies", lambda: broker.get("/status")["openRequests"] == 4 - number)
        return number

    async with patient(broker.url) as client:
        calls = asyncio.gather(*(client.call("q", number) for number in range(4)))
        await status_becomes(broker, openRequests=4)
        async with running(client.serve("q", handle)):
            assert await calls == [0, 1, 2, 3]


@pytest.mark.parametrize("how", ["cancel", "close"])
async def test_a_stopped_server_finishes_its_requests_and_takes_no_more_than_its_concurrency(broker, how):
    taken, released = [], asyncio.Event()

    async def handle(payload):
        taken.append(payload)
        await released.wait()
        return payload

    async with patient(broker.url) as client, patient(broker.url) as worker:
        calls = [asyncio.create_task(client.call("q", number)) for number in range(5)]
        serving = asyncio.create_task(worker.serve("q", handle, concurrency=3))
        await eventually_async("three handlers", lambda: len(taken) == 3)
        closing = asyncio.create_task(worker.close()) if how == "close" else serving.cancel()
        await status_becomes(broker, openRequests=5)
        for _ in range(3):
            await asyncio.sleep(0)
        released.set()
        await asyncio.wait([serving])
        assert serving.cancelled() if how == "cancel" else await closing is serving.result()
        assert await asyncio.gather(*calls[:3]) == taken == [0, 1, 2]
        async with running(client.serve("q", echo)):
            assert await asyncio.gather(*calls[3:]) == [3, 4]
