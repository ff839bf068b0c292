"""A facade behind the stand-in for a tenant proxy, which can hold a transaction's commit back."""

import json
import urllib.request

from conftest import TIMEOUT_S, eventually
from kafka_proxy import TRANSACTION, Answer
from kafka_transactions import Brokers
from kafka_wire import TOPIC, Code, ok

TRY_AGAIN = Code.COORDINATOR_NOT_AVAILABLE
BAD_GATEWAY = Answer(502, b"Bad Gateway")


class Cell:
    """A facade behind a proxy, with one key and a topic."""

    def __init__(self, proxy, start_facade):
        self.proxy, self.key = proxy, proxy.issue()
        self.facade = start_facade(proxy.url, QUEEN_KAFKA_SASL="plain")
        self.brokers = self.brokers_of(self.key)
        ok(self.brokers.wires[0].create())

    def brokers_of(self, key):
        return Brokers([self.facade], TOPIC, key.token)

    def delay_commit(self, producer):
        """The facade gets no answer to its commit. Returns a function that lets it arrive, and says if it was taken."""
        with self.key.answered(BAD_GATEWAY, TRANSACTION):
            assert settled(producer, True) == TRY_AGAIN
        held = self.proxy.calls_of(self.key, TRANSACTION)[-1]
        return lambda: self.deliver(held)

    def deliver(self, commit):
        """Lets a commit arrive that was held back, and says if it was taken."""
        headers = {"Authorization": f"Bearer {self.key.token}"}
        late = urllib.request.Request(self.proxy.url + TRANSACTION, commit.body, headers)
        with urllib.request.urlopen(late, timeout=TIMEOUT_S) as response:
            return json.load(response)["success"]


def settled(producer, commits):
    """The first code for an end that is not CONCURRENT_TRANSACTIONS, which a slow machine may cause."""
    busy = Code.CONCURRENT_TRANSACTIONS
    return eventually("an answer", lambda: [code] if (code := producer.end(commits).error_code) != busy else None)[0]
