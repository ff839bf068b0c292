"""`deadLetterRetentionSeconds` removes dead letters by the time of their failure."""

from conftest import eventually
from dashboard import audited
from group_control import Controlled, new_queue
from store_features import OFF, ROUTE

OPTION = "deadLetterRetentionSeconds"
HOUR_US = 3_600_000_000


def bury(queue):
    """Makes dead letters of all messages, in a queue with leases per message."""
    while queue.pending():
        queue.ack_all(queue.await_pop(batch=1000, partitions=64), "dlq")


def age(site, hours):
    """Makes all dead letters older. A read comes first, so that the journal has none."""
    site.pair[0].call("GET", "dlq?limit=1")
    site.sql(f"UPDATE @dead_letter SET failed_us = failed_us - {hours * HOUR_US}")


def test_only_the_old_letters_of_a_queue_with_the_option_go(control_site):
    (a, b), (other, _) = new_queue(control_site, "message"), new_queue(control_site, "message")
    for queue in a, other:
        queue.push("old")
        bury(queue)
    age(control_site, 2)
    a.push("young")
    bury(a)
    assert b.cli.json("queue", "set", b.queue, f"{OPTION}=1h")["options"][OPTION] == 3600
    assert audited([b.node], "durable_configure", 200, OPTION)
    eventually("the old letter to go", lambda: a.letters() == ["young"])
    assert other.letters() == ["old"] and len(a.pop("others", batch=10)) == 2

    assert OPTION not in b.cli.json("queue", "set", b.queue, f"{OPTION}=")["options"]
    assert a.ok("GET", f"resources/queues/{a.queue}")["defaultOptions"][OPTION] == 0
    other.configure(**{OPTION: 1})
    eventually("the other queue's letter to go", lambda: other.letters() == [])
    assert a.letters() == ["young"]


def test_more_letters_and_partitions_than_a_step_takes_all_go_beside_retention_of_messages(control_site):
    a, _ = new_queue(control_site, "message")
    a.push_many(2500)
    a.ok("POST", "push", {"items": [{"queue": a.queue, "partition": f"p{n}", "payload": n} for n in range(1100)]})
    bury(a)
    a.configure(**{OPTION: 1}, maxWaitTimeSeconds=3600)
    eventually("all letters to go", lambda: a.letter_rows() == [])
    assert a.ok("GET", f"resources/queues/{a.queue}")["totals"]["total"] == 3600


def test_it_is_refused_without_its_feature_and_changes_nothing(start_node, store):
    queue = Controlled(start_node("http", **store, **OFF), "jobs")
    queue.configure(leaseTime=5, **{OPTION: 0})
    for conditions in {}, {"queue": "new"}, {"queue": "new", "ifAbsent": True}:
        answer = queue.send("POST", "configure", {"queue": "jobs", "options": {OPTION: 60, "leaseTime": 9}} | conditions)
        assert answer.status == 400 and '{"enable":["job-control"]}' in answer.body["error"]
    assert "job-control" in queue.cli.error("queue", "set", "jobs", f"{OPTION}=60")
    assert queue.ok("GET", "resources/queues/jobs")["options"]["leaseTime"] == 5
    assert queue.send("GET", "resources/queues/new").status == 404
    queue.ok("PUT", ROUTE, {"enable": ["job-control"]})
    assert queue.configure(**{OPTION: 60}).body["options"][OPTION] == 60
    assert queue.send("POST", "configure", {"queue": "jobs", "options": {OPTION: -1}}).status == 400
