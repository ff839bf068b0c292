"""Transactions through a facade, which holds them in memory and commits each in one call."""

import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka
import pytest
from conftest import TIMEOUT_S
from kafka_batches import batch
from kafka_facade_cell import Cell, settled
from kafka_keys import keys
from kafka_proxy import CONSUME, KEYS, READ, TRANSACTION, Proxy, forbidden, throttled
from kafka_transactions import TRANSACTION_KEY, UNCOMMITTED, V1, V2, Brokers, Producer
from kafka_wire import TOPIC, Code, ok, request, retried

ABORTABLE, FORBIDDEN = Code.TRANSACTION_ABORTABLE, Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED

protocols = pytest.mark.parametrize("versions", [pytest.param(V1, id="v1"), pytest.param(V2, id="v2")])
v2_in_full = pytest.mark.parametrize("versions", [V1, pytest.param(V2, marks=pytest.mark.full)], ids=["v1", "v2"])


@pytest.fixture
def start_brokers(start_node):
    def start(width=3, **settings):
        node = start_node(mode="facade", **settings)
        ok(node.connect().create(width=width))
        return Brokers([node], TOPIC)

    return start


@pytest.fixture
def brokers(start_brokers):
    return start_brokers()


def restart_facade(brokers):
    brokers.servers[0].facade.restart()
    brokers.reconnect()


def committed_offset(brokers, group):
    return ok(brokers.stable_offset(group)).committed_offset


def check_only_an_abort_is_left(producer):
    """The transaction cannot be committed, and its producer goes on after it has aborted it."""
    before = producer.brokers.values()
    assert producer.end(True).error_code == ABORTABLE
    producer.finish(commits=False)
    producer.start().send(b"next")
    producer.finish()
    assert producer.brokers.values() == [*before, b"next"]


@protocols
def test_records_and_offsets_appear_together_at_the_commit_and_never_after_an_abort(brokers, versions):
    producer, group = Producer(brokers, versions).start(), brokers.new_group()
    for commits, values, offset in (False, [], -1), (True, [b"a", b"b"], 7):
        assert [producer.send(b"a"), producer.send(b"b"), producer.send(b"c", partition=1)] == [-1] * 3
        producer.send_offset(group, 5)
        producer.send_offset(group, 7)
        assert brokers.values(isolation=UNCOMMITTED) == []
        assert brokers.stable_offset(group).error_code == Code.UNSTABLE_OFFSET_COMMIT
        described = ok(producer.describe())
        assert (described.transaction_state, described.topics[0].partitions) == ("Ongoing", [0, 1])
        producer.finish(commits)
        assert (brokers.values(), committed_offset(brokers, group)) == (values, offset)
    assert brokers.values(1) == [b"c"]

    [listed] = ok(brokers.wires[0].ask(request("ListTransactions"))).transaction_states
    assert (listed.transactional_id, listed.transaction_state) == (producer.name, "CompleteCommit")
    value = keys(brokers.servers[0], "qk:txn:")[f"qk:txn:{producer.name}"]["value"]
    assert value.items() >= {"pid": producer.id, "epoch": producer.epoch, "state": "commit", "seq": 2}.items()


def test_a_batch_is_staged_once_and_in_its_order(brokers):
    producer = Producer(brokers, name="é\0" * 127).start()
    assert producer.produce(b"not added").error_code == ABORTABLE
    producer.send(b"a")
    ok(producer.clone().produce(b"a"))
    assert producer.produce(b"gap", in_flight=1).error_code == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    producer.send(b"b")
    producer.finish()
    assert brokers.values() == [b"a", b"b"]


@v2_in_full
def test_a_restart_loses_an_open_transaction_whole_and_keeps_the_outcome_of_an_ended_one(brokers, versions):
    ended, opened, group = Producer(brokers, versions).start(), Producer(brokers, versions).start(), brokers.new_group()
    ended.send(b"committed")
    repeating = ended.clone()
    ended.finish()
    opened.send(b"lost")
    ok(opened.add_group(group))
    restart_facade(brokers)

    ok(repeating.end(True))
    assert repeating.end(False).error_code == Code.INVALID_TXN_STATE
    assert opened.produce(b"the rest").error_code == ABORTABLE
    ok(opened.stage(group, 1))
    assert opened.end(True, version=3).error_code == Code.UNKNOWN_PRODUCER_ID
    check_only_an_abort_is_left(opened)
    assert (brokers.values(), committed_offset(brokers, group)) == ([b"committed", b"next"], -1)


