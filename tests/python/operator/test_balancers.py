"""The files for HAProxy and nginx in deploy/, under those programs and in front of real brokers."""

import asyncio
import contextlib
import itertools
import json
import re
import socket
import ssl
import time
import urllib.parse
from http.client import HTTPSConnection

import pytest
from balancers import FILES, Balancer, with_tls
from conftest import TIMEOUT_S, eventually, eventually_async, free_ports
from credentials import certify, openssl
from kafka_node import HttpNode
from own_client import echo, patient, running
from queen_client import Error
from raw_http import ask, connect, send
from rembus_link import OK, Link
from three_brokers import Cluster
from tls_brokers import TlsBroker
from users import Caller

from perf.lib.harness.broker import mesh_settings
from perf.lib.harness.http_server import HttpServer, Response

WAIT = "wait=true&timeout=300000"
full = pytest.mark.full


@pytest.fixture(params=["haproxy", pytest.param("nginx", marks=full)])
def kind(request):
    return request.param


@pytest.fixture
def start_proxy(kind, tmp_path):
    """Takes one server or three, each by its URL, and a function that changes the configuration."""
    with contextlib.ExitStack() as proxies:
        def start(*urls, change=str):
            ports = [urllib.parse.urlsplit(url).port for url in (urls * 3)[:3]]
            return proxies.enter_context(Balancer(kind, change(FILES[kind].read_text()), tmp_path, ports))

        yield start


@pytest.fixture
def node(tmp_path):
    with HttpNode(tmp_path / "data") as node:
        yield node


@pytest.fixture
def proxy(node, start_proxy):
    return start_proxy(node.url)


def wait_and_leave(node, port, route, body=""):
    head = f"{'POST' if body else 'GET'} /api/v1/{route} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}"
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as client:
        client.sendall(f"{head}\r\n\r\n{body}".encode())
        eventually("a waiting request", lambda: node.parked() == 1)
    eventually("the end of its wait", lambda: node.parked() == 0)


def test_a_client_that_leaves_its_long_poll_takes_no_message_lease_or_lock(node, proxy):
    port = proxy.port
    for queue, auto_ack in ("taken", "true"), ("leased", "false"):
        pops = f"ephemeral/pop?queue={queue}&{WAIT}", f"pop/queue/{queue}?{WAIT}"
        for pop in pops:
            wait_and_leave(node, port, f"{pop}&autoAck={auto_ack}")
        node.call("POST", "ephemeral/push", {"queue": queue, "messages": [{"payload": 1}]})
        node.push(1, queue=queue)
        assert [len(node.call("GET", pop)["messages"]) for pop in pops] == [1, 1]

    acquire = {"op": "acquire", "name": "report", "ttlSeconds": 3600, "maxWaitMs": 300_000}
    [held] = node.call("POST", "locks", [acquire | {"owner": "ann"}])["results"]
    wait_and_leave(node, port, "locks", json.dumps([acquire | {"owner": "bob"}]))
    node.call("POST", "locks", [{"op": "release", "name": "report", "token": held["token"]}])
    assert node.call("POST", "locks", [acquire | {"owner": "cy"}])["results"][0]["acquired"]


def test_the_timeouts_outlast_the_longest_waits(kind, node, start_proxy):
    text = FILES[kind].read_text()
    assert re.search(r"timeout (server )?25h", text)
    if kind == "haproxy":
        assert re.findall(r"(?m)^ *timeout (?:client|server) (.*)", text) == ["330s", "330s"]
    # Only a durable pop may wait for more than five minutes.
    proxy = start_proxy(node.url, change=lambda text: text.replace("server 330s", "server 100ms"))
    assert send(proxy, "pop/queue/q?wait=true&timeout=300").status == 204


