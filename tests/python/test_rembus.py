"""The published Rembus package, unmodified, with this broker in the middle.

The numbers of the tests are those of the checks that a broker for Rembus components has to pass. Those that take long
are marked `full`.
"""

import asyncio
import contextlib
import datetime
import json
import os
import random
import re
import ssl
import time
import urllib.request

import cbor2
import pyarrow
import pytest
import rembus
import websockets
from budget import ByShare
from conftest import TIMEOUT_S, Broker, connect, eventually_async, eventually_awaited, free_ports
from credentials import SECRET, TENANTS, token
from rembus_fixtures import home, start  # noqa: F401
from rembus_link import (
    ACK, ACK2, ACKED, ATTESTATION, CALL, CHALLENGE, COMMAND, FAILED, FIRST_CHALLENGE, IDENTITY, NAME_TAKEN, OK, ONCE,
    ONLY_CALLER, PUBLICATION, REFUSED, REGISTER, RESPONSE, SLOT, TARGET_AWAY, UNAVAILABLE, UNKNOWN_COMMAND,
    UNKNOWN_METHOD, UNKNOWN_TARGET, Link, new_id, url, without_resends,
)

from test_tls import tls_broker  # noqa: F401


async def add(x, y):
    return x + y


async def fail():
    raise ValueError("kaboom")


async def echo(value):
    return value


class Listener:
    """A component that notes the publications of a topic."""

    def __init__(self):
        self.heard = []

    async def news(self, *arguments):
        self.heard.append(arguments)

    async def connect(self, address):
        self.component = await rembus.component(address)
        await self.component.subscribe(self.news)
        await self.component.reactive()
        return self


async def status_of(call):
    """The status with which a call fails."""
    with pytest.raises(rembus.RembusError) as error:
        await call
    return error.value.status


async def until_served(client, method):
    """Calls a method that adds until somebody serves it."""

    async def is_served():
        with contextlib.suppress(rembus.RembusError):
            assert await client.rpc(method, 1, 2) == 3
            return True

    await eventually_awaited(method, is_served)


async def until_away(broker, name):
    """Waits until the broker knows that a component's link has ended."""
    link = await Link.open(broker)

    async def is_away():
        return (await link.call("who", target=name))[2] == TARGET_AWAY

    await eventually_awaited(f"the end of {name}", is_away)
    await link.socket.close()


async def close(*components):
    for component in components:
        await component.close()


async def test_components_call_each_other(broker):
    server = await rembus.component(url(broker, "server"))
    await server.expose(add)
    await server.expose(fail)
    # Connections are spread over the broker's shards.
    clients = [await rembus.component(url(broker, f"client-{number}")) for number in range(6)]
    clients.append(await rembus.component(url(broker)))
    for client in clients:
        assert await client.rpc("add", 3, 4) == 7
    sums = await asyncio.gather(*(clients[n % len(clients)].rpc("add", n, 1) for n in range(2_000)))
    assert sums == [n + 1 for n in range(2_000)]
    with pytest.raises(rembus.RembusError, match="kaboom"):
        await clients[0].rpc("fail")
    await server.unexpose(add)
    assert await status_of(clients[0].rpc("add", 1, 1)) == UNKNOWN_METHOD
    for component in [server, *clients]:
        await component.close()


async def test_web_pages_are_refused(broker):
    with pytest.raises(websockets.InvalidStatus):
        await websockets.connect(url(broker), origin="http://example.com")


async def test_publications_reach_all_others_once(broker):
    listeners = [await Listener().connect(url(broker, f"listener-{number}")) for number in range(4)]
    publisher = listeners[0].component
    for number in range(100):
        await publisher.publish("news", number, qos=number % 3)
    for listener in listeners[1:]:
        await eventually_async("all publications", lambda: len(listener.heard) >= 100)
        assert listener.heard == [(number,) for number in range(100)]
    assert listeners[0].heard == []
    for listener in listeners:
        await listener.component.close()


async def test_brokers_in_a_line_are_one_mesh_again_after_the_middle_one_was_killed(tmp_path):
    ports = free_ports(3)

    def start(at):
        above = f"ws://127.0.0.1:{ports[at - 1]}" if at > 0 else ""
        settings = {"PORT": str(ports[at]), "QUEEN_REMBUS_NAME": f"broker-{at}", "QUEEN_REMBUS_LINKS": above}
        return Broker(tmp_path / str(at), settings=settings | {"QUEEN_SYNC_ENABLED": "false"})

    brokers = [start(at) for at in range(3)]
    try:
        server = await rembus.component(url(brokers[0], "server"))
        await server.expose(add)
        listener = await Listener().connect(url(brokers[0], "listener"))
        client = await rembus.component(url(brokers[2], "client"))

        async def until_answered():
            while True:
                try:
                    return await asyncio.wait_for(client.rpc("add", 3, 4), 5)
                except (rembus.RembusError, asyncio.TimeoutError):
                    await asyncio.sleep(0.05)

        for round_number in range(2):
            assert await asyncio.wait_for(until_answered(), TIMEOUT_S) == 7
            await client.publish("news", round_number)
            await eventually_async("a publication", lambda: len(listener.heard) > round_number)
            assert listener.heard == [(number,) for number in range(round_number + 1)]
            if round_number == 0:
                brokers[1].kill()
                brokers[1] = start(1)
        for component in (server, listener.component, client):
            await component.close()
    finally:
        for broker in brokers:
            broker.kill()


