"""Reading a backlog of direct writes, whose segments each lie in another object."""

import time

import pytest
from conftest import eventually
from kafka_batches import batch, values
from kafka_wire import TOPIC, ok, produce_request, produced
from tier_direct import DIRECT, direct_site, figures  # noqa: F401 (a fixture)
from tier_site import LARGE_BYTES, digests, noise

LOAD_OBJECTS_MAX = 32
# Two of these do not fit into a load.
SEGMENT_BYTES = 600_000


def write_backlog(site, count):
    """Writes at least so many segments, of which the last `count` are direct. Returns their first offset and their values."""
    node, written, direct = site.start(), [], []
    wire = node.fill([], TOPIC, DIRECT)
    while len(direct) < count:
        assert len(written) < 10 * count, "the writes keep falling back"
        eventually("direct writes", lambda: not figures(node)["fallingBack"])
        written += noise(1, SEGMENT_BYTES, seed=len(written))
        uploads = figures(node)["uploads"]
        wire.append(batch(written[-1]))
        direct = [*direct, written[-1]] if figures(node)["uploads"] > uploads else []
    return len(written) - count, direct


def test_a_lagging_consumer_is_read_ahead_for_within_the_memory_and_nothing_is_read_twice(direct_site):  # noqa: F811
    first, written = write_backlog(direct_site, 14)
    # Half of the memory is for reading ahead, and half of that for one reader. The small cache reads nothing ahead itself.
    for memory_bytes, ahead in (64 << 20, 8), (8 << 20, 3):
        reader = direct_site.start(QUEEN_TIER_MEMORY_BYTES=memory_bytes, QUEEN_LOG_CACHE_BYTES=4 << 20)
        wire, found, reads = reader.connect(), [], []
        for offset in range(first, first + len(written)):
            found += values(ok(wire.fetch(offset, partition_max_bytes=1)).records)
            reads.append(reader.metric("queen_tier_reads_total"))
        assert digests(found) == digests(written)
        assert (reads[0], reads[-1]) == (1, len(written))
        assert max(count - taken for taken, count in enumerate(reads, 1)) == ahead
        assert reader.metric("queen_tier_read_memory_bytes") == 0


@pytest.mark.full
def test_a_consumer_of_a_distant_bucket_has_more_in_flight_than_a_producer(direct_site):  # noqa: F811
    (first, written), under_way, most = write_backlog(direct_site, 40), set(), []

    def delay(request):
        if request.name.startswith("bodies/"):
            under_way.add(request.name)
            most.append(len(under_way))
            time.sleep(0.3)
            under_way.discard(request.name)

    wire, found = direct_site.start().connect(), []
    direct_site.bucket.intercept = delay
    while len(found) < len(written):
        found += values(ok(wire.fetch(first + len(found))).records)
    assert digests(found) == digests(written) and max(most) >= 4


@pytest.mark.full
def test_a_small_fetch_does_not_wait_for_all_objects_of_a_backlog(direct_site):  # noqa: F811
    wire, written = direct_site.start().connect(), []
    ok(wire.create(TOPIC, 2, DIRECT))
    small_parts = "SELECT count(*) FROM @segment WHERE holder < 0 AND bytes BETWEEN 2000 AND 3000"
    while direct_site.number(small_parts) < 2 * LOAD_OBJECTS_MAX:
        assert len(written) < 1000, "the writes keep falling back"
        for value in noise(16, 2000, seed=len(written)):
            # The other partition makes the batch large enough for an upload.
            ok(produced(wire.ask(produce_request({0: batch(value), 1: batch(bytes(LARGE_BYTES))})))[0])
            written.append(value)

    reader = direct_site.start()
    assert values(ok(reader.connect().fetch(partition_max_bytes=10_000)).records)[0] == written[0]
    assert reader.metric("queen_tier_reads_total") <= LOAD_OBJECTS_MAX
    assert digests(reader.connect().values()) == digests(written)
