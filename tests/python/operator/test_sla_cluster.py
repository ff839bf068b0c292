"""The cluster's verdict on an SLA: the same at every broker, also while members stop, crash or hang."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_views import view
from command import Cli, reaches_all, three_brokers
from conftest import TIMEOUT_S, eventually
from kafka_wire import TOPIC

# Every message keeps the first, and none that has to wait for its pop keeps the second.
LOOSE, TIGHT = "99% within 1h", "99% within 1us"


@pytest.fixture
def nodes():
    with three_brokers() as nodes:
        yield nodes


def wait_for(nodes, expected, query=""):
    """Until every broker lists these queues, each with its state, messages, misses and overdue messages."""

    def is_reached(node):
        live = node.call("GET", f"live?cluster=true&{query}")
        rows = [(of["name"], (of["state"], of["last1h"]["messages"], of["last1h"]["missed"], of["overdue"])) for of in live["slas"] or []]
        return sorted(rows) == sorted(expected.items()) and not live["missing"]

    eventually(str(expected), lambda: all(map(is_reached, nodes)))


def wait_for_check(node, state, text, *arguments):
    """On a busy machine, any one check may lack a member."""

    def is_reached():
        with Cli(node.url).running("check", "sla", "--output", "json", *arguments) as process:
            verdict = json.loads(process.communicate(timeout=TIMEOUT_S)[0])
        return verdict["state"] == state and text in verdict["summary"]

    eventually(f"{state}: {text}", is_reached)


def deliver(node, count):
    node.push(*range(count))
    node.pop_data(count)


def declare(node, queue, target):
    node.call("POST", "ephemeral/configure", {"queue": queue, "options": {"sla": target}})


def push_ephemeral(node, queue, partitions):
    for partition in partitions:
        node.call("POST", "ephemeral/push", {"queue": queue, "partition": str(partition), "messages": [{"payload": 1}]})


def pop_ephemeral(node, queue, partitions):
    for partition in partitions:
        assert node.call("GET", f"ephemeral/pop?queue={queue}&partition={partition}&autoAck=true")["messages"]


def test_one_overdue_message_among_many_keeps_the_sla_everywhere_and_misses_at_one_broker_do_not(nodes):
    a, b, _ = nodes

    def are_400_in_time():
        a.configure(sla=LOOSE)
        a.configure(sla="99% within 1s")
        deliver(a, 400)
        return a.metric("queen_queue_sla_missed_total") == 0

    a.configure(sla=LOOSE)
    a.pop()
    eventually("deliveries without a stall", are_400_in_time)
    a.push("waits")
    wait_for(nodes, {TOPIC: ("kept", 400, 0, 1)})
    for node in nodes:
        wait_for_check(node, "ok", "kept; 0 of 400 missed in the last hour, 1 overdue")
    wait_for_check(b, "critical", "0 of 0 missed", "--local")

    a.push(*range(9), partition=1)
    wait_for(nodes, {TOPIC: ("missed", 400, 0, 10)})
    b.pop_data(10)
    for node in nodes:
        wait_for_check(node, "critical", "missed; 10 of 410 missed in the last hour, 0 overdue")


def test_a_first_group_counts_what_has_waited_for_it_at_any_broker_and_a_second_does_not(nodes):
    a, b, c = nodes
    a.configure(sla=TIGHT)
    a.push(1, 2, 3)
    eventually("a message", lambda: b.pop("batch=1&autoAck=true"))
    a.pop_data(2)
    eventually("the replay", lambda: c.pop("batch=3&autoAck=true", group="replays"))
    wait_for(nodes, {TOPIC: ("missed", 3, 3, 0)})


def test_a_rolling_restart_that_nobody_watches_keeps_the_hour_and_a_new_queue_does_not_inherit_it(nodes):
    a, b, _ = nodes
    declare(a, "e", TIGHT)
    push_ephemeral(a, "e", range(24))
    pop_ephemeral(a, "e", range(12))
    a.configure(sla=TIGHT)
    a.pop()
    for node in nodes:
        deliver(node, 5)
        assert node.stop() == 0
        node.restart()
        eventually("all members", lambda: all(map(reaches_all, nodes)))
    deliver(b, 1)
    wait_for(nodes, {TOPIC: ("missed", 16, 16, 0), "e": ("missed", 12, 12, 12)})
    assert [node.metric("queen_queue_sla_messages_total") for node in nodes] == [0, 1, 0]

    a.call("DELETE", f"resources/queues/{TOPIC}")
    a.configure(sla=TIGHT)
    declare(a, "e", LOOSE)
    wait_for(nodes, dict.fromkeys([TOPIC, "e"], ("idle", 0, 0, 0)))


@pytest.mark.full
def test_a_restarted_member_does_not_hide_a_stalled_replay(nodes):
    a, _, c = nodes
    a.configure(sla=TIGHT, leaseTime=600)
    a.push(1, 2, 3)
    assert a.pop("batch=1")
    wait_for(nodes, {TOPIC: ("missed", 1, 1, 2)})
    c.restart()
    eventually("its first look", lambda: any(row["overdue"] is not None for row in c.call("GET", "live")["slas"] or []))
    live = view(c, holds=lambda live: len(live["members"]) == 3 and live["slas"])
    assert live["slas"][0]["overdue"] == 2


def test_a_member_that_hangs_or_crashes_is_named_and_its_deliveries_still_count(nodes):
    a, b, c = nodes
    a.configure(sla=LOOSE)
    a.pop()
    deliver(a, 7)
    # A change of the members saves the wait for the next round.
    c.stop()

    def is_replicated():
        with a.frozen():
            live = eventually("a missing member", lambda: (live := b.call("GET", "live?cluster=true"))["missing"] and live)
        wait_for([b], {TOPIC: ("kept", 7, 0, 0)})
        return [row["last1h"]["messages"] for row in live["slas"] or []] == [7]

    eventually("a replica", is_replicated)
    a.kill()
    wait_for_check(b, "unknown", "0 of 7 missed in the last hour, 0 overdue; a is missing")
    a.restart()
    wait_for([a, b], {TOPIC: ("kept", 7, 0, 0)})


def test_a_queue_is_summed_although_it_is_not_among_the_100_worst_of_every_member(nodes):
    a, b, _ = nodes

    def miss(queue):
        a.call("POST", "configure", {"queue": queue, "options": {"sla": TIGHT}})
        a.call("GET", f"pop/queue/{queue}")
        a.push(1, queue=queue)
        eventually("the message", lambda: a.call("GET", f"pop/queue/{queue}?autoAck=true"))

    def messages(node, query):
        return {row["name"]: row["last1h"]["messages"] for row in node.call("GET", f"live?{query}")["slas"] or []}

    a.configure(sla=LOOSE)
    a.pop()
    deliver(a, 1)
    deliver(b, 2)
    worst = {f"q{number}": 1 for number in range(100)}
    with ThreadPoolExecutor(10) as pool:
        list(pool.map(miss, worst))
    eventually("the 100 worst", lambda: messages(a, "") == messages(b, "cluster=true") == worst)
    eventually("the sum", lambda: messages(b, f"cluster=true&slaQueue={TOPIC}") == {TOPIC: 3})
