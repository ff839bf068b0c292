"""A queue that several brokers use is served at its home, and by the others if that fails."""

import collections
import contextlib
import http.client
import subprocess
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial, wraps

import pytest
from conftest import eventually
from homes import CONFLICTS, FORWARDED, REPEATED, find_home, workers
from job_site import GROUP, Jobs, ack_of, names
from shared_partitions import compete, start_mesh, stored
from users import OPERATOR_KEY, USERS, Operator

from perf.lib.harness.broker import mesh_settings
from perf.lib.harness.children import free_port
from perf.lib.harness.postgres import Postgres, postgres_programs, query
from perf.lib.harness.relay import DatabaseProxy

# Longer than any test, so a lease that nobody holds would stop it.
LEASE_S = 3600


def total(nodes, metric):
    return sum(node.metric(metric) for node in nodes)


class Disturbed(Exception):
    pass


def require_calm(nodes):
    """On a busy machine a broker may stall for 100 ms, and is then rightly given up. That changes all counts."""
    if total(nodes, "queen_durable_homes_lost_total"):
        for queue in Jobs(nodes[0].url, key=OPERATOR_KEY).ok("GET", "resources/queues")["queues"]:
            Jobs(nodes[0].url, key=OPERATOR_KEY).ok("DELETE", f"resources/queues/{queue['name']}")
        for node in nodes:
            node.kill()
        raise Disturbed


def repeated_until_calm(test):
    @pytest.mark.calm
    @wraps(test)
    def repeat(**fixtures):
        for _ in range(5):
            with contextlib.suppress(Disturbed):
                return test(**fixtures)
        pytest.fail("a home was given up each time")

    return repeat


@pytest.fixture(scope="module")
def counting_server():
    with Postgres("shared_preload_libraries=pg_stat_statements", "fsync=off", port=free_port()) as server:
        server.run("CREATE EXTENSION pg_stat_statements")
        yield server