def test_a_producer_at_another_facade_fences_the_first(brokers, start_facade):
    zombie, group = Producer(brokers).start(), brokers.new_group()
    zombie.send(b"zombie")
    zombie.send_offset(group, 1)
    successor = Producer(Brokers([start_facade(brokers.servers[0].url)], TOPIC), name=zombie.name).start()
    successor.send(b"successor")
    successor.finish()
    assert zombie.end(True).error_code == Code.PRODUCER_FENCED
    assert zombie.produce(b"more").error_code == Code.INVALID_PRODUCER_EPOCH
    assert (brokers.values(), committed_offset(brokers, group)) == ([b"successor"], -1)


def test_a_commit_does_not_revive_a_deleted_topic(brokers):
    producer = Producer(brokers).start()
    producer.send(b"a")
    ok(brokers.wires[0].delete())
    assert producer.end(True).error_code == ABORTABLE
    assert brokers.wires[0].topic_names() == []


def test_a_cluster_refuses_transactions_at_once_and_serves_idempotent_producers(start_brokers):
    brokers = start_brokers(QUEEN_KAFKA_NODE_ID="1", QUEEN_TOKEN="any")
    wire = brokers.wires[0]
    [found] = wire.ask(request("FindCoordinator", key_type=TRANSACTION_KEY, coordinator_keys=["a"])).coordinators
    assert found.error_code == FORBIDDEN and "cluster mode" in found.error_message
    assert Producer(brokers).init(wire=wire).error_code == FORBIDDEN
    records = batch(b"a", producer=wire.new_producer(), sequence=0)
    assert [wire.append(records), wire.append(records)] == [0, 0]


# The limits.


def test_a_transaction_beyond_its_bytes_or_records_can_only_be_aborted(start_brokers):
    brokers = start_brokers(QUEEN_KAFKA_TXN_MAX_BYTES="2000", QUEEN_KAFKA_TXN_MAX_RECORDS="5")
    for fitting, setting in ([b"x" * 1000] * 2, "QUEEN_KAFKA_TXN_MAX_BYTES"), ([b"x"] * 5, "QUEEN_KAFKA_TXN_MAX_RECORDS"):
        producer = Producer(brokers).start()
        producer.send(*fitting)
        assert producer.produce(b"x").error_code == Code.MESSAGE_TOO_LARGE
        brokers.servers[0].facade.wait_for_log(f"than {setting}")
        check_only_an_abort_is_left(producer)


@pytest.mark.parametrize("counted", [0, 1])
def test_after_a_limit_a_producer_goes_on_whether_or_not_it_counts_the_refused_batch(start_brokers, counted):
    producer = Producer(start_brokers(QUEEN_KAFKA_TXN_MAX_RECORDS="1")).start()
    producer.send(b"aborted")
    assert producer.produce(b"refused").error_code == Code.MESSAGE_TOO_LARGE
    producer.finish(commits=False)
    assert producer.add_partitions(0) == [0]
    ok(producer.produce(b"next", in_flight=counted))
    producer.finish()
    assert producer.brokers.values() == [b"next"]


def test_open_transactions_share_a_number_and_a_budget_and_a_timeout_returns_both(start_brokers):
    limits = {"MAX_BYTES": "2000", "MAX_STAGED_BYTES": "3000", "MAX_OPEN": "2", "MAX_TIMEOUT_MS": "60000"}
    brokers = start_brokers(**{f"QUEEN_KAFKA_TXN_{name}": value for name, value in limits.items()})
    first, second, third = (Producer(brokers).start() for _ in range(3))
    assert first.init(timeout_ms=60_001).error_code == Code.INVALID_TRANSACTION_TIMEOUT
    first.send(b"x" * 2000)
    second.send(b"x" * 1000)
    assert third.add_partitions(0) == [Code.CONCURRENT_TRANSACTIONS]
    assert second.produce(b"x").error_code == Code.MESSAGE_TOO_LARGE
    check_only_an_abort_is_left(second)

    assert second.start(timeout_ms=1).add_partitions(0) == [0]
    # Only the sweep can end it: nobody asks about its id.
    third.send(b"y" * 1000)
    assert second.end(True).error_code == Code.PRODUCER_FENCED
    first.finish()
    third.finish()
    assert brokers.values() == [b"next", b"x" * 2000, b"y" * 1000]


