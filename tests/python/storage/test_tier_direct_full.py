"""Direct writes to SeaweedFS under librdkafka's producers, through kills, pauses and a frozen bucket."""

import concurrent.futures
import contextlib
import itertools
import threading
import time
import uuid

import pytest
from confluent_kafka import KafkaException, Producer
from conftest import TIMEOUT_S, eventually
from encrypted_queues import KEY, OLD_KEY, configure
from kafka_transactions import Brokers
from outages import Postgres
from tier_direct import DIRECT, DirectSite, Writer, checked, figures
from tier_proxy import AFTER, BEFORE, HALFWAY, Proxy
from tier_site import GATE, QUICK_ORPHANS, WAITING, SeaweedBucket, digests, noise, seaweed  # noqa: F401

from perf.lib.harness.postgres import query

# ruff: noqa: F811

pytestmark = pytest.mark.full

SETTINGS = QUICK_ORPHANS | {KEY: OLD_KEY}
FROZEN_S = 30


@pytest.fixture
def site(tmp_path, own_server, seaweed):
    with DirectSite(tmp_path, own_server, SeaweedBucket(seaweed, uuid.uuid4().hex)) as site:
        yield site


class Load:
    """An idempotent producer with a topic of its own. `stored` has the digests that a consumer must get."""

    def __init__(self, node, topic, **config):
        node.fill([], topic, DIRECT)
        self.topic, self.stored, self._seeds = topic, [], itertools.count()
        self._config = {"bootstrap.servers": node.address, "enable.idempotence": True, "batch.num.messages": 1}
        self._config |= {"reconnect.backoff.max.ms": 500, **config}

    def run(self, stopping):
        producer = Producer(self._config)
        while not stopping.wait(0.2):
            self.stored += self.send(producer)

    def send(self, producer):
        values, errors = noise(2, seed=next(self._seeds)), []
        for value in values:
            producer.produce(self.topic, value, partition=0, on_delivery=lambda error, _: errors.append(error))
            # So the second becomes a follower.
            time.sleep(0.015)
        assert producer.flush(3 * TIMEOUT_S) == 0 and errors == [None, None]
        return digests(values)


class TransactionalLoad(Load):
    """It aborts every third transaction."""

    def __init__(self, node, topic):
        super().__init__(node, topic, **{"transactional.id": topic, "transaction.timeout.ms": 600_000})

    def run(self, stopping):
        producer, outcomes = Producer(self._config), itertools.cycle([True, False, True])
        retrying(producer.init_transactions)
        while not stopping.wait(0.2):
            producer.begin_transaction()
            sent, commits = self.send(producer), next(outcomes)
            retrying(producer.commit_transaction if commits else producer.abort_transaction)
            self.stored += sent * commits


def retrying(call):
    try:
        call(TIMEOUT_S)
    except KafkaException as error:
        assert error.args[0].retriable(), error
        call(TIMEOUT_S)


@contextlib.contextmanager
def under_load(site, node):
    """Three producers write directly before and after the block. Then all that they have written is checked."""
    loads, stopping = [Load(node, "idempotent"), Load(node, "encrypted"), TransactionalLoad(node, "atomic")], threading.Event()
    configure(node, "encrypted", directWrites=True)

    def wait_for_direct_writes():
        since_us = site.number("SELECT coalesce(max(stamp_us), 0) FROM @segment")
        direct = f"SELECT count(DISTINCT partition_id) FROM @segment WHERE holder < 0 AND stamp_us > {since_us}"
        eventually("direct writes", lambda: time.sleep(0.2) or any(run.done() for run in runs) or site.number(direct) == 3)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        runs = [pool.submit(load.run, stopping) for load in loads]
        try:
            wait_for_direct_writes()
            yield
            wait_for_direct_writes()
        finally:
            stopping.set()
    for run in runs:
        run.result()
    # So the reaper has had its chance to delete too much.
    unused = "SELECT count(*) FROM @object WHERE NOT EXISTS (SELECT FROM @segment WHERE holder = -number)"
    eventually("the end of the reserved rows", lambda: time.sleep(0.5) or "open" not in site.index().values())
    while left := site.number(unused):
        eventually("the reaper", lambda: time.sleep(0.5) or site.number(unused) < left)
    node.restart()
    for load in loads:
        assert digests(Brokers([node], load.topic).values()) == load.stored, load.topic
    checked(node)


COMMITS = {
    "reservation": ("INSERT ON queen.object", "NEW.state = 'open'"),
    "commit": ("UPDATE ON queen.object", "OLD.state = 'open' AND NEW.state = 'sealed'"),
}


@contextlib.contextmanager
def held_in(phase, site, proxy):
    """Waits until a write is in this phase, and keeps it there."""
    if phase in COMMITS:
        query(site.database, GATE.format(*COMMITS[phase]))
        eventually(phase, lambda: site.number(f"SELECT count(*) {WAITING}"))
        yield
        query(site.database, "SELECT nextval('public.gate')")
    else:
        with proxy.holding("upload", phase) as is_reached:
            eventually(phase, is_reached)
            yield


@pytest.mark.parametrize("phase", [*COMMITS, BEFORE, HALFWAY, AFTER])
@pytest.mark.parametrize("fault", ["broker", "database", "bucket", "pause"])
def test_a_fault_in_any_phase_loses_doubles_and_reorders_nothing(site, seaweed, fault, phase):
    # While it starts, SeaweedFS may hold an upload beyond the orphan time and then store it. The object's row has to outlast that.
    reaper = site.start(**SETTINGS, QUEEN_KAFKA="false", QUEEN_TIER_DELETE_AFTER_S=30 if fault == "bucket" else 0)
    reaper.wait_for(phase="moving")
    with Proxy(seaweed.port) as proxy:
        node, database = site.start(**SETTINGS, **proxy.settings), Postgres(site.database)
        with under_load(site, node), contextlib.ExitStack() as recovery:
            with held_in(phase, site, proxy):
                if fault == "broker":
                    node.kill()
                    recovery.callback(node.restart)
                elif fault == "database":
                    with database.away(node, "immediate"):
                        pass
                else:
                    recovery.enter_context(seaweed.stopped() if fault == "bucket" else node.frozen())
            if fault == "bucket":
                eventually("the fallback", lambda: figures(node)["fallingBack"])
            elif fault == "pause":
                eventually("its rows to be reaped", lambda: set(site.index().values()) == {"sealed"})


def test_a_frozen_bucket_fails_no_produce_and_direct_writes_resume(site, seaweed, record_property):
    writer, took_s = Writer(site, site.start()), []
    writer.write_direct()
    with seaweed.frozen():
        end_s = time.monotonic() + FROZEN_S
        while (began_s := time.monotonic()) < end_s:
            assert not writer.write()
            took_s.append(round(time.monotonic() - began_s, 2))
            if len(took_s) == 1:
                # It knows nothing of the partition and its producer.
                writer.wire = site.start().connect()
            time.sleep(0.2)
    record_property("seconds of the three slowest produces", sorted(took_s)[-3:])
    writer.wire = writer.node.connect()
    writer.write_direct()
    writer.verify()
