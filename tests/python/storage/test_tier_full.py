"""Tiering with SeaweedFS: a large log, brokers that are killed at every step, outages, and the way back."""

import base64
import concurrent.futures
import contextlib
import itertools
import threading
import time
import urllib.error
import uuid
from random import Random

import pytest
from budget import ByShare
from confluent_kafka import Consumer, Producer, TopicPartition
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch, decode, values
from kafka_cluster import cluster_settings
from kafka_consumers import addresses
from kafka_wire import TOPIC, delete_request, ok
from tier_checks import (
    check_every_kind_of_client_reads_moved_bodies,
    check_readers_wait_for_a_missing_or_damaged_object,
)
from tier_proxy import AFTER, BEFORE, HALFWAY, Proxy
from tier_site import (  # noqa: F401
    GATE,
    KAFKA_STORAGE_ERROR,
    NEVER_S,
    QUICK_ORPHANS,
    SMALL_OBJECTS,
    WAITING,
    SeaweedBucket,
    TierSite,
    digests,
    noise,
    seaweed,
)

from perf.lib.harness.postgres import query

# ruff: noqa: F811

pytestmark = pytest.mark.full

RECORD_BYTES, WIDTH = 1_000_000, 6
ON_POSTGRES = pytest.mark.parametrize("site", ["postgres"], indirect=True)


@pytest.fixture(params=["sqlite", "postgres"])
def site(request, tmp_path, seaweed):
    database = request.getfixturevalue("database") if request.param == "postgres" else None
    with TierSite(tmp_path, database, SeaweedBucket(seaweed, uuid.uuid4().hex)) as site:
        yield site


@pytest.fixture
def proxy(seaweed):
    with Proxy(seaweed.port) as proxy:
        yield proxy


def test_old_bodies_move_and_every_kind_of_client_reads_them(site):
    check_every_kind_of_client_reads_moved_bodies(site)


def test_readers_stop_before_a_missing_or_damaged_object_and_go_on_when_it_is_restored(site):
    check_readers_wait_for_a_missing_or_damaged_object(site)


def assert_check_passes(node):
    checked = node.run("tier", "check", "--read")
    assert checked.returncode == 0, checked.stdout + checked.stderr


def consumer_from_the_start(nodes, width):
    """A Kafka consumer that takes an offset out of range for an error, and checks every batch."""
    config = {"bootstrap.servers": addresses(nodes), "group.id": "unused", "enable.auto.commit": False}
    consumer = Consumer(config | {"auto.offset.reset": "error", "check.crcs": True, "fetch.queue.backoff.ms": 10})
    consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(width)])
    return contextlib.closing(consumer)