async def test_01_an_anonymous_link_is_quiet_until_it_calls(broker):
    link = await Link.open(broker)
    assert await link.receive(0.3) is None
    for method in ("rid", "version", "uptime"):
        response = await link.call(method)
        assert response[2] == OK and isinstance(response[3], str), response


async def test_02_a_named_component_is_told_what_others_have(broker):
    one = await Link.open(broker, "one")
    await one.command("expose", "add")
    await one.command("subscribe", "news", msg_from=0.0)
    two = await Link.open(broker)
    assert (await two.identify("two"))[2:] == [OK, [["add"], ["news"]]]
    await two.socket.close()
    await one.socket.close()
    again = await Link.open(broker)
    assert (await again.identify("one"))[2:] == [OK, [[], []]], "nothing of its own"


async def test_03_a_name_belongs_to_one_link(broker, start):
    first, second = await Link.open(broker, "one"), await Link.open(broker)
    since = time.monotonic()
    if (await second.identify("one"))[2] == REFUSED:
        assert (await first.call("rid"))[2] == OK
    else:
        assert time.monotonic() - since >= 1, "the first link had a second to answer the broker's ping"
    overwriting = start(QUEEN_REMBUS_OVERWRITE="true")
    first = await Link.open(overwriting, "one")
    await Link.open(overwriting, "one")
    assert await first.close_code() == 4000


async def test_04_a_name_may_be_a_url(broker):
    one = await Link.open(broker, "ws://127.0.0.1:8338/one")
    await one.command("expose", "add")
    other = await Link.open(broker)
    request = new_id()
    await other.send(CALL, request, "add", "one", [1])
    assert await one.receive_kind(CALL) == [CALL, request, "add", None, [1]]


async def test_05_a_method_can_be_withdrawn(broker):
    server = await rembus.component(url(broker, "server"))
    client = await rembus.component(url(broker, "client"))
    await server.expose(add)
    assert await client.rpc("add", 3, 4) == 7
    await server.unexpose(add)
    assert await status_of(client.rpc("add", 3, 4)) in (UNKNOWN_METHOD, UNAVAILABLE)
    await close(server, client)

    def without_await():
        with rembus.node(url(broker, "server")) as server, rembus.node(url(broker, "client")) as client:
            server.expose(add)
            return client.rpc("add", 3, 4)

    assert await asyncio.to_thread(without_await) == 7


async def test_06_every_failure_has_its_status(broker):
    server = await rembus.component(url(broker, "server"))
    client = await rembus.component(url(broker, "client"))
    for method in (add, fail):
        await server.expose(method)
    with pytest.raises(rembus.RembusError, match="kaboom") as error:
        await client.rpc("fail")
    assert error.value.status == FAILED
    assert await status_of(client.rpc("add", 1)) in (FAILED, FAILED + 1), "wrong arguments"
    assert await status_of(client.rpc("nothing")) == UNKNOWN_METHOD
    assert await status_of(client.direct("nobody", "add", 1, 2)) == UNKNOWN_TARGET
    lonely = await Link.open(broker, "lonely")
    await lonely.command("expose", "own")
    assert (await lonely.call("own"))[2] == ONLY_CALLER
    await server.close()
    assert await status_of(client.rpc("add", 1, 2)) == UNAVAILABLE
    assert await status_of(client.direct("server", "add", 1, 2)) == TARGET_AWAY
    await client.close()


async def test_07_an_answer_that_comes_too_late_harms_nothing(broker):
    worker, caller = await Link.open(broker, "worker"), await Link.open(broker, "caller")
    await worker.command("expose", "slow")
    await caller.send(CALL, new_id(), "slow", None, [])
    request = (await worker.receive_kind(CALL))[1]
    await caller.socket.close()
    await worker.send(RESPONSE, request, OK, 1)
    await worker.send(RESPONSE, request, OK, 1)
    assert (await worker.call("rid"))[2] == OK


async def test_08_a_caller_is_told_at_once_when_its_worker_dies(broker, time_factor):
    worker, caller = await Link.open(broker, "worker"), await Link.open(broker, "caller")
    await worker.command("expose", "slow")
    pending = asyncio.ensure_future(caller.call("slow"))
    await worker.receive_kind(CALL)
    since = time.monotonic()
    worker.socket.transport.abort()
    assert (await pending)[2] == UNAVAILABLE
    assert time.monotonic() - since < 1 * time_factor


async def test_09_a_slow_call_holds_up_no_other(broker):
    worker, caller = await Link.open(broker, "worker"), await Link.open(broker, "caller")
    await worker.command("expose", "work")
    for seconds in (1, 0):
        await caller.send(CALL, new_id(), "work", None, [seconds])
    assert [(await worker.receive_kind(CALL))[4] for _ in range(2)] == [[1], [0]]


