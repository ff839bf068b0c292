"""Write caching: the option, which commits wait for the disk, and the leader epoch after a possible loss."""

import contextlib
import os
import signal
import subprocess
import time
import urllib.error

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_clients import PROGRAMS, with_clients
from kafka_configs import change_config, replace_configs
from kafka_epochs import FENCED_LEADER_EPOCH, end_of, fetch, lose, records
from kafka_wire import LATEST, TOPIC, Code, metadata_request, ok
from outages import Postgres
from store_features import catch_up, pooled  # noqa: F401 (a fixture)

from perf.lib.harness.postgres import query

CACHING = {"write.caching": "true"}
SET, DELETE = 0, 1


def cached_topic(node, width=1):
    wire = node.connect()
    ok(wire.create(TOPIC, width, CACHING))
    return wire


def epoch_of(wire, topic=TOPIC):
    """Waits until the database is back, if necessary."""
    return eventually("a leader", lambda: wire.describe(topic).partitions)[0].leader_epoch


def option(node):
    return node.call("POST", "configure", {"queue": TOPIC})["options"].get("writeCaching", False)


@pytest.mark.parametrize("listener", ["shards", "facade"])
def test_the_topic_config_and_the_option_are_one_setting(start_node, listener):
    node = start_node(listener)
    wire = cached_topic(node)

    def both():
        return wire.configs()["write.caching"], option(node)

    assert both() == ("true", True)
    for change, is_on in [
        (lambda: ok(change_config(wire, SET, "write.caching", "false")), False),
        (lambda: ok(replace_configs(wire, "write.caching", "TRUE")), True),
        (lambda: ok(replace_configs(wire, "segment.ms", "5")), False),
        (lambda: node.configure(writeCaching=True), True),
        (lambda: ok(change_config(wire, DELETE, "write.caching")), False),
        (lambda: node.configure(kafkaConfigs=CACHING), True),
        (lambda: node.configure(writeCaching=None), False),
        (lambda: node.configure(writeCaching=True, kafkaConfigs={"write.caching": "false"}), True),
        (lambda: node.call("POST", "configure", {"queue": TOPIC, "mode": "replace"}), False),
    ]:
        change()
        eventually("the change", lambda is_on=is_on: both() == (str(is_on).lower(), is_on))
    refused = change_config(wire, SET, "write.caching", "disabled")
    assert refused.error_code == Code.INVALID_CONFIG and "true or false" in refused.error_message
    with pytest.raises(urllib.error.HTTPError) as error:
        node.configure(writeCaching="yes")
    assert error.value.code == 400 and b"writeCaching" in error.value.read()


def test_only_a_stop_that_is_not_clean_begins_an_epoch_and_only_where_writes_were_cached(node, tmp_path):
    wire = cached_topic(node)
    for name, configs in ("synced", {}), ("formerly", CACHING):
        ok(wire.create(name, 1, configs))
    for name in TOPIC, "synced", "formerly":
        wire.append(records("old", range(5)), topic=name)
    node.call("POST", "configure", {"queue": "formerly", "options": {"writeCaching": False}})

    def epochs_after_restart():
        node.restart()
        return [epoch_of(node.connect(), name) for name in (TOPIC, "formerly", "synced")]

    assert node.stop() == 0
    assert epochs_after_restart() == [0, 0, 0]
    assert epochs_after_restart() == [1, 1, 0]
    assert node.connect().values() == [f"old-{offset}".encode() for offset in range(5)]

    # Every record is lost. A clean stop comes before the partition is used again, and a push is the first to use it.
    node.kill()
    lose({}, tmp_path / "node-0", "DELETE FROM @segment")
    node.restart()
    assert node.stop() == 0
    node.restart()
    assert node.push(*range(8)) == 0
    wire = node.connect()
    assert fetch(wire, 5, last_fetched_epoch=0) == end_of(wire, 0) == (0, 0)
    assert fetch(wire, 5, current_leader_epoch=1) == FENCED_LEADER_EPOCH
    ok(wire.create("later", 1, CACHING))
    wire.append(batch(b"a"), topic="later")
    assert (epoch_of(wire), epoch_of(wire, "later")) == (2, 0)


