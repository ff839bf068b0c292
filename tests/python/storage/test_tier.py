"""Tiering, with a directory as the bucket: what moves, how it is read, and when it goes."""

import contextlib
import time
import urllib.error

from conftest import eventually
from encrypted_queues import KEY, NEW_KEY, OLD_ID, OLD_KEY, PREVIOUS, configure, ids_in_use, refusal
from kafka_batches import Record, batch, values
from kafka_compaction import HELD, read, release
from kafka_retention import alter
from kafka_wire import EARLIEST, TOPIC, fetch_request, fetched, ok
from store_features import OFF, ROUTE
from tier_checks import (
    check_every_kind_of_client_reads_moved_bodies,
    check_readers_wait_for_a_missing_or_damaged_object,
    text_noise,
)
from tier_site import KAFKA_STORAGE_ERROR, LARGE_BYTES, NEVER_S, SMALL_OBJECTS, TierSite, digests, noise, site  # noqa: F401

# ruff: noqa: F811

MIB = 1 << 20
FEATURE = "bodiesApart"
# In this time a broker with the settings of the tests would have begun to move or to delete.
WATCH_S = 2


def test_old_bodies_move_and_every_kind_of_client_reads_them(site):
    check_every_kind_of_client_reads_moved_bodies(site)


def test_above_the_local_limit_the_oldest_bodies_move_and_their_space_is_freed(site):
    limit_bytes, written = 8 * MIB, noise(60)
    node = site.start(QUEEN_TIER_AFTER_S=NEVER_S, QUEEN_TIER_LOCAL_BYTES=limit_bytes, QUEEN_BODY_FILE_BYTES=MIB)
    wire = node.fill(written[:10])
    eventually("a look at the size", lambda: node.tier()["localBytes"] >= 10 * LARGE_BYTES)
    time.sleep(1)
    assert not site.objects()
    for value in written[10:]:
        wire.append(batch(value))
    eventually("a size within the limit", lambda: site.moved() and node.tier()["localBytes"] <= limit_bytes)
    # The journal's open file and its next one have their full sizes.
    eventually("free space", lambda: site.local_body_bytes() <= limit_bytes + (0 if site.database else 2 * MIB))
    assert node.tier()["localBytesMax"] == node.metric("queen_tier_local_bytes_max") == limit_bytes
    is_moved = [int(holder) < 0 for (holder,) in site.rows("SELECT coalesce(holder, 0) FROM @segment ORDER BY base")]
    assert is_moved == sorted(is_moved, reverse=True)
    node.restart()
    assert digests(node.connect().values()) == digests(written)


def test_bodies_move_only_somewhat_faster_than_they_came(site):
    node, written = site.start(QUEEN_TIER_AFTER_S=4, QUEEN_TIER_MIN_BYTES_PER_S=MIB), noise(24)
    began_s = time.monotonic()
    node.fill(written)
    site.wait_until_moved()
    # They are due after 4 s. What came in that time takes two thirds of it to move.
    assert time.monotonic() - began_s >= 6


def test_bodies_in_rows_move_too_unless_they_are_tiny(site):
    node, written = site.start(), noise(3, 4000 if site.database else 1000)
    wire = node.fill([b"tiny"], "tiny")
    ok(wire.create(TOPIC))
    for value in written:
        wire.append(batch(value))
    # With the journal, SQLite gets a row after its answer. The tiny one alone would look like the end.
    eventually("all rows", lambda: site.number("SELECT count(*) FROM @segment") == 1 + len(written))
    assert site.number("SELECT count(*) FROM @segment WHERE holder > 0") == 0
    eventually("all but one to move", lambda: site.local() == 1)
    assert site.number("SELECT max(length(data)) FROM @segment") < 256
    assert all(value in site.content() for value in written) and b"tiny" not in site.content()
    node.restart()
    assert (node.connect().values(), node.connect().values(topic="tiny")) == (written, [b"tiny"])


def test_an_encrypted_queue_stays_encrypted_and_a_new_key_reaches_the_bucket(site):
    node, (plain, *secret) = site.start(**{KEY: OLD_KEY}), noise(3)
    wire = node.fill([plain], "plain")
    ok(wire.create(TOPIC))
    assert configure(node)["encryptionActive"]
    for value in secret:
        wire.append(batch(value))
    site.wait_until_moved()
    with_old_key = site.objects() - {site.holding(plain)}
    assert with_old_key and not any(value[1000:1032] in site.content() for value in secret)

    site.restart(node, **{KEY: NEW_KEY, PREVIOUS: OLD_KEY})
    eventually("the end of the old key", lambda: OLD_ID not in ids_in_use(node))
    eventually("the end of its objects", lambda: not with_old_key & site.objects())
    site.wait_until_moved()
    assert not any(value[1000:1032] in site.content() for value in secret)
    node.restart(**{PREVIOUS: None})
    assert digests(node.connect().values()) == digests(secret)


