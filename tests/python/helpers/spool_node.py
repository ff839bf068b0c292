"""A broker with a spool, and the items that are pushed to it."""

import contextlib
import http.client
import json
import random
from pathlib import Path

from conftest import TIMEOUT_S, eventually
from kafka_node import HttpNode


class SpoolNode(HttpNode):
    """A broker that may start while its database is away."""

    def __init__(self, data_dir, **settings):
        super().__init__(data_dir, **settings)
        self.spool = Path(settings.get("FILE_BUFFER_DIR", data_dir / "spool"))

    def _is_healthy(self):
        with contextlib.suppress(OSError):
            return self.get("/health")["status"] in ("healthy", "degraded")
        return False

    def send(self, method, route, body=None, tenant=None):
        """Returns the status and the JSON of the response."""
        connection = http.client.HTTPConnection(self.url.removeprefix("http://"), timeout=TIMEOUT_S)
        with contextlib.closing(connection):
            headers = {"x-queen-tenant": tenant} if tenant else {}
            connection.request(method, f"/api/v1/{route}", body and json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read() or "null")

    def offer(self, *items, tenant=None, **members):
        """Pushes, and returns the status of the first item or the code of the error."""
        status, answer = self.send("POST", "push", {"items": items, **members}, tenant)
        return answer[0]["status"] if status == 201 else answer["code"]

    def buffer(self, *payloads, **item_members):
        for payload in payloads:
            assert self.offer(item(payload, **item_members)) == "buffered"

    def maintenance(self, is_on):
        return self.call("POST", "system/maintenance", {"enabled": is_on})

    def state(self):
        return self.call("GET", "system/maintenance")

    def files(self, folder="."):
        return sorted((self.spool / folder).glob("*.spool*"))

    def wait_until_drained(self):
        eventually("an empty spool", lambda: self.state()["bufferedMessages"] == 0 and not self.files())

    def drain(self):
        self.maintenance(False)
        self.wait_until_drained()

    def messages(self, queue="q", tenant=None):
        """All messages of a queue, in the order of each partition."""
        query = f"consumerGroup={random.random()}&subscriptionMode=all&autoAck=true&batch=10000&partitions=100"
        found = []
        while (answer := self.send("GET", f"pop/queue/{queue}?{query}", tenant=tenant))[0] == 200:
            found += answer[1]["messages"]
        assert answer[0] == 204, answer
        return found

    def payloads(self, queue="q", tenant=None):
        return [message["data"] for message in self.messages(queue, tenant)]


def item(payload, queue="q", **members):
    return {"queue": queue, "payload": payload, **members}
