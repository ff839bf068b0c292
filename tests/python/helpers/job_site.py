"""What the tests of delays, bounds and priorities ask of a broker."""

import contextlib
import http.client
import json
import time
import urllib.parse
from typing import NamedTuple

import pytest
from conftest import TIMEOUT_S
from deployment import Deployment
from timer_site import TimerNode

QUEUE, GROUP = "jobs", "workers"
SWITCH = {"QUEEN_JOB_OPTIONS": "true"}
HOUR_MS = 3_600_000


class Answer(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: object

    @property
    def ignored(self):
        return ", ".join(self.headers.get_all("x-queen-ignored", []))


class Jobs:
    """Produces and consumes one queue at one broker."""

    def __init__(self, url, queue=QUEUE, key=None):
        self.url, self.queue, self._key = url, queue, key

    def of(self, queue):
        return Jobs(self.url, queue, self._key)

    def send(self, method, route, body=None):
        headers = {"authorization": f"Bearer {self._key}"} if self._key else {}
        address = urllib.parse.urlsplit(self.url).netloc
        with contextlib.closing(http.client.HTTPConnection(address, timeout=2 * TIMEOUT_S)) as connection:
            connection.request(method, f"/api/v1/{route}", None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return Answer(response.status, response.headers, json.loads(response.read() or "null"))

    def ok(self, method, route, body=None):
        answer = self.send(method, route, body)
        assert answer.status < 300, answer
        return answer.body

    def configure(self, **options):
        answer = self.send("POST", "configure", {"queue": self.queue, "options": options})
        assert answer.status == 200, answer
        return answer

    def items(self, *names, partition="0"):
        """Messages whose payloads and transaction ids are their names."""
        return [{"queue": self.queue, "partition": partition, "payload": name, "transactionId": name} for name in names]

    def try_push(self, *names, **where):
        return self.send("POST", "push", {"items": self.items(*names, **where)})

    def push(self, *names, **where):
        return [item["status"] for item in self.ok("POST", "push", {"items": self.items(*names, **where)})]

    def pop(self, group=GROUP, route=None, **query):
        query = {"subscriptionMode": "all", "batch": 1} | ({"consumerGroup": group} if group else {}) | query
        answer = self.ok("GET", f"{route or f'pop/queue/{self.queue}'}?{urllib.parse.urlencode(query)}")
        return answer["messages"] if answer else []

    def await_pop(self, *arguments, **query):
        messages = self.pop(*arguments, wait="true", timeout=1000 * TIMEOUT_S, **query)
        assert messages, "nothing came"
        return messages

    def ack(self, message, status="completed", **members):
        [result] = self.ok("POST", "ack", ack_of(message, status, **members))
        assert result["success"], result
        return result

    def seconds_until_retry(self, message, status="failed", **members):
        """Reports a failure, and returns the message when it is back, with the time since the report."""
        started = time.monotonic()
        self.ack(message, status, **members)
        [again] = self.await_pop()
        assert again["transactionId"] == message["transactionId"]
        return again, time.monotonic() - started

    def pending(self):
        return self.ok("GET", f"resources/queues/{self.queue}")["totals"]["pending"]


def ack_of(message, status="completed", **members):
    named = {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
    group = {} if message["consumerGroup"] == "__QUEUE_MODE__" else {"consumerGroup": message["consumerGroup"]}
    return named | group | {"status": status} | members


def names(messages):
    return [message["data"] for message in messages]


@pytest.fixture(params=["sqlite", "postgres"])
def job_store(request, tmp_path):
    url = request.getfixturevalue("database") if request.param == "postgres" else None
    with Deployment(TimerNode, tmp_path, url) as site:
        yield site


@pytest.fixture
def job_pair(database, tmp_path):
    """Two brokers with the switch on one PostgreSQL, without a mesh."""
    with Deployment(TimerNode, tmp_path, database) as site:
        yield [start(site, **SWITCH) for _ in range(2)]


def start(site, **settings):
    return Jobs(site.start(**settings).url)