@pytest.mark.parametrize("lease_mode", ["partition", "message"])
@repeated_until_calm
def test_a_job_takes_few_statements_and_no_conflict_at_three_brokers(start_node, counting_server, lease_mode):
    def counts():
        return total(nodes, CONFLICTS), float(counting_server.run("SELECT sum(calls) FROM pg_stat_statements"))

    def partition(number):
        return str(number % 16 if lease_mode == "partition" else 0)

    with counting_server.database() as name:
        nodes = start_mesh(start_node, f"{counting_server.url.rpartition('/')[0]}/{name}")
        producers = [Jobs(node.url) for node in find_home(nodes)]
        producers[0].configure(leaseMode=lease_mode)
        for number in range(16):
            producers[0].push(f"first-{number}", partition=partition(number))
        with workers(nodes, 4) as done:
            eventually("the first jobs", lambda: len(done) == 16)
            find_home(nodes, "other")
            found = {}
            for form, batch in ("one by one", 1), ("a backlog", 20):
                before, goal = counts(), len(done) + 300
                for number in range(0, 300, batch):
                    producers[number % 3].push(*(f"{form}-{number + at}" for at in range(batch)), partition=partition(number // batch))
                eventually("all jobs", lambda goal=goal: len(done) == goal)
                found[form] = [(now - then) / 300 for now, then in zip(counts(), before)]
        require_calm(nodes)
        assert all(conflicts <= 0.05 and statements <= 5 for conflicts, statements in found.values()), found
        assert len({name for name, _ in done}) == len(done)
        assert min(collections.Counter(at for _, at in done)[at] for at in range(3)) > len(done) / 6


@pytest.mark.parametrize("is_encrypted", [False, True])
@repeated_until_calm
def test_pushes_to_one_partition_meet_no_conflict(start_node, database, is_encrypted):
    nodes = start_mesh(start_node, database, QUEEN_ENCRYPTION_KEY="ab" * 32)
    Jobs(nodes[0].url).configure(encryptionEnabled=is_encrypted)
    brokers = [Jobs(node.url) for node in find_home(nodes)]
    before = total(nodes, CONFLICTS)
    compete(brokers, Jobs.push, 300)
    require_calm(nodes)
    assert total(nodes, CONFLICTS) - before <= 15
    assert sorted(filter(None, stored(brokers[1]))) == sorted(f"m{number}" for number in range(300))


@repeated_until_calm
def test_a_forwarded_request_gets_the_response_of_a_local_one(start_node, database):
    nodes = start_mesh(start_node, database)
    Jobs(nodes[0].url).configure(leaseMode="message", retryLimit=1)
    home, first, other = find_home(nodes)

    def story(node, partition):
        jobs, route = Jobs(node.url), f"pop/queue/jobs/partition/{partition}"
        items = [*jobs.items("a", "a", partition=partition), {"queue": "jobs", "partition": partition, "payload": [1], "headers": {"h": "é"}}]
        seen = [jobs.ok("POST", "push", {"items": items})]
        assert seen[0][2]["transaction_id"] == seen[0][2]["message_id"]
        for _ in range(2):
            popped = jobs.pop(route=route, batch=2)
            extended = jobs.ok("POST", f"lease/{popped[0]['leaseId']}/extend", {"seconds": 100})
            acks = {"consumerGroup": GROUP, "acknowledgments": [ack_of(message, "failed") for message in popped]}
            seen += [popped, [extended], jobs.ok("POST", "ack/batch", acks), jobs.ok("POST", "ack/batch", acks)]
        varying = ("id", "Id", "At", "_at", "partition")
        return [[{name: value for name, value in item.items() if not name.endswith(varying)} for item in items] for items in seen]

    before = first.metric(FORWARDED)
    assert story(first, "1") == story(home, "2")
    require_calm(nodes)
    assert first.metric(FORWARDED) - before == 9 and total([first, other], REPEATED) == 0


def test_a_lease_names_the_client_and_goes_back_if_that_leaves(start_node, database):
    home, first, _ = find_home(start_mesh(start_node, database))
    jobs = Jobs(first.url)
    with contextlib.closing(http_get(first, f"pop/queue/jobs?consumerGroup={GROUP}&wait=true&timeout=60000")):
        eventually("a waiting pop", first.parked)
    eventually("its end", lambda: not first.parked())
    jobs.push("a")
    assert names(jobs.await_pop(leaseSeconds=LEASE_S)) == ["a"]
    [lease] = Jobs(home.url).ok("GET", "resources/queues/jobs/leases")["leases"]
    assert lease["holder"]["protocol"] == "http" and lease["holder"]["address"]


def http_get(node, route):
    connection = http.client.HTTPConnection(node.url.removeprefix("http://"))
    connection.request("GET", f"/api/v1/{route}")
    return connection


@repeated_until_calm
def test_rights_are_decided_at_the_first_broker(start_node, database):
    nodes = [start_node(mode="http", DATABASE_URL=database, **USERS, **mesh) for mesh in mesh_settings(["a", "b"])]
    for node in nodes:
        node.metric = partial(metric_with_key, node)
    _, first = find_home(nodes, key=OPERATOR_KEY)
    operator, tag = Operator(first.url), uuid.uuid4()
    users = (operator.ok("POST", "/api/v1/access/users", {"name": f"{name}-{tag}", "apiKey": True}) for name in ("worker", "stranger"))
    worker, stranger = (Jobs(first.url, key=user["apiKey"]) for user in users)
    operator.allow(f"worker-{tag}", "read", "jobs")
    for name in "worker", "stranger":
        operator.allow(f"{name}-{tag}", "read", GROUP, "group")
    Jobs(first.url, key=OPERATOR_KEY).push("a")
    before = first.metric(FORWARDED)
    [message] = worker.pop()
    assert stranger.send("POST", "ack", ack_of(message)).status == 403
    worker.ack(message)
    require_calm(nodes)
    assert first.metric(FORWARDED) - before == 2


def metric_with_key(node, name):
    request = urllib.request.Request(f"{node.url}/metrics/prometheus", headers={"authorization": f"Bearer {OPERATOR_KEY}"})
    with urllib.request.urlopen(request) as response:
        return sum(float(line.split()[-1]) for line in response if line.startswith(name.encode()))


def test_a_broker_with_another_database_is_no_home(start_node, database, counting_server):
    with counting_server.database() as name:
        urls = [database, database, f"{counting_server.url.rpartition('/')[0]}/{name}"]
        *nodes, stranger = (start_node(DATABASE_URL=url, **mesh) for url, mesh in zip(urls, mesh_settings(["a", "b", "c"])))
        stranger.wait_for_members("abc")
        Jobs(stranger.url, "own").push("a")
        for number in range(8):
            find_home(nodes, f"queue-{number}")
        assert [queue["name"] for queue in Jobs(stranger.url).ok("GET", "resources/queues")["queues"]] == ["own"]


@pytest.mark.parametrize("fault", ["kill", "freeze"])
@pytest.mark.parametrize("lease_mode", ["partition", "message"])
@repeated_until_calm
def test_requests_that_a_home_has_stored_and_not_answered_happen_once(start_node, database, fault, lease_mode):
    with contextlib.ExitStack() as running:
        nodes = start_mesh(start_node, database)
        Jobs(nodes[0].url).configure(leaseMode=lease_mode, leaseTime=LEASE_S)
        home, first, _ = find_home(nodes)
        jobs, pool = Jobs(first.url), running.enter_context(ThreadPoolExecutor(3))
        jobs.push("acked", partition="acked")
        [leased] = jobs.pop()
        jobs.push("claimed", partition="claimed")
        items = [{"queue": "jobs", "partition": "pushed", "payload": "plain"}, *jobs.items("named", partition="pushed")]
        jobs.push("earlier", partition="pushed")
        claimed = "pop/queue/jobs/partition/claimed"

        # Its commits wait for a lock, and go through once it can no longer hear of that.
        with locked(database):
            requests = []
            for request in partial(jobs.ack, leased), partial(jobs.ok, "POST", "push", {"items": items}), partial(jobs.pop, route=claimed):
                requests.append(pool.submit(request))
                eventually("its commit", lambda: int(query(database, "SELECT count(*) FROM pg_locks WHERE NOT granted")) >= len(requests))
            require_calm(nodes)
            getattr(home, fault)()
        _, pushed, popped = (request.result() for request in requests)
        if fault == "freeze":
            home.thaw()
        assert [item["offset"] for item in pushed] == [1, 2] and pushed[0]["status"] == "queued"
        assert names(popped or jobs.await_pop(route=claimed)) == ["claimed"]
        assert first.metric(REPEATED) >= 3
        assert [message["data"] for message in jobs.pop(batch=10, partitions=10)] == ["earlier", "plain", "named"]


def test_the_pops_of_a_broker_that_hangs_hold_up_no_job(start_node, database):
    nodes = start_mesh(start_node, database)
    Jobs(nodes[0].url).configure(leaseTime=LEASE_S)
    home, first, _ = find_home(nodes)
    with contextlib.closing(http_get(first, f"pop/queue/jobs?consumerGroup={GROUP}&wait=true&timeout=60000")):
        eventually("a waiting pop", first.parked)
        first.freeze()
        Jobs(home.url).push("a")
        assert names(Jobs(home.url).await_pop()) == ["a"]
        first.kill()


def test_a_broker_without_the_key_is_no_home(start_node, database):
    keys = [{"QUEEN_ENCRYPTION_KEY": "ab" * 32}] * 2 + [{}]
    *nodes, keyless = (start_node(DATABASE_URL=database, **key, **mesh) for key, mesh in zip(keys, mesh_settings(["a", "b", "c"])))
    keyless.wait_for_members("abc")
    for number in range(8):
        Jobs(nodes[0].url, f"queue-{number}").configure(encryptionEnabled=True)
        find_home(nodes, f"queue-{number}")


@contextlib.contextmanager
def locked(database):
    """Keeps cursors and segments from being written."""
    command = [postgres_programs() / "psql", "-qAt", database]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as session:
        print("BEGIN; LOCK queen.cursor, queen.segment IN SHARE MODE; SELECT 1;", file=session.stdin, flush=True)
        assert session.stdout.readline() == "1\n"
        yield


def test_waiting_pops_leave_a_home_that_stops_or_loses_its_database(start_node, database):
    with contextlib.ExitStack() as running:
        proxies = [running.enter_context(DatabaseProxy(database)) for _ in range(3)]
        nodes = [start_node(DATABASE_URL=proxy.url, **mesh) for proxy, mesh in zip(proxies, mesh_settings(["a", "b", "c"]))]
        home, *others = find_home(nodes)
        pool = running.enter_context(ThreadPoolExecutor(1))
        for name, fault in ("cut", proxies[nodes.index(home)].cut), ("stop", None):
            successor, first = find_home(others) if not fault else others
            waiting = pool.submit(Jobs(first.url).await_pop, route="pop/queue/jobs/partition/0")
            eventually("a waiting pop", first.parked)
            (fault or successor.stop)()
            assert Jobs(first.url).push(name) == ["queued"]
            [message] = waiting.result()
            assert message["data"] == name
            Jobs(first.url).ack(message)
            home.kill()
