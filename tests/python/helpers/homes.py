"""Brokers that serve a queue at its home."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

from conftest import eventually
from job_site import Jobs

CONFLICTS, FORWARDED, REPEATED = (f"queen_{name}_total" for name in ("store_conflicts", "durable_forwarded", "durable_repeated"))


def find_home(nodes, queue="jobs", key=None):
    """Pushes to a queue at all brokers until all but one forward. Returns the brokers with that one first."""
    def forwards(node):
        before = node.metric(FORWARDED)
        Jobs(node.url, queue, key).ok("POST", "push", {"items": [{"queue": queue, "partition": "warm", "payload": 0}]})
        return node.metric(FORWARDED) > before

    def ordered():
        # A request may come to any shard.
        found = sorted((sum(forwards(node) for _ in range(4)), at) for at, node in enumerate(nodes))
        return [count for count, _ in found] == [0] + [4] * (len(nodes) - 1) and [nodes[at] for _, at in found]

    nodes = eventually("a home", ordered)
    Jobs(nodes[0].url, queue, key).pop(route=f"pop/queue/{queue}/partition/warm", batch=10_000, autoAck="true")
    return nodes


@contextlib.contextmanager
def workers(nodes, each):
    """Yields a list of the jobs that are done, each with its broker's place."""
    done, is_over = [], threading.Event()

    def work(at):
        jobs = Jobs(nodes[at].url)
        while not is_over.is_set():
            for message in jobs.pop(wait="true", timeout=3000):
                jobs.ack(message)
                done.append((message["data"], at))

    with ThreadPoolExecutor(each * len(nodes)) as pool:
        running = [pool.submit(work, at) for at in range(len(nodes)) for _ in range(each)]
        try:
            yield done
        finally:
            is_over.set()
        for worker in running:
            worker.result()
