"""Queues with leases per message, and a broker on each database that the tests of a module share."""


import pytest
from deployment import deployed
from job_site import GROUP, HOUR_MS, SWITCH, Jobs, ack_of
from kafka_node import Node, new_name

# The most unfinished messages of a group in a partition.
BOUND = 2000
WITHOUT_JOB_CONTROL = {"QUEEN_STORE_FEATURES": "bodiesApart,journal,shared-leases"}


class Parallel(Jobs):
    """`Jobs` on a queue with leases per message."""

    def create(self, **options):
        self.configure(leaseMode="message", leaseTime=3600, **options)
        return self

    def take(self, *names):
        """Pushes messages, and leases each with a pop of its own."""
        self.push(*names)
        return [message for _ in names for message in self.await_pop()]

    def push_many(self, count, partition="0"):
        for first in range(0, count, 5000):
            numbers = range(first, min(first + 5000, count))
            self.ok("POST", "push", {"items": [{"queue": self.queue, "partition": partition, "payload": n} for n in numbers]})

    def ack_all(self, messages, status="completed", **members):
        return self.ack_batch([ack_of(message, status, **members) for message in messages])

    def ack_batch(self, acks):
        results = self.ok("POST", "ack/batch", {"consumerGroup": GROUP, "acknowledgments": acks})
        assert all(result["success"] for result in results), results
        return results

    def delay(self, *messages):
        self.ack_all(messages, "retry", retryAfterMs=HOUR_MS)

    def is_refused(self, message):
        return not self.ok("POST", "ack", ack_of(message))[0]["success"]

    def unfinished(self):
        """The numbers of messages that are leased, delayed and due."""
        counts = self.ok("GET", f"resources/queues/{self.queue}")["totals"].get("unfinished", {})
        return tuple(counts.get(state, 0) for state in ("leased", "delayed", "due"))

    def letters(self):
        return sorted(letter["data"] for letter in self.ok("GET", f"dlq?queue={self.queue}")["messages"])

    def seek(self, offset):
        self.ok("POST", f"consumer-groups/{GROUP}/queues/{self.queue}/partitions/0/seek", {"offset": offset})

    def remove_below(self, offset):
        self.ok("POST", f"resources/queues/{self.queue}/log-start", {"partitions": [{"partition": "0", "offset": offset}]})


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def lease_node(request, tmp_path_factory):
    with deployed(Node, request.param, tmp_path_factory, RETENTION_INTERVAL_MS="100", **SWITCH) as deployment:
        yield deployment.start()


@pytest.fixture
def parallel(lease_node):
    return Parallel(lease_node.url, new_name()).create()
