"""Behind facades, the records of an idempotent producer are stored once and in order."""

import contextlib
import itertools
import json
import os
import random
import subprocess
import time

import confluent_kafka
import pytest
from conftest import TIMEOUT_S, eventually
from faulty_proxy import Fate, FaultyProxy
from kafka_batches import Record, batch
from kafka_clients import PROGRAMS
from kafka_compaction import EAGER, read
from kafka_facade import Facade
from kafka_node import HttpNode, Node, new_name
from kafka_proxy import PUSH, Proxy
from kafka_transactions import Brokers, Producer
from kafka_wire import TOPIC, Code, ok, produce_request, produced, request

FEATURE = "facade-idempotence"
IN_DOUBT, OUT_OF_ORDER = Code.NOT_ENOUGH_REPLICAS_AFTER_APPEND, Code.OUT_OF_ORDER_SEQUENCE_NUMBER


def node_settings(node_id):
    return {"QUEEN_TOKEN": "any", "QUEEN_KAFKA_NODE_ID": str(node_id)}


class Cluster:
    """A broker with a listener, and two facades behind a proxy."""

    def __init__(self, stack, data_dir, **settings):
        self.queen = stack.enter_context(Node(data_dir, **settings))
        self.proxy = stack.enter_context(FaultyProxy(self.queen.url))
        self.facades = [stack.enter_context(Facade(self.proxy.url, **node_settings(node_id))) for node_id in (1, 2)]


class Sender:
    """An idempotent producer with a topic of its own. Each batch has one record, whose value is its sequence number."""

    def __init__(self, server, configs=None):
        self.wire, self.topic = server.connect(), new_name()
        ok(self.wire.create(self.topic, configs=configs))
        self.id = self.wire.new_producer()

    def send(self, *sequences, wire=None, epoch=0):
        """Sends batches at once. Returns the offset of each, or its error code with a minus."""
        wire = wire or self.wire
        batches = [batch(Record(b"%d" % n, b"key"), producer=self.id, epoch=epoch, sequence=n) for n in sequences]
        wire.send(*(produce_request({0: one}, self.topic) for one in batches))
        answers = [produced(wire.receive())[0] for _ in batches]
        return [-answer.error_code or answer.base_offset for answer in answers]

    def stored(self, server):
        return [int(value) for value in server.connect().values(topic=self.topic)]


@pytest.fixture(scope="module")
def checking(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack, tmp_path_factory.mktemp("queen"))
        # Each of a facade's two executors learns from its first answer that Queen checks sequence numbers. A topic's id
        # decides which of them it gets.
        for facade in cluster.facades * 24:
            assert Sender(facade).send(0) == [0]
        yield cluster


