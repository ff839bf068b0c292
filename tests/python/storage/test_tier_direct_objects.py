"""The objects of direct writes, from their reserved rows to their deletion: backups, retention, older brokers, and millions."""

import json
import os
import subprocess
import time

import pytest
from conftest import TIMEOUT_S, eventually, fresh_database
from kafka_batches import batch
from kafka_retention import alter
from kafka_wire import TOPIC, ok
from outages import Postgres
from store_features import OFF, ROUTE
from tier_direct import DIRECT, DirectSite, Writer, checked, direct_site, figures, is_batch_upload  # noqa: F401
from tier_site import NEVER_S, QUICK_ORPHANS, digests, noise

# ruff: noqa: F811

FEATURE = "bodiesApart"
NUMBER_MAX = 2**31 - 1
MILLION = 1_000_000


def numbers(site, condition):
    return {int(number) for (number,) in site.rows(f"SELECT number FROM @object WHERE {condition}")}


def named_objects(site):
    """The names of the objects that segments name."""
    rows = site.rows("SELECT tag, number FROM @object WHERE -number IN (SELECT holder FROM @segment)")
    return {f"bodies/{int(tag) % 2**32:08x}-{number}" for tag, number in rows}


def add_sealed_objects(site, count):
    """Adds the rows of objects of one byte with the tag 0, and returns their names."""
    last = site.number(f"""WITH taken AS (UPDATE @tier SET last_object = last_object + {count} RETURNING last_object),
        added AS (INSERT INTO @object SELECT last_object - n, 0, 'sealed', 1, 1, 0 FROM taken, generate_series({count} - 1, 0, -1) n)
        SELECT last_object FROM taken""")
    return [f"bodies/00000000-{number}" for number in range(last - count + 1, last + 1)]


def add_live_objects(site, count):
    """Adds the objects 1 to `count` to a store without any, each with a segment in a partition that no queue has."""
    names = []
    while len(names) < count:
        step = min(count - len(names), 100_000)
        site.rows(f"""INSERT INTO @segment (partition_id, base, next, stamp_us, ahead_us, hashes, data, holder, bytes)
            SELECT md5('')::uuid, n, n + 1, 0, 0, '', '', -n, 1 FROM generate_series({len(names) + 1}, {len(names) + step}) n""")
        names += add_sealed_objects(site, step)
    return names


def mover(site, **settings):
    node = site.start(**settings)
    node.wait_for(phase="moving")
    return node


@pytest.mark.full
def test_a_broker_reserves_rows_once_it_needs_them_although_another_is_the_mover(direct_site):
    mover(direct_site).fill(noise(1), "plain")
    node = direct_site.start()
    writer = Writer(direct_site, node)
    assert not direct_site.index()
    writer.write_direct()
    assert len(direct_site.index()) > 200 and checked(node)["pending"] > 200


def test_numbers_wrap_round_and_skip_those_in_use(direct_site):
    node = mover(direct_site, QUEEN_TIER_DELETE_AFTER_S=NEVER_S)
    direct_site.bucket.objects |= dict.fromkeys(add_live_objects(direct_site, 300), b"x")
    direct_site.rows(f"UPDATE @tier SET last_object = {NUMBER_MAX - 2}")
    writer = Writer(direct_site, node)
    for _ in range(3):
        writer.write_direct()
    reserved = numbers(direct_site, "tag <> 0")
    assert len(reserved) >= 256 and {NUMBER_MAX - 1, NUMBER_MAX} < reserved
    assert numbers(direct_site, "tag = 0 AND state = 'sealed'") == set(range(1, 301))
    writer.verify()


def test_retention_deletes_the_objects_of_its_queue_and_no_others(direct_site):
    node = direct_site.start()
    writer = Writer(direct_site, node)
    writer.write_direct()
    kept, wire = named_objects(direct_site), node.fill([], "expiring", DIRECT)

    def write_to_expiring():
        wire.append(batch(*noise(1)), topic="expiring")
        return named_objects(direct_site) - kept

    expiring = writer.until("an object of the other topic", write_to_expiring)
    alter(wire, "expiring", "retention.ms", "1")
    eventually("its deletion", lambda: expiring.isdisjoint(direct_site.objects() | set(direct_site.index())))
    assert kept <= direct_site.objects()
    writer.verify()


def test_a_restored_backup_reads_its_bodies_from_the_bucket_and_uploads_nothing_before_it_adopts(direct_site, tmp_path):
    node = direct_site.start(QUEEN_TIER_DELETE_AFTER_S=NEVER_S)
    writer = Writer(direct_site, node)
    writer.write_direct()
    dump = subprocess.check_output(["pg_dump", "-n", "queen", direct_site.database], timeout=TIMEOUT_S)
    assert writer.values[-1][:64].hex().encode() not in dump
    ok(writer.wire.delete())
    assert node.stop() == 0

    with fresh_database() as url, DirectSite(tmp_path / "copy", url, direct_site.bucket) as copy:
        subprocess.run(["psql", "-qX", url], input=dump, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S)
        restored, rows = copy.start(QUEEN_TIER_DELETE_AFTER_S=NEVER_S), set(copy.index())
        writer.site, writer.node, writer.wire = copy, restored, restored.connect()
        assert digests(writer.wire.values()) == digests(writer.values)
        assert not writer.write()
        eventually("the reason", lambda: "queen tier adopt" in (figures(restored)["reason"] or ""))
        assert set(copy.index()) == rows and figures(restored)["uploads"] == 0

        assert json.loads(restored.run("tier", "adopt").stdout)["previousOwnership"] == "copy"
        writer.write_direct()


