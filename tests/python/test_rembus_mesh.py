"""Rembus brokers in a mesh: ours alone, and ours with brokers of the published package.

The numbers of the tests are those of the checks in `test_rembus.py`.
"""

import asyncio
import json
import os
import pathlib
import sys
import time
import urllib.request

import pytest
import rembus
import websockets
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from conftest import TIMEOUT_S, Broker, eventually_async, free_ports
from credentials import certify
from rembus_link import (
    ACK, ACKED, COMMAND, OK, ONCE, PUBLICATION, REFUSED, RESPONSE, UNAVAILABLE, UNKNOWN_METHOD, Link, new_id, url,
    without_resends,
)
from tls_brokers import TlsBroker

from perf.lib.harness.children import Child
from perf.lib.harness.relay import Relay

OURS, THEIRS = "ours", "theirs"

# How long a change may take to reach all brokers.
SETTLED_S = TIMEOUT_S


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """The directory in which components keep what they remember."""
    monkeypatch.setenv("REMBUS_DIR", str(tmp_path / "rembus"))


class TheirBroker(Child):
    """A broker of the published package."""

    is_detached = False

    def __init__(self, directory, name, port, above=None, authenticated=False):
        directory.mkdir(parents=True, exist_ok=True)
        command = [sys.executable, str(pathlib.Path(__file__).with_name("rembus_broker.py")), name, str(port)]
        command += [f"{above}/{name}"] if above else []
        command += ["--authenticated"] if authenticated else []
        environment = {**os.environ, "HOME": str(directory), "REMBUS_DIR": str(directory)}
        # The DuckDB that `need_rembus_broker` has installed.
        environment["PYTHONPATH"] = str(pathlib.Path(sys.prefix, "rembus-broker"))
        self.url = f"http://127.0.0.1:{port}"
        super().__init__(name, command, environment)
        self.wait_until_ready(lambda: "ready\n" in self.log)


class Mesh:
    """Brokers, each below some of those before it."""

    def __init__(self, directory):
        self.directory = directory
        self.brokers = {}
        self.started = 0

    def start(self, name, kind=OURS, above=(), port=None, **settings):
        """Starts a broker. `above` are names, or URLs."""
        port = port or free_ports(1)[0]
        links = [link if "://" in link else f"ws://127.0.0.1:{self.port(link)}" for link in above]
        self.started += 1
        directory = self.directory / f"{name}-{self.started}"
        if kind == OURS:
            settings = {"PORT": str(port), "QUEEN_REMBUS_NAME": name, "QUEEN_REMBUS_LINKS": " ".join(links)} | settings
            self.brokers[name] = Broker(directory, settings={"QUEEN_SYNC_ENABLED": "false"} | settings)
        else:
            self.brokers[name] = TheirBroker(directory, name, port, *links, **settings)
        return self.brokers[name]

    def port(self, name):
        return int(self.brokers[name].url.rsplit(":", 1)[1])

    def kill(self):
        for broker in self.brokers.values():
            broker.kill()


@pytest.fixture
def mesh(tmp_path):
    mesh = Mesh(tmp_path)
    yield mesh
    mesh.kill()
    for name, broker in mesh.brokers.items():
        print(f"-- {name}\n" + "".join(broker.log))


async def add(x, y):
    return x + y


class Member:
    """A component with a method of its own, which notes the publications of `news`."""

    async def connect(self, broker, name):
        self.name, self.heard = name, []

        async def news(value):
            self.heard.append(value)

        async def who():
            return name

        self.component = await rembus.component(url(broker, name))
        await self.component.expose(who, f"who-{name}")
        await self.component.subscribe(news)
        await self.component.reactive()
        return self


async def until(what, call, expected):
    """Calls until the result is the expected one."""
    deadline = asyncio.get_running_loop().time() + SETTLED_S
    while True:
        try:
            result = await asyncio.wait_for(call(), 5)
        except (rembus.RembusError, asyncio.TimeoutError) as error:
            result = error
        if result == expected:
            return
        assert asyncio.get_running_loop().time() < deadline, f"{what}: {result!r}"
        await asyncio.sleep(0.05)


