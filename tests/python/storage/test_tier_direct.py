"""Direct writes with a mock of S3: the upload, its commit, the fallback to the database, and reading fresh objects."""

import base64
import concurrent.futures
import contextlib
import itertools
import struct
import threading
import time

import pytest
from conftest import TIMEOUT_S, eventually
from encrypted_queues import KEY, NEW_KEY, OLD_ID, OLD_KEY, PREVIOUS, configure, ids_in_use
from holding_proxy import HoldingProxy
from kafka_batches import batch
from kafka_transactions import Brokers, Producer
from kafka_wire import TOPIC, ok, produce_request, produced
from limited_memory import at_once, limited_program
from outages import Postgres
from tier_checks import fetch_until_error, text_noise
from tier_direct import DIRECT, DirectSite, Writer, checked, direct_site, figures, is_batch_upload  # noqa: F401
from tier_s3 import error
from tier_site import GATE, KAFKA_STORAGE_ERROR, QUICK_ORPHANS, WAITING, digests, noise

from perf.lib.harness.postgres import query

# ruff: noqa: F811


@pytest.fixture
def site(direct_site):
    return direct_site


@pytest.fixture
def writer(site):
    return Writer(site, site.start())


@contextlib.contextmanager
def held_upload(writer):
    """Sends a batch, and gives it with its object's name. The bucket stores that, but answers only after the block."""
    bucket, names, released = writer.site.bucket, [], threading.Event()

    def hold(request):
        # An upload that has timed out may still arrive. Hedges are held too.
        is_stale = any(value[:64] in request.body for value in writer.values[:-1])
        if is_batch_upload(request) and not is_stale and names[:1] in ([], [request.name]) and bucket.put(request)[0] == 200:
            names.append(request.name)
            released.wait(3 * TIMEOUT_S)
            return 200, ""
        return None

    def send():
        records = writer.next_batch()
        names.clear()
        writer.wire.send(produce_request({0: records}))
        eventually("an upload or an answer", lambda: names or not writer.wire.stays_silent(0))
        if names:
            return records
        acknowledged(writer.wire)
        return None

    bucket.intercept = hold
    try:
        yield writer.until("an upload", send), names[0]
    finally:
        released.set()


def acknowledged(wire):
    return ok(produced(wire.receive())[0]).base_offset


def push(node, transaction_id, payload):
    item = {"queue": TOPIC, "partition": "0", "transactionId": transaction_id, "payload": payload}
    return node.call("POST", "push", {"items": [item]})[0]


def test_a_batch_is_one_object_and_a_reader_asks_only_for_its_own_partition(site):
    node, values = site.start(), [*noise(2), b"small"]
    wire = node.connect()
    ok(wire.create(TOPIC, 3, DIRECT))
    request = produce_request({partition: batch(value) for partition, value in enumerate(values)})
    shared = "SELECT holder FROM @segment WHERE holder < 0 GROUP BY 1 HAVING count(*) = 2"
    eventually("a shared object", lambda: not figures(node)["fallingBack"] and wire.ask(request) and site.rows(shared))
    assert values[2] not in site.content()
    sizes = "SELECT bytes = (SELECT sum(bytes) FROM @segment WHERE holder = -number) FROM @object WHERE state = 'sealed'"
    assert set(site.rows(sizes)) == {("t",)}

    reader = site.start()
    for partition, value in enumerate(values):
        assert set(digests(reader.connect().values(partition))) == set(digests([value]))
    # Reading ahead would add a request that brings the reader nothing.
    assert reader.metric("queen_tier_reads_total") == reader.metric("queen_tier_read_bytes_total") // len(values[0]) > 0
    checked(reader)