def test_the_reply_to_a_quick_call_is_not_held_back_beside_a_slow_one(proxy):
    calls = [{"id": number, "queue": "nobody", "payload": 1, "timeout": ms} for number, ms in enumerate((1, 300_000))]

    def is_prompt():
        with connect(proxy) as connection:
            began_s = time.monotonic()
            connection.request("POST", "/api/v1/ephemeral/requests", json.dumps({"requests": calls}))
            assert json.loads(connection.getresponse().readline())["id"] == 0
            return time.monotonic() - began_s < 0.19

    # Linux holds back every such reply for 200 ms, so one prompt reply is proof, however busy the machine is.
    eventually("a prompt reply", is_prompt)


@pytest.mark.parametrize("response", [None, Response(503, {}, b"{}")], ids=["hang-up", "503"])
def test_a_request_that_a_broker_may_have_served_is_not_repeated(start_proxy, response):
    seen = []

    def respond(request):
        if request.path == "/readyz":
            return Response(200, {}, b"")
        seen.append(request.command)
        return response

    for method, route in ("POST", "push"), ("GET", "pop/queue/q?autoAck=true"), ("PUT", "kv/a/b"), ("DELETE", "dlq"):
        with HttpServer(respond) as server, connect(start_proxy(server.url)) as connection:
            connection.request(method, f"/api/v1/{route}")
            assert connection.getresponse().status == (503 if response else 502)
    assert seen == ["POST", "GET", "PUT", "DELETE"]


def test_a_request_that_finds_a_broker_gone_goes_to_another(node, start_proxy):
    gone = f"http://127.0.0.1:{free_ports(1)[0]}"
    # Without health checks, HAProxy has to find out from the requests too.
    proxy = start_proxy(gone, node.url, node.url, change=lambda text: text.replace("check inter", "inter"))
    for number in range(6):
        assert send(proxy, "push", {"items": [{"queue": "q", "payload": number}]}).json[0]["offset"] == number


def test_clients_do_not_reach_the_internal_routes(node, proxy):
    route = "internal/api/shared-state/stats"
    assert node.get(f"/{route}")
    statuses = [Caller(proxy.url, None).call("GET", path)[0] for path in (f"/{route}", f"//{route}", f"/%69{route[1:]}")]
    assert statuses[0] == 403 and set(statuses) <= {403, 404}


def test_the_dashboard_may_write_and_other_sites_may_not(proxy):
    push = {"items": [{"queue": "q", "payload": 1}]}
    assert [send(proxy, "push", push, {"origin": origin}).status for origin in (proxy.url, "http://other.example")] == [201, 403]


@full
def test_large_heads_and_bodies_and_odd_names_pass_unchanged(proxy):
    payload, queue = "x" * 900_000, "a//b/../é %2F"
    body = json.dumps({"items": [{"queue": queue, "payload": payload}] * 4}).encode()
    pop = f"pop/queue/{urllib.parse.quote(queue, safe='')}?batch=8&autoAck=true"
    with connect(proxy) as connection:
        assert ask(connection, "push", body + b" " * ((64 << 20) - len(body))).status == 201
        assert ask(connection, "push", [body[:1000], body[1000:]]).status == 201
        popped = ask(connection, pop, headers={"authorization": "Bearer " + "x" * 16_384, "cookie": "x" * 15_000})
    assert [message["data"] for message in popped.json["messages"]] == [payload] * 8


@full
async def test_a_slow_call_of_our_client_holds_up_no_other_and_ends_when_it_leaves(node, proxy):
    async with patient(proxy.url) as client, running(client.serve("echo", echo)):
        slow = asyncio.create_task(client.call("nobody", 1))
        payloads = ["x" * 200_000, *range(300)]
        assert await asyncio.gather(*(client.call("echo", payload) for payload in payloads)) == payloads
        assert await client.call("echo", "later") == "later"
        assert not slow.done()
        slow.cancel()
    await eventually_async("the end of all waits", lambda: node.parked() == 0)


@full
async def test_a_rembus_link_passes(proxy):
    link = await Link.open(proxy, "ann")
    assert (await link.call("version"))[2] == OK
    await link.socket.close()


