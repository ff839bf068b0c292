"""Generates requests to durable queues, keys, dead letters, consumer groups and traces, as clients would send them, and
as clients send them by mistake.

The requests of an episode use queues, groups and keys of their own, so that a difference in one episode does not lead
to others in the next. Ids come from the answers so far.
"""

import copy
import urllib.parse

# The older broker may need a moment until a pop finds a message, so every pop waits for one.
WAIT_MS = 250

PARTITIONS = ("Default", "a", "é/ü")
STATUSES = ("completed", "completed", "completed", "failed", "retry", "dlq", "ok", "done", None)
VALUES = (0, 1, -1, 1.5, "", "text", None, True, [], {}, [1], {"a": 1}, 10**20)
WORDS = ("%20", "0", "-1", "1.5", "abc", "true", "False", "%00", "1&batch=2")


class Episode:
    """Generates the requests of one episode."""

    def __init__(self, random, number):
        self.random = random
        self.queue = f"q{number}.task"
        self.groups = (None, f"g{number}", f"h{number}")
        self.namespace = f"n{number}"
        self.keys = ("a", "b/c", "é")
        # Pushed and popped messages, each with its partition, ids, group and lease.
        self.messages = []
        self.versions = []
        self.letters = []

    def request(self):
        """The next request: its method, path and body, and whether it has a mistake."""
        method, path, body = self.random.choices(ACTIONS, WEIGHTS)[0](self)
        is_spoiled = self.sometimes(0.15)
        if is_spoiled:
            if isinstance(body, dict) and body and self.sometimes(0.7):
                body = self.spoiled(body)
            elif "?" in path:
                path = self.spoiled_query(path)
        return method, path, body, is_spoiled

    def learn(self, path, request, answer):
        """Takes the ids of an answer into account."""
        if not isinstance(answer, (dict, list)):
            return
        if isinstance(answer, dict) and answer.get("leaseId") and answer.get("messages"):
            for message in answer["messages"]:
                known = ("partitionId", "transactionId", "leaseId", "consumerGroup")
                self.messages.append({field: message.get(field) for field in known})
        if isinstance(answer, dict) and "/dlq" in path:
            self.letters = [
                {field: row.get(field) for field in ("partitionId", "transactionId")} for row in answer.get("messages", [])
            ]
        results = answer.get("results", [answer]) if isinstance(answer, dict) else answer
        for result in results:
            if isinstance(result, dict) and isinstance(result.get("version"), str):
                self.versions.append(result["version"])

    def pick(self, choices):
        return self.random.choice(choices)

    def sometimes(self, share):
        return self.random.random() < share

    def message(self):
        """One of the newest messages, or one that does not exist."""
        unknown = {
            "partitionId": "00000000-0000-4000-8000-000000000000", "transactionId": f"unknown-{self.queue}",
            "leaseId": "00000000-0000-7000-8000-000000000000", "consumerGroup": "__QUEUE_MODE__",
        }
        return self.pick(self.messages[-6:]) if self.messages and self.sometimes(0.95) else unknown

    def item(self):
        item = {"queue": self.queue, "payload": self.pick(({"n": self.random.randrange(100)}, "é\n", None, 1.5, [], "x" * 300))}
        if self.sometimes(0.5):
            item["partition"] = self.pick(PARTITIONS)
        if self.sometimes(0.4):
            item["transactionId"] = f"t{self.random.randrange(12)}"
        return item

    def push(self):
        return "POST", "/api/v1/push", {"items": [self.item() for _ in range(self.random.randrange(1, 5))]}

    def pop(self):
        query = {"wait": "true", "timeout": WAIT_MS, "batch": self.random.randrange(1, 6)}
        group = self.pick(self.groups)
        if group:
            query |= {"consumerGroup": group, "subscriptionMode": self.pick(("all", "all", "all", "new"))}
        if self.sometimes(0.2):
            query["autoAck"] = "true"
        partition = urllib.parse.quote(self.pick(PARTITIONS), safe="")
        path = f"/api/v1/pop/queue/{self.queue}/partition/{partition}"
        return "GET", f"{path}?{urllib.parse.urlencode(query)}", None

    def ack_of(self, message):
        ack = {"partitionId": message["partitionId"], "transactionId": message["transactionId"]}
        status = self.pick(STATUSES)
        if status is not None:
            ack["status"] = status
        if self.sometimes(0.7):
            ack["leaseId"] = message["leaseId"]
        if self.sometimes(0.2):
            ack["error"] = "no such customer"
        return ack

    def ack(self):
        message = self.message()
        return "POST", "/api/v1/ack", self.ack_of(message) | self.group_of(message)

    def group_of(self, message):
        group = message["consumerGroup"]
        return {} if group == "__QUEUE_MODE__" else {"consumerGroup": group}

    def ack_batch(self):
        first = self.message()
        same = [other for other in self.messages[-6:] if other["consumerGroup"] == first["consumerGroup"]] or [first]
        acks = [self.ack_of(self.pick(same)) for _ in range(self.random.randrange(1, 4))]
        return "POST", "/api/v1/ack/batch", {"acknowledgments": acks} | self.group_of(first)

    def transaction(self):
        operations = []
        if self.sometimes(0.7):
            operations.append({"type": "push", "items": [self.item() for _ in range(self.random.randrange(1, 3))]})
        if self.sometimes(0.2):
            operations.append({"type": "push", "queue": self.queue, "data": {"flat": True}})
        if self.sometimes(0.6):
            message = self.message()
            operations.append({"type": "ack"} | self.ack_of(message) | self.group_of(message))
        body = {"operations": operations}
        if self.sometimes(0.3):
            body["kv"] = [self.key_operation() for _ in range(self.random.randrange(1, 3))]
        if self.messages and self.sometimes(0.2):
            body["requiredLeases"] = [self.message()["leaseId"]]
        return "POST", "/api/v1/transaction", body

    def extend(self):
        return "POST", f"/api/v1/lease/{self.message()['leaseId']}/extend", self.pick((None, {}, {"seconds": 90}))

    def key_operation(self):
        kind = self.pick(("get", "getMany", "getPrefix", "put", "put", "putIfAbsent", "delete", "incr", "incr"))
        operation = {"op": kind, "ns": self.namespace}
        if kind == "getMany":
            return operation | {"keys": [self.pick(self.keys) for _ in range(self.random.randrange(1, 4))]}
        if kind == "getPrefix":
            scan = operation | {"prefix": self.pick(("a", "b", "é", "zz"))}
            return scan | self.pick(({}, {"limit": 1}, {"keysOnly": True}, {"after": "a"}))
        operation["key"] = self.pick(self.keys)
        if kind in ("put", "putIfAbsent"):
            operation["value"] = self.pick((1, 2.5, "text", {"a": [1, None]}, None, True))
        if kind == "incr":
            operation["delta"] = self.pick((1, -2, 0.5, 10))
            operation |= self.pick(({}, {}, {"max": 3}, {"min": 0}))
        if kind in ("put", "putIfAbsent", "incr"):
            operation |= self.pick(({"forever": True}, {"forever": True}, {"ttlSeconds": 100}))
        if kind in ("put", "delete") and self.sometimes(0.4):
            operation["expect"] = self.pick(self.versions[-4:] + [0])
        if self.sometimes(0.15):
            operation["required"] = True
        return operation

    def keys_batch(self):
        operations = [self.key_operation() for _ in range(self.random.randrange(1, 5))]
        return "POST", "/api/v1/kv", {"operations": operations} if self.sometimes(0.8) else operations

    def key_by_path(self):
        path = f"/api/v1/kv/{self.namespace}/{urllib.parse.quote(self.pick(self.keys))}"
        method = self.pick(("GET", "PUT", "PUT", "DELETE"))
        if method == "GET":
            return method, path, None
        expected = {"expect": self.pick(self.versions[-4:] + [0])} if self.sometimes(0.3) else {}
        if method == "DELETE":
            return method, path, expected or None
        return method, path, {"value": self.pick((1, "text")), "forever": True} | expected

    def configure(self):
        options = {
            "namespace": self.queue.partition(".")[0], "task": "task", "leaseTime": 30, "retryLimit": self.pick((0, 1, 2)), "deadLetterQueue": self.sometimes(0.7),
            "dlqAfterMaxRetries": self.sometimes(0.5), "dedupWindowSeconds": self.pick((600, 3600)), "priority": 5,
            "minPopWaitTime": self.pick((0, 90000, -5)),
        }
        return "POST", "/api/v1/configure", {"queue": self.queue, "options": options}

    def dead_letters(self):
        return "GET", f"/api/v1/dlq?queue={self.queue}&limit={self.pick((1, 100))}", None

    def change_letter(self):
        letter = self.pick(self.letters) if self.letters else self.message()
        path = f"/api/v1/messages/{letter['partitionId']}/{letter['transactionId']}"
        return self.pick((("DELETE", path, None), ("POST", f"{path}/retry", None), ("GET", path, None)))

    def messages_of_the_queue(self):
        # Messages of several partitions may have the same time, and then either may come first.
        filters = self.pick(("", "&limit=2", "&status=pending", "&status=completed"))
        return "GET", f"/api/v1/messages?queue={self.queue}&partition={self.pick(('a', 'Default'))}{filters}", None

    def group(self):
        group = self.pick(self.groups[1:])
        path = f"/api/v1/consumer-groups/{group}"
        on_queue = f"{path}/queues/{self.queue}"
        return self.pick((
            ("GET", path, None),
            ("GET", path, None),
            ("DELETE", f"{on_queue}?deleteMetadata={self.pick(('true', 'false'))}", None),
            ("POST", f"{on_queue}/seek", self.seek()),
            ("POST", f"{on_queue}/partitions/a/seek", self.seek()),
            ("POST", f"{path}/subscription", {"subscriptionTimestamp": "2026-01-01T00:00:00Z"}),
        ))

    def seek(self):
        return self.pick(({"toEnd": True}, {"timestamp": "1970-01-01T00:00:00Z"}, {"timestamp": "2100-01-01T00:00:00Z"}, {}))

    def trace(self):
        message = self.message()
        ids = {"partitionId": message["partitionId"], "transactionId": message["transactionId"]}
        names = self.pick(({}, {"traceNames": ["checkout", self.queue]}, {"traceNames": self.queue}))
        return self.pick((
            ("POST", "/api/v1/traces", ids | {"data": {"step": 1}} | names),
            ("GET", f"/api/v1/traces/{ids['partitionId']}/{ids['transactionId']}", None),
            ("GET", f"/api/v1/traces/by-name/{self.queue}", None),
        ))

    def resource(self):
        queue = self.pick((self.queue, self.queue, "no-such-queue"))
        return "GET", self.pick((
            f"/api/v1/resources/queues/{queue}", f"/api/v1/resources/queues/{queue}/depth",
            f"/api/v1/status/queues/{queue}", f"/api/v1/resources/queues/{queue}/depth?group={self.groups[1]}",
        )), None

    def delete_queue(self):
        return "DELETE", f"/api/v1/resources/queues/{self.queue}", None

    def spoiled(self, body):
        """The same body with one member changed, missing or misspelled."""
        body = copy.deepcopy(body)
        members = [(place, field) for place in places(body) for field in place]
        place, field = self.pick(members)
        change = self.random.randrange(4)
        value = place.pop(field)
        if change == 0:
            place[field + "s"] = value
        elif change > 1:
            place[field] = self.pick(VALUES)
        return body

    def spoiled_query(self, path):
        """The same path with another value for one parameter."""
        path, _, query = path.partition("?")
        parameters = query.split("&")
        # Without its queue, a list would have those of all episodes.
        at = self.pick([at for at, text in enumerate(parameters) if not text.startswith("queue=")])
        name = parameters[at].partition("=")[0]
        parameters[at] = f"{name}={self.pick(WORDS)}"
        return f"{path}?{'&'.join(parameters)}"


def places(value):
    """All objects in a body that have members."""
    if isinstance(value, dict):
        if value:
            yield value
        for member in value.values():
            yield from places(member)
    elif isinstance(value, list):
        for element in value:
            yield from places(element)


CHOICES = {
    Episode.push: 20, Episode.pop: 20, Episode.ack: 10, Episode.ack_batch: 5, Episode.transaction: 12, Episode.extend: 2,
    Episode.keys_batch: 10, Episode.key_by_path: 6, Episode.configure: 3, Episode.dead_letters: 4,
    Episode.change_letter: 4, Episode.messages_of_the_queue: 3, Episode.group: 7, Episode.trace: 4, Episode.resource: 4,
    Episode.delete_queue: 1,
}
ACTIONS, WEIGHTS = list(CHOICES), list(CHOICES.values())
