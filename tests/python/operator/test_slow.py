"""Why was it slow? Each cause is provoked, and has to show under its own name in `queen slow`.

On a busy machine the kernel may take the largest part of any request. So a test repeats what it does until its cause shows.
"""

import contextlib
import http.client
import json
import os
import select
import socket
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import TIMEOUT_S, eventually
from credentials import SECRET, TENANTS, token
from deployment import Deployment
from kafka_batches import batch
from kafka_node import OPERATOR, Node
from kafka_wire import TOPIC, encode, fetch_request, frame, metadata_request, ok, produce_request
from mesh_nodes import nodes  # noqa: F401

CORE = min(os.sched_getaffinity(0))
CAUSES = {"turn", "work", "lane", "store", "socket", "kernel", "peer"}
PUSH = "/api/v1/ephemeral/push"
# Far above the waits that a test does not provoke.
HOLD_S = 0.4
HOLD_US = HOLD_S * 1e6


@pytest.fixture
def start(tmp_path):
    """Starts brokers. They have one data shard, unless a test says otherwise."""
    with Deployment(Node, tmp_path / "started", QUEEN_DATA_CPUS=str(CORE)) as deployment:
        yield deployment.start


def slow(node):
    """The requests that `queen slow` prints."""
    environment = {"QUEEN_URL": node.url, "QUEEN_TOKEN": OPERATOR}
    command = [os.environ["QUEEN_BIN"], "slow", "--limit", "1000"]
    requests = json.loads(subprocess.check_output(command, env=environment, timeout=TIMEOUT_S))["requests"]
    for request in requests:
        parts = request["partsUs"]
        assert set(parts) == CAUSES and sum(parts.values()) == request["totalUs"] >= 1000, request
        assert parts[request["cause"]] == max(parts.values()), request
        request["cause_beside_kernel"] = max(CAUSES - {"kernel"}, key=parts.get)
    totals = [request["totalUs"] for request in requests]
    assert totals == sorted(totals, reverse=True)
    return requests


def listed(node, provoke, at_least_us=0, **members):
    """Calls `provoke` until the list has a request with these members, and returns that."""

    def found():
        provoke()
        for request in slow(node):
            if request["totalUs"] >= at_least_us and members.items() <= request.items():
                return request
        return None

    try:
        return eventually(f"a slow request with {members}", found)
    except AssertionError:
        print(*slow(node), sep="\n")
        raise


def connect(node):
    return contextlib.closing(http.client.HTTPConnection(node.url.removeprefix("http://"), timeout=TIMEOUT_S))


def call(connection, method, target, body=None, headers=None):
    connection.request(method, target, body, headers or {})
    response = connection.getresponse()
    answer = response.read()
    assert response.status < 300, answer
    return answer


def message(queue, payload=b"1"):
    return b'{"queue":%s,"messages":[{"payload":%s}]}' % (json.dumps(queue).encode(), payload)


def large_message(mib):
    """A body of this size that is slow to parse. For 64 MiB, a debug build on a busy machine needs longer than a client waits."""
    return message("large", b"[" + b'"ab",' * (mib * 200_000) + b"0]").ljust(mib << 20)