@full
@pytest.mark.parametrize(("name", "statuses"), [("brokers", {200}), ("another", {502, 503})])
def test_with_tls_it_uses_only_brokers_with_the_right_certificate(start_proxy, tmp_path, name, statuses):
    certify(tmp_path)
    (tmp_path / "names").write_text(f"subjectAltName=DNS:localhost,DNS:{name}")
    openssl(tmp_path, "x509", "-req", "-in", "broker.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-extfile", "names", "-out", "cert.pem")
    (tmp_path / "cert-and-key.pem").write_text((tmp_path / "cert.pem").read_text() + (tmp_path / "key.pem").read_text())
    with TlsBroker(tmp_path, QUEEN_TLS_CERT=tmp_path / "cert.pem") as node:
        port, tls = start_proxy(node.url, change=with_tls).port, ssl.create_default_context(cafile=node.ca)
        with contextlib.closing(HTTPSConnection("localhost", port, timeout=TIMEOUT_S, context=tls)) as connection:
            connection.request("GET", "/readyz")
            assert connection.getresponse().status in statuses


class Traffic:
    """Pushes and calls, one after the other. Nobody retries a push, and it has no id."""

    def __init__(self, url):
        self._caller = Caller(url, None)
        self.confirmed, self.refused, self.handled, self.replies, self.failed_calls = [], [], [], [], []

    async def push(self):
        for number in itertools.count():
            body = {"items": [{"queue": "q", "payload": number}]}
            status, answer = await asyncio.to_thread(self._caller.call, "POST", "/api/v1/push", body)
            if status == 201:
                self.confirmed.append(number)
            else:
                self.refused.append(answer)
            await asyncio.sleep(0.05)

    async def call(self, client):
        for number in itertools.count():
            try:
                assert await client.call("echo", number, timeout=10) == number
                self.replies.append(number)
            except Error as error:
                self.failed_calls.append(error)
            await asyncio.sleep(0.05)

    async def go_on(self):
        """Waits for more of both, and until all that is confirmed has been handled."""
        confirmed, replies = len(self.confirmed) + 30, len(self.replies) + 30
        await eventually_async("pushes and replies", lambda: len(self.confirmed) > confirmed and len(self.replies) > replies)
        await eventually_async("all messages", lambda: set(self.confirmed[:confirmed]) <= set(self.handled))


@full
@pytest.mark.each_runs
async def test_calls_pushes_and_long_polls_go_on_through_a_rolling_restart(kind, start_proxy, tmp_path, database):
    with Cluster(HttpNode, tmp_path, database, QUEEN_DRAIN_MS="3000") as cluster:
        proxy = start_proxy(*(cluster.start(**mesh).url for mesh in mesh_settings(["queen-0", "queen-1", "queen-2"])))
        cluster.wait_for_members()
        traffic = Traffic(proxy.url)
        async with (
            patient(proxy.url) as client,
            running(client.serve("echo", echo)),
            running(client.work("q", lambda message: traffic.handled.append(message.payload))),
            running(traffic.push()),
            running(traffic.call(client)),
        ):
            waiting = asyncio.create_task(wait_for_message(client, "rare"))
            await traffic.go_on()
            for number in range(3):
                await asyncio.to_thread(cluster.restart, number)
                await traffic.go_on()
            await client.push("rare", "at last")
            assert await asyncio.wait_for(waiting, TIMEOUT_S) == "at last"
        stored = cluster.nodes[0].call("POST", "fetch", {"entries": [{"queue": "q", "offset": 0}]})["entries"][0]["records"]
    assert len(stored) == len({record["payload"] for record in stored})
    failures = traffic.failed_calls + traffic.refused
    if kind == "haproxy":
        assert failures == []
    else:
        # Without health checks, a broker gets requests to its end. It refuses new ones, and may cut a call and a push short.
        assert len([failure for failure in failures if "nothing was done" not in str(failure)]) <= 2 * 3


async def wait_for_message(client, queue):
    while not (messages := await client.pop(queue, wait=300)):
        pass
    return messages[0].payload