@pytest.fixture(scope="module")
def unchecking(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        yield Cluster(stack, tmp_path_factory.mktemp("queen"), QUEEN_STORE_FEATURES="none")


@pytest.fixture(params=["checking", "unchecking"])
def cluster(request):
    return request.getfixturevalue(request.param)


@pytest.mark.parametrize("failing", [0, 1], ids=["first", "second"])
def test_no_batch_is_stored_behind_one_that_has_failed(cluster, failing):
    sender = Sender(cluster.facades[0])
    assert sender.send(*range(failing)) == list(range(failing))
    cluster.proxy.next_pushes = [Fate.FAILED]
    assert sender.send(failing) == [-IN_DOUBT]
    assert sender.send(failing + 1, wire=cluster.facades[0].connect()) == [-OUT_OF_ORDER]
    assert sender.send(failing + 1, failing + 2) == [-OUT_OF_ORDER] * 2
    assert sender.send(*range(failing, 4)) == list(range(failing, 4))
    assert sender.stored(cluster.queen) == [0, 1, 2, 3]


def test_librdkafka_gets_no_reason_to_renumber_its_batches_behind_one_that_will_come_again(cluster):
    sender = Sender(cluster.facades[0])
    ok(sender.wire.ask(request("ApiVersions", client_software_name="librdkafka", client_software_version="2.16.0")))
    assert sender.send(0) == [0]
    cluster.proxy.next_pushes = [Fate.FAILED]
    assert [sender.send(1), sender.send(2, 3)] == [[-IN_DOUBT], [-Code.NOT_ENOUGH_REPLICAS] * 2]
    assert sender.send(1, 2) == [1, 2]


def test_a_batch_whose_answer_was_lost_is_stored_once(checking):
    sender = Sender(checking.facades[0])
    for sequence in range(2):
        checking.proxy.next_pushes = [Fate.ANSWER_LOST]
        assert sender.send(sequence) == [-IN_DOUBT]
    assert sender.send(0, 1, 2) == [0, 1, 2]
    assert sender.stored(checking.queen) == [0, 1, 2]


def test_a_push_that_arrives_late_does_not_replace_a_newer_value(checking):
    sender = Sender(checking.facades[0], EAGER)
    checking.proxy.next_pushes = [Fate.OVERTAKEN]
    assert sender.send(0) == [-IN_DOUBT]
    assert [sender.send(0), sender.send(1)] == [[0], [1]]
    wire = checking.queen.connect()
    eventually("compaction", lambda: list(read(wire, sender.topic)) == [1])
    assert checking.proxy.deliver_overtaken() == [201]
    assert {offset: record.value for offset, record in read(wire, sender.topic).items()} == {1: b"1"}


def test_a_producer_may_move_between_facades_and_the_listener_at_any_batch(checking):
    sender = Sender(checking.facades[0])
    wires = [server.connect() for server in (*checking.facades, checking.queen)]
    for sequence, wire in zip(range(1, 8), itertools.cycle(wires)):
        assert sender.send(sequence - 1, sequence, wire=wire) == [sequence - 1, sequence]
        assert sender.send(sequence + 2, wire=wire) == [-OUT_OF_ORDER]
    assert sender.send(1, wire=wires[1], epoch=1) == [-OUT_OF_ORDER]
    assert sender.send(0, wire=wires[1], epoch=1) == [8]
    assert [sender.send(8, wire=wire) for wire in wires] == [[-Code.INVALID_PRODUCER_EPOCH]] * 3
    assert sender.stored(checking.queen) == [*range(8), 0]


def test_a_facade_takes_no_batch_of_a_producer_whose_transaction_is_open_at_the_listener(checking):
    sender = Sender(checking.facades[0])
    producer = Producer(Brokers([checking.queen], sender.topic)).start()
    producer.send(b"0")
    sender.id = producer.id
    assert sender.send(1, epoch=producer.epoch) == [-Code.INVALID_TXN_STATE]


def test_a_batch_of_more_records_than_a_push_has_items_is_stored_whole(cluster, checking):
    sender, count = Sender(cluster.facades[0]), 25_000
    large = batch(*[b""] * count, producer=sender.id, sequence=0)
    if cluster is checking:
        cluster.proxy.next_pushes = [Fate.ANSWER_LOST]
        assert sender.wire.produce(large, topic=sender.topic).error_code == IN_DOUBT
    assert sender.wire.append(large, topic=sender.topic) == 0
    assert sender.send(count) == [count]


def test_each_batch_of_a_push_has_its_own_verdict(checking):
    queue, steps = new_name(), [("a", 0), ("b", 5), ("a", 4), ("a", 2), ("b", 7)]
    items = [{"queue": queue, "partition": name, "payload": n + at} for name, n in steps for at in range(2)]
    batches = [{"count": 2, "producerId": 7, "epoch": 0, "sequence": n, "hasPredecessor": n > 0} for _, n in steps]
    for status in "queued", "duplicate":
        results = checking.queen.call("POST", "push", {"items": items, "kafkaBatches": batches})
        verdicts = [(one["status"], one.get("offset", one.get("code"))) for one in results[::2]]
        refused = ("failed", "out_of_order")
        # The second time, the batch before it is stored.
        third = refused if status == "queued" else ("queued", 4)
        assert verdicts == [(status, 0), refused, third, (status, 2), refused]
    [entry] = checking.queen.call("POST", "fetch", {"entries": [{"queue": queue, "partition": "a", "offset": 0}]})["entries"]
    assert [record["payload"] for record in entry["records"]] == list(range(6))


def test_batches_are_never_spooled(start_node):
    queen = start_node(mode="http")
    queen.call("POST", "system/maintenance", {"enabled": True})
    push = {"items": [{"queue": TOPIC, "payload": 1}]}
    assert queen.call("POST", "push", push)[0]["status"] == "buffered"
    with pytest.raises(OSError, match="503"):
        queen.call("POST", "push", push | {"kafkaBatches": [{"count": 1}]})


def test_sequences_outlast_restarts_and_the_deletion_of_their_records(start_node, store):
    node = start_node(mode="facade", **store)
    sender = Sender(node)
    assert sender.send(0, 1) == [0, 1]
    node.call("POST", f"resources/queues/{sender.topic}/log-start", {"partitions": [{"partition": "0", "offset": 2}]})
    node.restart()
    wire = node.connect()
    assert [sender.send(sequence, wire=wire) for sequence in (3, 1, 2)] == [[-OUT_OF_ORDER], [1], [2]]


def test_tenants_do_not_share_producers(tmp_path, start_facade):
    with HttpNode(tmp_path, QUEEN_TENANCY_HEADER="true") as queen, Proxy(queen.url) as proxy:
        facade = start_facade(proxy.url, QUEEN_KAFKA_SASL="plain")
        for value in b"ours", b"theirs":
            key = proxy.issue()
            wire = facade.connect(key.token)
            ok(wire.create())
            wire.append(batch(value, producer=7, sequence=0))
            assert wire.values() == [value]
            assert json.loads(proxy.calls_of(key, PUSH)[0].body)["kafkaBatches"][0]["producerId"] == 7


def test_the_feature_may_be_turned_on_under_a_running_producer_at_another_broker(start_node, start_facade, database):
    """The first broker hears nothing of the change."""
    settings = {"DATABASE_URL": database, "QUEEN_STORE_FEATURES": "none", "QUEEN_CACHE_REFRESH_INTERVAL_MS": "3600000"}
    unaware, other = (start_node(mode="http", **settings) for _ in range(2))
    first, second = start_facade(unaware.url), start_facade(other.url)
    sender = Sender(first)
    assert sender.send(0, 1) == [0, 1]
    first.wait_for_log(f"lacks {FEATURE}")
    other.call("PUT", "system/features", {"enable": [FEATURE]})
    assert sender.send(1, 2, 3) == [1, 2, 3]
    assert sender.send(3, 4, wire=second.connect()) == [3, 4]
    assert sender.send(4, 5) == [4, 5]
    assert sender.stored(second) == list(range(6))


def test_with_deduplication_a_batch_in_doubt_is_stored_once_although_the_feature_is_turned_on(start_node, start_facade):
    queen = start_node(mode="http", QUEEN_STORE_FEATURES="none")
    with FaultyProxy(queen.url) as proxy:
        facade = start_facade(proxy.url, QUEEN_KAFKA_DEDUPLICATE="true")
        sender = Sender(facade)
        proxy.next_pushes = [Fate.ANSWER_LOST]
        assert sender.send(0) == [-IN_DOUBT]
        queen.call("PUT", "system/features", {"enable": [FEATURE]})
        assert sender.send(0, 1, 2) == [0, 1, 2]
        assert sender.stored(facade) == [0, 1, 2]


KEYS, WIDTH = 24, 6


class Librdkafka:
    def __init__(self, bootstrap):
        self._errors = []
        config = {"bootstrap.servers": bootstrap, "enable.idempotence": True, "log_level": 0}
        self._producer = confluent_kafka.Producer(config)

    def send(self, key, value):
        self._producer.produce(TOPIC, value, key, on_delivery=lambda error, _: self._errors.append(error))
        self._producer.poll(0)

    def finish(self):
        assert self._producer.flush(4 * TIMEOUT_S) == 0 and set(self._errors) == {None}

    def close(self):
        self._producer.purge()


class Java:
    def __init__(self, bootstrap):
        # Java limits the batches in flight per connection. With more than one, it can get so far ahead at a new leader
        # that the partition no longer remembers a batch that the old leader has not answered.
        environment = os.environ | {"KAFKA_BOOTSTRAP": bootstrap, "KAFKA_IN_FLIGHT": "1"}
        command = [*PROGRAMS["kafka-clients"], "produce", TOPIC]
        self._process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, text=True, bufsize=1)

    def send(self, key, value):
        self._process.stdin.write(f"{key} {value}\n")

    def finish(self):
        self._process.stdin.close()
        assert self._process.wait(4 * TIMEOUT_S) == 0

    def close(self):
        self._process.kill()
        self._process.wait()