def trickle(node, body, target=PUSH, pause_s=HOLD_S, headers=None):
    """Sends a request with a pause in the middle of its body. Returns the status."""

    def halves():
        yield body[: len(body) // 2]
        time.sleep(pause_s)
        yield body[len(body) // 2 :]

    with connect(node) as connection:
        connection.request("POST", target, halves(), {"Content-Length": str(len(body)), **(headers or {})})
        return connection.getresponse().status


@contextlib.contextmanager
def running(step):
    """Repeats a step in the background."""
    done = threading.Event()

    def repeat():
        while not done.wait(0.002):
            step()

    with ThreadPoolExecutor(1) as pool:
        repeating = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
        repeating.result()


@contextlib.contextmanager
def held(database):
    """Locks all tables of the broker for a while."""
    lock = """DO $$ BEGIN EXECUTE (SELECT 'LOCK ' || string_agg(format('queen.%I', tablename), ',') || ' NOWAIT'
        FROM pg_tables WHERE schemaname = 'queen'); END $$"""
    script = f"BEGIN; {lock}; SELECT 'locked';\nSELECT pg_sleep({2 * HOLD_S}); COMMIT;\n"

    def try_lock():
        command = ["psql", "-qXAt", "-v", "ON_ERROR_STOP=1", database]
        psql = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        psql.stdin.write(script)
        psql.stdin.close()
        if psql.stdout.readline() == "locked\n":
            return psql
        psql.wait()
        return None

    with eventually("the lock", try_lock) as psql:
        yield
        psql.stdout.read()


@pytest.mark.parametrize("driver", ["auto", "epoll"])
def test_a_busy_loop_on_a_data_core_shows_as_kernel(start, driver):
    node = start(QUEEN_IO=driver)
    loop = subprocess.Popen([sys.executable, "-c", f"import os\nos.sched_setaffinity(0, [{CORE}])\nwhile True: pass"])
    try:
        with connect(node) as connection:

            def pushes():
                for _ in range(200):
                    call(connection, "POST", PUSH, message("jobs"))
                    time.sleep(0.001)

            listed(node, pushes, cause="kernel", protocol="http", route="push", queue="jobs")
    finally:
        loop.kill()
        loop.wait()


@pytest.mark.parametrize("driver", ["auto", "epoll"])
def test_the_time_before_a_sleeping_shard_gets_its_core_shows_as_kernel(start, driver):
    node = start(QUEEN_IO=driver)

    def requests():
        # On new connections, which have to be accepted first.
        with node.frozen():
            wire = node.connect()
            wire.send(metadata_request([]))
            connection = http.client.HTTPConnection(node.url.removeprefix("http://"), timeout=TIMEOUT_S)
            time.sleep(HOLD_S)
            connection.request("POST", PUSH, message("jobs"))
            time.sleep(HOLD_S)
        assert connection.getresponse().status == 201
        wire.receive()

    push = listed(node, requests, HOLD_US, cause="kernel", route="push")
    metadata = listed(node, requests, 2 * HOLD_US, cause="kernel", protocol="kafka", route="Metadata")
    # Each counts from its own arrival.
    assert metadata["totalUs"] - push["totalUs"] > HOLD_US / 10


# A thread that shares its core with two others all the time spends more time without it than at work.
@pytest.mark.parametrize(("mib", "cause"), [(2, "cause_beside_kernel"), pytest.param(64, "cause", marks=pytest.mark.full)])
def test_a_large_body_shows_as_work(start, mib, cause):
    node, body = start(), large_message(mib)
    with connect(node) as sender:

        def push():
            # Whether the queue takes a message of this size does not matter: it is checked first.
            sender.request("POST", PUSH, body)
            sender.getresponse().read()

        large = listed(node, push, route="push", queue="large", bytes=len(body), **{cause: "work"})
        assert large["partsUs"]["work"] > 80 * mib


def test_a_request_behind_a_large_one_on_its_connection_shows_as_turn(start):
    node, body = start(), message("victim")
    pop = b"GET /api/v1/ephemeral/pop?queue=large&autoAck=true HTTP/1.1\r\nhost: localhost\r\n\r\n"
    head = f"POST {PUSH} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {len(body)}\r\n\r\n"

    def pipeline():
        with connect(node) as client:
            call(client, "POST", PUSH, message("large", b'"%s"' % (b"x" * (12 << 20))))
            client.sock.sendall(pop + head.encode() + body)
            while client.sock.recv(1 << 20):
                pass

    listed(node, pipeline, route="push", queue="victim", cause="turn")


def test_a_body_that_trickles_shows_as_socket(start):
    node = start()
    body = message("large").ljust(8 << 20)
    listed(node, lambda: trickle(node, body, pause_s=1), 0.9e6, cause="socket", queue="large", bytes=8 << 20)


def test_a_kafka_frame_that_trickles_shows_as_socket(start):
    node = start()
    wire, data = node.connect(), frame(encode(produce_request({0: batch(b"a")})))
    ok(wire.create())

    def produce():
        wire.socket.sendall(data[:20])
        time.sleep(HOLD_S)
        wire.socket.sendall(data[20:])
        wire.receive_frame()

    listed(node, produce, HOLD_US / 2, cause="socket", route="Produce", queue=TOPIC, bytes=len(data) - 4)


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two data shards")
def test_a_request_for_a_shard_that_is_busy_shows_as_lane(start):
    node, body = start(QUEEN_DATA_CPUS=",".join(map(str, sorted(os.sched_getaffinity(0))[:2]))), large_message(64)
    is_sent = False

    def pushes():
        nonlocal is_sent
        # The kernel chooses the shard of each connection, and the hash of its name that of each queue.
        with contextlib.ExitStack() as victims:
            for _ in range(6):
                victim = victims.enter_context(connect(node))
                victims.enter_context(running(
                    lambda victim=victim: [call(victim, "POST", PUSH, message(f"jobs-{number}")) for number in range(8)]
                ))
            if not is_sent:
                sender.request("POST", PUSH, body)
                is_sent = True
            # The large request only has to keep its shard busy, so the test never waits for its end.
            if select.select([sender.sock], [], [], 10 * HOLD_S)[0]:
                sender.getresponse().read()
                sender.close()
                is_sent = False

    with connect(node) as sender:
        listed(node, pushes, 10_000, cause="lane", route="push")


def test_a_client_that_reads_slowly_shows_as_socket(start):
    node = start()

    def pop():
        with connect(node) as connection:
            call(connection, "POST", PUSH, message("jobs", b'"%s"' % (b"a" * (12 << 20))))
            connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 18)
            connection.request("GET", "/api/v1/ephemeral/pop?queue=jobs&autoAck=true")
            response = connection.getresponse()
            time.sleep(HOLD_S)
            response.read()

    listed(node, pop, HOLD_US / 2, cause="socket", route="pop", queue="jobs")


def test_a_held_postgresql_shows_as_store(start, database):
    node = start(DATABASE_URL=database)
    wire = node.connect()
    ok(wire.create())
    node.push(1)
    ok(wire.produce(batch(b"a")))
    assert len(node.pop("autoAck=true&batch=10")) == 2

    def requests():
        with held(database), ThreadPoolExecutor(2) as pool:
            wire.send(produce_request({0: batch(b"a")}))
            calls = [pool.submit(node.push, 2), pool.submit(node.pop, "autoAck=true&wait=true&timeout=50", "new")]
            # The list does not need the database.
            node.call("GET", "slow")
            for each in calls:
                each.result()
        wire.receive()

    listed(node, requests, HOLD_US, cause="store", protocol="http", route="durable_push", queue=TOPIC)
    listed(node, requests, HOLD_US / 2, cause="store", protocol="kafka", route="Produce", queue=TOPIC)
    pop = listed(node, requests, HOLD_US / 2, cause="store", route="durable_pop_wait", queue=TOPIC)
    assert pop["waitedUs"] == 50_000


def test_a_broker_that_stands_still_shows_as_peer(nodes):  # noqa: F811
    first, second, _ = nodes

    def push(number):
        with connect(first) as connection:
            call(connection, "POST", PUSH, message(f"jobs-{number}"))

    def pushes():
        # Some of these queues belong to the second broker.
        with ThreadPoolExecutor(16) as pool, second.frozen():
            for number in range(16):
                pool.submit(push, number)
            time.sleep(HOLD_S)

    listed(first, pushes, HOLD_US / 2, cause="peer", route="push")


def test_a_wish_to_wait_is_not_slowness(start):
    node, wait_ms = start(), 1000
    wire = node.connect()
    ok(wire.create())
    pop = {"queue": "empty", "wait": True, "timeout": wait_ms}
    fetch = {"entries": [{"queue": TOPIC, "partition": "0", "offset": 1}], "maxWaitMs": wait_ms, "minBytes": 1}
    node.push(1)
    node.pop()
    calls = [
        ("GET", f"ephemeral/pop?queue=empty&wait=true&timeout={wait_ms}"),
        ("GET", f"pop/queue/{TOPIC}?consumerGroup=readers&wait=true&timeout={wait_ms}"),
        ("POST", "ephemeral/exchange", {"pop": pop}),
        ("POST", "ephemeral/request", {"queue": "nobody", "payload": 1, "timeout": wait_ms}),
        ("POST", "fetch", fetch),
    ]

    def duration_s(arguments):
        started = time.monotonic()
        with contextlib.suppress(urllib.error.HTTPError):
            node.call(*arguments)
        return time.monotonic() - started

    began_s = time.monotonic()
    # The second request stands behind the one that waits.
    wire.send(fetch_request({0: 1}, max_wait_ms=wait_ms), metadata_request([]))
    with ThreadPoolExecutor(len(calls)) as pool:
        assert min(pool.map(duration_s, calls)) > 0.9 * wait_ms / 1000
    wire.receive()
    wire.receive()
    waiting = {"pop_wait", "durable_pop_wait", "exchange_wait", "request", "fetch_wait", "Fetch", "Metadata"}
    # A busy machine may have delayed them, but only for the time that was not spent waiting.
    rest_us = (time.monotonic() - began_s) * 1e6 - 900 * wait_ms
    assert not [each for each in slow(node) if each["route"] in waiting and each["totalUs"] > rest_us]


def test_with_tenants_the_list_is_for_operators_and_keeps_odd_names(start):
    node = start(JWT_ENABLED="true", JWT_SECRET=SECRET, QUEEN_TENANCY_HEADER="true", QUEEN_KAFKA_SASL="plain")
    name, member = 'a"<b>\\ü\u202e', token(role="admin", tenant_id=TENANTS[0])

    def pushes():
        assert trickle(node, message("intruder"), pause_s=0.05) == 401
        trickle(node, message(name), pause_s=0.05, headers={"Authorization": f"Bearer {member}"})

    listed(node, pushes, cause="socket", tenant=TENANTS[0], queue=name)
    assert "intruder" not in json.dumps(slow(node))
    assert len(node.call("GET", "slow?limit=1")["requests"]) == 1
    for bearer, status in [("", 401), (member, 403), (token(role="read-only"), 403)]:
        request = urllib.request.Request(f"{node.url}/api/v1/slow", headers={"Authorization": f"Bearer {bearer}"})
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(request, timeout=TIMEOUT_S)
        assert refused.value.code == status


def test_the_page_and_its_requests_stay_out_of_the_list(start):
    node = start()

    def requests():
        for target in ["/", "/page/main.js", "/page/uPlot.iife.min.js", "/api/v1/live", "/api/v1/slow", "/livez"]:
            with connect(node) as connection:
                connection.putrequest("GET", target)
                connection.putheader("Content-Length", "1")
                connection.endheaders()
                time.sleep(0.1)
                connection.send(b" ")
                assert connection.getresponse().status == 200

    # The probe is as slow as the others.
    listed(node, requests, route="livez")
    assert {request["route"] for request in slow(node)}.isdisjoint({"page", "page_file", "live", "slow"})


def test_requests_below_the_threshold_are_not_listed(start):
    node = start(QUEEN_SLOW_THRESHOLD_US="60000000")
    assert trickle(node, message("jobs"), pause_s=0.05) == 201
    answer = node.call("GET", "slow")
    assert (answer["thresholdUs"], answer["requests"]) == (60_000_000, [])
