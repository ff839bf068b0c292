"""An acquire with `maxWaitMs`, on both databases and at two brokers: who gets the lock, when, and what ends a wait."""

import contextlib
import http.client
import json
import random
import select
import socket
import struct
import subprocess
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from budget import ByShare
from conftest import TIMEOUT_S, eventually, fresh_database
from credentials import SECRET, TENANTS, token
from holding_proxy import HoldingProxy
from lock_clients import Api, brokers
from outages import outage
from users import USERS, Caller, Operator

from perf.lib.harness.postgres import query

LONG = {"ttlSeconds": 600}
WAIT = {"maxWaitMs": 300_000, **LONG}
# How often the first in a line asks the store.
POLL_INTERVAL_S = 0.25


class Waiter:
    """An acquire on a connection of its own, which the broker has put in line. With `headers`, it is only sent."""

    def __init__(self, node, name, headers=None, **members):
        before = node.parked() if headers is None else None
        self._connection = http.client.HTTPConnection(node.url.removeprefix("http://"), timeout=TIMEOUT_S)
        body = json.dumps([{"op": "acquire", "name": name, **WAIT, **members}])
        self._connection.request("POST", "/api/v1/locks", body, headers or {})
        if before is not None:
            eventually("its place in the line", lambda: node.parked() > before or self.is_answered())

    def is_answered(self):
        return bool(select.select([self._connection.sock], [], [], 0)[0])

    def response(self):
        with contextlib.closing(self._connection):
            response = self._connection.getresponse()
            return response.status, json.load(response)

    def result(self):
        status, answer = self.response()
        assert status == 200, answer
        return answer["results"][0]

    def error(self):
        status, answer = self.response()
        return status, answer.get("code")

    def close(self, resets=False):
        if resets:
            self._connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._connection.close()


@pytest.fixture(scope="module")
def database():
    with fresh_database() as url:
        yield url


@pytest.fixture(scope="module")
def pair(database):
    with brokers(2, DATABASE_URL=database) as nodes:
        yield nodes


@pytest.fixture(scope="module")
def embedded():
    with brokers() as [node]:
        yield node


@pytest.fixture(params=["sqlite", "postgres"])
def node(request):
    node = request.getfixturevalue("embedded") if request.param == "sqlite" else request.getfixturevalue("pair")[0]
    yield node
    eventually("empty lines", lambda: node.parked() == 0)


@pytest.fixture
def api(node):
    return Api(node.url)


@pytest.fixture
def name():
    return uuid.uuid4().hex


def release(api, permit):
    assert api.lock("release", permit["name"], token=permit["token"], slot=permit["slot"])["released"]


def owners(api, name):
    return [holder["owner"] for holder in api.lock("get", name)["holders"]]


def has_database(node):
    return node.call("GET", "system/maintenance")["bufferStats"]["dbHealthy"]