@pytest.mark.parametrize(("clients", "kills", "pushes_per_round", "store"), [
    pytest.param([Librdkafka], 1, 40, "sqlite", id="short"),
    *(pytest.param([Librdkafka, Java], 6, 150, store, id=store, marks=pytest.mark.full) for store in ("sqlite", "postgres")),
], indirect=["store"])
def test_real_producers_lose_and_double_nothing_while_calls_fail_and_facades_are_killed(
    start_node, start_facade, clients, kills, pushes_per_round, store
):
    queen, chance, fates = start_node(mode="http", **store), random.Random(1), []
    faults = [Fate.FAILED, Fate.ANSWER_LOST, Fate.OVERTAKEN, Fate.DELAYED]
    # These take a facade's whole timeout.
    faults += [Fate.SWALLOWED] * (kills > 1)

    def choose(path):
        """One call in twenty. Pushes take the faults in turns, so that each is met."""
        if path != PUSH:
            return chance.choice(faults) if chance.randrange(20) == 0 else Fate.PASSED
        turn, place = divmod(len(fates), 20)
        fates.append(faults[turn % len(faults)] if place == 10 else Fate.PASSED)
        return fates[-1]

    def read_by_key():
        logs = {}
        for record in (record for partition in range(WIDTH) for record in reader.records(partition)):
            logs.setdefault(record.key.decode(), []).append(int(record.value))
        return logs

    with contextlib.ExitStack() as stack:
        proxy = stack.enter_context(FaultyProxy(queen.url))
        facades = [start_facade(proxy.url, **node_settings(node_id)) for node_id in (1, 2, 3)]
        wire = facades[-1].connect()
        ok(wire.create(width=WIDTH))
        eventually("the cluster", lambda: wire.broker_ids() == [1, 2, 3])
        reader = start_facade(queen.url).connect()
        bootstrap = ",".join(facade.address for facade in facades)
        producers = [stack.enter_context(contextlib.closing(client(bootstrap))) for client in clients]
        numbers = itertools.count()

        def produce_until(is_done):
            deadline_s = time.monotonic() + 2 * TIMEOUT_S
            while not is_done():
                assert time.monotonic() < deadline_s
                number = next(numbers)
                for producer in producers:
                    producer.send(f"{type(producer).__name__}-{number % KEYS}", str(number))
                if number % 50 == 0:
                    proxy.deliver_overtaken()
                time.sleep(0.002)

        def produce_a_round():
            goal = len(fates) + pushes_per_round
            produce_until(lambda: len(fates) >= goal)

        # A partition accepts any sequence number from a producer that it does not know yet.
        produce_until(lambda: len(read_by_key()) == len(clients) * KEYS)
        proxy.choose = choose
        produce_a_round()
        for kill in range(kills):
            victim = facades[kill % 3]
            victim.kill()
            if kill % 2:
                # It stays away until the others have taken its partitions.
                witness = facades[(kill + 1) % 3].connect()
                produce_until(lambda witness=witness: len(witness.broker_ids()) < 3)
                produce_a_round()
            victim.restart()
            produce_a_round()
        for producer in producers:
            producer.finish()
        proxy.deliver_overtaken()
    count, logs = next(numbers), read_by_key()
    assert set(faults) <= set(fates)
    for client, key in itertools.product(clients, range(KEYS)):
        stored, sent = logs.get(f"{client.__name__}-{key}", []), list(range(key, count, KEYS))
        assert (sorted(set(sent) - set(stored)), len(stored) - len(set(stored))) == ([], 0), "lost, doubled"
        assert stored == sent
