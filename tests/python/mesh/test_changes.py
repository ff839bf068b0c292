"""Brokers restart, join and leave, and their secret and their network change, while clients keep working."""

import contextlib
import http.client
import itertools
import json
import os
import re
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from budget import ByShare
from command import Cli
from conftest import TIMEOUT_S, Broker, eventually, free_ports
from mesh_nodes import PATIENT

from perf.lib.harness.broker import member_settings, peer_list
from perf.lib.harness.relay import Relay

# Each of three brokers owns two of them in the queue `presence`.
ROOMS = [f"room-{number}" for number in range(1, 7)]
EPHEMERAL = "/api/v1/ephemeral"
FILES = {"peers": "QUEEN_MESH_PEERS", "secret": "QUEEN_SYNC_SECRET", "previous": "QUEEN_SYNC_SECRET_PREVIOUS"}


class Member(Broker):
    """A broker that has not started yet. It keeps its ports and files when it restarts."""

    def __init__(self, directory, number):
        self.id, self.directory = f"queen-{number}", directory / f"queen-{number}"
        self.directory.mkdir()
        self.port, self.mesh_port = free_ports(2)
        settings = {"PORT": str(self.port)} | member_settings(self.id, self.mesh_port) | PATIENT
        super().__init__(self.directory / "data", settings=settings, starts=False)

    def start(self, **settings):
        self.settings |= settings
        super().start()

    def write(self, **files):
        for name, text in files.items():
            (self.directory / name).write_bytes(text if isinstance(text, bytes) else text.encode())
            self.settings[f"{FILES[name]}_FILE"] = str(self.directory / name)

    def reload(self, **files):
        """Returns what the broker logs about it."""
        self.write(**files)
        seen = len(self.log)
        self.process.send_signal(signal.SIGHUP)
        return eventually("the reload", lambda: "".join(line for line in self.log[seen:] if "SIGHUP" in line))

    def ask(self, target, body=None):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S)) as client:
            client.request("POST" if body else "GET", target, body and json.dumps(body))
            response = client.getresponse()
            return response.status, response.read().decode()

    def call(self, target, body=None):
        status, text = self.ask(target, body)
        assert status < 300, f"{self.id}: {target}: {text}"
        return json.loads(text or '{"messages": []}')

    def mesh(self):
        return self.call("/status")["mesh"]

    def metric(self, name):
        return int(re.search(rf"^{name} (\d+)", self.ask("/metrics/prometheus")[1], re.MULTILINE)[1])

    def reaches_all(self):
        # The kernel chooses the shard of a connection.
        return not any(self.call(f"{EPHEMERAL}/queues?cluster=true")["failed"] for _ in range(16))

    def push(self, room, payload, queue="presence"):
        self.call(f"{EPHEMERAL}/push", {"queue": queue, "partition": room, "messages": [{"payload": payload}]})

    def pop(self, room, queue="presence"):
        return self.call(f"{EPHEMERAL}/pop?queue={queue}&partition={room}&wait=true&autoAck=true")["messages"]


@pytest.fixture
def four(tmp_path):
    with contextlib.ExitStack() as running:
        yield [running.enter_context(Member(tmp_path, number)) for number in range(1, 5)]


def listing(nodes):
    return peer_list(node.mesh_port for node in nodes)


def wait_for_members(nodes):
    for node in nodes:
        eventually("the members", lambda node=node: [one["id"] for one in node.mesh()["members"]] == [n.id for n in nodes])
        eventually("a ready broker", lambda node=node: node.ask("/readyz")[0] == 200)
        eventually("the links", node.reaches_all)


@contextlib.contextmanager
def load(producer, consumer):
    """Pushes at one broker and pops at another, before, during and after the block. Every request has to succeed."""
    is_over = threading.Event()

    def ephemeral(room):
        # One message stays in the partition, so there is always one to hand over.
        producer.push(room, 0)
        for number in itertools.count():
            is_last = is_over.wait(0.01)
            if not is_last:
                producer.push(room, number + 1)
            assert [message["payload"] for message in consumer.pop(room)] == [number]
            if is_last:
                return

    def durable():
        while not is_over.wait(0.01):
            producer.call("/api/v1/push", {"items": [{"queue": "jobs", "payload": 1}]})
            assert consumer.call("/api/v1/pop/queue/jobs?wait=true&autoAck=true")["messages"]

    with ThreadPoolExecutor(len(ROOMS) + 1) as pool:
        clients = [pool.submit(durable), *(pool.submit(ephemeral, room) for room in ROOMS)]
        try:
            yield
        finally:
            is_over.set()
        for client in clients:
            client.result()


@pytest.mark.parametrize("restarts", [3, pytest.param(ByShare(0.5, 6), marks=pytest.mark.full)])
def test_rolling_restarts_fail_no_request_at_the_other_brokers(four, database, restarts, time_factor):
    """Each list has the broker itself, and one that is down."""
    nodes = four[:3]
    for node in nodes:
        node.start(QUEEN_MESH_PEERS=listing(four), QUEEN_SYNC_SECRET="old", DATABASE_URL=database)
    wait_for_members(nodes)
    for node in itertools.islice(itertools.cycle(nodes), restarts):
        with load(*(other for other in nodes if other is not node)):
            assert node.stop() == 0
            node.start()
            began = time.monotonic()
            eventually("its start", lambda node=node: not node.mesh()["starting"])
            assert time.monotonic() - began < time_factor
            wait_for_members(nodes)


