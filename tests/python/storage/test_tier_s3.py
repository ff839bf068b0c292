"""Tiering with stores that differ from Amazon's, damage what they are sent, or refuse single objects."""

import contextlib
import json
import os
import shlex
import socket
import subprocess
import threading

import pytest
from conftest import eventually
from encrypted_queues import KEY, NEW_KEY, OLD_ID, OLD_KEY, PREVIOUS, configure, keys
from kafka_wire import TOPIC, ok
from tier_checks import fetch_until_error
from tier_s3 import MemoryBucket, error
from tier_site import KAFKA_STORAGE_ERROR, NEVER_S, TierSite, digests, noise

BOTH_STORES = pytest.mark.parametrize("site", ["sqlite", pytest.param("postgres", marks=pytest.mark.full)], indirect=True)


@pytest.fixture
def site(request, tmp_path):
    database = request.getfixturevalue("database") if getattr(request, "param", None) == "postgres" else None
    with MemoryBucket() as bucket, TierSite(tmp_path, database, bucket) as site:
        yield site


def is_upload(request):
    return request.command == "PUT" and request.name.startswith("bodies/")


def test_an_upload_that_is_changed_on_its_way_is_sent_again(site):
    def flip_a_bit_once(request):
        if is_upload(request) and site.bucket.count("PUT") == 1:
            request.body = request.body[:-1] + bytes([request.body[-1] ^ 1])

    site.bucket.intercept, written = flip_a_bit_once, noise(1)
    node = site.start()
    node.fill(written)
    site.wait_until_moved()
    node.restart()
    found, code = fetch_until_error(node.connect())
    assert (digests(found), code) == (digests(written), 0)


@BOTH_STORES
@pytest.mark.parametrize("refusal", [(403, "InvalidObjectState"), pytest.param((500, "InternalError"), marks=pytest.mark.full)])
def test_an_object_that_cannot_be_read_is_named_and_takes_no_other_with_it(site, refusal):
    (status, code), (before, lost, other) = refusal, noise(3)
    node = site.start()
    node.fill([other], "other")
    node.fill([before])
    site.wait_until_moved()
    node.push(lost.hex())
    site.wait_until_moved()
    [name] = site.objects() - {site.holding(before), site.holding(other)}
    site.restart(node, QUEEN_TIER_MODE="hold")
    site.bucket.intercept = lambda request: request.name == name and (status, error(code))

    wire = node.connect()
    assert wire.fetch(1).error_code == KAFKA_STORAGE_ERROR
    assert digests(wire.values(topic="other")) == digests([other])
    found, stop = fetch_until_error(wire)
    assert (digests(found), stop) == (digests([before]), KAFKA_STORAGE_ERROR)
    node.logged("ERROR", name, code)
    checked = node.run("tier", "check")
    assert (checked.returncode, json.loads(checked.stdout)["unreadable"]) == (1, [name]) and code in checked.stderr

    site.bucket.intercept = lambda _: None
    eventually("the restored object", lambda: wire.fetch(1).error_code == 0)


@pytest.mark.full
def test_an_object_that_cannot_be_recalled_is_named_and_the_others_come_back(site):
    node, (stuck, other) = site.start(), noise(2)
    node.fill([stuck])
    node.fill([other], "other")
    site.wait_until_moved()
    name = site.holding(stuck)
    site.bucket.intercept = lambda request: request.name == name and (403, error("InvalidObjectState"))
    site.restart(node, QUEEN_TIER_MODE="recall")
    eventually("the other one to go", lambda: site.objects() == {name})
    assert name in node.wait_for(phase="failing")["problem"]


@pytest.mark.full
def test_a_change_of_the_key_reaches_the_queues_behind_one_whose_object_cannot_be_read(site):
    node, [value] = site.start(**{KEY: OLD_KEY}), noise(1)
    for queue in "stuck", "other":
        configure(node, queue)
        node.push(value.hex(), queue=queue)
        site.wait_until_moved()
    name = next(iter(site.index()))
    site.bucket.intercept = lambda request: request.name == name and (403, error("InvalidObjectState"))
    site.restart(node, **{KEY: NEW_KEY, PREVIOUS: OLD_KEY})
    eventually("one queue with the old key", lambda: (OLD_ID, 1) in [(it["id"], it["queues"]) for it in keys(node)["keysInUse"]])