async def test_10_calls_keep_their_ids(broker, time_factor):
    worker = await Link.open(broker, "worker")
    await worker.command("expose", "add")
    callers = [await Link.open(broker, name) for name in ("one", "two")]
    request = new_id()
    for number, caller in enumerate(callers):
        await caller.send(CALL, request, "add", None, [number])
    for _ in callers:
        call = await worker.receive_kind(CALL)
        assert call[:4] == [CALL, request, "add", None]
        await worker.send(RESPONSE, request, OK, call[4][0])
    assert [await caller.receive_kind(RESPONSE) for caller in callers] == [
        [RESPONSE, request, OK, number] for number in range(2)
    ]
    # A neighbour that sends a call back, because its tables are behind the times.
    neighbour = await Link.open(broker)
    await neighbour.identify("neighbour", {"ws": 1})
    await neighbour.command("expose", "far")
    await callers[0].send(CALL, request, "far", None, [])
    assert (await neighbour.receive_kind(CALL))[1] == request
    since = time.monotonic()
    await neighbour.send(CALL, request, "far", None, [])
    assert (await neighbour.receive_kind(RESPONSE))[2] in (UNAVAILABLE, ONLY_CALLER)
    assert time.monotonic() - since < 1 * time_factor


async def test_11_payloads_arrive_as_they_were(broker):
    server = await rembus.component(url(broker, "server"))
    client = await rembus.component(url(broker, "client"))
    await server.expose(echo)
    for value in (
        2**64 - 1, -(2**63), 2**100, 1.5, float("inf"), None, True, b"\x00\xff", "x" * 300_000,
        {"a": [1, {"b": b"c"}], "d": {}}, datetime.datetime(2026, 1, 2, tzinfo=datetime.timezone.utc), {1, 2, 3},
    ):
        assert await client.rpc("echo", value) == value
    link, other = await Link.open(broker, "link"), await Link.open(broker, "other")
    await link.command("expose", "opaque")
    table = pyarrow.table({"x": [1, 2, 3]})
    sink = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    for tag in (4, 37, 80, 99, 258):
        value = cbor2.CBORTag(tag, sink.getvalue().to_pybytes() if tag == 80 else [1, 2])
        message = cbor2.dumps([CALL, new_id(), "opaque", None, [value]])
        await other.socket.send(message)
        assert await asyncio.wait_for(link.socket.recv(), TIMEOUT_S) == message, "byte for byte"
    await close(server, client)


async def test_12_a_call_can_name_who_is_to_answer(broker):
    workers = [await Link.open(broker, name) for name in ("g@1", "g@2", "one")]
    for worker in workers:
        await worker.command("expose", "who")
    caller = await Link.open(broker, "caller")

    async def answers(target):
        pending = asyncio.ensure_future(caller.call("who", target=target))
        asked = [asyncio.ensure_future(worker.receive_kind(CALL)) for worker in workers]
        done, waiting = await asyncio.wait(asked, return_when=asyncio.FIRST_COMPLETED)
        number = asked.index(next(iter(done)))
        call = asked[number].result()
        await workers[number].send(RESPONSE, call[1], OK, number)
        for task in waiting:
            task.cancel()
        await asyncio.gather(*waiting, return_exceptions=True)
        return (await pending)[3]

    assert await answers("one") == 2
    assert await answers("g") in (0, 1)
    await workers[0].socket.close()
    await until_away(broker, "g@1")
    workers[0] = await Link.open(broker)
    assert await answers("g") == 1
    assert (await caller.call("rid", target="broker"))[2:] == [OK, "broker"], "the broker's own name is no target"


async def test_13_methods_can_take_turns(start):
    broker = start(QUEEN_REMBUS_POLICY="round_robin")
    servers = []
    for number in range(3):
        server = await rembus.component(url(broker, f"server-{number}"))

        async def who(number=number):
            return number

        await server.expose(who)
        servers.append(server)
    client = await rembus.component(url(broker, "client"))
    assert [await client.rpc("who") for _ in range(6)] == [0, 1, 2, 0, 1, 2]
    await servers[1].close()
    await until_away(broker, "server-1")
    assert sorted([await client.rpc("who") for _ in range(4)]) == [0, 0, 2, 2]
    await close(client, servers[0], servers[2])


async def test_14_five_thousand_calls_at_once(broker):
    server = await rembus.component(url(broker, "server"))
    client = await rembus.component(url(broker, "client"))
    await server.expose(add)
    sums = await asyncio.gather(*(client.rpc("add", number, 1) for number in range(5_000)))
    assert sums == [number + 1 for number in range(5_000)]
    await close(server, client)


async def test_15_publications_come_after_reactive_and_not_to_their_publisher(broker):
    listener = await rembus.component(url(broker, "listener"))
    heard = []

    async def news(number):
        heard.append(number)

    publisher = await Listener().connect(url(broker, "publisher"))
    await listener.subscribe(news)
    # The ack says that the broker has routed it.
    await publisher.component.publish("news", 1, qos=ACKED)
    await listener.reactive()
    await publisher.component.publish("news", 2)
    await eventually_async("a publication", lambda: heard)
    await listener.unsubscribe(news)
    await publisher.component.publish("news", 3)
    await asyncio.sleep(0.2)
    assert (heard, publisher.heard) == ([2], [])
    await close(listener, publisher.component)


