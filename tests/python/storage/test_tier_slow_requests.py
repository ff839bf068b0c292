"""A request to the bucket that hangs or fails costs only those who wait for it, and does no harm if it arrives late."""

import collections
import copy
import hashlib
import itertools
import json
import time

import pytest
from conftest import eventually
from kafka_wire import TOPIC, ok
from tier_checks import fetch_until_error
from tier_direct import DirectSite, Writer, checked, direct_site, figures, is_batch_upload  # noqa: F401
from tier_faults import HANGS, REFUSALS, faults, first_of_each, kind
from tier_s3 import MemoryBucket, error
from tier_site import TierSite, digests, noise

# ruff: noqa: F811

HEDGES = "queen_tier_hedged_requests_total"
# A class of requests has ten hedges to begin with, and earns one for every twelve requests.
HEDGES_AT_FIRST, REQUESTS_PER_HEDGE = 10, 12


def full(*values):
    return [pytest.param(value, marks=pytest.mark.full) for value in values]


@pytest.fixture
def site(tmp_path):
    with MemoryBucket() as bucket, TierSite(tmp_path, bucket=bucket) as site:
        yield site


def test_a_direct_upload_that_hangs_is_sent_again_and_one_that_fails_falls_back_alone(direct_site):
    writer, bucket = Writer(direct_site, direct_site.start()), direct_site.bucket
    with faults(bucket, first_of_each(lambda request: is_batch_upload(request) and request.name, "before")):
        writer.write_direct()
    assert writer.node.metric(HEDGES) > 0

    def fails_alone():
        if not (writer.write() and writer.write()):
            return False
        bucket.intercept = lambda request: is_batch_upload(request) and (403, error("AccessDenied"))
        assert not writer.write()
        bucket.intercept = lambda _: None
        return not figures(writer.node)["fallingBack"] and writer.write()

    writer.until("a batch that falls back alone", fails_alone)
    writer.node.logged("WARN", "a batch of direct writes goes to the database")
    writer.verify()


@pytest.mark.parametrize("fault", ["halfway", *full("before", "after", *REFUSALS)])
def test_a_fault_in_one_request_of_any_kind_fails_nothing(site, fault):
    written = noise(2)
    with faults(site.bucket, first_of_each(kind, fault)) as hit:
        node = site.start()
        node.fill(written)
        site.wait_until_moved()
        assert node.metric("queen_tier_failed_steps_total") == 0
        node.restart()
        found, code = fetch_until_error(wire := node.connect())
        assert (digests(found), code) == (digests(written), 0)
        checked(node)
        ok(wire.delete(TOPIC))
        site.wait_until_settled()
        eventually("no objects", lambda: not site.index())
        assert node.metric("queen_tier_failed_steps_total") == 0
    assert set(hit) == {"confirm", "claim", "renew", "upload", "read", "list", "delete"}


@pytest.mark.full
def test_a_read_that_fails_after_the_time_for_retries_is_sent_again(site):
    node, written = site.start(), noise(1)
    node.fill(written)
    site.wait_until_moved()
    node.restart()
    fails_at_s = []

    def fail_late(request):
        if kind(request) != "read":
            return None
        fails_at_s.append(time.monotonic() + 1.05)
        # The early hedge fails too. The late one is due just afterwards, so it may come before that if the first request was slow.
        if len(fails_at_s) > 2:
            return None
        time.sleep(max(0, left_s := fails_at_s[0] - time.monotonic()))
        return left_s > 0 and REFUSALS["500"]

    site.bucket.intercept = fail_late
    found, code = fetch_until_error(node.connect())
    assert (digests(found), code) == (digests(written), 0)


@pytest.mark.full
@pytest.mark.parametrize("fault", HANGS)
def test_if_one_request_in_a_hundred_hangs_nothing_falls_back_or_fails_and_few_more_are_sent(direct_site, fault):
    numbers, sent, connections, on_new_connections = itertools.count(1), collections.Counter(), set(), collections.Counter()

    def every_hundredth(request):
        if request.name.startswith("bodies/"):
            sent[key := (request.command, request.name, request.headers["Range"])] += 1
            on_new_connections[key] += request.connection not in connections
        connections.add(request.connection)
        return next(numbers) % 100 == 0 and fault

    with faults(direct_site.bucket, every_hundredth) as hit:
        writer = Writer(direct_site, direct_site.start())
        for offset in range(300):
            assert writer.wire.append(writer.next_batch()) == offset
        reader = direct_site.start()
        found, code = fetch_until_error(reader.connect())
    assert (digests(found), code) == (digests(writer.values), 0)
    assert (figures(writer.node)["fallbacks"], reader.tier()["failedReads"], direct_site.local()) == (0, 0, 0)
    assert {"upload", "read"} <= set(hit) and len(sent) == 600 and sent.total() <= 660
    assert all(on_new_connections[key] >= count - 1 for key, count in sent.items())
    assert writer.node.metric(HEDGES) + reader.metric(HEDGES) <= len(direct_site.bucket.requests) / 11
    assert not checked(reader)["orphans"]


