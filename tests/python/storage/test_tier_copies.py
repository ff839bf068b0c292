"""A copy of a store leaves the bucket to its original."""

import json
import shutil
import subprocess

import pytest
from conftest import TIMEOUT_S, eventually
from outages import Postgres
from tier_site import TierSite, noise

from perf.lib.harness.postgres import query, secured_server


def owner(site):
    return json.loads(site.bucket.read("owner.json"))


def with_an_object(site):
    node = site.start()
    node.fill(noise(1))
    site.wait_until_moved()
    return node


def phase_at_the_start(node):
    return eventually("a verdict", lambda: (phase := node.tier()["phase"]) in ("moving", "refused") and phase)


def test_a_dump_on_another_server_is_a_copy_although_its_oids_are_the_same(tmp_path, database, monkeypatch):
    # The other servers of the tests are copies of that, and have its system identifier.
    monkeypatch.delenv("QUEEN_TEST_POSTGRES_TEMPLATE")
    with TierSite(tmp_path / "original", database) as original, secured_server() as url:
        with_an_object(original).stop()
        dump = subprocess.run(["pg_dump", "-n", "queen", database], check=True, capture_output=True, timeout=TIMEOUT_S)
        subprocess.run(["psql", "-qX", url], input=dump.stdout, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S)
        # As if the original too had come from a dump, on a server as new as this one.
        oids = "SELECT (SELECT oid FROM pg_database WHERE datname = current_database()) || '-' || tableoid FROM queen.tier"
        original.bucket.write("owner.json", json.dumps(owner(original) | {"database": query(url, oids)}).encode())
        query(url, "UPDATE queen.tier SET mover_until_us = 0")
        with TierSite(tmp_path / "copy", url, original.bucket) as copy:
            node = copy.start()
            assert phase_at_the_start(node) == "refused"
            assert json.loads(node.run("tier", "adopt").stdout)["previousOwnership"] == "copy"
            node.wait_for(phase="moving")
            assert owner(copy)["system_identifier"] == query(url, "SELECT system_identifier FROM pg_control_system()")


@pytest.mark.full
def test_a_bucket_that_an_older_broker_has_claimed_stays_its_stores(tmp_path, database):
    with TierSite(tmp_path, database) as site:
        node = with_an_object(site)
        node.stop()
        site.bucket.write("owner.json", json.dumps({it: owner(site)[it] for it in ("cluster", "database", "token")}).encode())
        site.restart(node)
        assert phase_at_the_start(node) == "moving"


@pytest.mark.full
def test_a_server_that_hides_its_system_identifier_has_a_bucket_all_the_same(tmp_path, own_server):
    query(own_server, "REVOKE ALL ON FUNCTION pg_control_system FROM PUBLIC; CREATE ROLE plain LOGIN PASSWORD 'secret'")
    query(own_server, "GRANT CREATE ON DATABASE postgres TO plain")
    with TierSite(tmp_path, own_server.replace("//queen:", "//plain:")) as site:
        with_an_object(site)
        assert "system_identifier" not in owner(site)


def test_a_fresh_copy_of_the_disk_does_not_take_the_bucket_from_an_original_that_runs(tmp_path):
    with TierSite(tmp_path / "original") as original, TierSite(tmp_path / "copy", bucket=original.bucket) as copy:
        first = with_an_object(original)
        with first.frozen():
            shutil.copytree(first.data_dir, copy.directory / "node-0")
            second = copy.start()
            eventually("its first step", lambda: any("tiering" in line and ("waits" in line or "moving" in line) for line in second.log))
            assert second.tier()["phase"] == "starting"
        second.wait_for(phase="refused")
        assert first.tier()["phase"] == "moving"


@pytest.mark.full
def test_a_store_keeps_its_bucket_across_a_restart_of_its_server(tmp_path, own_server):
    with TierSite(tmp_path, own_server) as site:
        node = with_an_object(site)
        before = owner(site)["instance"]
        with Postgres(own_server).away(node):
            pass
        eventually("the new instance", lambda: owner(site)["instance"] != before)
        node.wait_for(phase="moving", problem=None)
        assert not [line for line in node.log if "tiering is refused" in line]
