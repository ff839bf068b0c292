"""Published clients in consumer groups."""

import time

import pytest
from conftest import eventually
from credentials import TENANTS, token
from kafka_clients import Client, with_clients
from kafka_consumers import MEMBER_CONFIG, SHORT_SESSION_S, append_numbers, check_progress, wait_for_shares
from kafka_groups import Group
from kafka_node import WIDTH
from kafka_wire import GROUP, TOPIC, ok

from perf.lib.harness.children import Child

DEFAULT_JOIN_DELAY_S = 3


def check_resuming(client, wire):
    assert Group(wire).offsets() == {}
    client.create(WIDTH)
    for numbers in range(100, 400), range(400, 500):
        client.produce((f"key-{number}", number) for number in numbers)
        assert client.consume(len(numbers)) == list(map(str, numbers))
        assert Group(wire).offsets() == wire.ends()


@with_clients()
def test_c5_a_group_commits_stops_and_goes_on_without_loss_or_repeat(node, name):
    check_resuming(Client(name, node), node.connect())


@pytest.mark.full
@with_clients()
def test_c35_a_group_with_the_right_token_works_over_sasl_ssl(secure_node, name):
    password = token(role="read-write", tenant_id=TENANTS[0])
    check_resuming(Client(name, secure_node, password=password), secure_node.connect(password))


def test_c18_the_partitions_of_a_killed_member_move_within_session_timeout_and_join_delay(
    node, group, start_consumer, time_factor
):
    ok(group.wire.grow(12))
    survivors = [start_consumer(node) for _ in range(2)]
    config = [f"-X{name}={value}" for name, value in MEMBER_CONFIG.items()]
    config.append(f"-Xsession.timeout.ms={SHORT_SESSION_S * 1000}")
    started = time.monotonic()
    with Child("kcat", ["kcat", "-b", node.address, *config, "-G", GROUP, TOPIC]) as victim:
        eventually("three equal shares", lambda: [len(consumer.history.partitions) for consumer in survivors] == [4, 4])
        victim.process.kill()
    killed = time.monotonic()
    append_numbers(group.wire)
    wait_for_shares(survivors, 12)
    assert time.monotonic() - started > SHORT_SESSION_S, "the session ends it, and not the closed connection"
    assert time.monotonic() - killed < SHORT_SESSION_S + DEFAULT_JOIN_DELAY_S * time_factor
    check_progress(group, survivors)


def test_c19_a_static_member_restarts_without_a_rebalance(node, group, start_consumer):
    def start(name):
        return start_consumer(node, group_instance_id=name, session_timeout_ms=60_000)

    staying, restarting = start("a"), start("b")
    wait_for_shares([staying, restarting], WIDTH)
    check_progress(group, [staying, restarting])
    before = staying.history.generation, restarting.history.partitions
    restarting.stop()
    restarted = start("b")
    check_progress(group, [staying, restarting, restarted])
    assert (staying.history.generation, restarted.history.partitions) == before


def test_c20_a_fourth_cooperative_member_stops_only_the_partitions_that_move(node, group, start_consumer):
    def start():
        return start_consumer(node, partition_assignment_strategy="cooperative-sticky")

    ok(group.wire.grow(12))
    three = [start() for _ in range(3)]
    eventually("three equal shares", lambda: [len(consumer.history.partitions) for consumer in three] == [4, 4, 4])
    check_progress(group, three)
    for consumer in three:
        consumer.history.revoked.clear()
    fourth = start()
    eventually("a share for the fourth member", lambda: len(fourth.history.partitions) == 3)
    check_progress(group, [*three, fourth])
    assert set().union(*(consumer.history.revoked for consumer in three)) == fourth.history.partitions


def test_c22_a_commit_on_an_empty_partition_keeps_its_first_record_from_being_skipped(node, group, start_consumer):
    ok(group.enter().commit(dict.fromkeys(range(WIDTH), 0)))
    ok(group.leave())
    node.restart()
    wire = node.connect()
    append_numbers(wire)
    check_progress(Group(wire), [start_consumer(node, auto_offset_reset="latest")])
