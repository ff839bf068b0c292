"""Locks and guarded transactions at two brokers on one PostgreSQL, while clients, brokers and the database pause or die."""

import collections
import contextlib
import itertools
import json
import os
import random
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.parse
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from budget import ByShare
from conftest import TIMEOUT_S, eventually, private_server
from lock_clients import Api, Unavailable, brokers

from perf.lib.harness.postgres import query
from perf.lib.harness.relay import DatabaseProxy

PAUSED_HOLDER = """
import json, os, signal, sys
from lock_clients import Api
api, name = Api(sys.argv[1]), sys.argv[2]
permit = api.lock("acquire", name, owner="sleeper", ttlSeconds=1)
os.kill(os.getpid(), signal.SIGSTOP)
print(json.dumps(api.step(permit, name, "late")))
"""


def sizes(names, quick, full):
    """A quick form for every run, and the full size."""
    return pytest.mark.parametrize(
        names, [pytest.param(*quick, id="quick"), pytest.param(*full, id="full", marks=pytest.mark.full)]
    )


@pytest.fixture(scope="module")
def url():
    with private_server() as url:
        yield url


@pytest.fixture(scope="module")
def nodes(url):
    with brokers(2, DATABASE_URL=url) as nodes:
        yield nodes


@pytest.fixture
def apis(nodes):
    return [Api(node.url) for node in nodes]


@pytest.fixture
def name():
    return uuid.uuid4().hex


@contextlib.contextmanager
def clients(count, turn):
    """Threads that call `turn(number, random)` over and over. A broker that is away is no failure, but anything else is."""
    ended = threading.Event()

    def run(number):
        own = random.Random(number)
        while not ended.is_set():
            try:
                turn(number, own)
            except Unavailable:
                time.sleep(0.05)

    with ThreadPoolExecutor(count) as pool:
        running = [pool.submit(run, number) for number in range(count)]
        try:
            yield
        finally:
            ended.set()
    for client in running:
        client.result()


def grows(collected, by):
    target = len(collected) + by
    eventually(f"{by} more", lambda: len(collected) >= target)


def acquire_when_free(api, name, **members):
    return eventually("the lock", lambda: (permit := api.lock("acquire", name, **members))["acquired"] and permit)


@sizes(["pause_s"], [0], [3])
def test_a_holder_that_was_paused_commits_nothing(nodes, apis, name, pause_s):
    command = [sys.executable, "-c", PAUSED_HOLDER, nodes[0].url, name]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env={"PYTHONPATH": os.pathsep.join(sys.path)}) as holder:
        try:
            assert os.WIFSTOPPED(os.waitpid(holder.pid, os.WUNTRACED)[1])
            permit = acquire_when_free(apis[1], name, owner="successor", ttlSeconds=600)
            assert all(apis[1].step(permit, name, number)["success"] for number in range(3))
            time.sleep(pause_s)
        finally:
            holder.send_signal(signal.SIGCONT)
        late = json.loads(holder.communicate(timeout=TIMEOUT_S)[0])
    assert (late["reason"], late["value"]["owner"], late["version"]) == ("kv_precondition", "successor", permit["token"])
    assert apis[0].payloads(name) == [0, 1, 2]


@sizes(["rounds"], [1], [ByShare(0.3, 3)])
def test_a_broker_that_is_paused_under_guarded_steps_keeps_nobody_from_the_lock(nodes, apis, name, rounds, time_factor):
    a, b = apis
    committed, pauses = [], random.Random(13)

    def work(_number, _random):
        permit = a.lock("acquire", name, owner="a", ttlSeconds=1)
        while permit["acquired"] and a.step(permit, name, permit["token"])["success"]:
            committed.append(permit["token"])

    with clients(4, work):
        for _ in range(rounds):
            grows(committed, 5)
            time.sleep(pauses.random() / 20)
            with nodes[0].frozen():
                started = time.monotonic()
                permit = acquire_when_free(b, name, owner="b", ttlSeconds=600)
                assert time.monotonic() - started < 10 * time_factor and b.step(permit, name, permit["token"])["success"]
            b.lock("release", name, token=permit["token"])
    tokens = b.payloads(name)
    assert tokens == sorted(tokens) and len(set(tokens)) >= 2 * rounds