async def members_of(mesh):
    members = [await Member().connect(broker, f"at-{name}") for name, broker in mesh.brokers.items()]
    for caller in members:
        for other in members:
            if other is not caller:
                call = lambda: caller.component.rpc(f"who-{other.name}")
                await until(f"{caller.name} calls {other.name}", call, other.name)
    return members


# What the broker beside ours may be.
KINDS = [pytest.param(OURS, id="ours"), pytest.param(THEIRS, id="theirs", marks=pytest.mark.full)]

LINES = [
    pytest.param([OURS, OURS, OURS], id="ours"),
    pytest.param([THEIRS, OURS, OURS], id="theirs-above", marks=pytest.mark.full),
    pytest.param([OURS, OURS, THEIRS], id="theirs-below", marks=pytest.mark.full),
    pytest.param([THEIRS, OURS, THEIRS], id="theirs-on-both-sides", marks=pytest.mark.full),
]


@pytest.mark.parametrize("kinds", LINES)
async def test_32_and_33_calls_and_publications_from_each_to_each(mesh, kinds):
    for at, kind in enumerate(kinds):
        mesh.start(f"b{at}", kind, above=[f"b{at - 1}"] if at else [])
    members = await members_of(mesh)
    published, since = 0, time.monotonic()
    for member in members:
        for qos in (0, ACKED, ONCE):
            published += 1
            await member.component.publish("news", published, qos=qos)
    for at, member in enumerate(members):
        own = range(3 * at + 1, 3 * at + 4)
        expected = [number for number in range(1, published + 1) if number not in own]
        await eventually_async(f"publications at {member.name}", lambda: len(set(member.heard)) >= len(expected))
    await asyncio.sleep(0.3)
    for at, member in enumerate(members):
        own = range(3 * at + 1, 3 * at + 4)
        heard = without_resends(member.heard, since)
        assert sorted(heard) == [number for number in range(1, published + 1) if number not in own], member.name
        await member.component.close()


async def neighbour(broker, name):
    """A broker that is driven by hand."""
    link = await Link.open(broker)
    assert (await link.identify(name, {"ws": 1}))[2] == OK
    await link.receive_kind(COMMAND)
    return link


async def test_34_a_change_floods_each_neighbour_once(mesh):
    broker = mesh.start("b")
    one, two, three = [await neighbour(broker, name) for name in ("one", "two", "three")]
    foreign = 0xC25058_3540CC6A4E42D78FF539C3BB04C6
    request = new_id()
    members = {"cmd": "subscribe", "msg_from": 0.0, "rmark": [foreign], "touch": ["two"], "future": [1, b"2"]}
    await one.send(COMMAND, request, "news", members)
    assert await one.receive_kind(RESPONSE) == [RESPONSE, request, OK]
    flood = await three.receive_kind(COMMAND)
    assert flood[:3] == [COMMAND, request, "news"]
    own = flood[3]["rmark"][1]
    assert flood[3] == members | {"rmark": [foreign, own], "touch": ["two", "three"]}
    # It comes back on another way.
    await two.send(*flood)
    assert await two.receive_kind(RESPONSE) == [RESPONSE, request, OK]
    for link in (one, two, three):
        assert await link.receive_kind(COMMAND, 0.3) is None


@pytest.mark.parametrize("kinds", LINES)
async def test_35_a_broker_that_joins_late_knows_what_is_far_away(mesh, kinds):
    mesh.start("a", kinds[0])
    mesh.start("b", kinds[1], above=["a"])
    member = await Member().connect(mesh.brokers["a"], "far")
    mesh.start("c", kinds[2], above=["b"])
    late = await rembus.component(url(mesh.brokers["c"], "late"))
    await until("a call", lambda: late.rpc("who-far"), "far")
    await late.publish("news", 1)
    await eventually_async("a publication", lambda: member.heard)
    listener = await Member().connect(mesh.brokers["c"], "listener")
    await until("a call back", lambda: member.component.rpc("who-listener"), "listener")
    for number in range(20):
        await member.component.publish("news", number)
    await eventually_async("all publications", lambda: len(listener.heard) == 20)
    for component in (member.component, late, listener.component):
        await component.close()


