"""The serial round trips to PostgreSQL that Kafka's commits and transactions wait for."""

import itertools

import pytest
from kafka_batches import batch
from kafka_cluster import patient_settings, wait_for_coordinator
from kafka_groups import Group
from kafka_transactions import TRANSACTION_KEY, V1, V2, Brokers, Producer
from kafka_wire import TOPIC, ok, retried

from perf.lib.harness.relay import DatabaseProxy


@pytest.fixture
def proxy(database):
    with DatabaseProxy(database) as proxy:
        yield proxy


@pytest.fixture(params=[1, 3], ids=["at one broker", "each step at another"])
def brokers(request, proxy, start_node):
    nodes = {n: start_node(**patient_settings(proxy.url, n)) for n in range(1, request.param + 1)}
    wire = wait_for_coordinator(nodes).wire
    ok(wire.create(width=1))
    wire.append(batch(b"first"))
    return Brokers(nodes.values(), TOPIC)


def name_at(brokers, place, key_type, prefix):
    """A group or a transactional id that the broker at this place coordinates. Records go to the first."""
    names = (f"{prefix}-{number}" for number in itertools.count())
    return next(name for name in names if brokers.coordinator(name, key_type) is brokers.wires[place % len(brokers.wires)])


def new_group(brokers, prefix):
    name = name_at(brokers, 2, 0, prefix)
    return Group(brokers.coordinator(name, 0), name)


def count_commit(proxy, brokers, group, wanted):
    def prepare():
        offset = brokers.wires[0].append(batch(b"a"))
        ok(group.commit({0: offset}))
        return lambda: ok(group.commit({0: offset + 1}))

    trips = proxy.fewest_round_trips(prepare, wanted)
    assert group.offsets() == brokers.wires[0].ends()
    return trips


def test_an_offset_commit_takes_one_round_trip_for_a_member_and_two_for_others(proxy, brokers):
    member, outsider = new_group(brokers, "member").enter(), new_group(brokers, "outsider")
    assert (count_commit(proxy, brokers, member, 1), count_commit(proxy, brokers, outsider, 2)) == (1, 2)


def count_transaction(proxy, brokers, versions, has_offsets, wanted):
    prefix, offsets = f"{versions['EndTxn']}-{has_offsets}", []
    producer = Producer(brokers, versions, name_at(brokers, 1, TRANSACTION_KEY, prefix)).start()
    group = new_group(brokers, prefix).enter()

    def transact():
        offsets.append(producer.send(prefix.encode()))
        if has_offsets:
            producer.send_offset(group, offsets[-1])
        producer.go_on(ok(retried(lambda: producer.end(commits=True))))

    def prepare():
        transact()
        return transact

    transact()
    trips = proxy.fewest_round_trips(prepare, wanted)
    assert brokers.values().count(prefix.encode()) == len(offsets)
    assert group.offsets() == ({0: offsets[-1]} if has_offsets else {})
    return trips


@pytest.mark.parametrize("versions", [V1, V2], ids=["first protocol", "second protocol"])
def test_a_transaction_takes_at_most_eight_round_trips_and_twelve_with_offsets(proxy, brokers, versions):
    wanted = 8, 12
    trips = [count_transaction(proxy, brokers, versions, has_offsets, wanted[has_offsets]) for has_offsets in (False, True)]
    print("round trips:", trips)
    assert trips[0] <= wanted[0] and trips[1] <= wanted[1]