PATTERNS = ("r/*/temp", "r/**", "**/r")


@pytest.mark.parametrize(
    "topic,expected",
    [
        ("r/kitchen/temp", ["r/*/temp", "r/**"]), ("r/temp", ["r/**"]), ("r/a/b/temp", ["r/**"]), ("r", []),
        ("r/a/@b", []), ("x/y/r", ["**/r"]),
    ],
)
async def test_16_patterns(broker, topic, expected):
    listener, publisher = await Link.open(broker, "listener"), await Link.open(broker)
    for pattern in PATTERNS:
        await listener.command("subscribe", pattern, msg_from=0.0)
    await listener.command("reactive", status=True)
    await publisher.send(PUBLICATION, topic, [21])
    await publisher.call("rid")
    got = [await listener.receive_kind(PUBLICATION) for _ in expected]
    assert await listener.receive_kind(PUBLICATION, 0.3) is None
    assert sorted(got) == sorted([PUBLICATION, pattern, [topic, 21]] for pattern in expected)


async def subscribed(broker, name, topic="news"):
    """A link that gets the publications of a topic."""
    link = await Link.open(broker, name)
    await link.command("subscribe", topic, msg_from=0.0)
    await link.command("reactive", status=True)
    return link


async def test_17_a_publication_is_repeated_until_it_is_acked(broker):
    listener, publisher = await subscribed(broker, "listener"), await Link.open(broker)
    publication = [PUBLICATION | ACKED, new_id(), "news", [1]]
    await publisher.send(*publication)
    assert await publisher.receive() == [ACK, publication[1]]
    assert [await listener.receive() for _ in range(2)] == [publication] * 2
    await listener.ack(publication)
    assert await listener.receive(2.5) is None


async def test_18_a_publication_is_delivered_once_until_its_id_is_free_again(broker):
    listener, publisher = await subscribed(broker, "listener"), await Link.open(broker)
    publication = [PUBLICATION | ONCE, new_id(), "news", [1]]
    since = time.monotonic()
    for _ in range(3):
        await publisher.send(*publication)
        assert await publisher.receive() == [ACK, publication[1]]
    assert await listener.receive() == publication
    await listener.send(ACK, publication[1])
    assert await listener.receive_kind(ACK2) == [ACK2, publication[1]]
    assert without_resends([publication, *listener.frames], since) == [publication]
    listener.frames.clear()
    assert await listener.receive(0.3) is None
    await publisher.send(ACK2, publication[1])
    await publisher.send(*publication)
    assert await listener.receive() == publication


async def test_19_a_subscriber_that_never_acks_holds_up_nobody(broker, time_factor):
    silent, gone = await subscribed(broker, "silent"), await subscribed(broker, "gone")
    gone.socket.transport.abort()
    server = await rembus.component(url(broker, "server"))
    await server.expose(add)
    client = await rembus.component(url(broker, "client"))
    publisher = await Link.open(broker)
    for _ in range(100):
        await publisher.send(PUBLICATION | ACKED, new_id(), "news", [1])
        since = time.monotonic()
        assert await client.rpc("add", 1, 2) == 3
        assert time.monotonic() - since < 1 * time_factor
    # An orderly close would time out behind all that it has not read.
    silent.socket.transport.abort()
    await close(server, client)


@pytest.mark.parametrize("qos", [0, ACKED, ONCE])
async def test_20_a_slot_arrives_in_the_id(broker, qos):
    listener, publisher = await subscribed(broker, "listener"), await rembus.component(url(broker, "publisher"))
    await publisher.publish("news", 1, slot=0x11223344, qos=qos)
    frame = await listener.receive()
    assert frame[0] & SLOT and frame[1][:4] == bytes.fromhex("44332211"), frame
    await publisher.close()


def push(broker, queue, *payloads):
    """Pushes messages to a durable queue over HTTP."""
    items = [{"queue": queue, "payload": payload} for payload in payloads]
    request = urllib.request.Request(
        broker.url + "/api/v1/push", json.dumps({"items": items}).encode(), {"content-type": "application/json"}
    )
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
        return json.load(response)


def pop(broker, queue, group):
    """Takes the messages of a durable queue over HTTP."""
    target = f"/api/v1/pop/queue/{queue}?consumerGroup={group}&subscriptionMode=all&batch=1000&autoAck=true"
    with urllib.request.urlopen(broker.url + target, timeout=TIMEOUT_S) as response:
        return [message["data"] for message in json.loads(response.read() or b'{"messages":[]}')["messages"]]


async def missing_nothing(broker, name, heard):
    """A component that wants what it missed of `news`."""

    async def news(*arguments):
        heard.append(arguments[0] if len(arguments) == 1 else arguments)

    component = await rembus.component(url(broker, name))
    await component.subscribe(news, rembus.LastReceived)
    await component.reactive()
    return component