def test_what_compaction_removes_leaves_the_bucket(site):
    node = site.start()
    records = [Record(value, b"once" if at == 1 else b"often") for at, value in enumerate(noise(8))]
    node.fill(records, configs=HELD)
    site.wait_until_moved()
    site.restart(node)
    release(node.connect())
    eventually("a smaller bucket", lambda: node.tier()["objects"] and node.tier()["bytes"] < 5 * LARGE_BYTES)
    # Rows from which all records are gone stay in the database.
    eventually("the survivors to move", lambda: not site.number("SELECT count(*) FROM @segment WHERE holder > 0"))
    site.wait_until_settled()
    node.restart(QUEEN_TIER_MODE="hold")
    left = read(node.connect())
    assert list(left) == [1, 7] and digests(it.value for it in left.values()) == digests(records[at].value for at in left)
    # An object is only rewritten when more than half of it is dead.
    assert 2 * LARGE_BYTES < len(site.content()) < 5 * LARGE_BYTES


def test_retention_and_the_deletion_of_a_queue_reach_the_bucket_after_the_delay(site):
    delay_s, written = 2, dict(zip((TOPIC, "expired", "deleted"), noise(3), strict=True))
    node = site.start(QUEEN_TIER_DELETE_AFTER_S=delay_s)
    for topic, value in written.items():
        wire = node.fill([value], topic)
    site.wait_until_moved()
    everything, kept, began_s = site.objects(), site.holding(written[TOPIC]), time.time()
    alter(wire, "expired", "retention.ms", "1")
    ok(wire.delete("deleted"))
    # When objects were condemned, by the store's clock. A slow test may miss that.
    condemned_s = set()

    def has_deleted():
        condemned_s.update(int(us) / 1e6 for (us,) in site.rows("SELECT changed_us FROM @object WHERE state = 'condemned'"))
        return site.objects() != everything

    eventually("a deletion", has_deleted)
    assert time.time() - began_s >= delay_s
    eventually("the other one", lambda: has_deleted() and site.objects() == {kept})
    assert time.time() - max(condemned_s, default=began_s) >= delay_s
    node.wait_for(objects=1, condemnedObjects=0)
    assert (node.metric("queen_tier_deleted_objects_total"), site.index()) == (2, {kept: "sealed"})
    assert ok(wire.offset(EARLIEST, topic="expired")).offset == 1
    node.restart()
    assert digests(node.connect().values()) == digests([written[TOPIC]])


def test_a_second_cluster_on_the_same_prefix_is_refused_and_changes_nothing(site, tmp_path):
    own, foreign = noise(2)
    with TierSite(tmp_path / "owner", bucket=site.bucket) as owner:
        first = owner.start()
        first.fill([own])
        owner.wait_until_moved()
        first.stop()
        before = {name: site.bucket.read(name) for name in site.bucket.names()}

        second = site.start(QUEEN_TIER_ORPHAN_AFTER_S=1)
        second.fill([foreign])
        assert "another cluster" in second.wait_for(phase="refused")["problem"]
        second.logged("ERROR", "another cluster", "QUEEN_TIER_URL")
        assert second.metric('queen_tier_phase{phase="refused"}') == 1
        time.sleep(WATCH_S)
        assert {name: site.bucket.read(name) for name in site.bucket.names()} == before
        assert (site.index(), digests(second.connect().values())) == ({}, digests([foreign]))

        first.restart()
        first.wait_for(phase="moving")
        assert digests(first.connect().values()) == digests([own])