class Stall(DatabaseProxy):
    """A way to the database that stops passing bytes in the middle of a large commit, as a broker does that is paused."""

    read_bytes, is_armed = 16384, False

    def __init__(self, url):
        self._sent_bytes = collections.Counter()
        super().__init__(url)

    def send_request(self, connection, data):
        self._sent_bytes[connection] += len(data) * self.is_armed
        if self._sent_bytes[connection] > 100_000:
            connection.holds_requests = connection.holds_responses = True
            self.has_held.set()
        else:
            super().send_request(connection, data)


@pytest.mark.full
def test_a_broker_that_is_paused_in_the_middle_of_a_guarded_commit_loses_its_session(url, apis, start_node, name, time_factor):
    with ThreadPoolExecutor() as pool, Stall(url) as stall:
        node = start_node("http", DATABASE_URL=stall.url)
        a = Api(node.url)
        permit = a.lock("acquire", name, ttlSeconds=2)
        assert a.step(permit, name, "first")["success"]
        stall.is_armed = True
        pool.submit(a.step, permit, name, os.urandom(500_000).hex())
        assert stall.has_held.wait(TIMEOUT_S)
        with node.frozen():
            eventually("its lock on the key", lambda: query(url, "SELECT 1 FROM pg_stat_activity WHERE state = 'idle in transaction'"))
            started = time.monotonic()
            successor = acquire_when_free(apis[1], name, ttlSeconds=600)
            assert time.monotonic() - started < 10 * time_factor and apis[1].step(successor, name, "next")["success"]
        node.kill()
    assert apis[1].payloads(name) == ["first", "next"]


def crash(url):
    """Makes the server end all its sessions, and recover as after a loss of power."""
    checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
    before = query(url, checkpointer)
    os.kill(int(before), signal.SIGKILL)
    eventually("the database", lambda: query(url, checkpointer, may_fail=True) not in ("", before))


@sizes(["count", "seconds"], [4, 0], [32, ByShare(1, 10)])
def test_tokens_only_rise_while_brokers_and_the_database_are_killed(url, nodes, apis, name, count, seconds):
    # For each permit: when it was asked for, when it was there, and its token.
    holdings, committed = [], []

    def hold(number, own):
        api, asked = own.choice(apis), time.monotonic()
        permit = api.lock("acquire", name, owner=str(number), ttlSeconds=1)
        if not permit["acquired"]:
            return time.sleep(own.random() / 100)
        holdings.append((asked, time.monotonic(), permit["token"]))
        if own.choice(apis).step(permit, name, permit["token"])["success"]:
            committed.append(permit["token"])
        return own.choice(apis).lock("release", name, token=permit["token"])

    faults = [nodes[0].restart, lambda: crash(url), nodes[0].restart] if seconds else [nodes[0].restart]
    with clients(count, hold):
        for fault in *faults, lambda: None:
            time.sleep(seconds / 4)
            grows(committed, 10)
            fault()
    for node in nodes:
        eventually("a connected broker", lambda node=node: node.get("/health")["status"] == "healthy")
    tokens = apis[1].payloads(name)
    assert tokens == sorted(tokens) and len(set(tokens)) >= 5
    earliest_higher = float("inf")
    for _, same in itertools.groupby(sorted(holdings, key=lambda held: -held[2]), key=lambda held: held[2]):
        asked, granted, _ = zip(*same, strict=True)
        assert max(asked) < earliest_higher, "a lower token was asked for after a higher one was granted"
        earliest_higher = min(earliest_higher, *granted)


