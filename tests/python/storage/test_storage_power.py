"""Power failures of the embedded store: whatever was not synced may be lost, and whatever was answered has to be there.

The seed gives the load, the moments and what is lost. The order of the broker's threads differs from run to run, so a
test that fails leaves the disk that it has failed on.
"""

import contextlib
import functools
import shutil
import time
from random import Random

import pytest
from budget import SEED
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
    Retrying,
    Transactional,
    Trimmed,
    divergence,
)
from power_disk import ALL_LOST, Disk, Kind, MixedFate, compile_library
from power_lives import Life, run_rounds, running

SEEDS = range(SEED + 1, SEED + 13)
EPOLL = {"QUEEN_IO": "epoll"}
NO_JOURNAL = {"QUEEN_STORE_FEATURES": "bodiesApart"}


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


def mixed_load(life, operators, name, random):
    """Every kind of client. Files are filled, thinned out, rewritten and freed, and a feature goes off and on."""
    seed = str(random.random())
    clients = life.join(
        Deleter(name("deleter"), seed), Retrying(name("keeper"), seed, 0.5), Trimmed(name("trimmed"), seed, 0.5),
        HttpClient(name("shop"), seed, 0.7), Transactional(name("transactional"), seed, 0.4),
        Cached(name("cached"), seed, 0.5),
    )
    run_rounds(clients, 10)
    eventually("a rewritten body", lambda: is_rewriting(life) or run_rounds(clients[:2], 5))
    eventually("a freed file", life.has_freed_a_file)
    run_rounds(clients, 2)
    operator = random.choice(operators)
    operator.turn(on=False)
    run_rounds(clients, 2)
    if random.random() < 0.7:
        eventually("the feature to be off", lambda: not operator.feature(life.node)["enabled"])
    operator.turn(on=True)
    run_rounds(clients, 3)


def cached_load(life, _operators, name, random):
    """Few commits wait for the disk, so there is much to lose."""
    seed = str(random.random())
    run_rounds(life.join(Cached(name("one"), seed), Cached(name("two"), seed), Deleter(name("deleter"), seed, 0.15)), 25)


def live_and_fail(library, directory, load, seed, lives, failures, **settings):
    """Each life has `failures` power failures, and goes on in the next from a kill or one more power failure.

    Returns how often a client has lost cached writes.
    """
    random, operators = Random(seed), [Operator(feature, "") for feature in ("bodiesApart", "journal")]
    disk, inherited, losses = Disk(), None, 0
    for number in range(lives):
        print(f"seed {seed}, life {number}")
        life = Life(library, directory / f"life-{number}", disk, **settings)
        with running(life.node):
            if inherited:
                life.inherit(*inherited)
            for operator in life.join(*operators):
                operator.turn(on=True)
            load(life, operators, lambda name, number=number: f"{name}-{number}", random)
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
    live_and_fail(library, tmp_path, mixed_load, seed, lives=4, failures=50, **(EPOLL if seed % 3 == 0 else {}))


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_write_caching_loses_only_the_newest_commits_in_many_power_failures(library, tmp_path, seed):
    losses = live_and_fail(library, tmp_path, cached_load, seed, lives=3, failures=30)
    assert losses > 0, "no failure has met a commit that was not synced"


def few_commits(life, number):
    """Synced and cached frames, with cursors, and writes in SQL between them."""
    seed = str(number)
    clients = Retrying(f"keeper-{number}", seed), HttpClient(f"shop-{number}", seed), Cached(f"cached-{number}", seed)
    run_rounds(life.join(*clients), 3)


@pytest.mark.parametrize("count", [6, pytest.param(None, marks=pytest.mark.full, id="all")])
def test_the_power_may_fail_at_every_write_and_sync_also_during_a_replay(library, tmp_path, count):
    def fail_power_in(life, first, last):
        moments = [entry.moment for entry in life.journal.entries() if first <= entry.moment <= last]
        for moment in sorted(random.sample(moments, count) if count else moments):
            life.fail_power(moment, MixedFate(random))

    random, life = Random(0), Life(library, tmp_path / "life", Disk())
    with running(life.node):
        started = life.journal.now()
        few_commits(life, 0)
    killed = max(step.answered for client in life.clients for step in client.steps)
    fail_power_in(life, started, killed)
    replaying = Life(library, tmp_path / "replaying", life.disk_at(killed).after_kill())
    with running(replaying.node):
        replaying.inherit(life.clients, killed, has_lost_power=False)
        run_rounds(replaying.join(Retrying("keeper-1", "")), 1)
    fail_power_in(replaying, 0, replaying.journal.now())


