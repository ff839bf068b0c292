"""What the tests of locks and of the routes of timers share: a client that reports every status, and brokers for it."""

import contextlib
import http.client
import json
import tempfile
import urllib.parse
from pathlib import Path

from conftest import TIMEOUT_S
from deployment import Deployment
from kafka_node import HttpNode


class Unavailable(Exception):
    """No answer came, or a 503. The request may have had its effect."""


class Api:
    """Calls the routes below /api/v1 of one broker."""

    def __init__(self, url, **headers):
        self._address, self._headers = url.removeprefix("http://"), headers

    def send(self, method, route, body=None):
        """Returns the status, the headers and the JSON of the answer. Bytes are sent as they are."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        with contextlib.closing(http.client.HTTPConnection(self._address, timeout=TIMEOUT_S)) as connection:
            connection.request(method, f"/api/v1/{route}", data, self._headers)
            response = connection.getresponse()
            return response.status, response.headers, json.loads(response.read() or "null")

    def call(self, method, route, body=None):
        """The JSON of a success."""
        try:
            status, _, answer = self.send(method, route, body)
        except (OSError, http.client.HTTPException) as error:
            raise Unavailable from error
        if status == 503:
            raise Unavailable(answer)
        assert status < 300, (status, answer)
        return answer

    def lock(self, op, name, **members):
        """The result of one operation on a lock."""
        return self.call("POST", "locks", [{"op": op, "name": name, **members}])["results"][0]

    def step(self, permit, queue, payload):
        """Pushes a message under the guard of a permit."""
        push = {"type": "push", "queue": queue, "payload": payload}
        return self.call("POST", "transaction", {"operations": [push], "kv": [permit["guard"]]})

    def messages(self, queue, group):
        """All messages of a queue that a group has not had."""
        messages, path = [], f"pop/queue/{urllib.parse.quote(queue, safe='')}"
        while popped := self.call("GET", f"{path}?group={group}&subscriptionMode=all&autoAck=true&batch=1000"):
            messages += popped["messages"]
        return messages

    def payloads(self, queue, group="check"):
        return [message["data"] for message in self.messages(queue, group)]


@contextlib.contextmanager
def brokers(count=1, **settings):
    """Brokers that several tests share. A panic in one of them is a failure."""
    with tempfile.TemporaryDirectory() as parent, Deployment(HttpNode, Path(parent), **settings) as deployment:
        yield [deployment.start() for _ in range(count)]