class LargeLog:
    """Records that all differ. They are cut from one block of noise, and those within 50 MB of each other share nothing."""

    def __init__(self, log_bytes):
        self.length = log_bytes // RECORD_BYTES // WIDTH + 1
        self.count = WIDTH * self.length
        self._noise = Random(1).randbytes(61_234_567 + RECORD_BYTES)

    def value(self, partition, offset):
        start = (partition * self.length + offset) * RECORD_BYTES % (len(self._noise) - RECORD_BYTES)
        return self._noise[start:start + RECORD_BYTES]

    def produce(self, nodes):
        config = {"bootstrap.servers": addresses(nodes), "enable.idempotence": True, "message.max.bytes": 1_040_000}
        producer, errors = Producer(config), []
        for offset, partition in itertools.product(range(self.length), range(WIDTH)):
            while len(producer) >= 4 * WIDTH:
                producer.poll(0.1)
            value = self.value(partition, offset)
            producer.produce(TOPIC, value, partition=partition, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(TIMEOUT_S) == 0 and errors == [None] * self.count

    def verify(self, records):
        """Takes triples of partition, offset and value, until it has had each record once and in order."""
        positions = [0] * WIDTH
        for partition, offset, value in itertools.islice(records, self.count):
            is_intact = value == self.value(partition, offset)
            assert (offset, is_intact) == (positions[partition], True), f"in partition {partition}"
            positions[partition] += 1
        assert positions == [self.length] * WIDTH


def consumed(consumer):
    while (message := consumer.poll(TIMEOUT_S)) is not None:
        assert message.error() is None
        yield message.partition(), message.offset(), message.value()


def popped(nodes):
    """What one group gets that asks the brokers in turn."""
    for node in itertools.cycle(nodes):
        messages = node.pop("autoAck=true&wait=true&batch=16")
        assert messages, "the group gets nothing more"
        for message in messages:
            yield int(message["partition"]), message["offset"], base64.b64decode(message["data"]["v"])


def wait_while_it_shrinks(node, size, bound):
    """Waits until `size()` is within the bound. That may take any time, as long as it shrinks or the bucket grows."""
    while (before := size()) > bound:
        moved = node.tier()["bytes"]
        eventually("progress", lambda moved=moved: time.sleep(0.5) or size() < before or node.tier()["bytes"] > moved)


@ON_POSTGRES
@pytest.mark.parametrize("log_bytes", [ByShare(20e6, 10**9, 10**10)])
def test_three_brokers_take_ten_times_the_local_limit_and_every_byte_is_read_back(site, log_bytes, record_property):
    log, limit_bytes = LargeLog(log_bytes), log_bytes // 10
    settings = {"QUEEN_TIER_AFTER_S": NEVER_S, "QUEEN_TIER_LOCAL_BYTES": limit_bytes}
    # The defaults, where other tests are in a hurry.
    settings |= dict.fromkeys(["QUEEN_TIER_DELETE_AFTER_S", "RETENTION_INTERVAL_MS"])
    settings |= dict.fromkeys(["QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS", "QUEEN_KAFKA_CLUSTER_TTL_MS"])
    nodes = [site.start(**cluster_settings(site.database, node_id) | settings) for node_id in (1, 2, 3)]
    eventually("a cluster", lambda: all(node.connect().broker_ids() == [1, 2, 3] for node in nodes))
    ok(nodes[0].connect().create(width=WIDTH))

    @contextlib.contextmanager
    def timed(name):
        began_s = time.monotonic()
        yield
        record_property(f"seconds to {name}", round(time.monotonic() - began_s, 1))

    def database_bytes():
        return site.number("SELECT pg_database_size(current_database())")

    with timed("produce"):
        log.produce(nodes)
    record_property("bytes in the database after the last record", database_bytes())
    with timed("move the rest"):
        wait_while_it_shrinks(nodes[0], lambda: nodes[0].tier()["localBytes"], limit_bytes)
        wait_while_it_shrinks(nodes[0], database_bytes, log_bytes // 4 - 1)
    bucket_bytes = sum(site.bucket.server.sizes(site.bucket.prefix).values())
    record_property("bytes in the bucket", bucket_bytes)
    assert 0.75 * log_bytes < bucket_bytes < 1.05 * log.count * RECORD_BYTES
    assert sorted(node.tier()["phase"] for node in nodes) == ["following", "following", "moving"]

    for node in nodes:
        node.restart()
    with timed("consume with Kafka"), consumer_from_the_start(nodes, WIDTH) as consumer:
        log.verify(consumed(consumer))
    assert sum(node.metric("queen_tier_read_bytes_total") for node in nodes) > 0.75 * log_bytes
    with timed("pop over HTTP"):
        log.verify(popped(nodes))
    assert nodes[0].pop() == []
    assert sum(node.metric("queen_tier_read_errors_total") for node in nodes) == 0
    record_property("peak memory of the brokers in MiB", [node.peak_memory_mib() for node in nodes])
    record_property("bytes in the database at the end", database_bytes())
    assert database_bytes() < log_bytes / 4


def test_the_mover_keeps_up_with_producers_that_are_faster_than_its_least_rate(site):
    """At that rate, these would take twice as long as the test waits. Many tiny segments follow each burst."""
    node = site.start(QUEEN_TIER_MIN_BYTES_PER_S=1 << 20)
    wire, bursts = node.fill([]), 12
    tiny = {"items": [{"queue": "tiny", "partition": str(number), "payload": 1} for number in range(1100)]}
    for seed in range(bursts):
        for value in noise(2 * TIMEOUT_S // bursts, 1_000_000, seed):
            wire.append(batch(value))
        node.call("POST", "push", tiny)
        time.sleep(1)
    eventually("all large bodies to be in the bucket", lambda: site.moved() == 2 * TIMEOUT_S)


def kill_at_a_step(site, proxy, holding, is_of_deletion):
    """Moves two topics and deletes one. The broker is killed when `holding()` says that it has got to the step."""
    kept, doomed = noise(7) + noise(2, 4000, seed=2), noise(7, seed=1)
    node = site.start(**proxy.settings, **SMALL_OBJECTS, **QUICK_ORPHANS, QUEEN_TIER_MODE="hold")
    node.fill(kept)
    node.fill(doomed, "doomed")

    def kill_when(is_reached):
        eventually("the step", is_reached)
        node.kill()

    if is_of_deletion:
        site.restart(node, QUEEN_TIER_MODE="move")
    else:
        with holding() as is_reached:
            site.restart(node, QUEEN_TIER_MODE="move")
            kill_when(is_reached)
        site.restart(node)
        assert digests(node.connect().values(topic="doomed")) == digests(doomed)
    site.wait_until_moved()
    if is_of_deletion:
        with holding() as is_reached:
            # The broker may be killed before it has answered.
            node.connect().send(delete_request("doomed"))
            kill_when(is_reached)
        site.restart(node)
    else:
        ok(node.connect().delete("doomed"))

    eventually("the end of the deleted topic", lambda: site.number("SELECT count(DISTINCT partition_id) FROM @segment") == 1)
    site.wait_until_settled()
    content = site.content()
    assert [content.count(value) for value in kept + doomed] == [1] * len(kept) + [0] * len(doomed)
    node.restart()
    assert digests(node.connect().values()) == digests(kept)
    assert_check_passes(node)


def has_condemned(site):
    return "condemned" in site.index().values()


# The request at which a broker is killed, the point in it, and what has to be true of the site by then.
UPLOAD_REQUESTS = {
    "before the claim": ("claim", BEFORE, bool),
    "after the claim": ("claim", AFTER, bool),
    "before a new token": ("renew", BEFORE, TierSite.moved),
    "after a new token": ("renew", AFTER, TierSite.moved),
    "before the upload": ("upload", BEFORE, bool),
    "in the upload": ("upload", HALFWAY, bool),
    "after the upload": ("upload", AFTER, bool),
    "after the first object": ("confirm", BEFORE, TierSite.moved),
    "after a later upload": ("upload", AFTER, TierSite.moved),
}
DELETION_REQUESTS = {
    "after the verdict": ("confirm", BEFORE, has_condemned),
    "before the deletion": ("delete", BEFORE, bool),
    "in the deletion": ("delete", HALFWAY, bool),
    "after the deletion": ("delete", AFTER, bool),
}


@pytest.mark.parametrize("step", UPLOAD_REQUESTS | DELETION_REQUESTS)
def test_a_kill_at_a_request_loses_nothing_and_leaves_no_orphan(site, proxy, step):
    kind, point, condition = (UPLOAD_REQUESTS | DELETION_REQUESTS)[step]

    @contextlib.contextmanager
    def holding():
        with proxy.holding(kind, point, lambda: condition(site)) as is_reached:
            yield is_reached
        if step == "in the deletion":
            # S3 deletes the objects of one request one by one.
            site.bucket.remove(next(name for name, state in site.index().items() if state == "condemned"))

    kill_at_a_step(site, proxy, holding, step in DELETION_REQUESTS)


# The change at whose commit a broker is killed, and the rows that count.
UPLOAD_COMMITS = {
    "a new token": ("UPDATE ON queen.tier", "NEW.tokens <> OLD.tokens"),
    "the open object": ("INSERT ON queen.object", "true"),
    "the pointers": ("UPDATE ON queen.segment", "NEW.holder < 0 AND OLD.holder > 0"),
    "the pointers of inline bodies": ("UPDATE ON queen.segment", "NEW.holder < 0 AND OLD.holder IS NULL"),
    "the progress through inline bodies": ("UPDATE ON queen.tier", "NEW.inline_us > OLD.inline_us"),
    "the emptied table": ("UPDATE ON queen.holder", "NEW.state = 'spare'"),
}
DELETION_COMMITS = {
    "the verdict": ("UPDATE ON queen.object", "NEW.state = 'condemned'"),
    "the removed row": ("DELETE ON queen.object", "true"),
}


@ON_POSTGRES
@pytest.mark.parametrize("outcome", ["commits", "fails"])
@pytest.mark.parametrize("step", UPLOAD_COMMITS | DELETION_COMMITS)
def test_a_kill_at_a_commit_loses_nothing_and_leaves_no_orphan(site, proxy, step, outcome):
    @contextlib.contextmanager
    def holding():
        query(site.database, GATE.format(*(UPLOAD_COMMITS | DELETION_COMMITS)[step]))
        yield lambda: site.number(f"SELECT count(*) {WAITING}")
        if outcome == "fails":
            eventually("the end of the session", lambda: site.rows(f"SELECT pg_terminate_backend(pid, 5000) {WAITING}"))
        query(site.database, "SELECT nextval('public.gate')")

    kill_at_a_step(site, proxy, holding, step in DELETION_COMMITS)


@ON_POSTGRES
def test_another_broker_takes_over_from_one_that_is_killed_in_an_upload(site, proxy):
    written, settings = noise(7), proxy.settings | SMALL_OBJECTS | QUICK_ORPHANS
    mover = site.start(**settings)
    mover.wait_for(phase="moving")
    other = site.start(**settings)
    other.wait_for(phase="following")
    with proxy.holding("upload", AFTER) as is_reached:
        other.fill(written)
        eventually("an upload", is_reached)
        mover.kill()
    [unfinished] = site.objects()
    site.wait_until_moved()
    site.wait_until_settled()
    assert unfinished not in site.objects()
    mover.restart()
    assert digests(mover.connect().values()) == digests(written)
    assert_check_passes(mover)


class Tail:
    """A producer and a consumer of each protocol at the end of TOPIC. Any error fails the test."""

    def __init__(self, writer, reader, offset):
        self._writer, self._reader, self._offset = writer, reader, offset
        self._writing, self._reading = writer.connect(), reader.connect()
        self._producer = self._writing.new_producer()
        self.written, self.slowest_s = [], 0

    def take_turn(self):
        began_s, turn = time.monotonic(), len(self.written) // 2
        value = Random(turn).randbytes(100_000)
        assert self._writing.append(batch(value, producer=self._producer, sequence=turn)) == self._offset
        assert self._writer.push(turn) == self._offset + 1
        expected, fetched, offsets = [(self._offset, value), (self._offset + 1, b"%d" % turn)], [], []
        while len(fetched) < len(expected):
            answer = ok(self._reading.fetch(self._offset + len(fetched), max_wait_ms=1000))
            fetched += [(offset, record.value) for offset, record in decode(answer.records)]
        while len(offsets) < len(expected):
            offsets += [message["offset"] for message in self._reader.pop("autoAck=true&wait=true", "tail")]
        assert fetched == expected and offsets == [self._offset, self._offset + 1]
        self._offset += 2
        self.written += [value for _, value in expected]
        self.slowest_s = max(self.slowest_s, time.monotonic() - began_s)


def read_with_retries(read, count, given_up):
    """Calls `read` with its position until it has `count` values. Returns them, and the errors that it gave instead."""
    found, errors = [], set()
    while len(found) < count and not given_up.wait(0.05):
        result = read(len(found))
        if isinstance(result, list):
            found += result
        else:
            errors.add(result)
    return digests(found[:count]), errors


def old_readers(node, consumer):
    """Readers from offset 0 for `read_with_retries`, each with the errors that it has to meet in an outage."""
    wire = node.connect()

    def fetch(offset):
        answer = wire.fetch(offset, max_wait_ms=500)
        return answer.error_code or values(answer.records)

    def pop(group, options):
        try:
            return node.popped_values(group, f"batch=1&{options}") or "nothing"
        except urllib.error.HTTPError as error:
            return error.code

    def poll(_):
        message = consumer.poll(0.5)
        return [] if message is None else (message.error() and str(message.error())) or [message.value()]

    return {
        "fetch": (fetch, {KAFKA_STORAGE_ERROR}),
        "pop": (lambda _: pop("pop", "wait=false"), {503}),
        "long poll": (lambda _: pop("poll", "wait=true"), {503}),
        # It retries by itself.
        "librdkafka": (poll, set()),
    }


@pytest.mark.parametrize("outage_s", [ByShare(1, 5, 60)])
@pytest.mark.parametrize("fault", ["stopped", "frozen", "refusing"])
def test_in_an_outage_the_tail_is_served_and_old_readers_retry_and_skip_nothing(
    site, proxy, fault, outage_s, record_property, time_factor
):
    outage = proxy.refusing if fault == "refusing" else getattr(site.bucket.server, fault)
    settings = SMALL_OBJECTS | QUICK_ORPHANS | (proxy.settings if fault == "refusing" else {})
    writer, old = site.start(**settings), noise(12)
    writer.fill(old)
    assert len(writer.popped_values("tail")) == len(old)
    site.wait_until_moved()
    # Nothing is cached when the outage begins.
    site.restart(writer)
    writer.wait_for(phase="moving")
    reader = site.start(**settings) if site.database else writer

    given_up = threading.Event()
    with contextlib.ExitStack() as stack:
        with outage():
            consumer = stack.enter_context(consumer_from_the_start([reader], 1))
            readers = old_readers(reader, consumer)
            pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(len(readers)))
            stack.callback(given_up.set)
            calls = {name: pool.submit(read_with_retries, it[0], len(old), given_up) for name, it in readers.items()}
            tail, end_s = Tail(writer, reader, len(old)), time.monotonic() + outage_s
            # A short outage lasts until the broker has given up a request of each kind.
            is_noticed = False
            while time.monotonic() < end_s + (0 if is_noticed else TIMEOUT_S):
                tail.take_turn()
                time.sleep(0.1)
                unavailable = reader.metric('queen_tier_read_errors_total{reason="unavailable"}')
                is_noticed = unavailable > 2 * len(readers) and writer.tier()["phase"] == "failing"
            assert is_noticed and not any(call.done() for call in calls.values())
            reader.logged("ERROR", "the bucket cannot be read")
        results = {name: call.result(TIMEOUT_S) for name, call in calls.items()}
    assert results == {name: (digests(old), errors) for name, (_, errors) in readers.items()}
    record_property("turns at the tail, and seconds of the slowest", (len(tail.written) // 2, round(tail.slowest_s, 2)))
    assert tail.slowest_s < 3 * time_factor
    assert reader.metric("queen_tier_read_errors_total") == reader.metric('queen_tier_read_errors_total{reason="unav')

    eventually("all large bodies to move", lambda: not site.number("SELECT count(*) FROM @segment WHERE holder > 0"))
    site.wait_until_settled()
    reader.restart()
    assert digests(reader.connect().values()) == digests(old + tail.written)
    assert_check_passes(reader)


def test_tiering_is_switched_off_under_load_and_everything_comes_back_although_the_broker_is_killed(site, proxy):
    node, written = site.start(**proxy.settings, **SMALL_OBJECTS), noise(60) + noise(20, 4000)
    node.fill(written)
    site.wait_until_moved()
    with proxy.holding("read", AFTER, site.local) as is_reached:
        site.restart(node, QUEEN_TIER_MODE="recall")
        eventually("a part of the recall", is_reached)
        node.kill()
    assert site.local() and site.moved()

    site.restart(node)
    wire = node.connect()

    def is_done():
        written.extend(noise(1, 70_000, seed=len(written)))
        wire.append(batch(written[-1]))
        assert digests(wire.values()) == digests(written)
        return not site.objects()

    eventually("an empty bucket", is_done)
    node.wait_for(phase="recalling", objects=0, openObjects=0, condemnedObjects=0, problem=None)
    assert (site.moved(), site.index()) == (0, {})
    node.restart(**dict.fromkeys([name for name in node.settings if name.startswith("QUEEN_TIER_")]))
    assert "tier" not in node.get("/status")
    assert digests(node.connect().values()) == digests(written)
