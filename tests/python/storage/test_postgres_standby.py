"""What brokers confirm, give out and report while a synchronous standby comes and goes."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import eventually, free_ports
from deployment import Deployment
from job_site import QUEUE, Jobs
from kafka_node import HttpNode

from perf.lib.harness.postgres import Postgres, pooler, with_port

WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name LIKE 'queen commit%'"


class Pair(Deployment):
    """A primary that waits for its standby."""

    def __init__(self, directory, primary, standby):
        super().__init__(HttpNode, directory, primary.url)
        self.primary, self.standby = primary, standby
        self.set_standbys("*")

    def set_standbys(self, names):
        configure(self.primary, "synchronous_standby_names", names)

    def set_streaming(self, streams):
        configure(self.standby, "primary_conninfo", self.primary.url if streams else "")
        eventually("the change", lambda: self.sql("SELECT count(*) FROM pg_stat_replication") == str(int(streams)))

    def wait_for_commit(self):
        eventually("a commit that waits", lambda: self.sql(f"SELECT pid {WAITING}"))


def configure(server, name, value):
    server.run(f"ALTER SYSTEM SET {name} = '{value}'")
    server.run("SELECT pg_reload_conf()")
    eventually("the setting", lambda: server.run(f"SHOW {name}") == value)


@pytest.fixture
def pair(tmp_path):
    port, standby_port = free_ports(2)
    with (
        Postgres("fsync=off", port=port) as primary,
        Postgres("fsync=off", port=standby_port, primary=primary.url) as standby,
        Pair(tmp_path, primary, standby) as pair,
    ):
        yield pair


def wait_for_report(node, is_replicated):
    eventually("the report", lambda: node.get("/status").get("replicated") is is_replicated)
    assert node.metric("queen_store_replicated") == is_replicated


@pytest.mark.parametrize("is_pooled", [False, pytest.param(True, marks=pytest.mark.full)], ids=["direct", "pgbouncer"])
def test_a_dropped_standby_is_reported_and_a_broker_that_requires_one_confirms_nothing(pair, is_pooled):
    url = with_port(pair.database, pair.enter_context(pooler(pair.database))) if is_pooled else pair.database
    plain, strict = pair.start(), pair.start(DATABASE_URL=url, QUEEN_PG_REQUIRE_STANDBY="true")
    jobs = Jobs(strict.url)
    assert jobs.push("first") == ["queued"]
    wait_for_report(plain, True)
    pair.set_streaming(False)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(jobs.try_push, "second")
        pair.wait_for_commit()
        # As Patroni does without its strict mode. PostgreSQL then reports success for the commits that wait.
        pair.set_standbys("")
        for node in plain, strict:
            wait_for_report(node, False)
        plain.logged("ERROR", "commits are no longer replicated")
        strict.logged("QUEEN_PG_REQUIRE_STANDBY is set")
        assert Jobs(plain.url).of("other").push("unsafe") == ["queued"]
        assert jobs.send("PUT", "kv/space/key", {"value": 1, "forever": True}).status == 503
        assert not waiting.done() or waiting.result().status == 503
        pair.set_streaming(True)
        pair.set_standbys("*")
    wait_for_report(strict, True)
    eventually("a push", lambda: jobs.try_push("second", "third").status == 201)
    assert [message["data"] for message in jobs.pop(batch=9)] == ["first", "second", "third"]


def test_a_commit_whose_wait_was_cancelled_is_given_out_only_once_the_standby_has_it(pair):
    nodes = pair.start_pair()
    writer, reader = (Jobs(node.url) for node in nodes)
    fetch = {"entries": [{"queue": QUEUE, "partition": "0", "offset": 1}]}
    put = {"op": "put", "ns": "space", "key": "key", "value": "unsafe", "forever": True}
    writer.push("first")
    pair.set_streaming(False)

    def answers():
        asked = [(jobs.send, *request) for jobs in (writer, reader) for request in [("POST", "fetch", fetch), ("GET", "kv/space/key")]]
        return [str(answer.result().body) for answer in [pool.submit(*request) for request in asked]]

    with ThreadPoolExecutor(8) as pool:
        pool.submit(writer.send, "POST", "transaction", {"operations": [{"type": "push", "items": writer.items("unsafe")}], "kv": [put]})
        pair.wait_for_commit()
        nodes[1].logged("commits are waiting for a synchronous standby")
        pair.sql(f"SELECT pg_cancel_backend(pid) {WAITING}")
        eventually("a visible commit", lambda: pair.sql("SELECT count(*) FROM @segment") == "2")
        given_out = [answer for answer in answers() if "unsafe" in answer]
        pair.set_streaming(True)
        assert given_out == []
        eventually("the commit", lambda: all("unsafe" in answer for answer in answers()))
