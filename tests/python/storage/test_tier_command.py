"""What an operator sees of tiering, and does about it: the reports, `queen tier`, and backups that need a bucket."""

import json
import os
import re
import subprocess
import urllib.request

import pytest
from conftest import TIMEOUT_S, eventually
from tier_site import NEVER_S, TierSite, noise, site  # noqa: F401

ORPHAN = "bodies/0000002a-999"


@pytest.fixture
def embedded(tmp_path):
    with TierSite(tmp_path) as embedded:
        yield embedded


def moved(site, **settings):  # noqa: F811
    """A broker whose only message is in the bucket, and the name of its object."""
    node = site.start(**settings)
    node.fill(noise(1))
    site.wait_until_moved()
    [name] = site.objects()
    return node, name


def answer(done, code=0):
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout)


def refusal(done, code):
    assert (done.returncode, done.stdout) == (code, ""), done.stderr
    return done.stderr


def metrics(node):
    with urllib.request.urlopen(node.url + "/metrics/prometheus", timeout=TIMEOUT_S) as response:
        return {name: float(value) for name, value in re.findall(r"^(queen_tier\S+) (\S+)$", response.read().decode(), re.MULTILINE)}


def test_the_reports_show_what_the_bucket_has(embedded):
    node, name = moved(embedded, QUEEN_TIER_LOCAL_BYTES=1 << 30)
    url, size = embedded.bucket.settings["QUEEN_TIER_URL"], len(embedded.bucket.read(name))
    fields = {"location": url, "phase": "moving", "problem": None, "objects": 1, "bytes": size, "localBytesMax": 1 << 30}
    node.wait_for(**fields)
    assert node.get("/api/v1/live")["tier"].items() >= fields.items()
    expected = {
        'queen_tier_phase{phase="moving"}': 1, 'queen_tier_phase{phase="refused"}': 0,
        'queen_tier_objects{state="sealed"}': 1, 'queen_tier_bytes{state="sealed"}': size,
        "queen_tier_uploaded_bytes_total": size, "queen_tier_local_bytes_max": 1 << 30,
        'queen_tier_read_errors_total{reason="missing"}': 0,
    }
    eventually("the same in the metrics", lambda: metrics(node).items() >= expected.items())
    status = node.run("status", "--url", node.url, "-o", "table").stdout
    assert re.search(rf"Tiering +moving, .* in 1 object at {re.escape(url)}, .* of .* local", status), status


def test_without_a_bucket_the_reports_have_no_tier_and_the_commands_name_the_setting(embedded):
    node = embedded.start(QUEEN_TIER_URL=None, QUEEN_TIER_AFTER_S=None, QUEEN_TIER_DELETE_AFTER_S=None)
    assert "tier" not in node.get("/status") and not metrics(node)
    for command in ("check", "adopt"):
        assert "QUEEN_TIER_URL is not set" in refusal(node.run("tier", command), 2)
    nowhere = embedded.directory / "nowhere"
    assert "has no queen.db" in refusal(node.run("tier", "check", QUEEN_DATA_DIR=nowhere, **embedded.bucket.settings), 2)
    assert not nowhere.exists()
    backup = embedded.directory / "backup"
    assert "tier" not in answer(node.run("backup", backup))
    restored = node.run("restore", backup, QUEEN_DATA_DIR=nowhere)
    assert "tier" not in answer(restored) and "queen tier" not in restored.stderr


def test_a_check_finds_damaged_and_missing_objects_and_removes_only_old_orphans(site):  # noqa: F811
    node, name = moved(site)
    content = site.bucket.read(name)
    assert answer(node.run("tier", "check", "--read", "--json")) == {
        "location": site.bucket.settings["QUEEN_TIER_URL"], "ownership": "own", "objects": 1, "bytes": len(content),
        "pending": 0, "missing": [], "damaged": [], "unreadable": [], "orphans": [], "orphanBytes": 0, "removed": 0,
    }

    site.bucket.write(ORPHAN, b"left")
    found = node.run("tier", "check")
    assert answer(found, 1).items() >= {"orphans": [ORPHAN], "orphanBytes": 4}.items() and "--remove-orphans" in found.stderr
    unasked = node.run("tier", "check", "--remove-orphans")
    assert unasked.returncode == 1 and "--yes" in unasked.stderr and not unasked.stdout
    young = node.run("tier", "check", "--remove-orphans", "--yes")
    assert answer(young, 1)["removed"] == 0 and "QUEEN_TIER_ORPHAN_AFTER_S" in young.stderr
    for old in (ORPHAN, name):
        os.utime(site.bucket.directory / old, (1, 1))
    assert answer(node.run("tier", "check", "--remove-orphans", "--yes"))["removed"] == 1
    assert site.objects() == {name}

    site.bucket.write(name, content[:1000] + bytes([content[1000] ^ 1]) + content[1001:])
    assert answer(node.run("tier", "check"))["damaged"] == []
    assert answer(node.run("tier", "check", "--read"), 1)["damaged"] == [name]
    site.bucket.write(name, content[:-1])
    assert answer(node.run("tier", "check"), 1)["damaged"] == [name]
    site.bucket.remove(name)
    lost = node.run("tier", "check", "-o", "table")
    assert lost.returncode == 1 and re.search(f"missing +1: {name}", lost.stdout) and "put back" in lost.stderr


