"""Brokers on one store, and what the tests of timers ask of them."""

import base64
import contextlib
import datetime
import http.client
import json
import re
import sqlite3
import subprocess
import uuid

from conftest import TIMEOUT_S, Broker, eventually, free_ports

QUEUE = "later"
MILLISECOND = datetime.timedelta(milliseconds=1)


def schedule(key, delay_ms, **fields):
    """An operation whose transaction id is its key, and whose payload names it."""
    payload = base64.b64encode(json.dumps({"key": key}).encode()).decode()
    return {"op": "schedule", "queue": QUEUE, "timerKey": key, "delayMs": delay_ms, "txn": key, "payload": payload} | fields


def cancel(key):
    return {"op": "cancel", "queue": QUEUE, "timerKey": key}


def time_of(text):
    return datetime.datetime.fromisoformat(text)


def millisecond_of(text):
    return (time_of(text) - datetime.datetime.fromtimestamp(0, datetime.UTC)) // MILLISECOND


def now():
    return datetime.datetime.now(datetime.UTC)


class Node:
    """A broker that keeps its port and its directory when it is started again."""

    def __init__(self, directory, settings, program):
        [self.port] = free_ports(1)
        self.directory, self.log, self._program = directory, [], program
        self._settings = {"PORT": str(self.port)} | settings
        self.start()

    def start(self):
        self.broker = Broker(self.directory, settings=self._settings, program=self._program, log=self.log)

    def kill(self):
        self.broker.kill()

    def send(self, method, target, body=None):
        """The status and the body of the answer."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S)) as connection:
            connection.request(method, target, None if body is None else json.dumps(body))
            answer = connection.getresponse()
            return answer.status, answer.read()

    def call(self, method, target, body=None):
        status, answer = self.send(method, target, body)
        assert status in (200, 201, 204), (status, answer)
        return json.loads(answer) if answer else None

    def timers(self, operations):
        """The results of any number of operations."""
        calls = (operations[at:at + 256] for at in range(0, len(operations), 256))
        return [result for call in calls for result in self.call("POST", "/api/v1/timers", call)["results"]]

    def peek(self, key):
        return self.call("GET", f"/api/v1/timers/{QUEUE}/{key}")

    def pending(self):
        return [row["timerKey"] for row in self.call("GET", f"/api/v1/timers/{QUEUE}?limit=1000")["rows"]]

    def push(self, payload, **fields):
        return self.call("POST", "/api/v1/push", {"items": [{"queue": QUEUE, "payload": payload} | fields]})[0]

    def messages(self):
        """All that a fresh group pops."""
        target = f"/api/v1/pop/queue/{QUEUE}?consumerGroup={uuid.uuid4()}&subscriptionMode=all&autoAck=true&batch=1000"
        found = []
        while answer := self.call("GET", target + "&wait=false"):
            if not answer["messages"]:
                break
            found += answer["messages"]
        return found

    def delivered(self):
        """The messages, once no timer is pending."""
        eventually("all timers to fire", lambda: not self.pending())
        return self.messages()

    def metric(self, name):
        _, text = self.send("GET", "/metrics/prometheus")
        return float(re.search(rf"^{name} (\S+)$", text.decode(), re.MULTILINE)[1])


class Site:
    """A store, which is SQLite unless there is a URL, with the brokers that were started on it."""

    def __init__(self, directory, url=None):
        self.directory, self.url, self.nodes = directory, url, []

    def start(self, program=None, **settings):
        database = {"DATABASE_URL": self.url} if self.url else {}
        self.nodes.append(Node(self.directory / f"node-{len(self.nodes)}", database | settings, program))
        return self.nodes[-1]

    def sql(self, statements):
        """Runs statements, in which `@` stands for the schema. On SQLite, the broker has to be stopped."""
        if self.url:
            command = ["psql", "-qXAt", self.url, "-c", "SET client_min_messages = error", "-c", statements.replace("@", "queen.")]
            return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
        with contextlib.closing(sqlite3.connect(self.nodes[0].directory / "queen.db")) as connection:
            connection.executescript(statements.replace("@", ""))
        return None

    def close(self):
        for node in self.nodes:
            node.kill()
            # pytest shows the output only for tests that fail.
            print("".join(node.log))


def assert_as_promised(messages, promises):
    """Each schedule has exactly one message, with its id and payload, and none came early."""
    assert sorted(message["transactionId"] for message in messages) == sorted(promise["txn"] for promise in promises)
    by_id = {promise["messageId"]: promise for promise in promises}
    for message in messages:
        promise = by_id[message["id"]]
        assert (message["transactionId"], message["data"]) == (promise["txn"], {"key": promise["timerKey"]})
        assert millisecond_of(message["createdAt"]) >= millisecond_of(promise["deliverAt"])


def lateness_s(messages, promises):
    """How late the latest message was stored, by the store's clock."""
    due = {promise["messageId"]: time_of(promise["deliverAt"]) for promise in promises}
    return max((time_of(message["createdAt"]) - due[message["id"]]).total_seconds() for message in messages)
