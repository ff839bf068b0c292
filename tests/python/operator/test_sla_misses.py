"""Messages that go undelivered miss their queue's `sla`, and a seek hides no late first delivery."""

import re
import urllib.request

import pytest
from confluent_kafka import Consumer, TopicPartition
from conftest import TIMEOUT_S, eventually
from job_site import GROUP, QUEUE, Jobs
from kafka_batches import batch
from kafka_wire import TOPIC, ok

LOOSE, TIGHT = "99% within 1h", "99% within 1us"
BEGINNING = {"timestamp": "2020-01-01T00:00:00Z"}


@pytest.fixture
def jobs(start_node, store):
    return Jobs(start_node(**store, RETENTION_INTERVAL_MS="100").url)


def tally(jobs, families=("messages_total", "missed_total")):
    """By default the messages that were counted, and those that have missed the target."""
    with urllib.request.urlopen(f"{jobs.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
        found = dict(re.findall(rf'queen_queue_sla_(\w+){{.*queue="{jobs.queue}".* (\S+)', response.read().decode()))
    return tuple(float(found.get(family, 0)) for family in families)


def await_overdue(jobs, messages):
    eventually("overdue messages", lambda: tally(jobs, ["overdue_messages"]) == (messages,))


def seek(jobs, to, partition=None, group=GROUP):
    jobs.ok("POST", f"consumer-groups/{group}/queues/{QUEUE}{f'/partitions/{partition}' if partition else ''}/seek", to)


def remove_below(jobs, offset):
    jobs.ok("POST", f"resources/queues/{jobs.queue}/log-start", {"partitions": [{"partition": "0", "offset": offset}]})


def drain(jobs, group=GROUP):
    return sum(map(len, iter(lambda: jobs.pop(group, autoAck="true", batch=100), [])))


def test_what_retention_removes_is_missed_by_each_group_that_was_owed_it(jobs):
    cases = {
        "age": ({"maxWaitTimeSeconds": 1}, [GROUP], (4, 3)),
        "size": ({"retentionBytes": 1}, [GROUP], (3, 2)),
        "queue-mode": ({"maxWaitTimeSeconds": 1}, [None], (4, 3)),
        "no-group": ({"retentionEnabled": True, "retentionSeconds": 1}, [], (4, 4)),
    }
    for name, (options, groups, _) in cases.items():
        queue = jobs.of(name)
        queue.configure(sla=LOOSE)
        for group in groups:
            queue.pop(group)
        for message in "abcd":
            queue.push(message)
        for group in groups:
            assert queue.pop(group) and not queue.pop("later", subscriptionMode="new")
        queue.configure(sla=LOOSE, **options)
    expected = {name: counted for name, (*_, counted) in cases.items()}
    eventually(str(expected), lambda: {name: tally(jobs.of(name)) for name in cases} == expected)


def test_a_message_that_is_skipped_or_deleted_is_missed_once_and_not_in_a_replay(jobs):
    jobs.configure(sla=LOOSE)
    jobs.pop()
    jobs.push(*"abcdefgh")
    jobs.pop(batch=2)
    seek(jobs, {"offset": 5}, "0")
    assert tally(jobs) == (5, 3)
    seek(jobs, BEGINNING)
    seek(jobs, BEGINNING, group="replays")
    remove_below(jobs, 6)
    assert tally(jobs) == (6, 4)
    assert (drain(jobs), drain(jobs, "replays"), tally(jobs)) == (2, 2, (8, 4))


def test_what_a_first_group_skips_is_missed(jobs):
    jobs.configure(sla=TIGHT)
    jobs.push(*"abc")
    await_overdue(jobs, 3)
    jobs.ok("GET", f"pop/queue/{QUEUE}?consumerGroup={GROUP}")
    assert tally(jobs) == (3, 3)


def test_first_deliveries_count_after_seeks_and_replays_do_not(jobs):
    jobs.configure(sla=TIGHT)
    jobs.pop()
    jobs.push(*"abcde")
    jobs.pop(batch=2)
    jobs.push("x", partition="consumed")
    assert drain(jobs) == 1
    jobs.push("y", partition="untouched")
    seek(jobs, {"offset": 0}, "0")
    for _ in range(2):
        seek(jobs, BEGINNING)
        assert (drain(jobs), tally(jobs)) == (7, (7, 7))


def test_overdue_messages_count_after_a_seek_at_another_broker(job_pair):
    one, other = job_pair
    one.configure(sla=TIGHT)
    one.pop()
    one.push(*"abcde")
    one.pop(batch=2)
    await_overdue(one, 3)
    seek(other, BEGINNING)
    assert (len(one.await_pop(batch=10)), tally(one)) == (5, (5, 5))


@pytest.mark.parametrize("mode", ["shards", "facade"])
def test_deleted_records_are_missed_unless_they_were_fetched_or_committed(node):
    wire, jobs = node.connect(), Jobs(node.url, TOPIC)
    ok(wire.create(configs={"sla": LOOSE}))
    wire.append(batch(b"1", b"2"))
    assert len(wire.values()) == 2
    wire.append(batch(*[b"3"] * 5))
    remove_below(jobs, 3)
    assert tally(jobs) == (3, 1)
    consumer = Consumer({"bootstrap.servers": node.address, "group.id": GROUP})
    consumer.commit(offsets=[TopicPartition(TOPIC, 0, 5)], asynchronous=False)
    consumer.close()
    remove_below(jobs, 7)
    assert tally(jobs) == (5, 3)


def test_an_ephemeral_group_that_expires_misses_what_only_it_had_left(start_node):
    jobs = Jobs(start_node(QUEEN_EPHEMERAL_GROUP_IDLE_S="1", QUEEN_EPHEMERAL_KEEP_DECLARED_GROUPS="false").url)
    jobs.ok("POST", "ephemeral/configure", {"queue": QUEUE, "options": {"sla": LOOSE, "leaseSeconds": 3600}})
    jobs.ok("POST", "ephemeral/push", {"queue": QUEUE, "messages": [{"payload": 1}] * 4})

    def pop(group, query):
        return jobs.ok("GET", f"ephemeral/pop?queue={QUEUE}&group={group}&{query}")["messages"]

    # A lease keeps a group.
    [leased] = pop("dies", "batch=1")
    assert len(pop("lives", "batch=1") + pop("lives", "batch=3&autoAck=true")) == 4
    jobs.ok("POST", "ephemeral/ack", {"queue": QUEUE, "group": "dies", "acks": [{"id": leased["id"]}]})
    eventually("the misses", lambda: tally(jobs) == (8, 3))
