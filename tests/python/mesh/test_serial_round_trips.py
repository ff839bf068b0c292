"""How many round trips to PostgreSQL a request waits for: at one broker, and with each step at another."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

from conftest import eventually
from job_site import Jobs, ack_of, names
from kafka_wire import fetch_request, fetched, ok
from shared_partitions import start_mesh

from perf.lib.harness.relay import DatabaseProxy

WANTED = {
    "push": (1, 2), "encrypted_push": (1, 2), "pop": (1, 3), "empty_pop": (1, 2), "ack": (1, 2), "transaction": (1, 3),
    "push_to_waiting_pop": (1, 3), "push_to_waiting_fetch": (1, 2),
}
# A waiting reader soon depends on hints alone.
SETTINGS = {"POP_WAIT_MAX_INTERVAL_MS": "60000", "QUEEN_ENCRYPTION_KEY": "ab" * 32}


class Steps:
    """Each public method prepares a request, and returns the function that makes it."""

    def __init__(self, nodes, queue, pool):
        self._first, self._second, self._third = (Jobs(node.url, queue) for node in nodes)
        self._reader, self._pool, self._names = nodes[1], pool, map(str, itertools.count())
        self._wire = self._reader.connect()
        ok(self._wire.create(queue))
        self._first.configure(encryptionEnabled="encrypted" in queue)

    def _push(self, jobs):
        name = next(self._names)
        assert jobs.push(name) == ["queued"]
        return name

    def _leased(self):
        self._push(self._first)
        [message] = self._second.pop()
        return message

    def push(self):
        self._push(self._first)
        # Its hint is on the way.
        time.sleep(0.05)
        return lambda: self._push(self._second)

    encrypted_push = push

    def pop(self):
        self.ack()()
        name = self._push(self._first)
        return lambda: expect(names(self._second.pop(autoAck="true")), [name])

    def empty_pop(self):
        self.ack()()
        return lambda: expect(self._first.pop(), [])

    def ack(self):
        message = self._leased()
        return lambda: self._third.ack(message)

    def transaction(self):
        results = self._first.of(f"{self._first.queue}-results")
        self._push(results)
        operations = [{"type": "ack"} | ack_of(self._leased()), {"type": "push"} | results.items(next(self._names))[0]]
        body = {"operations": operations, "kv": [{"op": "put", "ns": "n", "key": "k", "value": 1, "forever": True}]}
        return lambda: expect(self._third.ok("POST", "transaction", body)["success"], True)

    def push_to_waiting_pop(self):
        self.ack()()
        waiting = self._pool.submit(self._second.await_pop, autoAck="true")
        eventually("a waiting pop", self._reader.parked)
        time.sleep(0.15)
        return lambda: expect([self._push(self._first)], names(waiting.result()))

    def push_to_waiting_fetch(self):
        end = int(self._push(self._first)) + 1
        assert fetched(self._wire.ask(fetch_request({0: end - 1}, self._first.queue, max_wait_ms=30_000)))[0].records
        self._wire.start_waiting({0: end}, topic=self._first.queue)
        return lambda: (self._push(self._first), expect(bool(fetched(self._wire.receive())[0].records), True))


def expect(found, wanted):
    assert found == wanted


def test_no_request_waits_for_more_round_trips_than_it_needs(start_node, database):
    counted = {}
    with DatabaseProxy(database) as proxy, ThreadPoolExecutor(1) as pool:
        nodes = start_mesh(start_node, proxy.url, **SETTINGS)
        for (request, wanted), (side, used) in itertools.product(WANTED.items(), enumerate([nodes[:1] * 3, nodes])):
            prepare = getattr(Steps(used, f"{request}-{side}", pool), request)
            # Rows are created and statements prepared.
            prepare()()
            counted[request, side] = proxy.fewest_round_trips(prepare, wanted[side])
    print(counted)
    assert {case: trips for case, trips in counted.items() if not 0 < trips <= WANTED[case[0]][case[1]]} == {}
