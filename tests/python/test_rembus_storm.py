"""Fifty components at eight brokers, of which some are always being stopped, killed or paused."""

import asyncio
import os
import random

import pytest
import rembus
import websockets
from budget import ByShare
from conftest import eventually_async, free_ports
from rembus_link import ACK, ONCE, PUBLICATION, Link, new_id, url
from test_rembus_mesh import Mesh

# A ring of three, and a line of five that begins at it. Each broker with those above it.
ABOVE = {
    "r0": [], "r1": ["r0"], "r2": ["r0", "r1"], "l0": ["r0"], "l1": ["l0"], "l2": ["l1"], "l3": ["l2"], "l4": ["l3"],
}
COMPONENTS = 50
PUBLISHERS = 5
PUBLICATIONS_PER_S = 2


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """The directory in which components keep what they remember."""
    monkeypatch.setenv("REMBUS_DIR", str(tmp_path / "rembus"))


@pytest.mark.parametrize(
    "faults", [pytest.param(6, id="short"), pytest.param(ByShare(0.3, 10), id="long", marks=pytest.mark.full)]
)
async def test_calls_and_publications_arrive_in_a_storm(tmp_path, faults):
    seed = int(os.environ.get("QUEEN_TEST_SEED", random.getrandbits(32)))
    print(f"QUEEN_TEST_SEED={seed}")
    chance = random.Random(seed)
    mesh = Mesh(tmp_path)
    ports = dict(zip(ABOVE, free_ports(len(ABOVE))))

    def start(name):
        above = [f"ws://127.0.0.1:{ports[other]}" for other in ABOVE[name]]
        return mesh.start(name, above=above, port=ports[name], QUEEN_DATA_DIR=str(tmp_path / f"data-{name}"))

    heard, published, calls, restarted, is_over = {}, [], 0, set(), asyncio.Event()

    async def component(number):
        """A component that has a method and wants all publications, also those that it misses."""
        heard.setdefault(number, [])

        async def news(value):
            heard[number].append(value)

        async def who():
            return number

        component = await rembus.component(url(mesh.brokers[list(ABOVE)[number % len(ABOVE)]], f"c{number}"))
        await component.expose(who, f"who-{number}")
        await component.subscribe(news, rembus.LastReceived)
        await component.reactive()
        return component

    async def publish(publisher):
        """Publishes numbers, and repeats each until it is acked."""
        name, link, number = list(ABOVE)[publisher % len(ABOVE)], None, publisher
        while not is_over.is_set():
            request = new_id()
            while True:
                try:
                    link = link or await asyncio.wait_for(Link.open(mesh.brokers[name]), 5)
                    await link.send(PUBLICATION | ONCE, request, "news", [number])
                    while frame := await link.receive(5):
                        if frame == [ACK, request]:
                            break
                    if frame:
                        break
                except (OSError, EOFError, asyncio.TimeoutError, websockets.WebSocketException):
                    link = None
                    await asyncio.sleep(0.1)
            published.append(number)
            number += PUBLISHERS
            await asyncio.sleep(PUBLISHERS / PUBLICATIONS_PER_S)

    async def call(caller):
        """Calls one method after the other, and repeats each call until it is answered."""
        nonlocal calls
        while not is_over.is_set():
            number = chance.choice([other for other in range(COMPONENTS) if other != caller])
            while True:
                try:
                    assert await components[caller].rpc(f"who-{number}") == number
                    break
                except AssertionError:
                    raise
                except Exception:
                    await asyncio.sleep(0.1)
            calls += 1
            await asyncio.sleep(0.1)

    async def supervise():
        """Starts components again that have given up. They do when their broker dies while they log in."""
        while not is_over.is_set():
            for number, known in enumerate(components):
                if not known._should_run:
                    restarted.add(number)
                    try:
                        components[number] = await asyncio.wait_for(component(number), 10)
                    except Exception as error:
                        print(f"component {number} cannot start: {error!r}")
            await asyncio.sleep(0.5)

    async def disturb():
        """Stops, kills or pauses one broker after the other."""
        for fault in chance.sample(["stop", "kill", "pause"] * ((faults + 2) // 3), faults):
            calls_before = calls
            name = chance.choice(list(ABOVE))
            broker = mesh.brokers[name]
            match fault:
                case "pause":
                    broker.freeze()
                    await asyncio.sleep(chance.uniform(0.5, 2))
                    broker.thaw()
                case how:
                    await asyncio.to_thread(getattr(broker, how))
                    await asyncio.sleep(chance.uniform(0, 0.5))
                    await asyncio.to_thread(start, name)
            await asyncio.sleep(chance.uniform(0.5, 2))
            await eventually_async("more calls", lambda: calls > calls_before + 2)
        is_over.set()

    try:
        for name in ABOVE:
            await asyncio.to_thread(start, name)
        components = [await component(number) for number in range(COMPONENTS)]
        callers = [call(caller) for caller in range(10)]
        await asyncio.gather(disturb(), supervise(), *callers, *(publish(publisher) for publisher in range(PUBLISHERS)))
        for number in range(COMPONENTS):
            what = f"all publications at component {number}"
            try:
                await eventually_async(what, lambda: len(set(heard[number])) == len(published))
            except AssertionError:
                missing = sorted(set(published) - set(heard[number]))
                raise AssertionError(f"component {number} has missed {len(missing)} of {len(published)}: {missing[:20]}")
        await asyncio.sleep(1)
        twice = {number: len(values) - len(set(values)) for number, values in heard.items()}
        print(f"{calls} calls, {len(published)} publications, restarted {restarted}, delivered again {twice}")
        # A component that was started again does not recognise what came to it before.
        assert all(count == 0 for number, count in twice.items() if number not in restarted), twice
    finally:
        mesh.kill()