@contextlib.contextmanager
def consumer_of(name, node, count):
    """The values that a real client reads."""
    if name == "confluent-kafka":
        # Its program ends at the first lost connection.
        with contextlib.closing(Consumer({"bootstrap.servers": node.address, "group.id": "unused"})) as consumer:
            consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
            yield (eventually("a record", lambda: [*consumer.consume(timeout=0.1)])[0].value().decode() for _ in range(count))
        return
    environment = os.environ | {"KAFKA_BOOTSTRAP": node.address, "PYTHONUNBUFFERED": "1"}
    command = ["timeout", str(TIMEOUT_S), *PROGRAMS[name], "read", TOPIC, "1", str(count)]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as consumer:
        yield (line.split()[3] for line in consumer.stdout)


@with_clients("confluent-kafka", "kafka-clients", "franz-go")
def test_a_consumer_that_is_ahead_after_a_power_failure_goes_back(node, tmp_path, name):
    wire = cached_topic(node)
    for offsets in range(5), range(5, 10):
        wire.append(records("old", offsets))
    with consumer_of(name, node, 18) as values:
        assert [next(values) for _ in range(10)] == [f"old-{offset}" for offset in range(10)]
        catch_up(node)
        node.kill()
        lose({}, tmp_path / "node-0", "DELETE FROM @segment WHERE base >= 5")
        node.restart()
        assert node.connect().append(records("new", range(5, 13))) == 5
        assert list(values) == [f"new-{offset}" for offset in range(5, 13)]


class Server(Postgres):
    """The PostgreSQL of the fixture `own_server`."""

    @contextlib.contextmanager
    def crashing(self, keeps_postmaster):
        """Inside, only a commit that waits for the disk writes the WAL. Then the server crashes."""
        writer = int(eventually("the WAL writer", lambda: self._try(
            "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter' AND wait_event = 'WalWriterMain'"
        )))
        os.kill(writer, signal.SIGSTOP)
        try:
            yield
        finally:
            if keeps_postmaster:
                os.kill(writer, signal.SIGKILL)
            else:
                self._control("stop", "-m", "immediate", "--no-wait")
                os.kill(writer, signal.SIGKILL)
                eventually("the server to end", lambda: not (self._data / "postmaster.pid").exists())
                self._start()
        eventually("the recovery", lambda: self._try(f"SELECT {writer} NOT IN (SELECT pid FROM pg_stat_activity)") == "t")

    def _try(self, statement):
        return query(self.url, statement, may_fail=True)


def stored(wire, data):
    """Produces an idempotent batch as a client does, until the database is back. Returns its offset."""
    return eventually("a stored batch", lambda: (answer := wire.produce(data)).error_code == 0 and answer).base_offset


def lose_cached_commits(server, node, keeps_postmaster, stops_broker=False):
    """Crashes the server behind three batches of a producer, and checks what its clients see afterwards."""
    # Any other commit makes the batches durable, and the broker may make one at any time.
    for _ in range(5):
        wire = node.connect()
        producer = wire.new_producer()
        start = stored(wire, batch(b"kept", producer=producer, sequence=0))
        epoch = epoch_of(wire)
        node.push(1, queue="synced")
        with server.crashing(keeps_postmaster):
            for sequence in 1, 2, 3:
                wire.append(batch(b"cached", producer=producer, sequence=sequence))
            assert wire.values()[start:] == [b"kept"] + [b"cached"] * 3
            if stops_broker:
                assert node.stop() == 0
        if stops_broker:
            node.restart()
            wire = node.connect()
        end = stored(wire, batch(b"new", b"new", b"new", b"new", producer=producer, sequence=4))
        eventually("the epoch", lambda wire=wire, epoch=epoch: epoch_of(wire) == epoch + 1)
        assert end_of(wire, epoch) == (epoch, end) and end > start
        assert wire.values()[start:] == [b"kept"] + [b"cached"] * (end - start - 1) + [b"new"] * 4
        if end < start + 4:
            assert fetch(wire, start + 4, last_fetched_epoch=epoch) == (epoch, end)
            return
    pytest.fail("no commit was cached")


@pytest.mark.usefixtures("own_server")
def test_a_crash_of_postgresql_loses_only_cached_commits_and_begins_an_epoch(database, start_node):
    server, node = Server(database), start_node(DATABASE_URL=database)
    cached_topic(node)
    lose_cached_commits(server, node, keeps_postmaster=False)
    assert epoch_of(node.connect(), "synced") == 0


