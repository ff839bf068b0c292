"""Power failures of the embedded store: whatever was not synced may be lost, and whatever was answered has to be there.

The seed gives the load, the moments and what is lost. The order of the broker's threads differs from run to run, so a
test that fails leaves the disk that it has failed on. QUEEN_POWER_SEEDS is the number of seeds of the long forms.
"""

import contextlib
import os
import shutil
import time
from random import Random

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_wire import TOPIC, ok
from power_clients import (
    GROUP_BYTES,
    Cached,
    Deleter,
    HttpClient,
    KafkaClient,
    Log,
    Operator,
    Transactional,
    Trimmed,
    divergence,
)
from power_disk import ALL_LOST, Disk, Kind, MixedFate, compile_library
from power_lives import Life, run_rounds, running

SEEDS = range(1, 1 + int(os.getenv("QUEEN_POWER_SEEDS", "12")))


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return compile_library(tmp_path_factory.mktemp("power"))


def is_rewriting(life):
    """Gives the broker some quiet, after which it looks for thin files."""
    for _ in range(30):
        if life.has_rewritten_a_body():
            return True
        time.sleep(0.05)
    return False


def mixed_load(life, operator, name, random):
    """Every kind of client. Files are filled, thinned out, rewritten and freed, and the feature goes off and on."""
    seed = str(random.random())
    clients = life.join(
        Deleter(name("deleter"), seed), KafkaClient(name("keeper"), seed, 0.5), Trimmed(name("trimmed"), seed, 0.5),
        HttpClient(name("shop"), seed, 0.7), Transactional(name("transactional"), seed, 0.4),
        Cached(name("cached"), seed, 0.5),
    )
    run_rounds(clients, 10)
    eventually("a rewritten body", lambda: is_rewriting(life) or run_rounds(clients[:2], 5))
    eventually("a freed file", life.has_freed_a_file)
    run_rounds(clients, 2)
    operator.turn(on=False)
    run_rounds(clients, 2)
    if random.random() < 0.7:
        eventually("the feature to be off", lambda: not operator.feature(life.node)["enabled"])
    operator.turn(on=True)
    run_rounds(clients, 3)


def cached_load(life, _operator, name, random):
    """Few commits wait for the disk, so there is much to lose."""
    seed = str(random.random())
    run_rounds(life.join(Cached(name("one"), seed), Cached(name("two"), seed), Deleter(name("deleter"), seed, 0.15)), 25)


def live_and_fail(library, directory, load, seed, lives, failures):
    """Each life has `failures` power failures, and goes on in the next from a kill or one more power failure.

    Returns how often a client has lost cached writes.
    """
    random, operator = Random(seed), Operator("operator", "")
    disk, inherited, losses = Disk(), None, 0
    for number in range(lives):
        print(f"seed {seed}, life {number}")
        life = Life(library, directory / f"life-{number}", disk)
        with running(life.node):
            if inherited:
                life.inherit(*inherited)
            life.join(operator)
            operator.turn(on=True)
            load(life, operator, lambda name, number=number: f"{name}-{number}", random)
            life.stop()
        moments = life.moments(failures, random)
        last, has_lost_power = random.choice(moments), (seed + number) % 2 == 1
        for moment in moments:
            losses += life.fail_power(moment, MixedFate(random))
            if moment == last:
                then = life.disk_at(moment)
                disk = then.after_power_failure(MixedFate(random)) if has_lost_power else then.after_kill()
        life.check_journal()
        inherited = life.clients, last, has_lost_power
        shutil.rmtree(life.directory)
    return losses


def test_what_was_answered_survives_power_failures(library, tmp_path):
    live_and_fail(library, tmp_path, mixed_load, seed=0, lives=2, failures=5)


def test_write_caching_loses_only_the_newest_commits(library, tmp_path):
    live_and_fail(library, tmp_path, cached_load, seed=0, lives=1, failures=5)


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_what_was_answered_survives_many_power_failures(library, tmp_path, seed):
    live_and_fail(library, tmp_path, mixed_load, seed, lives=4, failures=50)


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_write_caching_loses_only_the_newest_commits_in_many_power_failures(library, tmp_path, seed):
    losses = live_and_fail(library, tmp_path, cached_load, seed, lives=3, failures=30)
    assert losses > 0, "no failure has met a commit that was not synced"