@pytest.mark.full
def test_a_bucket_that_is_slow_or_silent_as_a_whole_gets_few_hedges_and_writes_fall_back(direct_site):
    writer, bucket, numbers = Writer(direct_site, direct_site.start()), direct_site.bucket, itertools.count()
    writer.write_direct()
    # Most are quick, so the slow ones never become usual. Their hedges are slow too.
    delays_s = collections.defaultdict(lambda: 0.4 * (next(numbers) % 4 == 0))
    bucket.intercept = lambda request: is_batch_upload(request) and time.sleep(delays_s[request.name])
    for _ in range(120):
        writer.write()
    with faults(bucket, lambda _: "before"):
        waits = 0
        while not figures(writer.node)["fallingBack"]:
            assert not writer.write()
            waits += 1
        assert waits <= 3 and not writer.write()
    uploads = collections.Counter(name for method, name in bucket.requests if method == "PUT" and name != "owner.json")
    assert 0 < uploads.total() - len(uploads) <= HEDGES_AT_FIRST + len(uploads) / REQUESTS_PER_HEDGE
    writer.write_direct()
    writer.verify()


@pytest.mark.parametrize("store", ["sqlite", *full("postgres")])
def test_an_upload_that_arrives_after_its_object_was_deleted_leaves_no_orphan(request, tmp_path, store):
    """On SQLite it is the mover's, and on PostgreSQL a direct one."""
    database, late = request.getfixturevalue("database") if store == "postgres" else None, {}
    with MemoryBucket() as bucket, (DirectSite if database else TierSite)(tmp_path, database, bucket) as site:

        def name_of(request):
            return is_batch_upload(request) and late.setdefault(request.name, request.body) and request.name

        with faults(bucket, first_of_each(name_of, "before")):
            node = site.start()
            if database:
                (writer := Writer(site, node)).write_direct()
                written = writer.values
            else:
                node.fill(written := noise(1))
                site.wait_until_moved()
        name = site.holding(written[-1])
        ok(node.connect().delete(TOPIC))
        eventually("the end of its row", lambda: name not in site.index())
        bucket.objects[name] = late[name]
        eventually("its second deletion", lambda: name not in site.objects())


class ConditionalBucket(MemoryBucket):
    """It has real ETags, and heeds If-Match."""

    def e_tag(self, name):
        return f'"{hashlib.md5(self.objects[name]).hexdigest()}"'

    def get(self, request):
        answer = super().get(request)
        return (*answer, ("ETag", self.e_tag(request.name))) if request.name in self.objects else answer

    def put(self, request):
        if "If-Match" in request.headers and request.headers["If-Match"] != self.e_tag(request.name):
            return 412, error("PreconditionFailed")
        return super().put(request)


def tokens_after(bucket, count):
    """Waits until owner.json has had so many tokens."""
    tokens = set()
    eventually("an owner", lambda: "owner.json" in bucket.objects)
    eventually("new tokens", lambda: tokens.add(json.loads(bucket.read("owner.json"))["token"]) or len(tokens) >= count)


@pytest.mark.parametrize("fault", ["before", *full("after")])
def test_a_write_of_the_owner_that_arrives_late_undoes_no_later_one(tmp_path, fault):
    renewals = []

    def second_renewal(request):
        if kind(request) != "renew":
            return None
        # The mock uses one object for all requests of a connection.
        renewals.append(copy.copy(request))
        return len(renewals) == 2 and fault

    with ConditionalBucket() as bucket, TierSite(tmp_path, bucket=bucket) as site, faults(bucket, second_renewal):
        node = site.start()
        tokens_after(bucket, 3)
        assert node.metric("queen_tier_failed_steps_total") == 0
        assert bucket.put(renewals[1])[0] == 412


@pytest.mark.full
@pytest.mark.parametrize("refusal", [(501, "NotImplemented"), (412, "PreconditionFailed")])
def test_the_owner_is_renewed_at_a_store_that_refuses_every_condition(site, refusal):
    site.bucket.intercept = lambda request: "If-Match" in request.headers and (refusal[0], error(refusal[1]))
    node = site.start()
    tokens_after(site.bucket, 3)
    assert node.metric("queen_tier_failed_steps_total") == 0
