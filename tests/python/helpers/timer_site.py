"""What the tests of timers ask of a broker."""

import base64
import contextlib
import datetime
import http.client
import json
import re
import uuid

from conftest import TIMEOUT_S, Broker, eventually

from perf.lib.harness.children import free_port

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


class TimerNode(Broker):
    """A broker that keeps its port and its program when it is started again."""

    def __init__(self, data_dir, program=None, **settings):
        self.port, self.program = free_port(), program
        super().__init__(data_dir, settings={"PORT": str(self.port)} | settings)

    def start(self, program=None):
        super().start(program or self.program)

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
