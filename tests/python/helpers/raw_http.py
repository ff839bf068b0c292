"""A request with a body of any bytes, and all of its response."""

import contextlib
import http.client
import json
from typing import Any, NamedTuple

from conftest import TIMEOUT_S


class Answer(NamedTuple):
    status: int
    json: Any
    # What x-queen-ignored says, or "".
    ignored: str

    @property
    def refusal(self):
        return self.status, self.json["code"]


def connect(node):
    return contextlib.closing(http.client.HTTPConnection(node.url.removeprefix("http://"), timeout=TIMEOUT_S))


def ask(connection, route, body=None, headers=None):
    """A POST, or a GET without a body. A dictionary is sent as JSON, and a list of bytes in chunks."""
    data = json.dumps(body) if isinstance(body, dict) else body
    connection.request("GET" if body is None else "POST", f"/api/v1/{route}", data, headers or {})
    response = connection.getresponse()
    return Answer(response.status, json.loads(response.read() or "null"), response.getheader("x-queen-ignored", ""))


def send(node, route, body=None, headers=None):
    """The same on a connection of its own."""
    with connect(node) as connection:
        return ask(connection, route, body, headers)