def test_a_transaction_has_200_partitions_and_62_offsets(start_brokers):
    brokers = start_brokers(width=201)
    producer, group = Producer(brokers).start(), brokers.new_group()

    def fill():
        assert producer.add_partitions(*range(200)) == [0] * 200
        producer.send(b"a")
        ok(producer.add_group(group))
        offsets = [{"partition_index": partition, "committed_offset": 1} for partition in range(62)]
        [topic] = brokers.wires[0].ask(request(
            "TxnOffsetCommit", transactional_id=producer.name, producer_id=producer.id, producer_epoch=producer.epoch,
            group_id=group.name, generation_id=-1, topics=[{"name": TOPIC, "partitions": offsets}],
        )).topics
        assert {one.error_code for one in topic.partitions} == {0}
        ok(producer.stage(group, 1))

    fill()
    assert producer.add_partitions(200) == [0]
    assert producer.produce(b"b", partition=200).error_code == Code.MESSAGE_TOO_LARGE
    check_only_an_abort_is_left(producer)
    fill()
    assert producer.stage(group, 1, version=3, partition=62).error_code == Code.INVALID_COMMIT_OFFSET_SIZE
    check_only_an_abort_is_left(producer)
    fill()
    assert producer.stage(group, 1, partition=62).error_code == ABORTABLE
    check_only_an_abort_is_left(producer)
    assert group.offsets() == {}
    fill()
    producer.finish()
    assert group.offsets() == dict.fromkeys(range(62), 1)


