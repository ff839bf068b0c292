"""Publications reach subscribers that keep up, however fast they come, and while the database stalls."""

import asyncio
import contextlib
import functools
import json
import re
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import TIMEOUT_S, eventually
from outages import outage
from rembus_fixtures import start  # noqa: F401
from rembus_link import ACK, ACKED, OK, PUBLICATION, Link, new_id, url

from perf.lib.beside import link as tcp
from perf.lib.beside.rows import rembus as wire
from perf.lib.harness.children import Failed

PONG = b"\x8a\x80" + bytes(4)
PAUSE_EVERY_BYTES = 500_000
BUDGETS = ("HTTP_MAX_BUFFERED", "MAX_BODY", "HTTP_MAX_UNSENT", "HTTP_MAX_ANSWER")
SMALL_BUDGETS = {f"QUEEN_{name}_BYTES": str(4 << 20) for name in BUDGETS}


def post(broker, route, body):
    with urllib.request.urlopen(f"{broker.url}/api/v1/{route}", json.dumps(body).encode(), TIMEOUT_S) as response:
        return json.load(response)


def metric(broker, name):
    with urllib.request.urlopen(f"{broker.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
        return sum(map(int, re.findall(rf"^queen_rembus_{name}\S* (\d+)$", response.read().decode(), re.MULTILINE)))


def component(broker, *topics):
    link = tcp.Link(int(broker.url.rpartition(":")[2]))
    link.socket.settimeout(TIMEOUT_S)
    link.send(wire.UPGRADE)
    link.read_through(b"\r\n\r\n")
    link.send(b"".join(wire.command(topic, "subscribe") for topic in topics) + wire.command("__config__", "reactive"))
    wire.expect_successes(link, len(topics) + 1)
    return link


def payloads(count, size):
    return (f"{number:0{size}}" for number in range(count))


def publish(link, count, size):
    with contextlib.suppress(OSError):
        for payload in payloads(count, size):
            link.socket.sendall(wire.frame(PUBLICATION, "news", [payload.encode()]))


def expect_all(link, count, size, pause_s=0):
    for number, payload in enumerate(payloads(count, size)):
        while len(frame := wire.receive(link)) < size:
            pass
        assert frame[-9:] == payload[-9:].encode(), number
        if number % 100 == 0:
            link.socket.sendall(PONG)
        if pause_s and number % (PAUSE_EVERY_BYTES // size) == 0:
            time.sleep(pause_s)


def flood(publisher, subscribers, count, size, pause_s=0):
    threading.Thread(target=publish, args=(publisher, count, size), daemon=True).start()
    with ThreadPoolExecutor(len(subscribers)) as pool:
        list(pool.map(lambda link: expect_all(link, count, size, pause_s), subscribers))


def repeated_after_a_stall(slow_links=0):
    """A broker waits only a second for a reader or its store, and a busy machine may stall either for longer. So a test
    that fails gets two more tries, but only if a broker says that it has given up on more than `slow_links`."""

    def has_given_up(broker):
        links = set(re.findall(r"link (\w+) reads too slowly", "".join(broker.log)))
        return len(links) > slow_links or metric(broker, 'dropped_total{reason="store"')

    def decorate(test):
        @functools.wraps(test)
        def repeated(start, **arguments):  # noqa: F811
            brokers = []

            def start_noted(**settings):
                brokers.append(start(**settings))
                return brokers[-1]

            for _ in range(2):
                try:
                    return test(start_noted, **arguments)
                except (AssertionError, TimeoutError, Failed):
                    if not any(map(has_given_up, brokers)):
                        raise
                while brokers:
                    brokers.pop().kill()
            return test(start, **arguments)

        return repeated

    return decorate


@repeated_after_a_stall()
def test_a_fast_publisher_loses_nothing_while_its_topic_is_looked_up_again(start, database):  # noqa: F811
    broker = start(DATABASE_URL=database)
    publisher, subscriber = component(broker), component(broker, "news")
    with stalled(database):
        time.sleep(1)
        flood(publisher, [subscriber], 800, 100_000)


@pytest.mark.parametrize("queue", ["ephemeral", "durable"])
@repeated_after_a_stall()
def test_a_fast_publisher_waits_for_its_queue(start, queue):  # noqa: F811
    broker = start(**SMALL_BUDGETS)
    if queue == "durable":
        post(broker, "configure", {"queue": "news"})
    else:
        post(broker, "ephemeral/configure", {"queue": "news", "options": {"policy": "dropOldest"}})
    flood(component(broker), [component(broker, "news")], 1400, 10_000)
    assert metric(broker, "dropped_total") == 0


@repeated_after_a_stall()
def test_a_fast_publisher_waits_for_a_subscriber_behind_another_broker(start):  # noqa: F811
    above = start(QUEEN_REMBUS_NAME="above")
    below = start(QUEEN_REMBUS_NAME="below", QUEEN_REMBUS_LINKS=url(above))
    subscriber = component(below, "news")
    eventually("the subscription above", lambda: metric(above, "topics"))
    flood(component(above), [subscriber], 1500, 100_000, pause_s=0.01)


@pytest.mark.parametrize("size", [4000, 10_000, 100_000])
@repeated_after_a_stall(slow_links=1)
def test_a_subscriber_that_reads_nothing_stops_no_other(start, size):  # noqa: F811
    broker = start(**SMALL_BUDGETS, QUEEN_DATA_SHARDS="2")
    _stalled, reader = component(broker, "news"), component(broker, "news")
    # The reader falls behind again and again, while more is on its way between the shards.
    reader.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 18)
    flood(component(broker), [reader], 16_000_000 // size, size, pause_s=0.01)
    assert metric(broker, "dropped_total") > 0


def test_a_subscriber_that_pushes_keep_behind_pauses_no_publisher_for_good(start):  # noqa: F811
    broker = start(**dict.fromkeys(SMALL_BUDGETS, str(16 << 20)))
    post(broker, "ephemeral/configure", {"queue": "bulk", "options": {"policy": "dropOldest", "maxLength": 10}})
    behind, is_over = component(broker, "bulk", "news"), threading.Event()
    push = {"queue": "bulk", "messages": [{"payload": "x" * 100_000}] * 8}
    # The kernel would grow this buffer to tens of megabytes, which all have to be filled before the outbox.
    behind.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 18)

    def read_less_than_is_pushed():
        while not is_over.is_set():
            post(broker, "ephemeral/push", push)
            for _ in range(4):
                wire.receive(behind)
            behind.socket.sendall(PONG)

    with ThreadPoolExecutor() as pool:
        reading = pool.submit(read_less_than_is_pushed)
        try:
            eventually("a full outbox", lambda: time.sleep(0.3) or reading.done() or metric(broker, "dropped_total"))
            flood(component(broker), [component(broker, "news")], 100, 10_000)
        finally:
            is_over.set()
        reading.result()


@pytest.mark.parametrize("size", [20, 200_000], ids=["small", "large"])
def test_a_push_that_its_queue_refuses_is_not_published(start, size):  # noqa: F811
    broker = start(QUEEN_DATA_SHARDS="2")
    post(broker, "ephemeral/configure", {"queue": "news", "options": {"maxLength": 1}})
    subscriber = component(broker, "news")
    first, second, refused = ({"queue": "news", "messages": [{"payload": text}]} for text in payloads(3, size))
    post(broker, "ephemeral/push", first)
    # The kernel chooses the shard of each connection.
    for _ in range(8):
        with pytest.raises(urllib.error.HTTPError, match="429"):
            post(broker, "ephemeral/push", refused)
        assert post(broker, "ephemeral/exchange", {"pushes": [refused]})["pushes"][0]["status"] == 429
    assert wire.receive(subscriber).endswith(b"0" * size)
    post(broker, "ephemeral/reset", {"queue": "news"})
    post(broker, "ephemeral/push", second)
    assert wire.receive(subscriber).endswith(b"01")


def test_the_pushes_of_an_exchange_are_published_in_order_whichever_shards_store_them(start):  # noqa: F811
    broker, queues = start(QUEEN_DATA_SHARDS="2"), [f"n{number}" for number in range(8)]
    subscriber = component(broker, *queues)
    pushes = [{"queue": queue, "messages": [{"payload": text}]} for queue, text in zip(queues, payloads(8, 50), strict=True)]
    post(broker, "ephemeral/exchange", {"pushes": pushes})
    expect_all(subscriber, 8, 50)


def test_a_large_push_reaches_many_subscribers_on_other_shards(broker):
    subscribers = [component(broker, "news") for _ in range(60)]
    post(broker, "ephemeral/push", {"queue": "news", "messages": [{"payload": text} for text in payloads(250, 4000)]})
    for link in subscribers:
        expect_all(link, 250, 4000)


@contextlib.contextmanager
def stalled(server):
    """Holds up every query of queues. Unlike with a stopped server, the broker does not give up its connections."""
    with subprocess.Popen(["psql", "-qXAt", server], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as psql:
        print("SELECT 'BEGIN; LOCK ' || oid::regclass FROM pg_class WHERE relname = 'queue' \\gexec", file=psql.stdin)
        print("SELECT count(*) FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND pid = pg_backend_pid();", file=psql.stdin, flush=True)
        assert int(psql.stdout.readline()) > 0
        yield


async def subscribe(link, *topics):
    for topic in topics:
        assert (await link.command("subscribe", topic, msg_from=0.0))[2] == OK
    await link.command("reactive", status=True)


async def publish_acked(link, topic, value):
    request = new_id()
    await link.send(PUBLICATION | ACKED, request, topic, [value])
    assert await link.receive_kind(ACK) == [ACK, request]


async def test_topics_and_calls_go_on_while_postgresql_stalls(start, database):  # noqa: F811
    broker = start(DATABASE_URL=database)
    post(broker, "configure", {"queue": "stored"})
    post(broker, "ephemeral/configure", {"queue": "signals", "options": {}})
    publisher, subscriber = await Link.open(broker), await Link.open(broker)
    await subscribe(subscriber, "news", "signals", "house/*")
    await publish_acked(publisher, "stored", "before")
    await publisher.send(PUBLICATION, "house/1", [0])
    assert await subscriber.receive_kind(PUBLICATION)
    with stalled(database):
        await publisher.send(PUBLICATION, "stored", ["meanwhile"])
        deadline = time.monotonic() + TIMEOUT_S
        # For longer than the broker trusts what it knows of a topic.
        for number in range(6):
            for topic in ("news", "signals", "house/1"):
                await publisher.send(PUBLICATION, topic, [number])
                assert (await subscriber.receive_kind(PUBLICATION))[-1][-1] == number
                assert time.monotonic() < deadline, "each publication waits for a query to time out"
            assert (await publisher.call("rid"))[2] == OK
            await asyncio.sleep(0.4)
        late = await Link.open(broker, "late")
        await subscribe(late, "new", "news")
        await publisher.send(PUBLICATION, "news", ["first"])
        assert (await late.receive_kind(PUBLICATION))[-1] == ["first"]
        await publish_acked(publisher, "news", "acked")
        assert broker.row("signals")["depth"] == 6


async def test_a_queue_that_is_first_used_during_a_stall_gets_its_publication(start, database):  # noqa: F811
    broker = start(DATABASE_URL=database)
    post(broker, "configure", {"queue": "house/1"})
    broker = start(DATABASE_URL=database)
    publisher, subscriber = await Link.open(broker), await Link.open(broker)
    await subscribe(subscriber, "house/*")
    with stalled(database):
        await publisher.send(PUBLICATION, "house/1", ["meanwhile"])
        await asyncio.sleep(1)
    await publish_acked(publisher, "house/1", "after")
    assert [it["data"] for it in broker.get("/api/v1/pop/queue/house%2F1?batch=9")["messages"]] == ["meanwhile", "after"]


async def test_an_ephemeral_queue_that_is_first_used_during_an_outage_gets_its_publications(start, database):  # noqa: F811
    broker = start(DATABASE_URL=database)
    publisher, subscriber = await Link.open(broker), await Link.open(broker)
    await subscribe(subscriber, "house/*")
    await publish_acked(publisher, "once-plain", "before")
    for queue in ("unused", "once-plain"):
        post(broker, "ephemeral/configure", {"queue": queue, "options": {}})
    # The broker keeps looking up a topic with a subscriber, so what it knows of this one is fresh when the outage begins.
    listener = await Link.open(broker)
    await subscribe(listener, "busy")
    # Until it no longer trusts that once-plain is a plain topic.
    await asyncio.sleep(2)
    with outage(database):
        eventually("the outage", lambda: broker.get("/health")["database"] == "disconnected")
        for number in range(3):
            for topic in ("unused", "once-plain", "house/1"):
                await publish_acked(publisher, topic, number)
            assert (await subscriber.receive_kind(PUBLICATION))[-1][-1] == number
        assert [broker.row(queue)["depth"] for queue in ("unused", "once-plain")] == [3, 3]
        post(broker, "ephemeral/push", {"queue": "busy", "messages": [{"payload": "pushed"}]})
        deadline = time.monotonic() + TIMEOUT_S
        while broker.row("busy")["depth"] == 1:
            assert time.monotonic() < deadline, "a queue that was created during the outage gets no publication"
            await publish_acked(publisher, "busy", "meanwhile")
            await asyncio.sleep(0.1)


async def test_a_durable_subscription_from_an_outage_gets_its_queue_afterwards(start, database):  # noqa: F811
    broker = start(DATABASE_URL=database)
    publisher, subscriber = await Link.open(broker), await Link.open(broker, "reader")
    with outage(database):
        eventually("the outage", lambda: broker.get("/health")["database"] == "disconnected")
        for topic in ("ended", "live", "news"):
            assert (await subscriber.command("subscribe", topic, msg_from=1e18))[2] == OK
        assert (await subscriber.command("unsubscribe", "ended"))[2] == OK
        await subscribe(subscriber, "live")
        await subscriber.socket.close()
    eventually("the database", lambda: broker.get("/health")["database"] == "connected")
    queues = eventually("the queue", lambda: broker.get("/api/v1/resources/queues")["queues"])
    assert [queue["name"] for queue in queues] == ["news"]
    await publish_acked(publisher, "news", "while away")
    subscriber = await Link.open(broker, "reader")
    await subscriber.command("reactive", status=True)
    assert (await subscriber.receive_kind(PUBLICATION))[-1] == ["while away"]


async def test_a_new_queue_joins_its_topic_and_replays_nothing_to_a_later_subscriber(broker):
    publisher, subscriber = await Link.open(broker), await Link.open(broker)
    for topic in ("busy", "idle", "subscribed"):
        await publish_acked(publisher, topic, "plain")
        post(broker, "push", {"items": [{"queue": topic, "payload": "pushed"}]})
    for _ in range(20):
        await publish_acked(publisher, "busy", "early")
        await asyncio.sleep(0.1)
    await subscribe(subscriber, "subscribed")
    for topic in ("busy", "idle", "subscribed"):
        await publish_acked(publisher, topic, "late")
        assert broker.get(f"/api/v1/pop/queue/{topic}?batch=99")["messages"][-1]["data"] == "late"
    assert (await subscriber.receive_kind(PUBLICATION))[-1] == ["late"]
