"""A named group gets what is pushed after its first pop, also to queues and partitions that did not exist then."""

import itertools
import time

import pytest
from deployment import deployed
from job_site import Jobs
from kafka_node import HttpNode

ROUTES = {
    "namespace": "pop?namespace={name}",
    "task": "pop?task=for-{name}",
    "partition": "pop/queue/{name}.for-{name}/partition/0?batch=9",
}
_numbers = itertools.count()


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def site(request, tmp_path_factory):
    with deployed(HttpNode, request.param, tmp_path_factory) as site:
        site.pair = site.start_pair()
        yield site


class Reader:
    """A group that names no start, and a queue that its pops would find."""

    def __init__(self, site, by):
        self.name = f"n{next(_numbers)}"
        self.first, self.second = (Jobs(node.url, f"{self.name}.for-{self.name}") for node in site.pair)
        self.route = ROUTES[by].format(name=self.name) + "&autoAck=true&consumerGroup="

    def pop(self, at, group=None):
        answer = at.ok("GET", self.route + (group or self.name))
        return [message["data"] for message in answer["messages"]] if answer else []


@pytest.mark.parametrize("by", ROUTES)
def test_the_first_pop_sets_the_start_for_all_brokers_and_only_for_its_group(site, by):
    reader = Reader(site, by)
    assert reader.pop(reader.first) == []
    assert reader.first.send("GET", f"resources/queues/{reader.first.queue}").status == 404
    reader.first.push("new")
    assert reader.pop(reader.second, "later") == []
    assert reader.pop(reader.second) == ["new"]


def test_it_holds_in_a_further_queue_and_a_further_partition_after_a_restart(site):
    by_namespace, by_partition = Reader(site, "namespace"), Reader(site, "partition")
    by_namespace.first.push("old")
    by_partition.first.push("old", partition="other")
    for reader in by_namespace, by_partition:
        assert reader.pop(reader.first) == []
    site.pair[0].restart()
    by_namespace.first.of(f"{by_namespace.name}.further").push("new")
    by_partition.first.push("new")
    for reader in by_namespace, by_partition:
        assert reader.pop(reader.first) == ["new"]


@pytest.mark.parametrize("by", ["namespace", "partition"])
@pytest.mark.parametrize("where", ["", "/queues/{queue}"], ids=["everywhere", "on its queue"])
def test_a_deleted_group_starts_anew(site, by, where):
    reader = Reader(site, by)
    assert reader.pop(reader.first) == []
    reader.first.push("old")
    assert reader.pop(reader.first) == ["old"]
    reader.first.ok("DELETE", f"consumer-groups/{reader.name}{where.format(queue=reader.first.queue)}")
    assert reader.pop(reader.first) == []


@pytest.mark.parametrize(("first", "then"), [("partition", "queue"), ("namespace", "queue"), ("namespace", "partition"), ("task", "namespace")])
def test_it_holds_for_another_kind_of_pop(site, first, then):
    reader = Reader(site, first)
    assert reader.pop(reader.first) == []
    reader.first.push("new")
    reader.route = (ROUTES | {"queue": "pop/queue/{name}.for-{name}?batch=9"})[then].format(name=reader.name) + "&autoAck=true&consumerGroup="
    assert reader.pop(reader.second) == ["new"]


def test_it_outlasts_a_deletion_of_the_group_on_an_unrelated_queue(site):
    reader = Reader(site, "namespace")
    reader.first.ok("GET", f"pop/queue/other-{reader.name}.a?consumerGroup={reader.name}")
    assert reader.pop(reader.first) == []
    reader.first.ok("DELETE", f"consumer-groups/{reader.name}/queues/other-{reader.name}.a")
    reader.first.push("new")
    assert reader.pop(reader.first) == ["new"]


@pytest.mark.parametrize("by", ["namespace", "partition"])
def test_a_group_without_a_queue_starts_again_after_its_deletion_at_another_broker(site, by):
    reader = Reader(site, by)
    assert reader.pop(reader.first) == []
    reader.second.ok("DELETE", f"consumer-groups/{reader.name}")
    time.sleep(0.6)
    assert reader.pop(reader.first) == []
    reader.first.push("new")
    assert reader.pop(reader.first) == ["new"]


def test_further_pops_store_nothing_and_those_of_a_month_ago_make_room(site):
    site.sql("DELETE FROM @first_pop")
    idle, active, new = (Reader(site, "partition") for _ in range(3))
    for reader in idle, active:
        for broker in reader.first, reader.second, reader.first:
            reader.pop(broker)
    assert site.sql("SELECT count(*) FROM @first_pop") == "2"
    site.sql(f"UPDATE @first_pop SET seen_us = seen_us - 31 * 86400000000 WHERE group_name = '{idle.name}'")
    new.pop(new.first)
    assert set(site.sql("SELECT group_name FROM @first_pop").split()) == {active.name, new.name}