@pytest.mark.parametrize("kind", KINDS)
async def test_36_one_of_two_withdraws_and_the_other_is_still_reached(mesh, kind):
    mesh.start("above", kind)
    mesh.start("below", above=["above"])
    one, two = [await Link.open(mesh.brokers["below"], name) for name in ("one", "two")]
    for link in (one, two):
        await link.command("expose", "add")
        await link.command("subscribe", "news", msg_from=0.0)
        await link.command("reactive", status=True)
    caller = await Link.open(mesh.brokers["above"], "caller")

    async def reaches(link):
        pending = asyncio.ensure_future(caller.call("add"))
        try:
            while not pending.done():
                if call := await link.receive_kind(2, 0.05):
                    await link.send(RESPONSE, call[1], OK, 1)
        finally:
            pending.cancel()
        return pending.result()[2] == OK

    await until("a call from above", lambda: reaches(one), True)
    await one.command("unexpose", "add")
    await one.command("unsubscribe", "news")
    await until("a call from above", lambda: reaches(two), True)
    await caller.send(PUBLICATION, "news", [1])
    assert (await two.receive_kind(PUBLICATION))[-2:] == ["news", [1]]


@pytest.mark.parametrize("kinds", LINES)
async def test_37_the_other_side_serves_when_one_is_gone(mesh, kinds):
    mesh.start("a", kinds[0])
    mesh.start("b", kinds[1], above=["a"])
    mesh.start("c", kinds[2], above=["b"])
    servers = {}
    for name in ("a", "c"):
        servers[name] = await rembus.component(url(mesh.brokers[name], f"server-{name}"))
        await servers[name].expose(add)
    client = await rembus.component(url(mesh.brokers["b"], "client"))
    await until("a call", lambda: client.rpc("add", 1, 2), 3)
    for name in ("a", "c"):
        await servers[name].close()
        if name == "a":
            await until("a call", lambda: client.rpc("add", 1, 2), 3)
    with pytest.raises(rembus.RembusError) as error:
        await client.rpc("add", 1, 2)
    assert error.value.status in (UNAVAILABLE, UNKNOWN_METHOD)
    await client.close()