async def test_21_a_named_subscriber_gets_what_it_missed(start, tmp_path):
    settings = {"PORT": str(free_ports(1)[0]), "QUEEN_DATA_DIR": str(tmp_path / "same")}
    broker = start(**settings)
    heard, live = [], await Listener().connect(url(broker, "live"))
    listener = await missing_nothing(broker, "listener", heard)
    publisher = await rembus.component(url(broker, "publisher"))
    await publisher.publish("news", 0)
    await eventually_async("the first publication", lambda: heard)
    await listener.close()
    for number in range(1, 50):
        await publisher.publish("news", number, qos=number % 3)
    await eventually_async("what is published to others", lambda: len(live.heard) == 50)
    listener = await missing_nothing(broker, "listener", heard)
    await eventually_async("what was missed", lambda: len(heard) >= 50)
    await publisher.publish("news", 50)
    await eventually_async("what comes next", lambda: len(heard) >= 51)
    await listener.close()
    await eventually_async("the stored acks", lambda: broker.get("/api/v1/resources/queues/news")["totals"]["processing"] == 0)
    await publisher.publish("news", 51, "two arguments")
    await eventually_async("what is published to others", lambda: len(live.heard) == 52)
    await close(live.component, publisher)
    broker.kill()
    broker = start(**settings)
    # A component that comes back sets itself up, without a command for each topic.
    link = await Link.open(broker, "listener")
    assert (await link.command("setup", exposers=[], subscribers=["news"]))[2] == OK
    frame = await link.receive_kind(PUBLICATION)
    assert frame[2:] == ["news", [51, "two arguments"]]
    await link.ack(frame)
    assert await link.receive_kind(PUBLICATION, 0.5) is None
    assert heard == list(range(51))
    # From now on means from now on.
    await link.command("subscribe", "news", msg_from=0.0)
    await link.socket.close()
    witness = await subscribed(broker, "witness")
    assert push(broker, "news", 52)[0]["status"] == "queued"
    assert (await witness.receive_kind(PUBLICATION))[-1] == [52]
    link = await Link.open(broker, "listener")
    await link.command("setup", exposers=[], subscribers=["news"])
    assert await link.receive_kind(PUBLICATION, 0.5) is None
    assert push(broker, "news", 53)[0]["status"] == "queued"
    assert (await link.receive_kind(PUBLICATION))[-1] == [53]


async def test_a_topic_is_a_queue_and_a_queue_is_a_topic(broker):
    listener, publisher = await Listener().connect(url(broker, "listener")), await Link.open(broker)
    await publisher.send(PUBLICATION, "news", ["before there is a queue"])
    await eventually_async("a publication", lambda: listener.heard)
    await asyncio.to_thread(push, broker, "news", {"pushed": 1}, [2, 3])
    await eventually_async("what was pushed", lambda: len(listener.heard) == 3)
    request, since = new_id(), time.monotonic()
    await publisher.send(PUBLICATION | ACKED, request, "news", [{"published": b"\x01"}])
    assert await publisher.receive() == [ACK, request]
    await eventually_async("a publication", lambda: len(listener.heard) >= 4)
    assert without_resends(listener.heard, since)[1:] == [({"pushed": 1},), ([2, 3],), ({"published": b"\x01"},)]
    stored = await asyncio.to_thread(pop, broker, "news", "http")
    assert stored == [{"pushed": 1}, [2, 3], {"published": {"$cbor": "QQE="}}]
    await listener.component.close()


async def test_an_ephemeral_queue_is_a_topic_too(broker):
    queen = connect(broker)
    listener, publisher = await Listener().connect(url(broker, "listener")), await Link.open(broker)

    async def popped():
        answer = await queen.ephemeral.pop("news", batch=1000, auto_ack=True)
        return [message["payload"] for message in answer["messages"]]

    async def takes_publications():
        await publisher.send(PUBLICATION, "news", ["early"])
        return await popped()

    async def publishes_pushes():
        await queen.ephemeral.push("news", ["early push"])
        return ("early push",) in listener.heard

    async def has_the_publication():
        return "published" in await popped()

    # It takes a moment until a topic in use is known to be a queue.
    await eventually_awaited("a queue that takes publications", takes_publications)
    await eventually_awaited("a queue that publishes pushes", publishes_pushes)
    await publisher.send(PUBLICATION, "news", ["published"])
    await eventually_awaited("the publication in the queue", has_the_publication)
    await queen.ephemeral.push("news", [{"pushed": 1}])
    await eventually_async("what was pushed", lambda: ({"pushed": 1},) in listener.heard)
    assert [one for one in listener.heard if one not in [("early",), ("early push",)]] == [("published",), ({"pushed": 1},)]
    await listener.component.close()
    await queen.close()