@contextlib.contextmanager
def stalled_writes(database):
    """Holds up the writes of keys. Gives a function that returns once one waits."""
    with subprocess.Popen(["psql", "-qXAt", database], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as psql:
        print("BEGIN; LOCK queen.key_value IN EXCLUSIVE MODE; SELECT 1;", file=psql.stdin, flush=True)
        assert psql.stdout.readline() == "1\n"
        waiting = "SELECT 1 FROM pg_locks WHERE NOT granted AND relation = 'queen.key_value'::regclass"
        yield lambda: eventually("a write that waits", lambda: query(database, waiting))


def test_a_wait_is_bounded_and_the_only_operation_of_its_call(embedded, name):
    api, acquire = Api(embedded.url), {"op": "acquire", "name": name, **LONG}
    other = acquire | {"name": f"{name}2"}
    wrong = [[acquire | {"maxWaitMs": wait}] for wait in (-1, 300_001, 1.5, "5", True)]
    for body in *wrong, [acquire | WAIT, other], [other, acquire | WAIT], [{"op": "get", "name": name, "maxWaitMs": 1}]:
        status, _, error = api.send("POST", "locks", body)
        assert (status, error["code"], error["reason"]) == (400, "locks_bad_request", "locks_bad_wait"), body
        assert "`maxWaitMs`" in error["detail"]
    status, headers, answer = api.send("POST", "locks", [acquire | {"maxWaitMs": 0}, other | {"maxWaitMs": None}])
    assert [result["acquired"] for result in answer["results"]] == [True, True] and "x-queen-ignored" not in headers


def test_a_wait_whose_time_is_up_gets_the_answer_of_an_acquire_without_one(node, api, name):
    permit = api.lock("acquire", name, owner="ann", **WAIT)
    assert permit["acquired"] and "already" not in permit
    held = api.lock("acquire", name, owner="bob", **LONG)
    started = time.monotonic()
    assert api.lock("acquire", name, owner="bob", maxWaitMs=100, **LONG) == held
    assert time.monotonic() - started >= 0.1
    first = Waiter(node, name, owner="cy")
    assert api.lock("acquire", name, owner="bob", maxWaitMs=20, **LONG) == held
    release(api, permit)
    assert first.result()["acquired"]


@pytest.mark.parametrize("limit", [1, 3])
def test_waiters_get_permits_in_the_order_of_their_arrival(node, api, name, limit):
    permits = [api.lock("acquire", name, limit=limit, **LONG) for _ in range(limit)]
    # The kernel spreads their connections over the shards.
    waiters = [Waiter(node, name, limit=limit, owner=f"w{number}" if number % 2 else None) for number in range(10)]
    while waiters:
        assert not any(waiter.is_answered() for waiter in waiters)
        oldest = permits.pop(0)
        release(api, oldest)
        permits.append(waiters.pop(0).result())
        assert permits[-1]["slot"] == oldest["slot"] and permits[-1]["token"] > oldest["token"]


def test_releases_in_one_moment_serve_as_many_waiters(node, api, name):
    permits = [api.lock("acquire", name, limit=3, **LONG) for _ in range(3)]
    *served, last = [Waiter(node, name, limit=3) for _ in range(4)]
    api.call("POST", "kv", [{"op": "delete", "ns": "queen-locks", "key": each["guard"]["key"]} for each in permits])
    assert [waiter.result()["slot"] for waiter in served] == [0, 1, 2] and not last.is_answered()
    last.close()


def test_an_expiry_hands_over_and_the_lifetime_counts_from_the_grant(api, name):
    api.lock("acquire", name, owner="ann", ttlSeconds=1)
    [before] = api.lock("get", name)["holders"]
    assert api.lock("acquire", name, owner="bob", **WAIT)["acquired"]
    [after] = api.lock("get", name)["holders"]
    since, expires = (time.strptime(after[member][:19], "%Y-%m-%dT%H:%M:%S") for member in ("since", "expiresAt"))
    assert after["since"] >= before["expiresAt"] and time.mktime(expires) - time.mktime(since) == 600


def test_a_release_at_another_broker_hands_over(pair, name):
    here, there = (Api(node.url) for node in pair)
    permit = here.lock("acquire", name, **LONG)
    first, second = Waiter(pair[0], name), Waiter(pair[0], name)
    release(there, permit)
    assert first.result()["acquired"] and not second.is_answered()
    there.call("DELETE", f"kv/queen-locks/{name}%230")
    assert second.result()["acquired"]


def test_an_acquire_without_a_wait_does_not_pass_the_line(pair, name):
    here, there = (Api(node.url) for node in pair)
    for _ in range(3):
        permit = here.lock("acquire", name, **LONG)
        waiter = Waiter(pair[0], name, owner="patient")
        # The lock is free until the waiter's next attempt.
        release(there, permit)
        ops = [{"op": "acquire", "name": each, "ttlSeconds": 1} for each in (name, uuid.uuid4().hex)]
        assert [result.get("reason") for result in here.call("POST", "locks", ops)["results"]] == ["held", None]
        release(here, waiter.result())


def test_waiters_do_not_keep_others_from_permits_that_they_do_not_need(api, name):
    with ThreadPoolExecutor(8) as pool:
        permits = pool.map(lambda number: api.lock("acquire", name, limit=64, **(WAIT if number % 2 else LONG)), range(32))
        assert sorted(permit["slot"] for permit in permits) == list(range(32))


def test_the_holder_and_waiters_with_its_owner_get_already(node, api, name):
    permit = api.lock("acquire", name, owner="ann", **LONG)
    first, other, *twins = [Waiter(node, name, owner=owner) for owner in ("bob", "cy", "bob", "bob")]
    for members in LONG, WAIT, LONG | {"maxWaitMs": 1}:
        assert api.lock("acquire", name, owner="ann", **members) == permit | {"already": True}
    release(api, permit)
    granted = first.result()
    assert [twin.result() for twin in twins] == [granted | {"already": True}] * 2 and not other.is_answered()
    release(api, granted)
    assert other.result()["acquired"]


def test_a_waiter_whose_owner_has_got_the_lock_at_another_broker_gets_already(pair, name):
    there = Api(pair[1].url)
    permit = there.lock("acquire", name, owner="ann", **LONG)
    first, second = Waiter(pair[0], name, owner="bob"), Waiter(pair[0], name, owner="cy")
    with pair[0].frozen():
        release(there, permit)
        permit = there.lock("acquire", name, owner="cy", **LONG)
    assert second.result() == permit | {"already": True} and not first.is_answered()
    release(there, permit)
    assert first.result()["acquired"]


@pytest.mark.parametrize("resets", [False, True])
def test_a_waiter_whose_connection_closes_leaves_the_line(node, api, name, resets):
    permit = api.lock("acquire", name, **LONG)
    waiters = [Waiter(node, name, owner=owner) for owner in "abcd"]
    waiters[0].close(resets)
    waiters[2].close(resets)
    eventually("two to leave", lambda: node.parked() == 2)
    for waiter in waiters[1], waiters[3]:
        release(api, permit)
        permit = waiter.result()
    assert owners(api, name) == ["d"]


@pytest.mark.parametrize(("retries_at", "wait_ms"), [(None, 0), (0, 0), (0, 300_000), (1, 300_000)])
def test_a_grant_for_a_closed_connection_is_taken_back_unless_its_retry_has_got_it(database, pair, name, retries_at, wait_ms):
    api = Api(pair[0].url)
    with stalled_writes(database) as await_write:
        waiter = Waiter(pair[0], name, owner="ann")
        await_write()
        waiter.close()
        retry = retries_at is not None and Waiter(pair[retries_at], name, {}, owner="ann", maxWaitMs=wait_ms)
        # Nothing shows that the broker has seen the end of the connection, or the retry. So it gets some turns.
        for _ in range(10):
            pair[0].parked()
    permit = retry and retry.result()
    eventually("the end of the request", lambda: pair[0].parked() == 0)
    assert not retry or permit["acquired"]
    assert [holder["token"] for holder in api.lock("get", name)["holders"]] == ([permit["token"]] if retry else [])


def test_only_the_first_in_line_asks_the_store_and_a_release_here_does_not_wait_for_that(database, name):
    with HoldingProxy(database) as proxy, brokers(DATABASE_URL=proxy.url) as [node]:
        api = Api(node.url)
        permit = api.lock("acquire", name, **LONG)
        started, reads = time.monotonic(), proxy.watch(f"{name}#0".encode())
        waiters = [Waiter(node, name) for _ in range(20)]
        eventually("three attempts", lambda: len(reads) >= 3)
        assert len(reads) <= (time.monotonic() - started) / POLL_INTERVAL_S + 2
        waits_s = []
        for waiter in waiters[:4]:
            # Just after an attempt, the next would take a whole interval.
            time.sleep(POLL_INTERVAL_S / 2)
            reads.clear()
            eventually("an attempt", lambda: reads)
            release(api, permit)
            started, permit = time.monotonic(), waiter.result()
            waits_s.append(time.monotonic() - started)
        assert min(waits_s) < POLL_INTERVAL_S / 2


def test_waiters_keep_their_places_through_an_outage_and_new_ones_are_refused(name):
    with fresh_database() as url, brokers(DATABASE_URL=url) as [node]:
        api = Api(node.url)
        permit = api.lock("acquire", name, **LONG)
        first, second = Waiter(node, name), Waiter(node, name)
        with outage(url):
            eventually("the broker to notice", lambda: not has_database(node))
            assert Waiter(node, f"{name}2").error() == (503, "kv_unavailable")
            time.sleep(2 * POLL_INTERVAL_S)
            assert not first.is_answered() and not second.is_answered()
        eventually("the database", lambda: has_database(node))
        release(api, permit)
        release(api, first.result())
        assert second.result()["acquired"]


def test_too_many_waiters_are_refused_and_a_switch_or_a_stop_ends_the_waits(name):
    with brokers(QUEEN_EPHEMERAL_MAX_PARKED="2", QUEEN_DATA_CPUS="0") as [node]:
        api = Api(node.url)
        api.lock("acquire", name, owner="ann", **LONG)
        held = api.lock("acquire", name, **LONG)
        waiters = [Waiter(node, name), Waiter(node, name)]
        assert Waiter(node, name).error() == (429, "parked_limit") and api.lock("acquire", name, **LONG) == held
        api.call("POST", "system/kv-timers", {"kv": False})
        assert [waiter.error() for waiter in waiters] == [(503, "kv_disabled")] * 2
        api.call("POST", "system/kv-timers", {"kv": True})
        waiters = [Waiter(node, name), Waiter(node, name)]
        assert node.stop() == 0
        assert [waiter.result() for waiter in waiters] == [held] * 2


def test_a_wait_ends_when_its_rights_do(name):
    with brokers(**USERS) as [node]:
        operator, waiters = Operator(node.url), {}
        [permit] = operator.ok("POST", "/api/v1/locks", [{"op": "acquire", "name": name, **LONG}])["results"]
        for count, user in enumerate(["ann", "bob", "cy", "dan"], 1):
            key = operator.add_user(user).key
            operator.allow(user, "all", f"$kv/queen-locks/{name}#", pattern="prefixed")
            waiters[user] = Waiter(node, name, {"authorization": f"Bearer {key}"}, owner=user)
            eventually("its place", lambda count=count: operator.ok("GET", "/status")["parked"] == count)
        assert Waiter(node, "other", {"authorization": f"Bearer {key}"}).error() == (403, "forbidden")
        operator.remove_rules("bob")
        assert waiters["bob"].error() == (403, "forbidden")
        operator.remove_user("ann")
        assert waiters["ann"].error() == (401, "invalid_token")
        operator.allow("cy", "read", "unrelated")
        operator.ok("POST", "/api/v1/locks", [{"op": "release", "name": name, "token": permit["token"]}])
        assert waiters["cy"].result()["acquired"] and not waiters["dan"].is_answered()
        waiters["dan"].close()


def test_tenants_have_their_own_lines(name):
    with brokers(JWT_ENABLED="true", JWT_SECRET=SECRET, QUEEN_TENANCY_HEADER="true") as [node]:
        one, other = ({"authorization": f"Bearer {token(role='read-write', tenant_id=tenant)}"} for tenant in TENANTS[:2])
        operator = Caller(node.url, token(role="admin"))
        permit = Api(node.url, **one).lock("acquire", name, **LONG)
        waiter = Waiter(node, name, one)
        eventually("its place", lambda: operator.ok("GET", "/status")["parked"])
        assert Api(node.url, **other).lock("acquire", name, **LONG)["acquired"] and not waiter.is_answered()
        release(Api(node.url, **one), permit)
        assert waiter.result()["acquired"]


def test_a_wait_counts_once_and_is_no_slow_request(name):
    with brokers() as [node]:
        api = Api(node.url)
        api.lock("acquire", name, **LONG)
        assert api.lock("acquire", name, maxWaitMs=600, **LONG)["reason"] == "held"
        assert node.metric("queen_lock_ops_total") == 2
        assert not [each for each in api.call("GET", "slow")["requests"] if each["totalUs"] >= 600_000]


@pytest.mark.parametrize("rounds", [5, pytest.param(ByShare(2, 10), marks=pytest.mark.full)])
def test_waiters_at_two_brokers_never_share_a_permit_and_lose_none(pair, name, rounds):
    holders = {}

    def work(number):
        own = random.Random(number)
        for _ in range(rounds):
            node = own.choice(pair)
            permit = Api(node.url).lock("acquire", name, limit=2, owner=str(number), maxWaitMs=own.choice([1, 30, 5000]), **LONG)
            if permit["acquired"]:
                assert holders.setdefault(permit["slot"], number) == number
                time.sleep(own.random() / 200)
                del holders[permit["slot"]]
                release(Api(own.choice(pair).url), permit)
            yield permit["acquired"]

    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(lambda number: sum(work(number)), range(8))) >= rounds
    assert owners(Api(pair[0].url), name) == []
