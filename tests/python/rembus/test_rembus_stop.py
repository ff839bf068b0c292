"""Calls and publications between linked brokers, while one of them or a component stops."""

import asyncio
import contextlib
import signal

import pytest
import websockets
from conftest import eventually_awaited
from rembus_fixtures import start  # noqa: F401
from rembus_link import ACK, ACKED, CALL, OK, PUBLICATION, RESPONSE, UNAVAILABLE, Link, has_route, new_id, url


@pytest.fixture(params=["far is above", "far is below"])
def brokers(start, request):  # noqa: F811
    """The caller's broker, and one that is linked with it."""
    above = start(QUEEN_REMBUS_NAME="above")
    below = start(QUEEN_REMBUS_NAME="below", QUEEN_REMBUS_LINKS=url(above))
    return (below, above) if request.param == "far is above" else (above, below)


async def expose(broker, near, name):
    """A component that exposes `work`, once `near` has its route."""
    link = await Link.open(broker)
    await link.command("expose", "work")
    await link.command("expose", name)
    await eventually_awaited("the route", lambda: has_route(near, name))
    return link


async def answer_calls(link, ran):
    while frame := await link.receive_kind(CALL):
        ran.append(frame[1])
        await link.send(RESPONSE, frame[1], OK, None)


async def test_each_call_runs_once_and_is_answered_if_there_is_another_route(brokers):
    near, stopping = brokers
    first, second = await expose(stopping, near, "first"), await expose(near, near, "second")
    caller, at_first, at_second, asked = await Link.open(near), [], [], []
    workers = [asyncio.create_task(answer_calls(*worker)) for worker in ((first, at_first), (second, at_second))]

    async def call():
        asked.append(new_id())
        await caller.send(CALL, asked[-1], "work", None, [])

    in_flight = 16
    for _ in range(in_flight):
        await call()
    while stopping.is_running():
        assert (await caller.receive_kind(RESPONSE))[2] == OK
        await call()
        if len(asked) == 100:
            stopping.process.send_signal(signal.SIGTERM)
    for _ in range(in_flight):
        assert (await caller.receive_kind(RESPONSE))[2] == OK
    for worker in workers:
        worker.cancel()
    await asyncio.gather(*workers, return_exceptions=True)
    assert at_first and at_second
    assert sorted(at_first + at_second) == sorted(asked)
    assert not [line for line in near.log + stopping.log if "with 1001" in line]


@pytest.mark.parametrize("ends", ["the broker", "the component"])
async def test_a_call_that_may_have_run_fails_and_does_not_run_again(brokers, ends):
    near, far = brokers
    first, second = await expose(far, near, "first"), await expose(near, near, "second")
    caller, slow, later = await Link.open(near), new_id(), new_id()
    await caller.send(CALL, slow, "work", None, [])
    assert (await first.receive_kind(CALL))[1] == slow
    if ends == "the broker":
        far.process.send_signal(signal.SIGTERM)
    else:
        await first.socket.close()
    assert await caller.receive_kind(RESPONSE) == [RESPONSE, slow, UNAVAILABLE, "work"]
    await caller.send(CALL, later, "work", None, [])
    assert (await second.receive_kind(CALL))[1] == later


async def test_a_stopping_broker_passes_on_every_publication_that_it_has_acked(brokers):
    near, stopping = brokers
    subscriber = await Link.open(near)
    await subscriber.command("subscribe", "news")
    await subscriber.command("reactive", status=True)
    # A broker that knows a later method knows the subscription too.
    _exposer = await expose(near, stopping, "later")
    acked = set()

    async def publish(link):
        with contextlib.suppress(websockets.ConnectionClosed):
            while True:
                await link.send(PUBLICATION | ACKED, new_id(), "news", [1])
                acked.add((await link.receive_kind(ACK))[1])
                if len(acked) == 100:
                    stopping.process.send_signal(signal.SIGTERM)

    # Eight links reach both shards.
    await asyncio.gather(*[publish(await Link.open(stopping)) for _ in range(8)])
    assert len(acked) >= 100
    while acked:
        publication = await subscriber.receive_kind(PUBLICATION)
        assert publication, f"{len(acked)} publications are lost"
        await subscriber.send(ACK, publication[1])
        acked.discard(publication[1])