def test_without_the_url_readers_of_moved_bodies_retry_and_on_hold_a_broker_only_reads(site):
    node, (old, doomed, new) = site.start(), noise(3)
    node.fill([old])
    node.fill([doomed], "doomed")
    site.wait_until_moved()

    site.restart(node, QUEEN_TIER_URL=None)
    wire, before = node.connect(), {name: site.bucket.read(name) for name in site.bucket.names()}
    assert "tier" not in node.get("/status")
    assert wire.append(batch(new)) == 1 and digests(values(ok(wire.fetch(1)).records)) == digests([new])
    assert wire.fetch(0).error_code == KAFKA_STORAGE_ERROR
    assert "QUEEN_TIER_URL" in refusal(node.pop)
    node.logged("ERROR", "QUEEN_TIER_URL")

    site.restart(node, **site.bucket.settings, QUEEN_TIER_MODE="hold")
    ok(node.connect().delete("doomed"))
    node.wait_for(phase="holding")
    assert digests(node.popped_values("readers")) == digests([old, new])
    time.sleep(WATCH_S)
    assert {name: site.bucket.read(name) for name in site.bucket.names()} == before


def test_a_recall_brings_every_body_back_and_empties_the_bucket(site):
    node, written = site.start(**SMALL_OBJECTS), noise(5) + noise(2, 4000)
    node.fill(written)
    site.wait_until_moved()
    site.restart(node, QUEEN_TIER_MODE="recall")
    eventually("an empty bucket", lambda: not site.objects())
    node.wait_for(phase="recalling", objects=0, condemnedObjects=0, problem=None)
    assert node.metric("queen_tier_recalled_bytes_total") >= sum(map(len, written))
    node.restart(QUEEN_TIER_URL=None, QUEEN_TIER_MODE=None)
    assert digests(node.connect().values()) == digests(written)


def test_bodies_are_in_the_bucket_only_while_the_store_feature_is_on(site):
    node, written = site.start(**OFF), noise(3)
    node.fill(written)
    assert FEATURE in node.wait_for(phase="needsFeature")["problem"]
    node.logged("WARN", "QUEEN_TIER_URL", FEATURE)
    assert not site.objects()

    node.call("PUT", ROUTE, {"enable": [FEATURE]})
    site.wait_until_moved()
    node.call("PUT", ROUTE, {"disable": [FEATURE]})
    eventually("the end of the feature", lambda: not node.get("/status")["features"][FEATURE])
    assert site.number("SELECT count(holder) FROM @segment") == 0
    eventually("an empty bucket", lambda: not site.objects())
    node.restart(QUEEN_TIER_URL=None)
    assert digests(node.connect().values()) == digests(written)


def test_while_the_bucket_is_away_a_reader_of_old_and_new_partitions_gets_the_new_ones(site):
    node, [old] = site.start(), text_noise(1)
    ok(node.connect().create(width=2))
    node.push(old)
    site.wait_until_moved()
    site.restart(node, QUEEN_TIER_MODE="hold")
    # As a disk that is not mounted.
    away = site.bucket.directory.rename(site.directory / "away")
    site.bucket.directory.mkdir()

    def fetch_over_http(offset):
        entries = [{"queue": TOPIC, "partition": "0", "offset": 0}, {"queue": TOPIC, "partition": "1", "offset": offset}]
        return node.call("POST", "fetch", {"entries": entries})["entries"]

    for offset in range(3):
        node.push(offset, partition=1)
        assert [message["data"] for message in node.pop()] == [offset]
        both = fetched(ok(node.connect().ask(fetch_request({0: 0, 1: offset}))))
        assert (both[0].error_code, values(ok(both[1]).records)) == (KAFKA_STORAGE_ERROR, [b"%d" % offset])
        assert [len(entry["records"]) for entry in fetch_over_http(offset)] == [0, 1]
    assert "object storage" in refusal(node.pop) and "object storage" in refusal(lambda: fetch_over_http(3))
    assert node.metric('queen_tier_read_errors_total{reason="missing"}') == 0
    node.logged("ERROR", "owner.json", "QUEEN_TIER_URL")

    def pop_unless_refused():
        with contextlib.suppress(urllib.error.HTTPError):
            return node.pop()

    away.replace(site.bucket.directory)
    assert [message["data"] == old for message in eventually("the old message", pop_unless_refused)] == [True]


def test_uploads_that_keep_failing_are_logged_as_one_failure(site):
    site.bucket.write("bodies", b"no directory")
    node = site.start()
    node.fill(noise(1))
    node.wait_for(phase="failing")
    eventually("another try", lambda: node.metric("queen_tier_failed_steps_total") >= 2)
    assert (node.tier()["phase"], sum("tiering has paused" in line for line in node.log)) == ("failing", 1)
    site.bucket.remove("bodies")
    site.wait_until_moved()
    node.wait_for(phase="moving", problem=None)


def test_readers_stop_before_a_missing_or_damaged_object_and_go_on_when_it_is_restored(site):
    check_readers_wait_for_a_missing_or_damaged_object(site)