def test_a_bucket_is_adopted_from_nobody_but_not_from_another_cluster(site):  # noqa: F811
    node, name = moved(site)
    assert node.stop() == 0
    assert answer(node.run("tier", "adopt"))["previousOwnership"] == "own"
    foreign = json.dumps(json.loads(site.bucket.read("owner.json")) | {"cluster": "another"}).encode()
    site.bucket.write("owner.json", foreign)
    assert answer(node.run("tier", "check"), 1)["ownership"] == "foreign"
    for arguments in (["adopt"], ["check", "--remove-orphans", "--yes"]):
        assert "another cluster" in refusal(node.run("tier", *arguments), 1)
    assert site.bucket.read("owner.json") == foreign and site.objects() == {name}

    site.bucket.remove("owner.json")
    unclaimed = node.run("tier", "check")
    assert answer(unclaimed, 1)["ownership"] == "unclaimed" and "queen tier adopt" in unclaimed.stderr
    assert answer(node.run("tier", "adopt"))["previousOwnership"] == "unclaimed"
    assert answer(node.run("tier", "check"))["ownership"] == "own"


def test_a_backup_names_its_objects_and_the_restored_store_is_refused_until_it_adopts(embedded):
    node, name = moved(embedded, QUEEN_TIER_DELETE_AFTER_S=NEVER_S)
    url, backup = embedded.bucket.settings["QUEEN_TIER_URL"], embedded.directory / "backup"
    needs = {"location": url, "objects": 1, "bytes": len(embedded.bucket.read(name)), "missing": None}
    assert answer(node.run("backup", backup)).items() >= {"tier": needs, "damagedSegments": 0, "copiedBytes": 0}.items()
    table = node.run("backup", backup, "-o", "table").stdout
    assert f"1 object at {url}" in table and "QUEEN_TIER_DELETE_AFTER_S" in table
    assert answer(node.run("restore", "--check", backup, QUEEN_TIER_URL=None))["tier"] == needs

    assert node.stop() == 0
    restored = node.run("restore", "--yes", backup)
    assert answer(restored).items() >= {"isSound": True, "messages": 1, "tier": needs | {"missing": []}}.items()
    assert "`queen tier check`, then `queen tier adopt`" in restored.stderr
    node.restart()
    node.wait_for(phase="refused")
    health = node.run("check", "health", "--url", node.url)
    assert health.returncode == 1 and "tiering has stopped" in health.stdout and "queen tier adopt" in health.stdout
    assert answer(node.run("tier", "check", "--read"), 1).items() >= {"ownership": "copy", "missing": [], "damaged": []}.items()
    assert answer(node.run("tier", "adopt"))["previousOwnership"] == "copy"
    node.wait_for(phase="moving", problem=None)


def test_a_restore_replaces_nothing_if_an_object_is_missing_unless_that_is_accepted(embedded):
    node, name = moved(embedded)
    backup = embedded.directory / "backup"
    answer(node.run("backup", backup))
    assert node.stop() == 0
    embedded.bucket.remove(name)
    before = (node.data_dir / "queen.db").read_bytes()
    checked = answer(node.run("restore", "--check", backup), 1)
    assert (checked["isSound"], checked["damagedSegments"], checked["tier"]["missing"]) == (False, 0, [name])
    refused = refusal(node.run("restore", "--yes", backup), 1)
    assert "needs objects that are missing" in refused and "--accept-damage" in refused
    assert (node.data_dir / "queen.db").read_bytes() == before and not list(node.data_dir.glob("replaced-*"))
    assert answer(node.run("restore", "--yes", "--accept-damage", backup))["replaced"]


@pytest.mark.parametrize("arguments", [["tier", "check", "--help"], ["man"], ["completions", "bash"]])
def test_help_manual_and_completions_have_the_commands(arguments):
    done = subprocess.run([os.environ["QUEEN_BIN"], *arguments], capture_output=True, text=True, timeout=TIMEOUT_S, check=True)
    assert "--remove-orphans" in done.stdout.replace("\\-", "-")