async def test_22_a_private_topic_is_for_those_on_its_list(start):
    broker = start(QUEEN_REMBUS_ADMINS="boss")
    boss, server = await rembus.component(url(broker, "boss")), await rembus.component(url(broker, "server"))
    client = await rembus.component(url(broker, "client"))
    listener = await Listener().connect(url(broker, "listener"))
    await server.expose(add)
    for topic in ("add", "news"):
        await boss.private_topic(topic)
    for call in (client.rpc("add", 1, 2), client.direct("server", "add", 1, 2), client.private_topic("x")):
        assert await status_of(call) == REFUSED
    await client.publish("news", 1)
    for name in ("client", "server"):
        await boss.authorize(name, "add")
        await boss.authorize(name, "news")
    assert await client.rpc("add", 1, 2) == 3
    # It is delivered before its ack.
    await client.publish("news", 2, qos=ACKED)
    await boss.authorize("listener", "news")
    await client.publish("news", 3)
    await eventually_async("a publication", lambda: listener.heard)
    assert listener.heard == [(3,)]
    await boss.unauthorize("client", "add")
    assert await status_of(client.rpc("add", 1, 2)) == REFUSED
    await boss.public_topic("add")
    assert await client.rpc("add", 1, 2) == 3
    await close(boss, server, client, listener.component)


async def test_23_tenants_do_not_meet(broker):
    server = await rembus.component(url(broker, "server.x"))
    await server.expose(add)
    near, far = await rembus.component(url(broker, "near.x")), await rembus.component(url(broker, "far.y"))
    assert await near.rpc("add", 1, 2) == 3
    assert await status_of(far.rpc("add", 1, 2)) in (UNKNOWN_METHOD, UNAVAILABLE)
    assert await status_of(far.direct("server.x", "add", 1, 2)) == UNKNOWN_TARGET
    await close(server, near, far)


async def test_24_administrators_commands(start):
    broker = start(QUEEN_REMBUS_ADMINS="boss")
    boss, other = await Link.open(broker, "boss"), await Link.open(broker, "other")
    await other.command("expose", "add")
    commands = [
        ("private_topic", "t", {}), ("authorize", "t", {"cid": "other"}), ("unauthorize", "t", {"cid": "other"}),
        ("broker_config", "__config__", {}), ("private_topics_config", "__config__", {}),
        ("save_config", "__config__", {}), ("load_config", "__config__", {}), ("enable_debug", "__config__", {}),
        ("disable_debug", "__config__", {}), ("public_topic", "t", {}),
    ]
    for command, topic, members in commands:
        assert (await other.command(command, topic, **members))[2:] == [REFUSED, "unauthorized"], command
        response = await boss.command(command, topic, **members)
        assert response[2] == OK, response
        if command == "broker_config":
            assert response[3] == {"exposers": {"add": ["other"]}, "subscribers": {}}
        if command == "private_topics_config":
            assert response[3] == {"t": []}
    assert (await boss.command("dance"))[2] == UNKNOWN_COMMAND
    assert (await other.command("shutdown"))[2] == REFUSED
    await eventually_async(
        "a line in the log", lambda: any("other was refused the command shutdown" in line for line in broker.log)
    )
    assert (await boss.command("shutdown"))[2] == OK
    assert await asyncio.to_thread(broker.process.wait, TIMEOUT_S) == 0


@pytest.mark.parametrize("scheme", [rembus.SIG_RSA, rembus.SIG_ECDSA])
async def test_25_a_name_can_have_a_key(start, scheme):
    broker = start(QUEEN_REMBUS_PIN="1234")
    anyone = await rembus.component(url(broker))
    assert await status_of(anyone.register("ann", "4321", scheme)) == REFUSED
    await anyone.register("ann", "1234", scheme)
    assert await status_of(anyone.register("ann", "1234", scheme)) == NAME_TAKEN
    ann = await rembus.component(url(broker, "ann"))
    forger = await Link.open(broker)
    response = await forger.identify("ann")
    assert response[2] == CHALLENGE
    await forger.send(ATTESTATION, response[1], "ann", b"forged", {})
    assert (await forger.receive_kind(RESPONSE))[2] == REFUSED
    await ann.unregister()
    await ann.close()
    assert (await forger.identify("ann"))[2] == OK
    await anyone.close()


async def test_26_where_keys_are_required_the_broker_begins(start, time_factor):
    broker = start(QUEEN_REMBUS_PIN="1234", QUEEN_REMBUS_AUTHENTICATED="true")
    link = await Link.open(broker)
    assert (await link.receive())[:3] == [RESPONSE, FIRST_CHALLENGE, CHALLENGE]
    with contextlib.suppress(websockets.ConnectionClosed):
        await link.send(CALL, new_id(), "rid", None, [])
    assert await link.close_code() == 1000
    since, silent = time.monotonic(), await Link.open(broker)
    assert await silent.close_code() == 1000
    assert 2 < time.monotonic() - since < 6 * time_factor
    await asyncio.to_thread(rembus.register, url(broker, "ann"), "1234", rembus.SIG_ECDSA)
    ann = await rembus.component(url(broker, "ann"), authenticated=True)
    assert await ann.rpc("rid") == "broker"
    await ann.close()
    trusting = start(QUEEN_REMBUS_AUTHENTICATED="true", QUEEN_REMBUS_LOOPBACK_OPEN="true")
    assert (await (await Link.open(trusting)).call("rid"))[2] == OK


HOSTILE = [
    b"\xff", b"\x01", b"\x80", cbor2.dumps([15, new_id()]), cbor2.dumps([CALL, new_id()]),
    cbor2.dumps([CALL, "id", "t", None, []]), cbor2.dumps([CALL, new_id(), 7, None, []]), "no JSON", "{}",
    b"\x81" * 100_000 + b"\x00", b"\x9b" + b"\xff" * 8, b"\x5b" + b"\xff" * 8,
    cbor2.dumps([CALL, new_id(), "t" * 2_000, None, []]),
]


