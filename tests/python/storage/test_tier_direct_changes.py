"""What operators may do to a queue or a cluster while direct writes are under way."""

import concurrent.futures
import contextlib
import threading
import time

import pytest
from conftest import eventually
from kafka_batches import batch
from kafka_wire import TOPIC, ok, produce_request, produced
from store_features import ROUTE
from tier_checks import text_noise
from tier_direct import DIRECT, Writer, direct_site, figures, is_batch_upload  # noqa: F401
from tier_site import QUICK_ORPHANS, digests, noise

# ruff: noqa: F811

pytestmark = pytest.mark.full


@pytest.fixture
def site(direct_site):
    """Uploads are slow, so that a change meets some."""
    direct_site.bucket.intercept = lambda request: time.sleep(0.1 * is_batch_upload(request))
    return direct_site


@contextlib.contextmanager
def repeating(*steps):
    """Repeats each step in a thread. Gives an `eventually` that raises their errors."""
    stopping = threading.Event()

    def repeat(step):
        while not stopping.wait(0.3):
            step()

    with concurrent.futures.ThreadPoolExecutor(len(steps)) as pool:
        runs = [pool.submit(repeat, step) for step in steps]
        try:
            yield lambda what, probe: eventually(what, lambda: [run.result() for run in runs if run.done()] or probe())
        finally:
            stopping.set()
    for run in runs:
        run.result()


def wait_for_write(site, wait, is_direct):
    """Waits for a new segment in the bucket, or in the database."""
    since_us = site.number("SELECT coalesce(max(stamp_us), 0) FROM @segment")
    newer = f"SELECT 1 FROM @segment WHERE stamp_us > {since_us} AND (coalesce(holder, 0) < 0) = {is_direct}"
    wait("a direct write" if is_direct else "a plain write", lambda: time.sleep(0.2) or site.rows(newer))


def test_switching_the_option_and_the_store_feature_loses_and_reorders_nothing(site):
    node, other = site.start(), site.start()
    writer, [payload], written = Writer(site, node), text_noise(1), {}

    def produce():
        for _ in range(3):
            writer.wire.send(produce_request({0: writer.next_batch()}))
            time.sleep(0.015)
        offsets = [ok(produced(writer.wire.receive())[0]).base_offset for _ in range(3)]
        assert offsets == sorted(offsets)
        written.update(zip(offsets, writer.values[-3:], strict=True))

    def push():
        text = f"{len(written)}:{payload}"
        written[other.push(text)] = f'"{text}"'.encode()

    with repeating(produce, push) as wait:
        for is_on in True, False, True:
            for broker in node, other:
                broker.configure(directWrites=is_on)
            wait_for_write(site, wait, is_on)
        node.call("PUT", ROUTE, {"disable": ["bodiesApart"]})
        wait_for_write(site, wait, False)
    eventually("the end of the feature", lambda: not node.get("/status")["features"]["bodiesApart"])
    assert not site.moved()
    with repeating(produce, push) as wait:
        node.call("PUT", ROUTE, {"enable": ["bodiesApart"]})
        wait_for_write(site, wait, True)
    writer.values = [written[offset] for offset in range(len(written))]
    writer.verify()


def test_purging_and_deleting_the_queue_leave_no_object_behind(site):
    node, [payload], records = site.start(**QUICK_ORPHANS), text_noise(1), batch(*noise(1))
    wire = node.fill([], TOPIC, DIRECT)
    with repeating(lambda: wire.produce(records), lambda: node.push(payload)) as wait:
        for verb in "purge", "rm", "purge", "rm":
            wait_for_write(site, wait, True)
            ended = node.run("queue", verb, TOPIC, "-y", "--url", node.url)
            assert ended.returncode == 0, ended.stderr
            node.configure(directWrites=True)
        wait_for_write(site, wait, True)
    assert set(digests(site.start(**QUICK_ORPHANS).connect().values())) <= set(digests([*noise(1), f'"{payload}"'.encode()]))
    ok(wire.delete())
    eventually("an empty bucket", lambda: time.sleep(0.2) or not (site.objects() or site.index()))


def test_tiering_is_turned_off_one_broker_at_a_time(site):
    first = site.start()
    first.wait_for(phase="moving")
    writer = Writer(site, site.start())
    writer.write_direct()
    with repeating(writer.write) as wait:
        with writer.node.frozen():
            site.restart(first, QUEEN_TIER_MODE="recall")
            first.wait_for(phase="recalling")
        wait("a write whose row the recall has condemned", lambda: time.sleep(0.2) or figures(writer.node)["repeatedUploads"])
    writer.node.restart(QUEEN_TIER_MODE="recall")
    writer.resend(writer.next_batch())
    eventually("the recall", lambda: time.sleep(0.2) or not site.moved())
    site.bucket.objects.clear()
    assert digests(site.start(QUEEN_TIER_MODE="hold").connect().values()) == digests(writer.values)
