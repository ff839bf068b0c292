"""Brokers with direct writes, and a producer that remembers what it has written.

On a busy machine any upload may time out and fall back. So tests write until what they need has happened.
"""

import json

import pytest
from conftest import eventually
from kafka_batches import batch
from kafka_wire import TOPIC, ok
from tier_s3 import MemoryBucket
from tier_site import KAFKA_STORAGE_ERROR, NEVER_S, TierSite, digests, noise

DIRECT = {"direct.writes": "true"}


class DirectSite(TierSite):
    """Its mover moves nothing, so every body in the bucket was written directly."""

    def start(self, **settings):
        return super().start(**{"QUEEN_TIER_AFTER_S": NEVER_S} | settings)

    def is_direct(self, offset):
        """Whether the segment with this offset is in the bucket. There must be only one partition."""
        return bool(self.rows(f"SELECT 1 FROM @segment WHERE holder < 0 AND base <= {offset} AND next > {offset}"))


@pytest.fixture
def direct_site(tmp_path, database):
    """PostgreSQL, and the mock of S3."""
    with MemoryBucket() as bucket, DirectSite(tmp_path, database, bucket) as site:
        yield site


def figures(node):
    return node.tier()["directWrites"]


def is_batch_upload(request):
    """Whether a request to the mock uploads a batch. A probe has only zeros."""
    return request.command == "PUT" and request.name.startswith("bodies/") and any(request.body[:8])


def checked(node):
    """The report of `queen tier check --read`, which has to pass."""
    ended = node.run("tier", "check", "--read")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return json.loads(ended.stdout)


class Writer:
    """Creates TOPIC with direct writes and one partition, and is its only, idempotent producer."""

    def __init__(self, site, node, configs=None):
        self.site, self.node, self.values = site, node, []
        self.wire = node.fill([], TOPIC, DIRECT | (configs or {}))
        self._producer = self.wire.new_producer()

    def next_batch(self):
        """A large batch, which the caller has to get stored."""
        self.values += noise(1, seed=len(self.values))
        return batch(self.values[-1], producer=self._producer, sequence=len(self.values) - 1)

    def write(self):
        """Writes a batch, which must succeed at once. Returns whether it went to the bucket."""
        assert self.wire.append(self.next_batch()) == len(self.values) - 1
        return self.site.is_direct(len(self.values) - 1)

    def resend(self, records):
        """Sends the newest batch on a new connection until it is acknowledged."""
        self.wire = self.node.connect()
        [answer] = eventually("the store", lambda: (it := self.wire.produce(records)).error_code != KAFKA_STORAGE_ERROR and [it])
        assert ok(answer).base_offset == len(self.values) - 1

    def until(self, what, attempt):
        """Repeats an attempt while the broker is not falling back, until it returns a true value."""
        return eventually(what, lambda: not figures(self.node)["fallingBack"] and attempt())

    def write_direct(self):
        self.until("a direct write", self.write)

    def verify(self, **settings):
        """Checks that a broker with empty caches has every value once and in order."""
        reader = self.site.start(**settings)
        assert digests(reader.connect().values()) == digests(self.values)
        checked(reader)
