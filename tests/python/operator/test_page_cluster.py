"""The live page in Chromium, on three brokers behind a round-robin load balancer."""

import collections
import itertools
import os

import pytest
from conftest import eventually
from credentials import token
from dashboard import SCRIPT, TOKENS, audited, fail, proxy, push
from job_site import Jobs, names
from mesh_nodes import IDS, PATIENT

from perf.lib.harness.broker import mesh_settings

pytestmark = pytest.mark.full


@pytest.fixture
def start_three(start_node, database):
    def start(first_program=None, **settings):
        nodes = [
            start_node("http", program=program, DATABASE_URL=database, **mesh, **PATIENT, **settings)
            for mesh, program in zip(mesh_settings(IDS), [first_program, None, None], strict=True)
        ]
        eventually("all members", lambda: all(len(node.call("GET", "live")["members"]) == 3 for node in nodes))
        return nodes

    return start


def balancer(nodes, index_from=None):
    """Each route takes its own turns, so that it meets every broker whatever the order of the requests."""
    turns = collections.defaultdict(lambda: itertools.cycle(nodes))
    if index_from:
        turns["/"] = itertools.repeat(index_from)
    return proxy(lambda path: next(turns[path.split("?")[0]]), headers={"via": "1.0 test"})


def follow_red_line(open_tab, url, **claims):
    tab = open_tab(url)
    tab.expects_failures = True
    tab.give_token(token(**claims))
    tab.sees("#totals", "Brokers3 of 3")
    line = tab.sees("#notices .bad a", "The queue orders misses its SLA")
    tab.photograph("cluster")
    line.click()
    tab.sees("#queue-traffic", "SLAmissed")
    return tab


def stays(tab, subject):
    for _ in range(6):
        tab.wait_for_polls(1)
        assert tab.page.locator("#server").text_content() == subject
        assert tab.page.locator("#notices .info").count() == 0


def test_from_the_red_line_an_operator_frees_a_hung_worker_and_redrives_one_error_but_a_reader_cannot(start_three, open_tab):
    nodes = start_three(**TOKENS)
    jobs = Jobs(nodes[0].url, "orders", token(role="admin"))
    jobs.configure(sla="99% within 1s", leaseTime=3600)
    assert jobs.pop() == []
    jobs.push("a", "b", "c", "held", "behind")
    for error in SCRIPT, "no such customer", SCRIPT:
        fail(nodes[0], "orders", "workers", error)
    assert names(Jobs(nodes[2].url, "orders", token(role="read-write", sub=f"hung{SCRIPT}")).await_pop()) == ["held"]

    with balancer(nodes) as url:
        reader = follow_red_line(open_tab, url, role="read-only", sub="rita")
        for panel, row in ("#queue-leases", "hung"), ("#queue-errors", SCRIPT), ("#queue-groups", "workers"):
            reader.propose(panel, row)
            if panel == "#queue-groups":
                reader.page.get_by_label("Move to").select_option("end")
            reader.confirm("Refused: ")
        reader.page.close()
        assert jobs.pop() == []

        tab = follow_red_line(open_tab, url, role="read-write", sub="olga")
        lease = tab.sees("#queue-leases tr", f"hung{SCRIPT}").text_content()
        (listed,) = jobs.ok("GET", "resources/queues/orders/leases")["leases"]
        assert listed["holder"]["address"] in lease and listed["holder"]["broker"] in lease
        tab.sees("#queue-options", "leaseTime3600")
        tab.sees("#queue-errors tr", "no such customer1")
        tab.photograph("queue")
        tab.propose("#queue-leases", "hung")
        tab.sees("#action-effect", "1 message will be delivered again")
        tab.photograph("release")
        assert tab.posts() == []
        tab.confirm("Released 1 message.")
        tab.sees("#queue-leases", "No worker holds a lease")

        tab.propose("#queue-errors", SCRIPT)
        tab.sees("#action-effect", "2 dead letters will go back")
        tab.confirm("Redrove 2 dead letters.")
        tab.sees("#queue-totals", "Dead letters1")
        assert tab.page.evaluate("window.broken") is None and tab.page.locator("main script, main img").count() == 0

    assert [names(jobs.await_pop(autoAck="true")) for _ in range(4)] == [["held"], ["behind"], ["a"], ["c"]]
    assert [letter["data"] for letter in jobs.ok("GET", "dlq?queue=orders")["messages"]] == ["b"]
    for action in "lease_release", "dlq_redrive":
        assert audited(nodes, action, 403, "rita") == audited(nodes, action, 200, "olga") == 1


def test_the_page_sums_all_brokers_leads_to_each_and_names_one_that_is_down(start_three, open_tab):
    nodes = start_three()
    for node, count in zip(nodes, [100, 20, 3], strict=True):
        push(node, "durable", "orders", range(count))
    with balancer(nodes) as url:
        tab = open_tab(url)
        tab.expects_failures = True
        tab.sees("#totals", "Pushed123")
        stays(tab, "Cluster")
        tab.sees("#members a", "queen-2").click()
        tab.sees("#totals", "Pushed20")
        tab.sees("#cores tr", "data 0")
        stays(tab, "queen-2")
        tab.photograph("broker")
        tab.sees("#broker a").click()
        tab.sees("#totals", "Pushed123")
        nodes[2].kill()
        tab.sees("#notices .bad", "queen-3 does not answer")
        tab.sees("#totals", "Brokers2 of 3")
        stays(tab, "Cluster")
        tab.photograph("missing")
        tab.sees("#queues a", "orders").click()
        tab.sees("#queue-traffic", "no report from queen-3")


def test_the_pages_of_both_releases_load_and_work_during_an_upgrade(start_three, open_tab):
    older, newer, _ = nodes = start_three(os.environ["QUEEN_BEFORE_LEASES_BIN"])
    push(newer, "durable", "orders", ["a", "b"])
    for error in "timeout", "other":
        fail(newer, "orders", "workers", error)
    with balancer(nodes, index_from=newer) as url:
        tab = open_tab(url)
        tab.expects_failures = True
        tab.sees("#notices", "queen-1 runs an older release. The figures lack")
        stays(tab, "Cluster")
        tab.sees("#queues a", "orders").click()
        tab.propose("#queue-errors", "timeout")
        tab.confirm("Redrove 1 dead letter.")
        assert [request.response().status for request in tab.posts()] == [400, 200]
        tab.page.close()
    with balancer(nodes[::-1], index_from=older) as url:
        tab = open_tab(url)
        tab.expects_failures = True
        tab.sees("#queues a", "orders")