@pytest.mark.parametrize("linger_s", [0, pytest.param(12, marks=pytest.mark.full)])
def test_a_broker_joins_and_leaves_and_the_secret_changes_without_another_restart(four, database, linger_s):
    *nodes, fourth = four
    for node in nodes:
        node.write(peers=listing(nodes), secret="old\n", previous="")
        node.start(DATABASE_URL=database)
    wait_for_members(nodes)
    with load(nodes[0], nodes[1]):
        for node in nodes:
            node.reload(secret="new\n", previous="old\n")
        eventually("the new secret", lambda: not any(n.metric("queen_mesh_previous_secret_connections") for n in nodes))
        for node in nodes:
            node.reload(previous="")
        fourth.start(QUEEN_MESH_PEERS=listing(four), QUEEN_SYNC_SECRET="new", DATABASE_URL=database)
        for node in nodes:
            node.reload(peers="\ufeff# brokers\r\n" + listing(four[::-1]).replace(",", "\r\n"))
            wait_for_members(four)
        assert fourth.stop() == 0
        for node in nodes:
            node.reload(peers=listing(nodes))
        wait_for_members(nodes)
        fourth.start(QUEEN_SYNC_SECRET="old")
        eventually("a refusal", lambda: "different QUEEN_SYNC_SECRET" in "".join(fourth.log))
        # Links that still have the old secret are closed after 12 s.
        time.sleep(linger_s)
    assert [node.mesh()["peers"] for node in nodes] == [3] * 3


def test_a_bad_file_changes_nothing_and_is_logged(four):
    node, good = four[0], {"peers": listing(four[:1]), "secret": "old"}
    node.write(**good)
    node.start()
    for files, cause in [
        ({"peers": ""}, "no peer"),
        ({"peers": listing(four) + "\n127.0.0.1:66x"}, "line 2"),
        ({"peers": listing(four).encode("utf-16")}, "UTF-8"),
        ({"secret": "\n"}, "is empty"),
    ]:
        logged = node.reload(**{"peers": listing(four), "secret": "new"} | files)
        assert "ERROR" in logged
        assert cause in logged
        assert node.mesh()["peers"] == 1
        command = [os.environ["QUEEN_BIN"], "--check-config"]
        checked = subprocess.run(command, env=node.settings, capture_output=True, text=True, check=False)
        assert (checked.returncode, cause in checked.stderr) == (2, True)
    assert "unchanged" in node.reload(**good)


def test_a_broker_that_nobody_lists_is_not_ready(four):
    *nodes, fourth = four
    for node in nodes:
        node.start(QUEEN_MESH_PEERS=listing(nodes), QUEEN_SYNC_SECRET="old")
    fourth.start(QUEEN_MESH_PEERS=listing(four), QUEEN_SYNC_SECRET="old")
    eventually("the cause", lambda: "do not connect to this one" in "".join(fourth.log))
    eventually("the refusal", lambda: fourth.ask("/readyz")[0] == 503)
    check = Cli(fourth.url).start
    eventually("the cause in its health", lambda: b"other brokers do not list" in check("check", "health").communicate()[0])
    wait_for_members(nodes)


class Cable(Relay):
    """While `cables` are cut, it drops bytes and closes."""

    def __init__(self, cables, port, **ends):
        self._cables = cables
        super().__init__(port, **ends)

    def send_request(self, connection, data):
        super().send_request(connection, b"" if self._cables.is_cut else data)

    def send_response(self, connection, data):
        super().send_response(connection, b"" if self._cables.is_cut else data)

    def send_close(self, connection):
        if not self._cables.is_cut:
            super().send_close(connection)


class Cables(contextlib.ExitStack):
    is_cut = False

    def between(self, node, peer):
        """The mesh address of `peer` for `node`. The peer sees it come from an address whose HTTP port is on a cable too."""
        source = f"127.63.{node.port >> 8}.{node.port & 255}"
        self.enter_context(Cable(self, node.port, address=(source, node.port)))
        return peer_list([self.enter_context(Cable(self, peer.mesh_port, source=source)).port])


def test_two_brokers_that_are_cut_off_from_each_other_work_through_the_third(four, time_factor):
    one, two, three = nodes = four[:3]
    shared = {"QUEEN_SYNC_SECRET": "old", "QUEEN_MESH_ADVERTISE_HOST": "0.0.0.0", **dict.fromkeys(PATIENT, "")}
    with Cables() as cable, ThreadPoolExecutor(1) as pool:
        for node, peer in (one, three), (three, one):
            node.start(QUEEN_MESH_PEERS=f"{listing([two])},{cable.between(node, peer)}", **shared)
        wait_for_members([one, three])
        two.start(QUEEN_MESH_PEERS=listing(nodes), **shared)
        wait_for_members(nodes)
        for room in ROOMS:
            one.push(room, "before")
        cable.is_cut, began = True, time.monotonic()
        for node in one, three:
            eventually("the cut", lambda node=node: node.mesh()["connected"] == 1)
        wait_for_members(nodes)
        assert time.monotonic() - began < 6 * time_factor
        for room, (producer, consumer) in itertools.product(ROOMS, [(one, three), (three, one)]):
            if producer is one:
                assert consumer.pop(room)[0]["payload"] == "before"
            body = {"queue": "presence", "partition": room, "payload": "x" * 70_000}
            reply = pool.submit(producer.call, f"{EPHEMERAL}/request", body)
            [request] = consumer.pop(room)
            assert request["payload"] == body["payload"]
            consumer.push("Default", "done", request["replyTo"])
            assert "done" in json.dumps(reply.result())
        for room in ROOMS:
            one.push(room, "kept")
        assert three.stop() == 0
        assert [one.pop(room)[0]["payload"] for room in ROOMS] == ["kept"] * len(ROOMS)
