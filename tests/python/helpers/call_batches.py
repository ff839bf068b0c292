"""Batches of calls on one connection."""

import http.client
import json
import socket
import urllib.parse

from call_sites import API
from conftest import TIMEOUT_S


def call(number, queue="q", **members):
    return {"id": number, "queue": queue, "payload": number, "timeout": 300_000} | members


class Connection:
    """Sends batches without waiting, and reads their responses with the standard library's parser."""

    def __init__(self, broker):
        url = urllib.parse.urlsplit(broker.url)
        self.socket = socket.create_connection((url.hostname, url.port), TIMEOUT_S)

    def encode(self, calls, key=None, version="1.1", **members):
        return self.request("requests", {"requests": calls, **members}, key, version)

    def request(self, route, members, key=None, version="1.1"):
        body = json.dumps(members)
        credential = f"authorization: Bearer {key}\r\n" if key else ""
        return f"POST {API}/{route} HTTP/{version}\r\nhost: localhost\r\n{credential}content-length: {len(body)}\r\n\r\n{body}".encode()

    def send(self, calls, **members):
        self.socket.sendall(self.encode(calls, **members))
        return self

    def post(self, route, key=None, **members):
        self.socket.sendall(self.request(route, members, key))
        return self

    def ask(self, route, key=None, **members):
        return json.load(self.post(route, key, **members).response())

    def makefile(self, mode):
        # A larger buffer would swallow the next response.
        return self.socket.makefile(mode, buffering=1)

    def response(self):
        response = http.client.HTTPResponse(self)
        response.begin()
        return response

    def lines(self):
        response = self.response()
        assert response.status == 200, response.read()
        return [json.loads(line) for line in response.read().splitlines()]
