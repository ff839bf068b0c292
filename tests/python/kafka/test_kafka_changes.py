"""What a broker serves after another broker has changed a topic, or a stored row of it is damaged."""

from conftest import eventually
from kafka_batches import batch
from kafka_retention import pair  # noqa: F401
from kafka_wire import EARLIEST, TOPIC, Code, ok

from perf.lib.harness.postgres import query

KAFKA_STORAGE_ERROR = 56
WIDTH = 8


def test_a_broker_serves_nothing_that_retention_at_another_one_has_removed(pair):  # noqa: F811
    first, second = pair
    wire = second.connect()
    ok(first.connect().create(width=WIDTH))
    for partition in range(WIDTH):
        wire.append(batch(*[b"old"] * 5), partition)
        assert len(wire.values(partition)) == 5
    first.configure(retentionEnabled=True, retentionSeconds=1)

    def has_removed_all():
        # A fetch that may wait is served from what the broker knows, without asking the database first.
        codes = {wire.fetch(0, partition, max_wait_ms=100).error_code for partition in range(WIDTH)}
        return codes == {Code.OFFSET_OUT_OF_RANGE}

    eventually("the new starts at the second broker", has_removed_all)
    assert [ok(wire.offset(EARLIEST, partition)).offset for partition in range(WIDTH)] == [5] * WIDTH


def test_a_broker_learns_that_another_one_has_deleted_an_empty_topic(pair):  # noqa: F811
    first, second = (node.connect() for node in pair)
    ok(first.create(width=WIDTH))
    ok(second.fetch(max_wait_ms=100))
    ok(first.delete())
    eventually("the deletion", lambda: second.fetch(max_wait_ms=100).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION)


def test_the_log_says_where_to_move_a_group_that_stops_at_a_damaged_row(database, start_node, start_facade):
    node = start_node(DATABASE_URL=database)
    for payloads in (["a"], ["b", "c"], ["d"]):
        node.push(*payloads)
    query(database, "UPDATE queen.segment SET data = substr(data, 1, 5) WHERE base = 1")
    node.restart()
    assert node.pop_data(1) == ["a"]
    assert not node.pop()
    for server in node, start_facade(node.url):
        assert [server.connect().fetch(offset).error_code for offset in (0, 1, 3)] == [0, KAFKA_STORAGE_ERROR, 0]
    for offset, expected in (0, (1, None)), (1, (0, "CORRUPT_MESSAGE")), (3, (1, None)), (4, (0, None)):
        [entry] = node.call("POST", "fetch", {"entries": [{"queue": TOPIC, "partition": "0", "offset": offset}]})["entries"]
        assert (len(entry["records"]), entry.get("error")) == expected
    [line] = eventually("the log line", lambda: [line for line in node.log if "cannot be decoded" in line])
    assert "consumers stop before it" in line
    assert f"queue={TOPIC} partition=0 first_offset=1 resume_offset=3" in line.replace('"', "")
    node.call("POST", f"consumer-groups/readers/queues/{TOPIC}/partitions/0/seek", {"offset": 3})
    assert node.pop_data(1) == ["d"]