@pytest.mark.full
@pytest.mark.parametrize("stops_broker", [False, True])
@pytest.mark.parametrize("keeps_postmaster", [False, True])
@pytest.mark.parametrize("fixture", ["database", "pooled"])
@pytest.mark.usefixtures("own_server")
def test_that_holds_for_each_kind_of_crash_and_behind_a_pooler(
    request, database, start_node, fixture, keeps_postmaster, stops_broker
):
    node = start_node(DATABASE_URL=request.getfixturevalue(fixture))
    cached_topic(node)
    lose_cached_commits(Server(database), node, keeps_postmaster, stops_broker)


@pytest.mark.full
@with_clients("confluent-kafka", "kafka-clients", "franz-go")
@pytest.mark.usefixtures("own_server")
def test_a_consumer_at_another_broker_goes_back_after_an_immediate_stop(database, start_node, name):
    node, other = start_node(DATABASE_URL=database), start_node(DATABASE_URL=database)
    wire = cached_topic(node)
    wire.append(records("old", range(5)))
    node.push(1, queue="synced")
    with consumer_of(name, other, 18) as values:
        assert [next(values) for _ in range(5)] == [f"old-{offset}" for offset in range(5)]
        with Server(database).crashing(keeps_postmaster=False):
            wire.append(records("old", range(5, 10)))
            assert [next(values) for _ in range(5)] == [f"old-{offset}" for offset in range(5, 10)]
        end = eventually("the end", lambda: epoch_of(wire) == 1 and wire.offset(LATEST).offset)
        wire.append(records("new", range(end, end + 8)))
        assert list(values) == [f"new-{offset}" for offset in range(end, end + 8)]
    assert epoch_of(wire) == epoch_of(other.connect()) == 1


@pytest.mark.full
@pytest.mark.usefixtures("own_server")
def test_a_broker_that_has_not_heard_that_the_option_is_off_waits_for_the_disk(database, start_node):
    node, other = start_node(DATABASE_URL=database), start_node(DATABASE_URL=database)
    node.configure(writeCaching=True)
    node.push("first")
    assert node.pop_data(1) == ["first"]
    other.configure(writeCaching=False)
    with Server(database).crashing(keeps_postmaster=True):
        node.push("second")
    assert query(database, "SELECT max(next) FROM queen.segment") == "2"


@pytest.mark.full
@pytest.mark.usefixtures("own_server")
def test_a_group_gets_the_messages_that_take_the_place_of_lost_ones(database, start_node):
    node = start_node(DATABASE_URL=database)
    node.configure(writeCaching=True)
    node.push("kept")
    assert node.pop_data(1) == ["kept"]
    node.push(1, queue="synced")
    with Server(database).crashing(keeps_postmaster=True):
        node.push("a", "b")
        assert node.pop_data(2) == ["a", "b"]
    eventually("the epoch", lambda: epoch_of(node.connect()) == 1)
    node.push("c", "d", "e")
    assert node.pop_data(3) == ["c", "d", "e"]


@pytest.mark.full
@pytest.mark.usefixtures("own_server")
def test_a_start_does_not_wait_for_the_epochs_of_100_000_partitions(store, start_node, tmp_path, record_property):
    node, width = start_node(**store), 100_000
    cached_topic(node, width)
    for first in range(0, width, 1000):
        items = [{"queue": TOPIC, "partition": str(index), "payload": 1} for index in range(first, first + 1000)]
        node.call("POST", "push", {"items": items})
    node.kill()
    if store:
        with Server(store["DATABASE_URL"]).crashing(keeps_postmaster=True):
            pass
    started = time.monotonic()
    node.restart()
    node.push(2, partition=7)
    record_property("seconds to the first push", round(time.monotonic() - started, 2))
    [listed] = node.connect().ask(metadata_request(None)).topics
    assert [one.partition_index for one in listed.partitions if one.leader_epoch] == [7]
    wire, started = node.connect(), time.monotonic()
    topic = eventually("the topic", lambda: (answer := wire.describe()).error_code == 0 and answer)
    record_property("seconds to all epochs", round(time.monotonic() - started, 2))
    assert [one.leader_epoch for one in topic.partitions] == [1] * width


@pytest.mark.full
def test_an_older_broker_keeps_the_option(database, start_node):
    older = start_node(program=os.environ["QUEEN_BEFORE_FACADE_BIN"], DATABASE_URL=database)
    node = start_node(DATABASE_URL=database)
    cached_topic(node).append(batch(b"a"))
    older.configure(retryLimit=5)
    ok(change_config(older.connect(), SET, "segment.ms", "5"))
    assert older.connect().append(batch(b"b")) == 1
    assert option(node) is True
