"""Reading a backlog of direct writes, whose segments each lie in another object."""

import pytest
from kafka_batches import batch, values
from kafka_wire import TOPIC, ok, produce_request, produced
from tier_direct import DIRECT, direct_site  # noqa: F401 (a fixture)
from tier_site import LARGE_BYTES, digests, noise

LOAD_OBJECTS_MAX = 32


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
