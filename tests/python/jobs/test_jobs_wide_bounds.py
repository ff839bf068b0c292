"""`maxSize` on a queue with many idle partitions, which a count does not read again."""

import contextlib
import re
import select
import socket
import socketserver
import threading
import time
import urllib.parse

import pytest
from confluent_kafka import Consumer, TopicPartition
from job_site import GROUP, QUEUE, SWITCH, Jobs


class Relay(socketserver.BaseRequestHandler):
    """Keeps what the database answers."""

    def handle(self):
        with contextlib.suppress(OSError), socket.create_connection(self.server.database) as database:
            peers = {database: self.request, self.request: database}
            for peer in peers:
                peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select.select(list(peers), [], [])[0][0]).recv(1 << 16):
                self.server.answers += [data] if source is database else []
                peers[source].sendall(data)


@pytest.fixture
def relay(database):
    url = urllib.parse.urlsplit(database)
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as server:
        server.daemon_threads, server.database, server.answers = True, (url.hostname, url.port), []
        server.url = url._replace(query="sslmode=disable").geturl().replace(f":{url.port}", f":{server.server_address[1]}")
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server
        server.shutdown()


def consumed(jobs, partitions, prefix=""):
    """Leaves a queue with room for two, whose partitions have been counted as idle."""
    jobs.ok("POST", "push", {"items": [jobs.items("old", partition=f"{prefix}{n}")[0] for n in range(partitions)]})
    jobs.pop()
    jobs.ok("POST", f"consumer-groups/{GROUP}/queues/{QUEUE}/seek", {"toEnd": True})
    jobs.configure(maxSize=3)
    jobs.push("first")
    assert [pending(jobs) for _ in range(2)] == [1, 1]
    return jobs


def pending(jobs):
    """What a count finds, as its refusal of a large push says."""
    answer = jobs.try_push(*"wxyz")
    assert answer.status == 429, answer
    return int(answer.body["error"].split(" has ")[1].split()[0])


def test_a_push_after_a_pause_reads_few_idle_partitions(relay, start_node):
    jobs = consumed(Jobs(start_node(DATABASE_URL=relay.url, **SWITCH).url), 1500, "idle-")
    time.sleep(1.6)
    relay.answers.clear()
    assert jobs.push("a") == ["queued"] and pending(jobs) == 2
    assert 0 < len(set(re.findall(rb"idle-\d+", b"".join(relay.answers)))) <= 1000


@pytest.mark.parametrize("served_by", ["shards", "facade"])
def test_idle_partitions_count_again_after_a_push_a_seek_or_a_commit(start_node, served_by):
    node = start_node(served_by, **SWITCH)
    jobs = consumed(Jobs(node.url), 1000)
    jobs.push("a", partition="700")
    assert pending(jobs) == 2
    jobs.ok("POST", f"consumer-groups/{GROUP}/queues/{QUEUE}/partitions/300/seek", {"offset": 0})
    assert pending(jobs) == 3
    consumer = Consumer({"bootstrap.servers": node.address, "group.id": GROUP})
    for count, partition in (4, 900), (5, 400):
        consumer.commit(offsets=[TopicPartition(QUEUE, partition, 0)], asynchronous=False)
        assert pending(jobs) == count
    consumer.close()


def test_idle_partitions_count_again_after_what_another_broker_does(job_pair):
    one, other = job_pair
    consumed(one, 1000)
    other.push("a", partition="700")
    other.push("b", partition="new")
    assert pending(one) == 3
    other.ok("POST", f"consumer-groups/{GROUP}/queues/{QUEUE}/partitions/300/seek", {"offset": 0})
    assert [pending(one) for _ in range(2)] == [4, 4]
    other.pop("further")
    assert pending(one) == 1003
