"""The manual's configuration of HAProxy, in front of a real broker."""

import json
import os
import re
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually, free_ports
from kafka_facade import is_listening
from kafka_node import HttpNode
from users import Caller

MANUAL = (Path(__file__).parents[3] / "docs/operate/deploy.md").read_text()
CONFIGURATION = re.search(r"^defaults$.*?(?=^```)", MANUAL, re.MULTILINE | re.DOTALL)[0]
WAIT = "wait=true&timeout=300000"


@pytest.fixture
def node(tmp_path):
    node = HttpNode(tmp_path / "data")
    yield node
    node.kill()


@pytest.fixture
def start_proxy(node, tmp_path):
    processes = []

    def start(text=CONFIGURATION):
        [port] = free_ports(1)
        text = re.sub(r"(?m)^( *bind) .*", rf"\1 127.0.0.1:{port}", text)
        text = re.sub(r"(?m)^( *server \S+) \S+", rf"\1 {node.url.removeprefix('http://')}", text)
        # Neither a slow health check nor a slow connection may fail a test.
        (tmp_path / "haproxy.cfg").write_text(re.sub(r"(inter|connect) \ds", r"\1 1m", text))
        program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
        assert program, "haproxy is missing: ./test --install"
        processes.append(subprocess.Popen([program, "-db", "-n", "100", "-f", tmp_path / "haproxy.cfg"]))
        eventually("the proxy", lambda: is_listening(port))
        return port

    yield start
    for process in processes:
        process.kill()
        process.wait()


def wait_and_leave(node, port, route, body=""):
    head = f"{'POST' if body else 'GET'} /api/v1/{route} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}"
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as client:
        client.sendall(f"{head}\r\n\r\n{body}".encode())
        eventually("a waiting request", lambda: node.parked() == 1)
    eventually("the end of its wait", lambda: node.parked() == 0)


def test_a_client_that_leaves_its_long_poll_takes_no_message_lease_or_lock(node, start_proxy):
    port = start_proxy()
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


def test_the_timeouts_outlast_the_longest_waits(start_proxy):
    client_s, server_s = (re.search(rf"(?m)^ *timeout {side} (\d+)s$", CONFIGURATION)[1] for side in ("client", "server"))
    assert min(int(client_s), int(server_s)) > 300
    # Only a durable pop may wait for more than five minutes.
    proxy = Caller(f"http://127.0.0.1:{start_proxy(CONFIGURATION.replace(f'server {server_s}s', 'server 100ms'))}", None)
    assert proxy.call("GET", "/api/v1/pop/queue/q?wait=true&timeout=300")[0] == 204
    assert proxy.call("GET", "/internal/peer")[0] == 403