@pytest.mark.parametrize("kind", KINDS)
async def test_38_in_a_ring_everything_comes_once_and_ends(mesh, kind):
    mesh.start("a", kind)
    mesh.start("b", above=["a"])
    mesh.start("c", above=["a", "b"])
    members = await members_of(mesh)
    since = time.monotonic()
    for number in range(30):
        qos = (0, ACKED, ONCE)[number // 3 % 3]
        # The published package sends a publication without an id on both ways. Nobody can tell that they are one.
        qos = qos if kind == OURS or number % 3 > 0 else qos or ACKED
        await members[number % 3].component.publish("news", number, qos=qos)
    for at, member in enumerate(members):
        if at > 0 or kind == OURS:
            await eventually_async(f"publications at {member.name}", lambda: len(set(member.heard)) >= 20)
    await asyncio.sleep(0.5)
    for at, member in enumerate(members):
        if at > 0 or kind == OURS:
            heard = without_resends(member.heard, since)
            assert sorted(heard) == [number for number in range(30) if number % 3 != at], member.name
        await member.component.close()


@pytest.mark.parametrize("kind", KINDS)
async def test_39_what_was_published_while_a_link_was_cut_comes_later(mesh, kind, time_factor, request):
    above = await asyncio.to_thread(mesh.start, "above", kind)
    cable = Relay(mesh.port("above"))
    request.addfinalizer(cable.close)
    below = await asyncio.to_thread(mesh.start, "below", above=[f"ws://127.0.0.1:{cable.port}"])
    heard = []

    async def news(value):
        heard.append(value)

    listener = await rembus.component(url(below, "listener"))
    await listener.expose(add)
    await listener.subscribe(news, rembus.LastReceived)
    await listener.reactive()
    publisher = await rembus.component(url(above, "publisher"))
    await until("a call", lambda: publisher.rpc("add", 1, 2), 3)
    await publisher.publish("news", 0)
    await eventually_async("a publication", lambda: heard)
    cable.cut()
    for number in range(1, 20):
        # The published broker holds up everybody until the one that is cut off has acked.
        await publisher.publish("news", number, qos=ACKED if kind == OURS else 0)
    cable.mend()
    since = asyncio.get_running_loop().time()
    await until("a call", lambda: publisher.rpc("add", 1, 2), 3)
    assert asyncio.get_running_loop().time() - since < 4 * time_factor
    # The published broker keeps nothing for those below it.
    missed = range(1, 20) if kind == OURS else range(0)
    await eventually_async("what was published meanwhile", lambda: len(heard) >= 1 + len(missed))
    await publisher.publish("news", 20)
    await eventually_async("what comes next", lambda: len(heard) >= 2 + len(missed))
    assert heard == [0, *missed, 20]
    await listener.close()
    await publisher.close()


async def test_39_the_second_address_is_dialled(mesh):
    first, second = free_ports(2)
    mesh.start("second", port=second)
    below = mesh.start("below", above=[f"ws://127.0.0.1:{first},ws://127.0.0.1:{second}"])
    server = await rembus.component(url(below, "server"))
    await server.expose(add)
    client = await rembus.component(url(mesh.brokers["second"], "client"))
    await until("a call through the second address", lambda: client.rpc("add", 1, 2), 3)
    mesh.start("first", port=first)
    other = await rembus.component(url(mesh.brokers["first"], "other"))
    await until("a call through the first address", lambda: other.rpc("add", 1, 2), 3)
    for component in (server, client, other):
        await component.close()


@pytest.mark.parametrize("kind", KINDS)
async def test_40_a_private_topic_is_closed_to_those_below_another_broker(mesh, kind):
    def start(name, above, port=None):
        if name == "c" and kind == THEIRS:
            return mesh.start(name, kind, above=above, port=port)
        settings = {"QUEEN_REMBUS_ADMINS": "boss", "QUEEN_DATA_DIR": str(mesh.directory / f"{name}-data")}
        return mesh.start(name, above=above, port=port, **settings)

    start("a", [])
    start("b", ["a"])
    start("c", ["b"])
    server = await rembus.component(url(mesh.brokers["b"], "server"))
    await server.expose(add)
    boss = await rembus.component(url(mesh.brokers["b"], "boss"))
    far = await rembus.component(url(mesh.brokers["c"], "far"))
    await until("a call", lambda: far.rpc("add", 1, 2), 3)
    await boss.private_topic("add")
    await boss.authorize("server", "add")

    async def status():
        try:
            await far.rpc("add", 1, 2)
            return OK
        except rembus.RembusError as error:
            return error.status

    await until("a refusal", status, REFUSED)
    await boss.authorize("c", "add")
    await until("a call", status, OK)
    await boss.unauthorize("c", "add")
    await until("a refusal", status, REFUSED)
    ports = {name: mesh.port(name) for name in "abc"}
    for name in "abc":
        broker = mesh.brokers[name]
        await asyncio.to_thread(broker.stop if isinstance(broker, Broker) else broker.kill)
    for name, above in (("a", []), ("b", ["a"]), ("c", ["b"])):
        await asyncio.to_thread(start, name, above, ports[name])
    await until("a refusal after a restart", status, REFUSED)
    for component in (server, boss, far):
        await component.close()


def key_pair(directory, name):
    """Gives a component of a broker of the published package a key, and returns the file of the private one."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    public = key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    keys = directory / "keys"
    keys.mkdir(parents=True)
    (keys / f"{name}.rsa.pem").write_bytes(public)
    private = directory / "private.pem"
    form = serialization.PrivateFormat.TraditionalOpenSSL
    private.write_bytes(key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption()))
    return private


@pytest.mark.full
@pytest.mark.parametrize("begins", [True, False], ids=["the-broker-above-begins", "we-begin"])
async def test_a_broker_proves_itself_above(mesh, begins):
    port = free_ports(1)[0]
    directory = mesh.directory / "theirs"
    right = key_pair(directory / "above", "below")
    above = await asyncio.to_thread(TheirBroker, directory, "above", port, authenticated=begins)
    mesh.brokers["above"] = above
    wrong = key_pair(mesh.directory / "other", "below")
    for key, expected in ((None, False), (wrong, False), (right, True)):
        settings = {"QUEEN_REMBUS_KEY": str(key)} if key else {}
        below = await asyncio.to_thread(mesh.start, "below", above=["above"], **settings)
        said = "joined the broker above" if expected else "cannot join the broker above"
        await eventually_async(said, lambda: any(said in line for line in below.log))
        below.kill()


@pytest.mark.parametrize("count", [pytest.param(200, id="short"), pytest.param(1_000, id="long", marks=pytest.mark.full)])
async def test_brokers_on_one_database_store_each_publication_once(mesh, database, count):
    """An HTTP group and a named subscriber get everything once and in one order, although a broker is killed."""
    brokers = [
        await asyncio.to_thread(mesh.start, f"b{at}", above=[f"b{at - 1}"] if at else [], DATABASE_URL=database)
        for at in range(3)
    ]
    heard = []

    async def news(value):
        heard.append(value)

    listener = await rembus.component(url(brokers[0], "listener"))
    await listener.subscribe(news, rembus.LastReceived)
    await listener.reactive()

    async def publish(at):
        """Publishes every third number, and repeats what was not acked."""
        numbers = list(range(at, count, 3))
        link, ids = None, {number: new_id() for number in numbers}
        while numbers:
            try:
                link = link or await Link.open(brokers[at])
                await link.send(PUBLICATION | ACKED, ids[numbers[0]], "news", [numbers[0]])
                frame = await link.receive(5)
                if frame == [ACK, ids[numbers[0]]]:
                    numbers.pop(0)
            except (OSError, websockets.WebSocketException, EOFError):
                link = None
                await asyncio.sleep(0.05)

    def push_all(at):
        for number in range(count + at, 2 * count, 3):
            item = {"queue": "news", "payload": number, "transactionId": f"pushed-{number}"}
            body = json.dumps({"items": [item]}).encode()
            while True:
                request = urllib.request.Request(brokers[at].url + "/api/v1/push", body, {"content-type": "application/json"})
                try:
                    with urllib.request.urlopen(request, timeout=TIMEOUT_S):
                        break
                except OSError:
                    time.sleep(0.05)

    async def kill_one():
        await eventually_async("half of the messages", lambda: len(heard) > count / 2)
        port = mesh.port("b2")
        await asyncio.to_thread(brokers[2].kill)
        brokers[2] = await asyncio.to_thread(mesh.start, "b2", above=["b1"], port=port, DATABASE_URL=database)

    await asyncio.gather(
        kill_one(), *(publish(at) for at in range(3)), *(asyncio.to_thread(push_all, at) for at in range(3))
    )
    await eventually_async("all messages", lambda: len(heard) >= 2 * count)
    popped, target = [], "/api/v1/pop/queue/news?consumerGroup=http&subscriptionMode=all&batch=1000&autoAck=true"

    def pop():
        with urllib.request.urlopen(brokers[1].url + target, timeout=TIMEOUT_S) as response:
            popped.extend(message["data"] for message in json.loads(response.read() or b'{"messages":[]}')["messages"])
        return len(popped) >= 2 * count

    await eventually_async("all messages over HTTP", pop)
    assert sorted(popped) == list(range(2 * count))
    assert heard == popped
    await listener.close()


async def test_a_link_may_be_encrypted(mesh, tmp_path, monkeypatch):
    certify(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    above = TlsBroker(tmp_path, "above", QUEEN_REMBUS_NAME="above", QUEEN_SYNC_ENABLED="false")
    mesh.brokers["above"] = above
    address = above.url.replace("https", "wss")
    for authority, said in ((None, "cannot reach the broker above"), ("ca.pem", "joined the broker above")):
        settings = {"QUEEN_PEER_TLS_CA": str(tmp_path / authority)} if authority else {}
        below = await asyncio.to_thread(mesh.start, "below", above=[address], **settings)
        await eventually_async(said, lambda: any(said in line for line in below.log))
        below.kill()


async def test_there_may_be_a_second_port(mesh):
    port = free_ports(1)[0]
    broker = mesh.start("b", QUEEN_REMBUS_ADDR=f"127.0.0.1:{port}")
    server = await rembus.component(url(broker, "server"))
    await server.expose(add)
    client = await rembus.component(f"ws://127.0.0.1:{port}/client")
    assert await client.rpc("add", 3, 4) == 7
    await client.close()
    await server.close()