def test_an_object_that_is_gone_already_counts_as_deleted(site):
    node = site.start()
    wire = node.fill(noise(1))
    site.wait_until_moved()
    del site.bucket.objects[site.objects().pop()]
    ok(wire.delete(TOPIC))
    eventually("no row of an object", lambda: not site.index())


@BOTH_STORES
def test_without_bulk_deletion_objects_go_one_by_one_and_one_that_is_refused_holds_up_nothing(site):
    node, (locked, doomed, later) = site.start(), noise(3)
    node.fill([locked], "locked")
    wire = node.fill([doomed], "doomed")
    site.wait_until_moved()
    refused = {name := site.holding(locked)}

    def refuse(request):
        if request.command == "POST":
            return 501, error("NotImplemented")
        return request.command == "DELETE" and request.name in refused and (403, error("AccessDenied"))

    site.bucket.intercept = refuse
    ok(wire.delete("locked"))
    ok(wire.delete("doomed"))
    node.fill([later])
    site.wait_until_moved()
    eventually("the other one to go", lambda: site.objects() == {name, site.holding(later)})
    eventually("a report", lambda: name in (node.tier()["problem"] or ""))
    refused.clear()
    site.wait_until_settled()
    node.wait_for(phase="moving", problem=None)


def test_large_and_small_bodies_in_turns_are_read_with_few_requests(site):
    written = [value for pair in zip(noise(100, 100_000), noise(100, 4000, seed=1), strict=True) for value in pair]
    node = site.start(QUEEN_TIER_AFTER_S=NEVER_S, QUEEN_TIER_MIN_BYTES_PER_S=1 << 30)
    node.fill(written)
    site.restart(node, QUEEN_TIER_AFTER_S=1)
    site.wait_until_moved()
    node.restart()
    assert digests(node.connect().values()) == digests(written)
    assert site.bucket.count("GET") - node.metric("queen_tier_hedged_requests_total") <= 15


@BOTH_STORES
def test_a_backlog_moves_in_several_objects_at_once(site):
    released, written = threading.Event(), noise(24)
    # An object has 1 MiB, and the memory for uploads has room for four.
    node = site.start(QUEEN_TIER_AFTER_S=NEVER_S, QUEEN_TIER_MEMORY_BYTES=16 << 20)
    node.fill(written)
    site.bucket.intercept = lambda request: is_upload(request) and released.wait() and None
    site.restart(node, QUEEN_TIER_AFTER_S=1)

    def uploads():
        return {name for method, name in site.bucket.requests.copy() if method == "PUT" and name.startswith("bodies/")}

    try:
        eventually("four uploads at once", lambda: len(uploads()) >= 4)
        assert (len(uploads()), node.metric("queen_tier_failed_steps_total")) == (4, 0)
    finally:
        released.set()
    site.wait_until_moved()
    node.restart()
    assert digests(node.connect().values()) == digests(written)


@pytest.mark.full
def test_a_virtual_hosted_bucket_is_reached_although_its_first_address_is_silent(tmp_path):
    if subprocess.run(["unshare", "-Urm", "true"], check=False).returncode:
        pytest.skip("needs user namespaces")
    hosts, program = tmp_path / "hosts", tmp_path / "queen"
    hosts.write_text("127.0.0.2 queen.localhost localhost\n127.0.0.3 queen.localhost localhost\n")
    arguments = shlex.join(['mount --bind "$0" /etc/hosts && exec "$1"', str(hosts), os.environ["QUEEN_BIN"]])
    program.write_text(f"#!/bin/sh\nexec /usr/bin/unshare -Urm /bin/sh -c {arguments}\n")
    program.chmod(0o755)
    with MemoryBucket("127.0.0.3") as bucket, TierSite(tmp_path, bucket=bucket) as site, contextlib.ExitStack() as sockets:
        # A listener with a full backlog answers no further connection.
        silent = sockets.enter_context(socket.create_server(("127.0.0.2", bucket.port), backlog=0))
        sockets.enter_context(socket.create_connection(silent.getsockname()))
        endpoint = f"http://localhost:{bucket.port}"
        asked = set()
        bucket.intercept = lambda request: asked.add((request.headers["Host"], request.path))
        site.start(program=program, QUEEN_TIER_ENDPOINT=endpoint, QUEEN_TIER_VIRTUAL_HOSTED="true")
        eventually("an owner", lambda: "owner.json" in bucket.objects)
        assert asked == {(f"queen.localhost:{bucket.port}", "/tier/owner.json")}