def produce_once(life, client, value_bytes=2 * GROUP_BYTES):
    [client], value = life.join(client), Random(0).randbytes(value_bytes)
    client.step(Log(), lambda: ok(client.wire.create(client.name, configs=dict(client.configs))))
    client.step(Log(values=(value,)), lambda: client.wire.append(batch(value), topic=client.name), client.is_cached)


def synced_write(life):
    produce_once(life, KafkaClient("keeper-0", ""))


def synced_write_in_ring(life):
    """A smaller frame would be followed by zeros, and go to the helper."""
    produce_once(life, KafkaClient("keeper-0", ""), value_bytes=40 << 10)


def synced_behind_cached(life):
    """A write in SQL would sync the cached frame too, so the topics come first."""
    clients = life.join(Cached("cached-0", ""), KafkaClient("keeper-0", ""))
    for client in clients:
        client.step(Log(), lambda it=client: ok(it.wire.create(it.name, configs=dict(it.configs))))
    for count in 1, 2:
        for client in clients:
            append = functools.partial(client.wire.append, batch(b"x"), topic=client.name)
            client.step(Log(values=(b"x",) * count), append, client.is_cached)


def key_behind_cached(life):
    produce_once(life, Cached("cached-0", ""))
    life.node.call("PUT", "kv/power/synced", {"value": 1, "forever": True})


@pytest.mark.parametrize(("swallowed", "load", "settings", "finding"), [
    pytest.param("ring */bodies/*", synced_write_in_ring, {}, "finds|error_code|nothing at", id="a frame in the ring"),
    pytest.param("queen-journal *", synced_write, {}, "finds|error_code|nothing at", id="a frame with zeros"),
    pytest.param("queen-journal *", synced_write, EPOLL, "finds|error_code|nothing at", id="a frame on epoll"),
    pytest.param("queen-[jw]* */bodies/*", synced_behind_cached, {}, "finds", id="a frame behind cached ones"),
    pytest.param("queen-write */bodies/*", key_behind_cached, {}, "error_code|nothing at", id="frames before their rows"),
    pytest.param("queen-spare */bodies/*", synced_write_in_ring, {}, "bodies/0*1.* is missing", id="a new file"),
    pytest.param("*/bodies", synced_write, {}, "bodies/0*1.* is missing", id="its directory"),
    pytest.param("*/queen.db-wal", synced_write, {}, "finds None|unknown to the database", id="the WAL"),
    pytest.param("queen-files *", synced_write, NO_JOURNAL, "is missing", id="bodies without the journal"),
])
def test_a_broker_that_lacks_one_of_its_syncs_is_caught(library, tmp_path, swallowed, load, settings, finding):
    life = Life(library, tmp_path / "life", Disk(), POWER_SWALLOW=swallowed, **settings)
    with running(life.node):
        load(life)
        moment = life.journal.now()
    with pytest.raises(AssertionError, match=finding):
        life.fail_power(moment, ALL_LOST)


@pytest.mark.parametrize("swallowed", ["nothing", "*/bodies/0*1"])
def test_a_replay_syncs_the_frames_that_a_kill_has_left_in_the_page_cache(library, tmp_path, swallowed):
    life = Life(library, tmp_path / "life", Disk(), POWER_SWALLOW="queen-write */bodies/*")
    with running(life.node):
        produce_once(life, Cached("cached-0", ""))
    written = max(entry.moment for entry in life.journal.entries() if Random(0).randbytes(64) in entry.data)
    replaying = Life(library, tmp_path / "replaying", life.disk_at(written).after_kill(), POWER_SWALLOW=swallowed)
    with running(replaying.node):
        replaying.inherit(life.clients, written, has_lost_power=False)
    with pytest.raises(AssertionError) if swallowed != "nothing" else contextlib.nullcontext():
        replaying.fail_power(replaying.journal.now(), ALL_LOST)


def test_a_life_may_be_cut_short_at_every_sync_of_the_first_start(library, tmp_path):
    life = Life(library, tmp_path / "life", Disk())
    with running(life.node):
        life.join(Operator("bodiesApart", ""))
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
        written = next(entry for entry in life.journal.entries() if b"\fcached" in entry.data)

        def later_sync():
            syncs = (entry for entry in life.journal.entries() if entry.kind == Kind.SYNC)
            return next((one for one in syncs if one.inode == written.inode and one.number >= written.moment), None)

        moment = eventually("a sync of its file", later_sync).moment
    life.fail_power(max(moment, client.steps[-1].answered), ALL_LOST)