@pytest.mark.parametrize(("swallowed", "value_bytes", "finding"), [
    pytest.param("*/bodies/*", 2 * GROUP_BYTES, "error_code|has nothing at", id="files of bodies"),
    pytest.param("*/bodies", 2 * GROUP_BYTES, "bodies/0*1.* is missing", id="their directory"),
    pytest.param("*/queen.db-wal", 100, "finds None", id="the WAL"),
])
def test_a_broker_whose_syncs_do_nothing_is_caught(library, tmp_path, swallowed, value_bytes, finding):
    life = Life(library, tmp_path / "life", Disk(), POWER_SWALLOW=swallowed)
    with running(life.node):
        [client] = life.join(KafkaClient("keeper-0", ""))
        wire, value = client.wire, Random(0).randbytes(value_bytes)
        client.step(Log(), lambda: ok(wire.create(client.name)))
        client.step(Log(values=(value,)), lambda: wire.append(batch(value), topic=client.name))
    with pytest.raises(AssertionError, match=finding):
        life.fail_power(client.steps[-1].answered, ALL_LOST)


def test_a_life_may_be_cut_short_at_every_sync_of_the_first_start(library, tmp_path):
    life = Life(library, tmp_path / "life", Disk())
    with running(life.node):
        life.join(Operator("operator", ""))
    random = Random(0)
    for entry in life.journal.entries():
        if entry.kind == Kind.SYNC:
            life.fail_power(entry.moment - 1, MixedFate(random))


def numbered(name, offsets):
    return [f"{name}-{offset}".encode() for offset in offsets]


def poll(consumer, count):
    """The next values. librdkafka logs a truncation and goes back by itself."""
    records = [consumer.poll(TIMEOUT_S) for _ in range(count)]
    assert all(record and not record.error() for record in records), [record and record.error() for record in records]
    return [record.value() for record in records]


@contextlib.contextmanager
def five_synced_and_five_cached(library, directory):
    """Yields a life whose disk hangs. If a synced write of the broker's own gets there first, it begins again."""
    for attempt in range(5):
        life = Life(library, directory / f"life-{attempt}", Disk())
        with running(life.node) as node:
            wire = node.connect()
            ok(wire.create(configs={"write.caching": "true"}))
            wire.append(batch(*numbered("old", range(5))))
            node.call("PUT", "kv/power/synced", {"value": 1, "forever": True})
            life.stall.touch()
            answer = wire.produce(batch(*numbered("old", range(5, 10))))
            if answer.error_code == 0:
                yield life
                return
    pytest.fail(f"a cached write waits for the disk: {answer}")


def test_a_consumer_that_has_read_what_write_caching_loses_is_told_to_truncate(library, tmp_path):
    with five_synced_and_five_cached(library, tmp_path) as life:
        node = life.node
        consumer = Consumer({
            "bootstrap.servers": node.address, "group.id": "unused", "enable.auto.commit": False,
            "reconnect.backoff.max.ms": 100, "fetch.wait.max.ms": 50, "fetch.error.backoff.ms": 50,
        })
        try:
            consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
            assert poll(consumer, 10) == numbered("old", range(10))
            node.kill()
            disk = life.disk_at(life.journal.now()).after_power_failure(ALL_LOST)
            life.stall.unlink()
            # New records pass the consumer's position before it can connect again.
            after = Life(library, tmp_path / "after", disk)
            with running(after.node):
                wire = after.node.connect()
                assert wire.append(batch(*numbered("new", range(5, 13)))) == 5
                assert [divergence(wire, TOPIC, offset) for offset in (5, 10, 13)] == [None, (0, 5), (0, 5)]
                after.stop()
            shutil.rmtree(life.directory / "disk")
            after.disk_at(after.journal.now()).after_power_failure(ALL_LOST).mount(life.directory / "disk")
            node.restart()
            assert poll(consumer, 8) == numbered("new", range(5, 13))
        finally:
            consumer.close()


def test_a_cached_write_reaches_the_disk_with_no_further_request(library, tmp_path):
    life = Life(library, tmp_path / "life", Disk())
    with running(life.node):
        [client] = life.join(Cached("cached-0", ""))
        client.step(Log(), lambda: ok(client.wire.create(client.name, configs=dict(client.configs))))
        client.step(Log(values=(b"cached",)), lambda: client.wire.append(batch(b"cached"), topic=client.name))
        written = next(entry for entry in reversed(life.journal.entries()) if entry.kind == Kind.WRITE)

        def later_sync():
            syncs = (entry for entry in life.journal.entries() if entry.kind == Kind.SYNC)
            return next((one for one in syncs if one.inode == written.inode and one.number >= written.moment), None)

        moment = eventually("a sync of the WAL", later_sync).moment
    life.fail_power(max(moment, client.steps[-1].answered), ALL_LOST)
