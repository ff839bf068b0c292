"""Small messages lie in the rows of queen.db, which has no checksums of its own."""

import pytest
from backups import back_up, backed_up
from deployment import Deployment
from job_site import Jobs
from kafka_node import HttpNode


@pytest.fixture
def site(tmp_path):
    with Deployment(HttpNode, tmp_path) as site:
        jobs = Jobs(site.start().url)
        for payload in "before", "pay 100", "after":
            jobs.ok("POST", "push", {"items": [{"queue": jobs.queue, "payload": payload}]})
        assert site.nodes[0].stop() == 0
        yield site


def flip_bit(node):
    path = node.data_dir / "queen.db"
    assert b"pay 100" in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(b"pay 100", b"pay 900"))


def read(node):
    node.start()
    jobs = Jobs(node.url)
    return [message["data"] for _ in range(3) for message in jobs.pop(autoAck="true")]


def test_a_message_with_a_flipped_bit_is_neither_delivered_nor_backed_up_as_sound(site, tmp_path):
    [node] = site.nodes
    backed_up(node.data_dir, tmp_path / "earlier")
    flip_bit(node)
    done = back_up(node.data_dir, tmp_path / "new")
    assert done.returncode == 1 and "damaged in the store" in done.stderr
    backed_up(node.data_dir, tmp_path / "earlier")
    assert read(node) == ["before"]
    node.logged("cannot be decoded", "first_offset=1", "wrong checksum")
    node.stop()
    site.sql(f"""ATTACH '{tmp_path}/earlier/queen.db' AS earlier;
        UPDATE segment SET data = (SELECT data FROM earlier.segment WHERE base = 1) WHERE base = 1""")
    assert read(node) == ["pay 100", "after"]


def test_a_body_that_an_older_broker_has_replaced_is_not_taken_for_damaged(site):
    [node] = site.nodes
    flip_bit(node)
    site.sql("UPDATE segment SET body_revision = 1 WHERE base = 1")
    assert read(node) == ["before", "pay 900", "after"]
