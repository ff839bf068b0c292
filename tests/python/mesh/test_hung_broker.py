"""The other brokers go on beside one that hangs."""

import concurrent.futures
import time

import pytest
from conftest import eventually, eventually_async, eventually_awaited
from mesh_nodes import call
from rembus_fixtures import start  # noqa: F401
from rembus_link import CALL, OK, RESPONSE, UNAVAILABLE, Link, has_route, new_id, url

from perf.lib.harness.broker import mesh_settings

pytestmark = pytest.mark.early


def count_logged(broker, text):
    return sum(text in line for line in broker.log)


def test_a_waiting_pop_moves_when_the_membership_of_its_owner_expires(start, time_factor):  # noqa: F811
    node, hung = (start(**mesh, QUEEN_SYNC_HEARTBEAT_MS="100") for mesh in mesh_settings(["queen-1", "queen-2"]))

    def members():
        return len(node.get("/status")["mesh"]["members"])

    eventually("both members", lambda: members() == 2)
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        waiting = [pool.submit(call, node, f"pop?queue=q{number}&wait=true&timeout=50000") for number in range(8)]
        eventually("waiting pops", lambda: hung.parked() and node.parked() + hung.parked() == 8)
        hung.freeze()
        started = time.monotonic()
        eventually("their move", lambda: members() == 1 and node.parked() == 8)
        for number, popped in enumerate(waiting):
            call(node, "push", {"queue": f"q{number}", "messages": [{"payload": number}]})
            assert popped.result()["messages"][0]["payload"] == number
        assert time.monotonic() - started < 4.5 * time_factor


async def test_rembus_calls_avoid_it_until_it_answers_again(start, time_factor):  # noqa: F811
    near = start(QUEEN_REMBUS_NAME="near")
    hung, other = (start(QUEEN_REMBUS_NAME=name, QUEEN_REMBUS_LINKS=url(near)) for name in ("hung", "other"))
    caller, first, second = await Link.open(near), await Link.open(hung), await Link.open(other)
    await first.command("expose", "work")
    await eventually_awaited("the first route", lambda: has_route(other, "work"))
    await second.command("expose", "work")

    async def is_served_by(exposer):
        await caller.send(CALL, new_id(), "work", None, [])
        return await exposer.receive_kind(CALL, 0.2)

    hung.freeze()
    started, lost = time.monotonic(), new_id()
    await caller.send(CALL, lost, "work", None, [])
    served = await eventually_awaited("a call on the other route", lambda: is_served_by(second))
    assert time.monotonic() - started < 5 * time_factor
    await eventually_async("the warning", lambda: count_logged(near, "is silent"))
    await second.send(RESPONSE, served[1], OK, None)
    while (response := await caller.receive_kind(RESPONSE))[1] != lost:
        pass
    assert response[2] == (OK if served[1] == lost else UNAVAILABLE)

    hung.thaw()

    async def is_back():
        await caller.send(CALL, new_id(), "work", None, ["again"])
        while frame := await first.receive_kind(CALL, 0.2):
            if frame[-1] == ["again"]:
                return True
        return False

    await eventually_awaited("a call on the first route", is_back)
    assert not count_logged(hung, "lost the link")


async def test_a_rembus_link_moves_to_its_next_address_and_stays_there(start, time_factor):  # noqa: F811
    hung, spare = start(QUEEN_REMBUS_NAME="hung"), start(QUEEN_REMBUS_NAME="spare")
    below = start(QUEEN_REMBUS_NAME="below", QUEEN_REMBUS_LINKS=f"{url(hung)},{url(spare)}")
    exposer = await Link.open(below)
    await exposer.command("expose", "work")
    await eventually_awaited("the route", lambda: has_route(hung, "work"))
    await eventually_async("the login", lambda: count_logged(below, "joined the broker above"))
    hung.freeze()
    started = time.monotonic()
    await eventually_awaited("the new route", lambda: has_route(spare, "work"))
    assert time.monotonic() - started < 5 * time_factor
    losses = await eventually_async("the log", lambda: count_logged(below, "lost the link"))
    # The first address is tried every 3 s.
    assert await exposer.receive_kind(CALL, 3.5) is None
    assert count_logged(below, "lost the link") == losses
