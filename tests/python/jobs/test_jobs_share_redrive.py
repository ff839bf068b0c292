"""A redrive with `groupOnly` to a share group that has members."""

from concurrent.futures import ThreadPoolExecutor

from group_control import of_share
from kafka_compaction import read
from kafka_shares import ACCEPT, REJECT, ShareGroup


def test_its_members_get_the_records_and_nobody_else_does(control_site):
    first, second = control_site.pair
    group = ShareGroup(first).append(3)
    other = ShareGroup(first)
    other.topic, other.topic_id = group.topic, group.topic_id
    topic, worker, stranger = of_share(control_site, group), group.worker(), other.worker()
    worker.take(3)
    assert worker.ack((0, 0, ACCEPT), (1, 2, REJECT)) == 0
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(worker.take, 1)
        assert topic.cli.json("dlq", "redrive", group.topic, "-g", group.name, "--group-only", "-y")["redriven"] == 2
        assert waiting.result() == {3: 1}
    group.append(1)
    # These fetches leave the records in the cache in a form without those for one group.
    assert [list(read(node.connect(), group.topic)) for node in (first, second)] == [[0, 1, 2, 5]] * 2
    assert list(stranger.take(4)) == [0, 1, 2, 5]
    assert worker.take(2) == {4: 1, 5: 1} and (worker.values[3], worker.values[4]) == (b"1", b"2")
    assert [message["offset"] for message in topic.pop("readers", batch=10)] == [0, 1, 2, 5]
    assert topic.letter_rows() == []