@pytest.mark.full
def test_rows_are_reserved_only_while_the_store_feature_is_on(direct_site):
    node = direct_site.start(**OFF)
    writer = Writer(direct_site, node)
    assert not writer.write() and not direct_site.index()
    node.call("PUT", ROUTE, {"enable": [FEATURE]})
    writer.write_direct()

    node.call("PUT", ROUTE, {"disable": [FEATURE]})
    eventually("the end of the feature", lambda: not writer.write() and not node.get("/status")["features"][FEATURE])
    assert not direct_site.moved() and not numbers(direct_site, "state <> 'condemned'")
    assert digests(direct_site.start(QUEEN_TIER_MODE="hold").connect().values()) == digests(writer.values)


@pytest.mark.full
def test_rows_from_before_a_restart_of_the_database_are_not_used(own_server, direct_site):
    node = direct_site.start()
    writer = Writer(direct_site, node)
    writer.write_direct()
    unused = numbers(direct_site, "state = 'open'")
    node.state = lambda: node.call("GET", "system/maintenance")
    with Postgres(own_server).away(node):
        pass
    writer.resend(writer.next_batch())
    writer.write_direct()
    assert unused <= numbers(direct_site, "state = 'open'")
    writer.verify()


@pytest.mark.full
def test_an_object_that_arrives_after_its_row_was_reaped_is_deleted(direct_site):
    node, late = direct_site.start(**QUICK_ORPHANS), []
    writer = Writer(direct_site, node)

    def reap_first(request):
        if is_batch_upload(request) and not late:
            late.append(request.name)
            direct_site.rows(f"DELETE FROM @object WHERE number = {request.name.rpartition('-')[2]}")

    direct_site.bucket.intercept = reap_first
    writer.write_direct()
    assert late and late[0] not in named_objects(direct_site)
    direct_site.wait_until_settled()
    writer.verify()


@pytest.mark.full
def test_a_release_without_direct_writes_reads_and_reaps_their_objects_and_writes_to_the_database(direct_site):
    older = mover(direct_site, program=os.environ["QUEEN_BEFORE_LEASES_BIN"], **QUICK_ORPHANS)
    node = direct_site.start(**QUICK_ORPHANS)
    writer = Writer(direct_site, node)
    for _ in range(3):
        writer.wire = node.connect()
        writer.write_direct()
        writer.wire = older.connect()
        eventually("the older broker to read it", lambda: digests(writer.wire.values()) == digests(writer.values))
        assert not writer.write()
    direct_site.wait_until_settled()
    writer.verify(QUEEN_TIER_MODE="hold")

    alter(node.connect(), TOPIC, "retention.ms", "1")
    eventually("an empty bucket", lambda: not direct_site.objects() and not direct_site.index())
    assert older.metric("queen_tier_deleted_objects_total") > node.metric("queen_tier_deleted_objects_total") == 0


@pytest.mark.full
def test_counts_and_checks_cover_more_objects_than_fit_a_page(tmp_path, database):
    with DirectSite(tmp_path, database) as site:
        node = mover(site)
        names, orphans = add_live_objects(site, 1500), sorted(f"bodies/00000001-{number}" for number in range(1, 1500))
        for name in names + orphans:
            site.bucket.write(name, b"x")
        site.rows(f"INSERT INTO @object SELECT n, 0, 'condemned', 1, 0, {2**62} FROM generate_series(2001, 62000) n")
        site.rows("UPDATE @tier SET last_object = 62000")
        Writer(site, node).write_direct()
        [lost] = named_objects(site) - set(names)
        site.bucket.remove(lost)
        node.wait_for(objects=1501, condemnedObjects=60_000)
        assert node.stop() == 0
        report = json.loads(node.run("tier", "check").stdout)
        assert (report["objects"], report["missing"], report["orphans"]) == (1501, [lost], orphans)


@pytest.mark.full
@pytest.mark.timeout(1200)
def test_beside_a_million_live_objects_deletion_keeps_up_with_a_thousand_a_second(direct_site):
    site, per_s, node = direct_site, 1000, mover(direct_site)
    node.stop()
    add_live_objects(site, MILLION)
    site.restart(node)
    writer, written, backlogs, began_s = Writer(site, node), 0, [], time.monotonic()
    # The backlog grows between the reaper's rounds. After two minutes, a round still has to clear most of it.
    while written < 120 * per_s or backlogs[-1] > max(10 * per_s, max(backlogs) / 4):
        assert written < 600 * per_s, backlogs
        time.sleep(1)
        count = int((time.monotonic() - began_s) * per_s) - written
        add_sealed_objects(site, count)
        written += count
        writer.write()
        backlogs.append(site.number(f"SELECT count(*) FROM @object WHERE number > {MILLION} AND tag = 0"))
    print(f"{written} objects were written, and at most {max(backlogs)} waited for their deletion")
    assert node.metric("queen_tier_deleted_objects_total") > written / 2 and node.tier()["objects"] >= MILLION

    site.rows(f"UPDATE @tier SET last_object = {NUMBER_MAX}")
    writer.node = site.start()
    writer.wire = writer.node.connect()
    writer.write_direct()
    assert digests(writer.wire.values()) == digests(writer.values)
    assert site.number(f"SELECT count(*) FROM @object WHERE number <= {MILLION} AND state = 'sealed' AND tag = 0") == MILLION