def test_other_brokers_pop_and_acknowledge_a_direct_message_and_know_its_id(tmp_path, database):
    with DirectSite(tmp_path, database) as site:
        node, popper, acker = (site.start() for _ in range(3))
        node.configure(directWrites=True, leaseTime=3600)
        [payload], ids = text_noise(1), []

        def push_next():
            ids.append(f"id-{len(ids)}")
            return site.is_direct(push(node, ids[-1], payload)["offset"])

        eventually("a direct write", lambda: not figures(node)["fallingBack"] and push_next())
        assert push(popper, ids[-1], payload)["status"] == "duplicate"
        for expected in ids:
            [message] = popper.pop("wait=true&batch=1")
            assert (message["transactionId"], message["data"] == payload) == (expected, True)
            ack = {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
            assert acker.call("POST", "ack", ack | {"consumerGroup": "readers", "status": "completed"})[0]["success"]
        assert popper.pop() == []


def test_pushes_at_two_brokers_to_one_partition_all_get_their_own_offsets(site):
    nodes, [payload], written = [site.start(), site.start()], text_noise(1), {}
    nodes[0].configure(directWrites=True)

    def push_at_both():
        texts = [f"{len(written) + number}:{payload}" for number in range(2)]
        written.update(zip(at_once(2, lambda number: nodes[number].push(texts[number])), texts, strict=True))
        return site.moved() >= 8

    eventually("direct writes", lambda: not any(figures(node)["fallingBack"] for node in nodes) and push_at_both())
    expected = [f'"{written[offset]}"'.encode() for offset in range(len(written))]
    assert digests(site.start().connect().values()) == digests(expected)


@pytest.mark.parametrize(
    "change", ["UPDATE queen.object SET state = 'condemned'", pytest.param("DELETE FROM queen.object", marks=pytest.mark.full)]
)
def test_a_write_whose_row_was_given_up_is_repeated_with_a_new_one(site, change):
    writer, lost = Writer(site, site.start(QUEEN_TIER_DELETE_AFTER_S=3600)), set()
    writer.write_direct()

    def write_without_rows():
        lost.update(query(site.database, f"{change} WHERE state = 'open' RETURNING number").split())
        return writer.write() and figures(writer.node)["repeatedUploads"]

    writer.until("a repeated upload", write_without_rows)
    assert not lost & {number for (number,) in site.rows("SELECT -holder FROM @segment")}
    writer.verify()


def test_a_follower_commits_second_although_its_upload_ends_first(site, writer):
    def overtake():
        with held_upload(writer):
            before = figures(writer.node)
            writer.wire.send(produce_request({0: writer.next_batch()}))
            eventually("the second upload", lambda: figures(writer.node) != before)
        offsets = [len(writer.values) - 2, len(writer.values) - 1]
        assert [acknowledged(writer.wire), acknowledged(writer.wire)] == offsets
        return site.is_direct(offsets[1])

    writer.until("a follower in the bucket", overtake)
    assert figures(writer.node)["repeatedUploads"] == 0
    writer.verify()


def test_while_the_bucket_refuses_writes_go_to_the_database_and_readers_skip_nothing(site, writer):
    writer.write_direct()
    node, reader, before = writer.node, site.start(), figures(writer.node)["fallbacks"]
    refused = set()

    def refuse(request):
        refused.update([request.name] * is_batch_upload(request))
        return 403, error("AccessDenied")

    site.bucket.intercept = refuse
    assert [writer.write() for _ in range(3)] == [False] * 3
    assert len(refused) <= 1, "only the first batch tries the bucket"
    assert figures(node).items() >= {"fallbacks": before + 3, "fallingBack": True}.items()
    eventually("the cause", lambda: "AccessDenied" in figures(node)["reason"])
    node.logged("WARN", "direct writes fall back to the database")
    found, code = fetch_until_error(reader.connect())
    assert (digests(found), code) == (digests(writer.values[:-4]), KAFKA_STORAGE_ERROR)

    site.bucket.intercept = lambda _: None
    writer.write_direct()
    node.logged("direct writes go to the bucket again")
    eventually("the reader to go on", lambda: fetch_until_error(reader.connect())[1] == 0)
    assert digests(reader.connect().values()) == digests(writer.values)


def test_a_stop_waits_for_a_batch_whose_upload_hangs_and_that_goes_to_the_database(site):
    writer = Writer(site, site.start(QUEEN_SHUTDOWN_GRACE_MS=TIMEOUT_S * 1000))
    with held_upload(writer), concurrent.futures.ThreadPoolExecutor() as pool:
        stopped = pool.submit(writer.node.stop)
        assert not site.is_direct(acknowledged(writer.wire))
        writer.wire.socket.close()
        assert stopped.result() == 0
    writer.verify()


def test_a_kill_before_the_commit_leaves_an_object_that_the_reaper_frees(site, writer):
    with held_upload(writer) as (records, name):
        writer.node.kill()
    assert site.index()[name] == "open"
    writer.node.restart()
    writer.resend(records)
    site.restart(writer.node, **QUICK_ORPHANS)
    eventually("the reaper", lambda: name not in site.objects())
    writer.verify()


@pytest.mark.parametrize("lost", [pytest.param("request", marks=pytest.mark.full), "answer"])
def test_a_commit_in_doubt_is_stored_once_and_keeps_its_object(site, lost):
    with HoldingProxy(site.database) as proxy:
        writer = Writer(site, site.start(DATABASE_URL=proxy.url))

        def lose_the_commit():
            with held_upload(writer) as (_, name):
                # The statement's last parameters, each behind its length.
                tag, size = int(name.removeprefix("bodies/")[:8], 16), len(site.bucket.read(name))
                proxy.hold(struct.pack(">iIiq", 4, tag, 8, size), lost)
            eventually("the commit", lambda: proxy.has_held.is_set() or not writer.wire.stays_silent(0))
            if proxy.has_held.is_set() and lost == "answer":
                eventually("the sealed row", lambda: site.index()[name] == "sealed")
            proxy.cut_held()
            assert acknowledged(writer.wire) == len(writer.values) - 1
            return proxy.has_held.is_set() and name

        name = writer.until("a commit in doubt", lose_the_commit)
        assert (site.holding(writer.values[-1]), site.index()[name]) == (name, "sealed")
        writer.verify()


def test_only_sealed_bytes_reach_the_bucket(site):
    writer = Writer(site, site.start(**{KEY: OLD_KEY}))
    configure(writer.node, directWrites=True)
    writer.write_direct()
    assert not any(value[1000:1032] in site.content() for value in writer.values)
    writer.verify(**{KEY: OLD_KEY})


def test_the_records_of_kafka_transactions_go_direct_and_their_markers_do_not(site, writer):
    producer, committed, seeds = Producer(Brokers([writer.node], TOPIC)).start(), [], itertools.count()

    def transact(commits):
        offset = producer.send(*(values := noise(1, seed=next(seeds))))
        producer.finish(commits)
        committed.extend(values * commits)
        eventually("the marker", lambda: site.number("SELECT max(next) FROM @segment") == offset + 2)
        assert not site.is_direct(offset + 1)
        return site.is_direct(offset)

    writer.until("an aborted direct write", lambda: transact(commits=False))
    writer.until("a committed direct write", lambda: transact(commits=True))
    assert digests(Brokers([site.start()], TOPIC).values()) == digests(committed)


def test_http_transactions_timers_and_the_spool_write_to_the_database(site, writer):
    node, [payload] = writer.node, text_noise(1)
    item = {"queue": TOPIC, "partition": "0", "payload": payload}
    node.call("POST", "transaction", {"operations": [{"type": "push", "items": [item]}]})
    timer = {"op": "schedule", "timerKey": "t", "txn": "t", "delayMs": 1}
    node.call("POST", "timers", [item | timer | {"payload": base64.b64encode(f'"{payload}"'.encode()).decode()}])
    node.call("POST", "system/maintenance", {"enabled": True})
    assert push(node, "spooled", payload)["status"] == "buffered"
    node.call("POST", "system/maintenance", {"enabled": False})
    eventually("three messages", lambda: site.number("SELECT sum(next - base) FROM @segment") == 3)
    assert (site.moved(), figures(node)["uploads"], figures(node)["fallbacks"]) == (0, 0, 0)


@pytest.mark.full
def test_batches_fall_back_one_at_a_time_and_a_plain_queue_passes_them(site):
    node, topics = site.start(), ["one", "two", "three"]
    wires = [node.fill([], topic, DIRECT) for topic in topics]
    site.bucket.intercept = lambda _: (403, error("AccessDenied"))
    query(site.database, GATE.format("INSERT ON queen.segment", "NEW.bytes > 100000"))
    for wire, topic in zip(wires, topics, strict=True):
        wire.send(produce_request({0: batch(*noise(1))}, topic))
    eventually("three fallbacks", lambda: figures(node)["fallbacks"] == 3 and site.number(f"SELECT count(*) {WAITING}"))
    node.push("small", queue="plain")
    assert site.number(f"SELECT count(*) {WAITING}") == 1
    query(site.database, "SELECT nextval('public.gate')")
    assert [acknowledged(wire) for wire in wires] == [0, 0, 0]


@pytest.mark.full
def test_a_broker_that_is_paused_in_an_upload_commits_nothing_under_a_key_that_was_rotated_out(site):
    old, new = {KEY: OLD_KEY, PREVIOUS: NEW_KEY}, {KEY: NEW_KEY, PREVIOUS: OLD_KEY}
    writer, rotator = Writer(site, site.start(**old)), site.start(**new)
    configure(writer.node, directWrites=True)
    writer.write_direct()

    def wait_for_rotation():
        eventually("the old key to be listed", lambda: OLD_ID in ids_in_use(rotator))
        eventually("the rotation", lambda: OLD_ID not in ids_in_use(rotator))

    with contextlib.ExitStack() as pause:
        with held_upload(writer) as (records, _):
            pause.enter_context(writer.node.frozen())
        wait_for_rotation()
    writer.resend(records)
    writer.node.stop()
    wait_for_rotation()
    writer.verify(**{KEY: NEW_KEY})


@pytest.mark.full
def test_after_a_failover_writes_go_to_the_database_until_the_owner_is_confirmed(own_server, site, writer):
    writer.write_direct()
    reserved, server = {name for name, state in site.index().items() if state == "open"} - site.objects(), Postgres(own_server)
    with server.away(writer.node):
        server.make_standby()
        threading.Thread(target=server.promote, daemon=True).start()
    writer.resend(writer.next_batch())
    assert not writer.write() and figures(writer.node)["fallingBack"]
    writer.write_direct()
    assert reserved and not reserved & site.objects()
    writer.verify()


@pytest.mark.full
def test_under_a_memory_limit_producers_wait_for_a_slow_bucket(site, tmp_path, monkeypatch, record_property):
    """Each round has twice what Kafka may buffer, and all have more than the limit. Uploads have 5 MiB, which is one full batch."""
    monkeypatch.setenv("QUEEN_BIN", limited_program(tmp_path, 256))
    node, width, rounds = site.start(QUEEN_TIER_MEMORY_BYTES=20 << 20), 16, 18
    ok(node.connect().create(TOPIC, width, DIRECT))
    records, under_way, totals = batch(*noise(1, 1_000_000)), {}, []

    def delay(request):
        if is_batch_upload(request):
            under_way[request.name] = len(request.body)
            totals.append(sum(under_way.copy().values()))
            time.sleep(0.3)
            under_way.pop(request.name, None)

    site.bucket.intercept, wires = delay, [node.connect() for _ in range(width)]
    for offset in range(rounds):
        assert at_once(width, lambda partition: wires[partition].append(records, partition)) == [offset] * width
    record_property("direct writes, and peak memory in MiB", (figures(node), node.peak_memory_mib()))
    # The mock still counts an upload that has timed out.
    assert sum(total > 5 << 20 for total in totals) <= figures(node)["fallbacks"] and site.moved()
    assert node.stop() == 0


@pytest.mark.full
def test_busy_producers_take_turns_while_a_slow_bucket_fills_the_memory_for_requests(site):
    node, width = site.start(QUEEN_KAFKA_MAX_BUFFERED_BYTES=8 << 20), 48
    ok(node.connect().create(TOPIC, width, DIRECT))
    records, counts = batch(*noise(1, 1_000_000)), [0] * width
    site.bucket.intercept = lambda request: time.sleep(0.3 * is_batch_upload(request))

    def produce(partition):
        wire = node.connect()
        while min(counts) < 2 and max(counts) < 50:
            counts[partition] = wire.append(records, partition) + 1

    at_once(width, produce)
    assert max(counts) < 50, counts
