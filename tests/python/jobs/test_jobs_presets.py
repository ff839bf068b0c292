"""The presets of `configure`, and `jobOptions` for one queue."""

import pytest
from group_control import Controlled
from kafka_node import new_name
from store_features import OFF, ROUTE

DAY_S = 86_400
JOBS = {
    "leaseMode": "message", "retryLimit": 9, "deliveryLimit": 10, "backoffMs": 2000, "backoffFactor": 4, "backoffJitterPercent": 20,
    "jobOptions": True,
}
EVENTS = {"kafkaPartitions": "numbered", "kafkaPartitioner": "hash", "kafkaWidth": 8}
RETENTION = {
    "jobs": {"retentionEnabled": True, "retentionSeconds": 0, "completedRetentionSeconds": DAY_S},
    "events": {"retentionEnabled": True, "retentionSeconds": 7 * DAY_S, "completedRetentionSeconds": 0},
}


def fresh(site):
    """A name without a queue, at both brokers."""
    name = new_name()
    return [Controlled(node, name) for node in site.pair]


def configure(queue, **members):
    answer = queue.send("POST", "configure", {"queue": queue.queue, **members})
    assert answer.status == 200, answer
    return answer.body["options"], answer.ignored


@pytest.mark.parametrize(("preset", "wanted"), [("jobs", JOBS), ("events", EVENTS)])
def test_a_preset_sets_its_options_wherever_it_stands(control_site, preset, wanted):
    wanted = (wanted | RETENTION[preset]).items()
    for members in {}, {"options": {}}, {"ifAbsent": True}, {"mode": "replace"}, {"preset": None, "options": {"preset": preset}}:
        options, ignored = configure(fresh(control_site)[0], **{"preset": preset} | members)
        assert wanted <= options.items() and not ignored and "preset" not in options, members
    queue, _ = fresh(control_site)
    assert wanted <= queue.cli.json("queue", "set", queue.queue, f"preset={preset}")["options"].items()


@pytest.mark.parametrize(("preset", "own", "follows"), [
    ("jobs", {"retryLimit": 20}, {"deliveryLimit": 21}),
    ("jobs", {"retryLimit": 0, "completedRetentionSeconds": 60}, {"deliveryLimit": 10, "retentionEnabled": True}),
    ("jobs", {"retryDelay": 500}, {"backoffMs": None}),
    ("jobs", {"retentionEnabled": False}, {"completedRetentionSeconds": 0}),
    ("events", {"kafkaWidth": 2}, {}),
    ("events", {"kafkaConfigs": {"retention.ms": "5000"}}, {"retentionSeconds": 5}),
])
def test_options_of_the_same_request_win(control_site, preset, own, follows):
    options, ignored = configure(fresh(control_site)[0], preset=preset, options=own)
    assert {name: options.get(name) for name in own | follows} == own | follows and not ignored


@pytest.mark.parametrize("preset", RETENTION)
def test_on_a_queue_with_messages_it_sets_no_retention_and_says_so(control_site, preset):
    a, b = fresh(control_site)
    a.push("old")
    options, ignored = configure(b, preset=preset)
    assert not options["retentionEnabled"] and "a preset sets no retention on a queue that has messages" in ignored
    assert (JOBS if preset == "jobs" else EVENTS).items() <= options.items()
    assert "has messages" in b.cli.run("queue", "set", b.queue, f"preset={preset}")[1]

    # A service names its preset at each start.
    a, b = fresh(control_site)
    before, _ = configure(a, preset=preset)
    a.push("new")
    assert configure(b, preset=preset) == configure(b, preset=preset, mode="replace") == (before, "")


def test_an_unknown_preset_is_refused_with_the_known_ones(control_site):
    queue, _ = fresh(control_site)
    for preset in "job", "", 1:
        answer = queue.send("POST", "configure", {"queue": queue.queue, "preset": preset})
        assert answer.status == 400 and '"jobs" or "events"' in answer.body["error"]
    assert queue.send("GET", f"resources/queues/{queue.queue}").status == 404


def test_job_options_bound_one_queue_without_a_restart(control_site):
    (a, b), (other, _) = fresh(control_site), fresh(control_site)
    for queue in a, other:
        assert "jobOptions" in queue.configure(maxSize=1).ignored
        queue.push("a")
        queue.push("b")
    assert b.cli.json("queue", "set", b.queue, "jobOptions=yes")["options"]["jobOptions"]
    assert b.try_push("c").body["code"] == "queue_full" and other.push("c") == ["queued"]
    refused = b.send("POST", "transaction", {"operations": [{"type": "push", "items": b.items("c")}]})
    assert refused.status == 429
    b.configure(jobOptions=False)
    assert b.push("c") == ["queued"]


def test_job_options_put_priority_and_a_fixed_delay_in_force(control_site):
    namespace = new_name()
    low, high = (Controlled(control_site.pair[0], f"{namespace}.{name}") for name in ("low", "high"))
    for queue, priority in (low, 0), (high, 9):
        queue.configure(namespace=namespace, priority=priority, retryDelay=3_600_000)
        queue.push(*(f"{priority}-{number}" for number in range(5)))
    assert low.pop(route="pop", namespace=namespace, autoAck="true")
    high.configure(jobOptions=True)
    assert [low.pop(route="pop", namespace=namespace, autoAck="true")[0]["data"][0] for _ in range(3)] == ["9"] * 3
    for queue in low, high:
        queue.ack(queue.await_pop()[0], "failed")
    assert low.pop() and not high.pop()


def test_without_their_feature_they_are_refused_and_change_nothing(start_node, store):
    queue = Controlled(start_node("http", **store, **OFF), "jobs")
    for options in {"jobOptions": True}, {"preset": "jobs"}:
        answer = queue.send("POST", "configure", {"queue": "jobs", "options": options})
        assert answer.status == 400 and '{"enable":["job-control"]}' in answer.body["error"]
    assert queue.send("GET", "resources/queues/jobs").status == 404
    queue.ok("PUT", ROUTE, {"enable": ["job-control"]})
    assert queue.configure(jobOptions=True).body["options"]["jobOptions"]