async def test_27_bad_input_concerns_its_own_link_only(broker, time_factor):
    good = await Link.open(broker, "good")
    slowest = 0
    for message in HOSTILE:
        bad = await Link.open(broker)
        await bad.socket.send(message)
        since = time.monotonic()
        assert (await good.call("rid"))[2] == OK
        slowest = max(slowest, time.monotonic() - since)
        assert await bad.close_code() == 1007, message[:20]
    assert slowest < 0.5 * time_factor
    for members, name in [
        ({}, "cmd"), ({"cmd": "reactive"}, "status"), ({"cmd": "subscribe", "msg_from": "x"}, "msg_from"),
        ({"cmd": "subscribe", "rmark": 1}, "rmark"), ([], "cmd"),
    ]:
        response = await good.ask(COMMAND, "t", members)
        assert response[2] == REFUSED and f"`{name}`" in response[3], response
    await good.send(RESPONSE, new_id(), OK, 1)
    await good.send(ACK, new_id())
    assert (await good.call("rid"))[2] == OK


async def test_28_a_json_component_calls_and_publishes(broker):
    server = await rembus.component(url(broker, "server"))
    await server.expose(add)
    listener = await Listener().connect(url(broker, "listener"))
    client = await rembus.component(url(broker, "client"), enc=rembus.JSON)
    assert await client.rpc("add", 3, 4) == 7
    since = time.monotonic()
    for qos in (0, ACKED, ONCE):
        await client.publish("news", {"a": [qos, None]}, "text", qos=qos)
    await eventually_async("all publications", lambda: len(without_resends(listener.heard, since)) >= 3)
    assert without_resends(listener.heard, since) == [({"a": [qos, None]}, "text") for qos in (0, ACKED, ONCE)]
    await close(server, listener.component, client)


async def test_29_a_component_whose_link_breaks_is_called_again(broker, time_factor):
    server = await rembus.component(url(broker, "server"))
    await server.expose(add)
    client = await rembus.component(url(broker, "client"))
    server.socket.transport.abort()
    since = time.monotonic()
    await until_served(client, "add")
    assert time.monotonic() - since < 4 * time_factor
    await close(server, client)


@pytest.mark.full
async def test_30_components_come_back_after_a_restart(start, time_factor):
    port = free_ports(1)[0]
    settings = {"PORT": str(port)}
    broker = start(**settings)
    servers = []
    for number in range(20):
        server = await rembus.component(url(broker, f"server-{number}"))
        await server.expose(add, f"add-{number}")
        servers.append(server)
    for end in (Broker.kill, Broker.stop):
        end(broker)
        broker = start(**settings)
        since = time.monotonic()
        client = await rembus.component(url(broker, "client"))
        for number in range(20):
            await until_served(client, f"add-{number}")
        assert time.monotonic() - since < 6 * time_factor
        await client.close()
    await close(*servers)


async def test_31_large_messages(broker):
    server, caller = await Link.open(broker, "server"), await Link.open(broker, "caller")
    await server.command("expose", "large")
    await caller.send(CALL, new_id(), "large", None, [b"x" * (59 << 20)])
    assert len((await server.receive_kind(CALL))[4][0]) == 59 << 20
    with pytest.raises(websockets.ConnectionClosed):
        await caller.send(CALL, new_id(), "large", None, [b"x" * (61 << 20)])
        await caller.receive()
    assert caller.socket.close_code == 1009


async def test_31_over_tls(tls_broker):
    """The broker has tokens and tenants, too."""
    trusted = ssl.create_default_context(cafile=os.environ["SSL_CERT_FILE"])
    address = tls_broker.url.replace("https", "wss")
    link = Link(await websockets.connect(address, ssl=trusted, max_size=None))
    assert (await link.receive())[:3] == [RESPONSE, FIRST_CHALLENGE, CHALLENGE]
    # A client that can send headers needs no key.
    headers = {"Authorization": f"Bearer {token(role='read-write', tenant_id=TENANTS[0])}"}
    link = Link(await websockets.connect(address, ssl=trusted, additional_headers=headers))
    assert (await link.call("rid"))[2:] == [OK, "broker"]
    assert (await link.identify("ann"))[2:] == [REFUSED, "the name belongs to another tenant"]
    assert (await link.identify(f"ann.{TENANTS[0]}"))[2] == OK


async def test_a_key_proves_what_the_token_said(start):
    broker = start(JWT_ENABLED="true", JWT_SECRET=SECRET)
    for name, role in (("reader", "read-only"), ("writer", "write-only"), ("ann", "read-write"), ("boss", "admin")):
        registered = asyncio.to_thread(rembus.register, url(broker, name), token(role=role, sub=name), rembus.SIG_ECDSA)
        if role == "read-only":
            assert await status_of(registered) == REFUSED
        else:
            await registered
    writer, ann, boss = [await rembus.component(url(broker, name), authenticated=True) for name in ("writer", "ann", "boss")]
    listener = []

    async def news(value):
        listener.append(value)

    await ann.subscribe(news)
    await ann.reactive()
    assert await status_of(writer.rpc("rid")) == REFUSED
    await writer.publish("news", 1)
    await eventually_async("a publication", lambda: listener == [1])
    assert await status_of(ann.private_topic("news")) == REFUSED
    await boss.private_topic("news")
    await close(writer, ann, boss)


