"""`maxSize` on a queue with many idle partitions, which a count does not read again."""

import re
import time

import pytest
from confluent_kafka import Consumer, TopicPartition
from job_site import GROUP, QUEUE, SWITCH, Jobs

from perf.lib.harness.relay import DatabaseProxy


class RecordingProxy(DatabaseProxy):
    """Keeps what the database answers."""

    def __init__(self, url):
        self.answers = []
        super().__init__(url + "?sslmode=disable")

    def send_response(self, connection, data):
        self.answers.append(data)
        super().send_response(connection, data)


@pytest.fixture
def relay(database):
    with RecordingProxy(database) as proxy:
        yield proxy


def consumed(jobs, partitions, prefix=""):
    """Leaves a queue with room for two, whose partitions have been counted as idle."""
    jobs.ok("POST", "push", {"items": [jobs.items("old", partition=f"{prefix}{n}")[0] for n in range(partitions)]})
    jobs.pop()
    jobs.ok("POST", f"consumer-groups/{GROUP}/queues/{QUEUE}/seek", {"toEnd": True})
    jobs.configure(maxSize=3)
    jobs.push("first")
    assert [pending(jobs) for _ in range(2)] == [1, 1]
    return jobs


def pending(jobs):
    """What a count finds, as its refusal of a large push says."""
    answer = jobs.try_push(*"wxyz")
    assert answer.status == 429, answer
    return int(answer.body["error"].split(" has ")[1].split()[0])


def test_a_push_after_a_pause_reads_few_idle_partitions(relay, start_node):
    jobs = consumed(Jobs(start_node(DATABASE_URL=relay.url, **SWITCH).url), 1500, "idle-")
    time.sleep(1.6)
    relay.answers.clear()
    assert jobs.push("a") == ["queued"] and pending(jobs) == 2
    assert 0 < len(set(re.findall(rb"idle-\d+", b"".join(relay.answers)))) <= 1000


@pytest.mark.parametrize("served_by", ["shards", "facade"])
def test_idle_partitions_count_again_after_a_push_a_seek_or_a_commit(start_node, served_by):
    node = start_node(served_by, **SWITCH)
    jobs = consumed(Jobs(node.url), 1000)
    jobs.push("a", partition="700")
    assert pending(jobs) == 2
    jobs.ok("POST", f"consumer-groups/{GROUP}/queues/{QUEUE}/partitions/300/seek", {"offset": 0})
    assert pending(jobs) == 3
    consumer = Consumer({"bootstrap.servers": node.address, "group.id": GROUP})
    for count, partition in (4, 900), (5, 400):
        consumer.commit(offsets=[TopicPartition(QUEUE, partition, 0)], asynchronous=False)
        assert pending(jobs) == count
    consumer.close()


def test_idle_partitions_count_again_after_what_another_broker_does(job_pair):
    one, other = job_pair
    consumed(one, 1000)
    other.push("a", partition="700")
    other.push("b", partition="new")
    assert pending(one) == 3
    other.ok("POST", f"consumer-groups/{GROUP}/queues/{QUEUE}/partitions/300/seek", {"offset": 0})
    assert [pending(one) for _ in range(2)] == [4, 4]
    other.pop("further")
    assert pending(one) == 1003