@sizes(["count", "permits"], [12, 60], [50, 3000])
def test_a_semaphore_never_has_more_holders_than_its_limit(apis, name, count, permits):
    # The slot, and the time in which its holder could rely on it.
    holdings = []

    def hold(_number, own):
        asked = time.monotonic()
        permit = own.choice(apis).lock("acquire", name, owner=uuid.uuid4().hex, limit=5, ttlSeconds=1)
        granted = time.monotonic()
        if not permit["acquired"]:
            assert permit["reason"] == "held" and [one["slot"] for one in permit["holders"]] == list(range(5))
            return time.sleep(own.random() / 50)
        time.sleep(own.random() / 50)
        dies = own.random() < 0.03
        holdings.append((permit["slot"], granted, asked + 1 if dies else min(time.monotonic(), asked + 1)))
        return dies or own.choice(apis).lock("release", name, slot=permit["slot"], token=permit["token"])

    with clients(count, hold):
        while len(holdings) < permits:
            grows(holdings, 20)
        eventually("a holder in every slot", lambda: len({slot for slot, _, _ in list(holdings)}) >= 5)
    assert {slot for slot, _, _ in holdings} == set(range(5))
    relied_on = sorted(held for held in holdings if held[1] < held[2])
    for one, following in itertools.pairwise(relied_on):
        assert one[0] != following[0] or one[2] <= following[1], "a slot had two holders"


def test_an_owner_that_asks_two_brokers_at_once_gets_one_permit(apis, name):
    def churn(number, own):
        permit = own.choice(apis).lock("acquire", name, owner=f"other-{number}", limit=8, ttlSeconds=600)
        own.choice(apis).lock("release", name, slot=permit["slot"], token=permit["token"])

    with clients(2, churn), ThreadPoolExecutor(2) as pool:
        for _ in range(15):
            one, other = pool.map(lambda api: api.lock("acquire", name, owner="ann", limit=8, ttlSeconds=600), apis)
            assert (one["slot"], one["token"]) == (other["slot"], other["token"]) and one.get("already") != other.get("already")
            assert apis[0].lock("release", name, slot=one["slot"], token=one["token"])["released"]


def send_and_hang_up(node, body, answer_bytes):
    """Sends a transaction, and closes the connection after this much of the answer."""
    address = urllib.parse.urlsplit(node.url)
    with socket.create_connection((address.hostname, address.port), TIMEOUT_S) as connection:
        connection.sendall(b"POST /api/v1/transaction HTTP/1.1\r\nhost: queen\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))
        if answer_bytes:
            connection.recv(answer_bytes)


@sizes(["count"], [30], [ByShare(10, 60)])
def test_a_transaction_whose_answer_was_cut_is_repeated_at_the_other_broker_without_effect(nodes, apis, name, count):
    cuts = random.Random(17)
    apis[0].call("POST", "push", {"items": [{"queue": f"{name}-in", "payload": number} for number in range(count)]})
    for number in range(count):
        first = number % 2
        [message] = apis[first].call("GET", f"pop/queue/{name}-in?batch=1&wait=true")["messages"]
        ack = {"type": "ack", **{member: message[member] for member in ("transactionId", "partitionId", "leaseId")}}
        push = {"type": "push", "queue": f"{name}-out", "payload": message["data"]}
        increment = {"op": "incr", "ns": "n", "key": name, "delta": 1, "forever": True}
        body = json.dumps({"operations": [ack, push], "kv": [increment]}).encode()
        # Without a byte of the answer, the repeat may overtake the first attempt.
        send_and_hang_up(nodes[first], body, cuts.choice([0, cuts.randrange(1, 500)]))
        repeated = apis[1 - first].call("POST", "transaction", body)
        assert repeated["success"] and repeated["results"][2]["value"] == number + 1, repeated
    assert apis[0].payloads(f"{name}-out") == list(range(count))
    assert apis[0].call("GET", f"kv/n/{name}")["value"] == count
    assert apis[1].call("GET", f"pop/queue/{name}-in") is None
