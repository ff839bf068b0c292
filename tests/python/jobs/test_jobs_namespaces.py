"""A broker remembers the queues of a namespace or a task, and still notices every change of them."""

import pytest
from conftest import eventually
from job_site import GROUP, SWITCH, Jobs, names

from perf.lib.harness.relay import DatabaseProxy

SCOPES = [{"namespace": "work"}, {"task": "mail"}]


class CountingProxy(DatabaseProxy):
    responses = b""

    def send_response(self, connection, data):
        self.responses += data
        connection.client.sendall(data)


def make(jobs, queue, priority=0, namespace="work", task="mail"):
    jobs.of(queue).configure(namespace=namespace, task=task, priority=priority)
    return jobs.of(queue)


def take(jobs, scope, **query):
    return names(jobs.pop(route="pop", autoAck="true", **scope, **query))


@pytest.mark.parametrize("scope", SCOPES, ids=["namespace", "task"])
def test_pops_do_not_read_the_idle_queues_again(start_node, database, scope):
    with CountingProxy(database) as proxy:
        jobs = Jobs(start_node("http", DATABASE_URL=proxy.url + "?sslmode=disable", **SWITCH).url)
        make(jobs, "idle-queue")
        top = make(jobs, "top", 1)

        def reads_idle_queue():
            top.push(str(len(proxy.responses)))
            before = len(proxy.responses)
            assert take(jobs, scope)
            return b"idle-queue" in proxy.responses[before:]

        assert reads_idle_queue()
        # Its creation is reported for as long as an older transaction is open, and background work reads it too.
        eventually("ten pops in a row without it", lambda: not any(reads_idle_queue() for _ in range(10)))


def check_changes(jobs, other, scope):
    """`other` changes the queues that `jobs` pops."""
    def next_is(name):
        # The second pop has a listing again.
        assert [take(jobs, scope) for _ in range(2)] == [[f"{name}{number}"] for number in next(numbers[name])]

    def fill(queue):
        queue.push(*(f"{queue.queue}{number}" for number in range(8)))
        numbers[queue.queue] = iter([(0, 1), (2, 3), (4, 5), (6, 7)])

    numbers = {}
    fill(make(other, "a", 1))
    make(other, "idle")
    next_is("a")
    fill(make(other, "b", 2))
    next_is("b")
    make(other, "a", 3)
    next_is("a")
    make(other, "a", 3, "rest", "rest")
    next_is("b")
    make(other, "a", 3)
    next_is("a")
    other.ok("DELETE", "resources/queues/a")
    next_is("b")
    # A pop registers its deleted group on all queues again, also on those that it takes nothing from.
    other.ok("DELETE", f"consumer-groups/{GROUP}/queues/idle")
    assert take(jobs, scope, subscriptionMode="new") == ["b6"]
    other.of("idle").push("late")
    assert take(jobs, scope, subscriptionMode="new", batch=9, partitions=9) == ["b7", "late"]


@pytest.mark.parametrize("scope", SCOPES, ids=["namespace", "task"])
def test_a_pop_follows_the_changes_at_its_broker(start_node, scope):
    jobs = Jobs(start_node("http", **SWITCH).url)
    check_changes(jobs, jobs, scope)


def test_a_pop_follows_the_changes_at_another_broker(job_pair):
    check_changes(*job_pair, SCOPES[0])
