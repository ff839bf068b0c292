"""A queue's rates and SLA: of the whole cluster, of any queue, and of one tenant."""

import json
import re
import threading
import uuid

import pytest
from cluster_views import view
from command import Cli, forward, server, three_brokers
from conftest import TIMEOUT_S, Broker, eventually
from job_site import Jobs

KINDS = ["durable", "ephemeral"]
TARGET = "99% within 10m"


@pytest.fixture(scope="module")
def clis():
    with three_brokers() as nodes:
        yield [Cli(node.url) for node in nodes]


def view_during_traffic(worker, viewer, kind):
    """The view, if it has rates after one more message."""
    worker.run("push", kind, f"--{kind}", 1)
    worker.run("pop", kind, f"--{kind}", "--all")
    shown = viewer.json("queue", "show", kind, f"--{kind}")
    return shown["rates"] and all(shown["rates"][of] for of in ("pushed", "pushedBytes", "delivered")) and shown


@pytest.mark.parametrize("kind", KINDS)
def test_every_broker_shows_what_went_through_one(clis, kind):
    clis[0].run("queue", "set", kind, f"--{kind}", f"sla={TARGET}")

    def has_all(viewer):
        shown = view_during_traffic(clis[0], viewer, kind)
        return shown and not shown["missing"] and shown["sla"] and shown["sla"]["last1h"]["messages"]

    eventually("the traffic at all brokers", lambda: all(map(has_all, clis)))
    table = r"Pushed +[\d.]+/s, .*B/s\nDelivered +[\d.]+/s\nRefused pushes +[\d.]+/s\nSLA +99% within \w+: kept; 0 of \d+ missed"
    eventually("the table", lambda: re.search(table, clis[2].terminal("queue", "show", kind)))
    view(clis[1], holds=lambda report: report["queueCount"][kind] == sum(of["kind"] == kind for of in report["queues"]) > 0)


@pytest.mark.parametrize("kind", KINDS)
def test_a_queue_beyond_the_limit_of_the_metrics_has_rates_for_its_own_tenant(tmp_path, request, kind):
    settings = {"QUEEN_METRICS_QUEUES_MAX": "0", "QUEEN_TENANCY_HEADER": "true", "QUEEN_EPHEMERAL_REQUIRE_GRANT": "false"}
    node = Broker(tmp_path, settings=settings)
    request.addfinalizer(node.kill)
    own, other = (Cli(node.url, QUEEN_TENANT=uuid.uuid4()) for _ in range(2))
    other.run("queue", "set", kind, f"--{kind}", f"sla={TARGET}")
    eventually("the other tenant's SLA", lambda: other.json("queue", "show", kind)["sla"])
    assert eventually("rates", lambda: view_during_traffic(own, own, kind))["sla"] is None
    assert other.json("queue", "show", kind)["rates"] == {"pushed": 0, "pushedBytes": 0, "delivered": 0, "refused": 0}


@pytest.mark.parametrize("query, cause", [("", "`queue`"), ("queue=", "`queue`"), ("queue=q&kind=kafka", "`kind`")])
def test_a_wrong_query_is_refused(clis, query, cause):
    answer = Jobs(clis[0].url).send("GET", f"live/queue?{query}")
    assert answer.status == 400 and cause in answer.body["error"]


@pytest.mark.parametrize("kind, requests", [("durable", 2), ("ephemeral", 3)])
def test_the_requests_that_may_wait_for_a_hung_member_are_sent_at_once(broker, kind, requests):
    Cli(broker.url).run("push", "q", f"--{kind}", 1)
    all_sent = threading.Barrier(requests, timeout=TIMEOUT_S)

    def hold(request, body):
        if re.search("cluster=true|live/queue", request.path):
            all_sent.wait()
        return forward(broker.url, request.path, body)

    with server(hold) as url:
        assert Cli(url).json("queue", "show", "q")["messages"] == 1


def test_without_the_routes_the_rest_is_shown(clis):
    jobs = Jobs(clis[0].url)
    jobs.push("a")
    jobs.ack(*jobs.await_pop(), "dlq")

    def as_older(request, body):
        return forward(jobs.url, re.sub("live/queue|dlq/errors", "unknown", request.path), body)

    with server(as_older) as url:
        out, notes = Cli(url).run("queue", "show", jobs.queue)
        assert json.loads(out).items() >= {("deadLetters", 1), ("rates", None), ("deadLetterErrors", None)}
        assert notes.count("older release") == 2
        assert "has 1 dead letter |" in Cli(url).run("check", "dlq", code=1)[0]
