"""Brokers that log in to PostgreSQL with different roles, as during a rotation of passwords."""

import contextlib
import subprocess
import threading
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import TIMEOUT_S, eventually
from job_site import Jobs
from kafka_node import HttpNode
from three_brokers import Cluster

from perf.lib.harness.broker import mesh_settings
from perf.lib.harness.postgres import pooler, with_port

GRANT = "GRANT pg_read_all_stats, pg_signal_backend TO"


class Logins(Cluster):
    """The roles `old` and `new` have the manual's grants, and nothing else."""

    def __init__(self, directory, database):
        super().__init__(HttpNode, directory, database)
        HttpNode(directory / "owner", DATABASE_URL=database).close()
        self.old, self.new = (f"{database.rpartition('/')[2]}_{age}" for age in ("old", "new"))
        for role in self.old, self.new:
            self.sql(f"""CREATE ROLE {role} LOGIN PASSWORD 'secret'; GRANT USAGE ON SCHEMA queen TO {role};
                GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA queen TO {role}""")

    def url_of(self, role):
        return self.database.replace("//queen:", f"//{role}:")

    def start_as(self, role):
        node = self.start(DATABASE_URL=self.url_of(role))
        return node, Jobs(node.url)

    def count(self, role, condition):
        return int(self.sql(f"SELECT count(*) FROM pg_stat_activity WHERE usename = '{role}' AND {condition}"))


@pytest.fixture
def logins(tmp_path, database):
    with Logins(tmp_path, database) as logins:
        yield logins


def payloads(messages):
    return [message["data"] for message in messages]


def test_a_push_whose_commit_is_slow_is_delivered_at_a_broker_with_another_role(logins):
    (_, writer), (node, reader) = logins.start_as(logins.old), logins.start_as(logins.new)
    writer.push("first")
    assert payloads(reader.pop(autoAck="true")) == ["first"]
    logins.sql(f"""CREATE TABLE public.hold AS SELECT 1; GRANT SELECT ON public.hold TO PUBLIC;
        CREATE FUNCTION held() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN WHILE EXISTS (SELECT FROM public.hold) LOOP PERFORM pg_sleep(0.02); END LOOP; RETURN NULL; END';
        CREATE TRIGGER held AFTER INSERT ON @segment FOR EACH ROW WHEN (current_user = '{logins.old}') EXECUTE FUNCTION held()""")
    other = reader.of("other")
    with ThreadPoolExecutor() as pool:
        pushed = pool.submit(writer.push, "slow")
        eventually("the commit", lambda: logins.count(logins.old, "wait_event = 'PgSleep'"))
        for name in "abc":
            other.push(name)
            assert reader.pop(autoAck="true") == []
        logins.sql("DELETE FROM public.hold")
        assert pushed.result() == ["queued"]
    assert payloads(reader.pop(autoAck="true")) == ["slow"]
    node.logged(f"log in as {logins.old}", f"{GRANT} {logins.new}")


def test_a_hung_transaction_of_another_role_is_named_and_then_ended_once_the_rights_are_granted(logins):
    node, jobs = logins.start_as(logins.new)
    jobs.push("first")
    url = f"{logins.url_of(logins.old)}?application_name={urllib.parse.quote('queen commit')}"
    with subprocess.Popen(["psql", "-qX", url], stdin=subprocess.PIPE, text=True) as hung, ThreadPoolExecutor() as pool:
        print("BEGIN; LOCK queen.segment IN SHARE MODE;", file=hung.stdin, flush=True)
        eventually("the lock", lambda: logins.count(logins.old, "query LIKE 'LOCK%' AND state = 'idle in transaction'"))
        pool.submit(jobs.try_push, "second")
        node.logged("holds up others", f"logs in as {logins.old}", f"{GRANT} {logins.new}")
        logins.sql(f"{GRANT} {logins.new}")
        node.logged("ended a transaction")
        assert jobs.push("third") == ["queued"]


@pytest.mark.full
@pytest.mark.each_runs
@pytest.mark.parametrize("is_pooled", [False, True], ids=["direct", "pgbouncer"])
def test_every_confirmed_push_is_delivered_at_every_broker_through_a_rotation(logins, is_pooled, time_factor):
    """No partition gets a second push, which would bring a missed one along. Each broker's consumer is a group of its own."""
    old, new = urls = [logins.url_of(role) for role in (logins.old, logins.new)]
    if is_pooled:
        old, new = (with_port(url, logins.enter_context(pooler(url))) for url in urls)
    nodes = [logins.start(DATABASE_URL=old, **mesh) for mesh in mesh_settings("abc")]
    logins.wait_for_members()
    brokers, partitions = [Jobs(node.url) for node in nodes], [str(number) for number in range(6000)]
    for at in range(0, len(partitions), 500):
        brokers[0].ok("POST", "push", {"items": [brokers[0].items("first", partition=name)[0] for name in partitions[at:at + 500]]})
    confirmed_s, delivered_s, away = {}, [{} for _ in nodes], [[] for _ in nodes]
    is_rotated, is_over = threading.Event(), threading.Event()

    def produce(broker):
        while not is_rotated.wait(0.01) and partitions:
            name = partitions.pop()
            with contextlib.suppress(OSError):
                if broker.try_push(name, partition=name).status == 201:
                    confirmed_s[name] = time.monotonic()

    def consume(number):
        route = f"pop/queue/jobs?consumerGroup=g{number}&subscriptionMode=all&autoAck=true&batch=500&partitions=64"
        while not is_over.wait(0.005):
            with contextlib.suppress(OSError):
                messages = (brokers[number].send("GET", route).body or {}).get("messages", [])
                delivered_s[number] |= {(it["partition"], it["data"]): time.monotonic() for it in messages}

    def wait_for_pushes():
        goal = len(confirmed_s) + 400
        eventually("more pushes", lambda: len(confirmed_s) > goal)

    def missing():
        return [(number, name) for number, got in enumerate(delivered_s) for name in confirmed_s if (name, name) not in got]

    with ThreadPoolExecutor(9) as pool, contextlib.ExitStack() as ending:
        ending.callback(is_over.set)
        ending.callback(is_rotated.set)
        consumers = [pool.submit(consume, number) for number in range(3)]
        eventually("the first messages", lambda: all(len(got) == len(partitions) for got in delivered_s))
        producers = [pool.submit(produce, broker) for broker in 2 * brokers]
        for number, node in enumerate(nodes):
            wait_for_pushes()
            node.settings["DATABASE_URL"], stopped_s = new, time.monotonic()
            logins.restart(number)
            away[number] = stopped_s, time.monotonic()
        wait_for_pushes()
        is_rotated.set()
        for producer in producers:
            producer.result(TIMEOUT_S)
        eventually("every confirmed push", lambda: not missing())
        is_over.set()
        for consumer in consumers:
            consumer.result(TIMEOUT_S)
    for got, (stopped_s, back_s) in zip(delivered_s, away, strict=True):
        due_s = {name: back_s if got[name, name] > stopped_s and at_s < back_s else at_s for name, at_s in confirmed_s.items()}
        slowest_s = max(got[name, name] - at_s for name, at_s in due_s.items())
        print(f"{len(confirmed_s)} pushes, the slowest delivered after {slowest_s:.3f} s")
        assert slowest_s < 1 * time_factor