async def test_a_token_of_16_kib_opens_a_link_and_registers_a_key(start):
    broker = start(JWT_ENABLED="true", JWT_SECRET=SECRET)
    longest = token(role="read-write", groups="g" * 12_100)
    assert 16_000 < len(longest) <= 16_384
    link = Link(await websockets.connect(url(broker, ""), additional_headers={"Authorization": f"Bearer {longest}"}))
    assert (await link.call("rid"))[2] == OK
    await asyncio.to_thread(rembus.register, url(broker, "many-groups"), longest, rembus.SIG_ECDSA)


async def test_a_slow_component_gets_each_publication_once(broker):
    """It acks after its handler, and the copies that it gets meanwhile wait behind others."""
    heard = []

    async def news(value):
        heard.append(value)
        await asyncio.sleep(0.4)

    component, publisher = await rembus.component(url(broker, "slow")), await Link.open(broker)
    await component.subscribe(news)
    await component.reactive()
    for number in range(12):
        await publisher.send(PUBLICATION | ONCE, new_id(), "news", [number])
    await eventually_async("all publications", lambda: len(heard) >= 12)
    await asyncio.sleep(1)
    assert heard == list(range(12))
    await component.close()


async def test_a_key_is_for_one_name(start):
    broker = start(QUEEN_REMBUS_AUTHENTICATED="true", QUEEN_REMBUS_PIN="1234")
    await asyncio.to_thread(rembus.register, url(broker, "mallory"), "1234", rembus.SIG_ECDSA)
    mallory = await rembus.component(url(broker, "mallory"), authenticated=True)
    request = new_id()
    await mallory.socket.send(cbor2.dumps([IDENTITY, request, "carol", {}]))
    assert await mallory.rpc("rid") == "broker"
    carol = await Link.open(broker)
    assert (await carol.receive())[2] == CHALLENGE
    with pytest.raises(rembus.RembusError):
        await mallory.direct("carol", "rid")
    await mallory.close()


def random_frame(chance):
    """A frame of any kind with few names, so that frames meet, and sometimes with something wrong."""
    names = ["a", "b", "a/*", "**", "news", "", "x" * 500]
    values = [None, 0, -1, 1.5, float("inf"), "a", b"a", [], [1, [2, {}]], {"a": b"b"}, True]
    commands = ["expose", "unexpose", "subscribe", "unsubscribe", "reactive", "setup", "private_topic", "dance"]
    identifier = bytes([chance.randrange(4)] * 8)
    kind = chance.choice([IDENTITY, PUBLICATION, CALL, COMMAND, RESPONSE, ACK, ACK2, ATTESTATION, REGISTER])
    name, value = chance.choice(names), chance.choice(values)
    members = {"cmd": chance.choice(commands), chance.choice(["status", "msg_from", "rmark", "exposers"]): value}
    frame = {
        IDENTITY: [0, identifier, name, chance.choice([{}, {"ws": 1}])],
        PUBLICATION: chance.choice([[1, name, [value]], [1 | ACKED, identifier, name, value], [1 | ONCE, identifier, name, []]]),
        CALL: [2, identifier, name, chance.choice([None, "a", "b"]), [value]],
        COMMAND: [3, identifier, name, members],
        RESPONSE: [4, identifier, chance.choice([0, 10, 40, 43]), value],
        ATTESTATION: [11, identifier, name, b"signature", {}],
        REGISTER: [10, identifier, name, "pin", b"key", 1],
    }.get(kind, [kind, identifier])
    if chance.random() < 0.001:
        frame[chance.randrange(len(frame))] = value
    return cbor2.dumps(frame)


@pytest.mark.full
@pytest.mark.parametrize("count", [ByShare(5000, 50_000)])
async def test_random_frames_leave_the_broker_alive(broker, count):
    seed = random.getrandbits(32)
    print(f"seed {seed}")
    chance, sent = random.Random(seed), 0

    async def read(socket):
        with contextlib.suppress(websockets.ConnectionClosed):
            async for _ in socket:
                pass

    while sent < count:
        sockets = [await websockets.connect(url(broker), max_size=None, compression=None) for _ in range(4)]
        readers = [asyncio.ensure_future(read(socket)) for socket in sockets]
        with contextlib.suppress(websockets.ConnectionClosed):
            while True:
                for socket in sockets:
                    await socket.send(random_frame(chance))
                    sent += 1
                if sent >= count:
                    break
        for socket in sockets:
            await socket.close()
        await asyncio.gather(*readers)
    assert (await (await Link.open(broker)).call("rid"))[2:] == [OK, "broker"]
    resident = re.search(r"VmRSS:\s+(\d+) kB", open(f"/proc/{broker.pid}/status").read())[1]
    assert int(resident) < 500_000, f"{resident} kB"