@pytest.mark.full
@pytest.mark.parametrize(("program", "records"), [("QUEEN_BIN", 50_000), ("QUEEN_BEFORE_FACADE_BIN", 20_000)])
def test_the_largest_transaction_of_the_default_limits_is_committed(start_brokers, program, records):
    brokers = start_brokers(program=os.environ[program])
    producer, values = Producer(brokers).start(), [b"x" * ((8 << 20) // records - 1)] * 1000
    for commits in False, True:
        for _ in range(records // 1000):
            producer.send(*values)
        if not commits:
            assert producer.produce(b"x").error_code == Code.MESSAGE_TOO_LARGE
        producer.finish(commits)
    assert brokers.wires[0].ends()[0] == records


@pytest.mark.full
def test_a_commit_that_queen_finds_too_large_can_be_aborted(start_brokers):
    producer = Producer(start_brokers(QUEEN_MAX_BODY_BYTES="10000")).start()
    producer.send(b"x" * 10_000)
    check_only_an_abort_is_left(producer)


# Behind a proxy.


@pytest.fixture
def cell(start_node, start_facade):
    with Proxy(start_node(mode="http", QUEEN_TENANCY_HEADER="true").url) as proxy:
        yield Cell(proxy, start_facade)


@v2_in_full
def test_a_commit_without_an_answer_happens_at_most_once_and_its_producer_hears_the_truth(cell, versions):
    brokers = cell.brokers
    producer, group = Producer(brokers, versions).start(), brokers.new_group()

    def delay(value, offset):
        producer.send(value)
        producer.send_offset(group, offset)
        return cell.delay_commit(producer)

    arrive = delay(b"only the answer is lost", 1)
    assert brokers.stable_offset(group).error_code == Code.UNSTABLE_OFFSET_COMMIT
    assert arrive()
    assert settled(producer, False) == Code.INVALID_TXN_STATE
    producer.finish()

    arrive = delay(b"overtaken by its repeat", 2)
    producer.finish()
    assert not arrive()

    arrive = delay(b"overtaken by an abort", 3)
    producer.finish(commits=False)
    assert not arrive()

    arrive = delay(b"its facade is killed", 4)
    cell.facade.restart()
    brokers.reconnect()
    assert settled(producer, True) == ABORTABLE
    assert not arrive()
    assert brokers.values() == [b"only the answer is lost", b"overtaken by its repeat"]
    assert committed_offset(brokers, group) == 2


def test_a_commit_of_a_killed_facade_cannot_arrive_after_its_offsets_were_read_as_stable(cell):
    producer, group = Producer(cell.brokers).start(), cell.brokers.new_group()
    producer.send(b"late")
    producer.send_offset(group, 1)
    arrive = cell.delay_commit(producer)
    cell.facade.restart()
    cell.brokers.reconnect()
    assert committed_offset(cell.brokers, group) == -1
    assert not arrive()
    check_only_an_abort_is_left(producer)


def test_a_403_is_final_and_a_429_delays_the_commit(cell):
    producer = Producer(cell.brokers).start()
    producer.send(b"a")
    with cell.key.answered(forbidden("This plan has no transactions"), TRANSACTION):
        assert settled(producer, True) == FORBIDDEN
    cell.facade.wait_for_log("This plan has no transactions")
    with cell.key.answered(forbidden("No keys"), KEYS):
        assert retried(producer.init).error_code == FORBIDDEN
    with cell.key.answered(throttled(0.1), TRANSACTION, times=1):
        started = time.monotonic()
        # The facade waits out throttles for four seconds, and then leaves the retry to the client.
        assert settled(producer, True) == 0 or time.monotonic() - started > 3.5
        producer.finish()
    assert [call.status for call in cell.proxy.calls_of(cell.key, TRANSACTION)][-2:] == [429, 200]
    assert cell.brokers.values() == [b"a"]


def test_a_key_that_may_not_produce_gets_no_record_committed_by_another(cell):
    owner = Producer(cell.brokers, V2).start()
    guest = owner.clone()
    guest.brokers = cell.brokers_of(cell.proxy.issue(READ, CONSUME, tenant=cell.key.tenant))
    owner.send(b"a")
    assert guest.produce(b"guest", in_flight=1).error_code == Code.TOPIC_AUTHORIZATION_FAILED
    owner.finish()
    guest.id, guest.epoch = owner.id, owner.epoch
    guest.send(b"guest")
    check_only_an_abort_is_left(owner)
    assert cell.brokers.values() == [b"a", b"next"]


# A real producer.


class Application:
    """Runs transactions as a program has to: it repeats what may be repeated, and aborts what has to be aborted."""

    def __init__(self, address):
        settings = {
            "bootstrap.servers": address, "reconnect.backoff.ms": 10, "reconnect.backoff.max.ms": 50,
            "retry.backoff.ms": 10, "log_level": 0,
            # When it bootstraps again, librdkafka 2.16 keeps a group's old coordinator, and waits for that for ever.
            "metadata.recovery.strategy": "none",
        }
        self._consumer = confluent_kafka.Consumer({**settings, "group.id": "copy"})
        self._group = self._consumer.consumer_group_metadata()
        self._consumer.close()
        self._producer = confluent_kafka.Producer({**settings, "transactional.id": "copy", "linger.ms": 0})
        self._producer.list_topics(TOPIC, TIMEOUT_S)
        self._producer.init_transactions(TIMEOUT_S)

    def run(self, number, commits):
        """Returns whether it is committed."""
        self._producer.begin_transaction()
        try:
            for partition in 0, 1, 0:
                self._producer.produce(TOPIC, str(number), partition=partition)
                # So that a kill may fall between two batches. The end of the transaction waits for those that are left.
                self._producer.flush(1)
            offsets = [confluent_kafka.TopicPartition(TOPIC, 2, number)]
            self._repeat(self._producer.send_offsets_to_transaction, offsets, self._group)
            if commits:
                self._repeat(self._producer.commit_transaction)
                return True
        except confluent_kafka.KafkaException as failure:
            assert not failure.args[0].fatal(), failure
        self._repeat(self._producer.abort_transaction)
        return False

    @staticmethod
    def _repeat(call, *arguments):
        for _ in range(3):
            try:
                return call(*arguments, TIMEOUT_S)
            except confluent_kafka.KafkaException as failure:
                if not failure.args[0].retriable():
                    raise
        raise AssertionError(f"{call} keeps failing")


def check_exactly_the_committed_ones_are_stored(brokers, transactions, kills):
    node, chance = brokers.servers[0], random.Random(35)
    application, committed, is_due = Application(node.address), [], threading.Semaphore(0)

    def kill():
        for _ in range(kills):
            assert is_due.acquire(timeout=TIMEOUT_S)
            time.sleep(chance.uniform(0, 0.02))
            node.facade.restart()

    with ThreadPoolExecutor(1) as pool:
        killer = pool.submit(kill)
        for number in range(transactions):
            if number % (transactions // kills) == 1:
                is_due.release()
            if application.run(number, commits=number % 4 != 3):
                committed.append(number)
            offsets = [row["value"]["offset"] for row in keys(node, "qk:group:").values()]
            assert offsets == committed[-1:]
        killer.result()
    brokers.reconnect()
    assert len(committed) >= transactions * 3 // 4 - kills
    assert [int(value) for value in brokers.values(1, UNCOMMITTED)] == committed
    assert [int(value) for value in brokers.values(0, UNCOMMITTED)] == sorted(committed * 2)


def test_the_log_has_exactly_the_committed_transactions_although_the_facade_is_killed(brokers):
    check_exactly_the_committed_ones_are_stored(brokers, transactions=8, kills=2)


@pytest.mark.full
def test_the_log_has_exactly_the_committed_of_100_transactions_after_ten_kills(start_brokers, store):
    check_exactly_the_committed_ones_are_stored(start_brokers(**store), transactions=100, kills=10)
