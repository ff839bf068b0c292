"""A paused group gets no messages at any broker, while its acks and all other groups go on."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import eventually
from dashboard import audited
from group_control import MODES, Controlled, new_queue, of_share
from job_site import GROUP, names
from kafka_groups import Group
from kafka_node import new_name
from kafka_shares import ACCEPT, RENEW, ShareGroup, acquired
from kafka_wire import ok
from store_features import OFF, ROUTE

QUEUE_MODE = "__QUEUE_MODE__"


def pause(queue):
    assert queue.cli.json(*queue.command("pause"))["paused"] is True


@MODES
@pytest.mark.parametrize("group", [GROUP, None])
def test_pops_find_nothing_and_a_waiting_one_wakes_on_resume(control_site, mode, group):
    a, b = new_queue(control_site, mode, group or QUEUE_MODE)
    a.push("held")
    [held] = a.pop(group)
    pause(b)
    assert a.pop(group, wait="true", timeout=300) == [], "without a mesh, this makes it ask the store"
    b.push("next")
    b.push("elsewhere", partition="new")
    assert a.ok("POST", f"lease/{held['leaseId']}/extend", {"seconds": 7200})["renewed"] == 1
    a.ack(held)
    for at in a, b:
        assert at.pop(group) == at.pop(group, autoAck="true") == at.pop(group, wait="true", timeout=300) == []
        assert at.pop(group, f"pop/queue/{at.queue}/partition/0") == []
    assert names(a.pop("others", f"pop/queue/{a.queue}/partition/0")) == ["held"]
    with ThreadPoolExecutor() as pool:
        waiting = [pool.submit(at.await_pop, group) for at in (a, b)]
        assert b.pop(group, wait="true", timeout=300) == [] and not any(pop.done() for pop in waiting)
        assert b.cli.json(*b.command("resume"))["paused"] is False
        assert sorted(names(waiting[0].result() + waiting[1].result())) == ["elsewhere", "next"]


def test_a_busy_broker_stops_without_a_mesh(control_site):
    a, b = new_queue(control_site)
    a.push_many(5000)
    assert a.pop(autoAck="true")
    pause(b)
    eventually("an empty pop", lambda: a.pop(autoAck="true") == [])
    assert a.pending() > 0


def test_a_share_groups_members_get_nothing_but_can_ack_and_renew(control_site):
    group = ShareGroup(control_site.pair[0]).append(1)
    topic, worker = of_share(control_site, group), group.worker()
    worker.take(1)
    pause(topic)
    assert acquired(worker.fetch(max_wait_ms=300)) == {}, "without a mesh, this makes its broker ask the store"
    group.append(1)
    assert worker.ack((0, 0, RENEW), is_renew=True) == worker.ack((0, 0, ACCEPT)) == 0
    assert acquired(worker.fetch(max_wait_ms=500)) == acquired(group.worker().fetch(max_wait_ms=200)) == {}
    assert topic.control("resume").status == 200
    assert worker.take(1) == {1: 1}


@pytest.mark.parametrize("group", [GROUP, None])
def test_it_outlasts_a_kill_and_a_seek(start_node, store, group):
    queue = Controlled(start_node("http", **store), "jobs", group or QUEUE_MODE)
    queue.push("first", "second")
    queue.pop(group, autoAck="true")
    pause(queue)
    queue.node.restart()
    queue = Controlled(queue.node, "jobs", queue.group)
    assert queue.pop(group, "pop/queue/jobs/partition/0") == queue.pop(group) == []
    assert queue.control("seek", {"timestamp": "1970-01-01T00:00:00Z"}).status == 200
    assert queue.pop(group) == queue.pop(group, "pop", namespace="jobs") == []
    assert queue.control("resume").status == queue.control("resume").status == 200
    assert names(queue.pop(group)) == ["first"]
    assert audited([queue.node], "group_resume", 200)


def test_it_shows_wherever_the_group_does(start_node, store):
    queue = Controlled(start_node("http", **store), "jobs")
    queue.push("first", "second")
    for group in GROUP, "others":
        queue.pop(group, autoAck="true")
    pause(queue)
    assert audited([queue.node], "group_pause", 200, f"/{GROUP}/queues/jobs/")

    def paused(rows, name):
        return {row[name]: row.get("paused", False) for row in rows}

    expected, cli = {GROUP: True, "others": False}, queue.cli
    assert paused(queue.ok("GET", "consumer-groups"), "name") == paused(cli.json("group", "ls")["groups"], "group") == expected
    assert paused(queue.ok("GET", "consumer-groups/lagging?minLagSeconds=-1"), "consumer_group") == expected
    assert queue.ok("GET", f"consumer-groups/{GROUP}")["jobs"]["paused"] and cli.json("group", "show", GROUP)["queues"][0]["paused"]
    assert re.search(rf"others +jobs +Stable (?s:.*){GROUP} +jobs +Paused ", cli.terminal("group", "ls"))
    assert re.search(r"jobs +Paused ", cli.terminal("group", "show", GROUP))
    assert "is paused" in cli.terminal("group", "lag", GROUP) and f"{GROUP} (paused)" in cli.terminal("queue", "show", "jobs")
    assert f'; paused: "{GROUP}" on "jobs" |' in cli.run("check", "lag")[0]
    eventually("the metric", lambda: queue.node.metric(f'queen_durable_group_paused{{queue="jobs",group="{GROUP}"}}') == 1)
    assert queue.node.metric("queen_durable_group_paused") == 1
    eventually("the overview", lambda: paused(queue.ok("GET", "live")["groups"] or [], "group") == expected)

    queue.control("resume")
    assert "paused" not in cli.run("check", "lag")[0] + cli.run("group", "ls")[0]


def test_a_group_or_a_queue_that_does_not_exist_is_refused_and_not_created(control_site):
    a, b = new_queue(control_site)
    a.push("job")
    for action in "pause", "resume":
        assert "has never read the queue" in b.cli.error(*b.command(action))
        assert b.control(action).body["code"] == "group_not_found"
        assert Controlled(b.node, "typo").control(action).body["code"] == "queue_not_found"
    assert names(a.pop()) == ["job"]


def test_a_group_that_has_only_read_one_partition_keeps_its_start_in_the_others(control_site):
    a, b = new_queue(control_site)
    a.push("first", "second")
    a.push("elsewhere", partition="new")
    assert names(a.pop(route=f"pop/queue/{a.queue}/partition/0", autoAck="true")) == ["first"]
    pause(a)
    assert a.pop(route=f"pop/queue/{a.queue}/partition/0") == b.pop() == []
    a.control("resume")
    assert sorted(names(a.await_pop() + a.await_pop())) == ["elsewhere", "second"]


@pytest.mark.parametrize("has_members", [True, False])
def test_an_ordinary_kafka_group_is_refused(control_site, has_members):
    topic, wire = Controlled(control_site.pair[1], new_name(), new_name()), control_site.pair[0].connect()
    ok(wire.create(topic.queue, 1))
    group = Group(wire, topic.group)
    ok((group.enter() if has_members else group).commit({0: 0}, topic=topic.queue))
    answer = topic.control("pause")
    assert (answer.status, answer.body["code"]) == (409, "kafka_members")
    assert "share group" in topic.cli.error(*topic.command("pause"))


def test_it_needs_its_store_feature(start_node, store):
    queue = Controlled(start_node("http", **store, **OFF), "jobs")
    queue.push("first", "second", "third")
    queue.pop(autoAck="true")
    assert '{"enable":["job-control"]}' in queue.cli.error(*queue.command("pause"))
    assert names(queue.pop(autoAck="true")) == ["second"]
    queue.ok("PUT", ROUTE, {"enable": ["job-control"]})
    pause(queue)
    assert queue.pop() == []
