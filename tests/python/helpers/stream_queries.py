"""A stream's query as its runner sees it, through plain HTTP."""

from conftest import eventually

ROOT = "/streams/v1"


def upsert(key, value):
    return {"type": "upsert", "key": key, "value": value}


def delete(key):
    return {"type": "delete", "key": key}


def ack_of(messages, **members):
    """The ack of a cycle that has consumed these."""
    last = messages[-1]
    return {"transactionId": last["transactionId"], "leaseId": last["leaseId"], "status": "completed", "count": len(messages)} | members


class Query:
    """`api` is a `users.Caller`. The source has the query's name unless it is given."""

    def __init__(self, api, name, source=None):
        self.api, self.name, self.source, self.sink = api, name, source or name, f"{name}-out"
        self.group = f"streams.{name}"
        self.id = self.register()[1]["query_id"]

    def at(self, api):
        """The same query for another caller, or at another broker."""
        other = object.__new__(Query)
        vars(other).update(vars(self), api=api)
        return other

    def register(self, **members):
        body = {"name": self.name, "source_queue": self.source, "config_hash": "one"} | members
        return self.api.call("POST", f"{ROOT}/queries", body)

    def send(self, route, **members):
        """The status and the body of the answer."""
        return self.api.call("POST", f"{ROOT}/{route}", {"query_id": self.id} | members)

    def ask(self, route, **members):
        status, answer = self.send(route, **members)
        assert status == 200, answer
        return answer

    def push(self, *payloads, partition="p"):
        items = [{"queue": self.source, "partition": partition, "payload": payload} for payload in payloads]
        self.api.ok("POST", "/api/v1/push", {"items": items})

    def pop(self, partition="p", lease_s=600, wait=True):
        target = f"/api/v1/pop/queue/{self.source}/partition/{partition}?consumerGroup={self.group}&subscriptionMode=all"
        target += f"&batch=100&leaseSeconds={lease_s}"

        def once():
            return (self.api.ok("GET", target) or {}).get("messages", [])

        return eventually("messages", once) if wait else once()

    def partition(self, name="p"):
        """The id of a new partition that the query has consumed to its end."""
        self.push(0, partition=name)
        messages = self.pop(name)
        assert self.cycle(messages[0]["partitionId"], ack=ack_of(messages))["success"]
        return messages[0]["partitionId"]

    def cycle(self, partition, *state_ops, output=(), **members):
        items = [{"queue": self.sink, "payload": payload} for payload in output]
        return self.ask("cycle", **{"partition_id": partition, "state_ops": state_ops, "push_items": items} | members)

    def state(self, partition, **members):
        return {row["key"]: row["value"] for row in self.ask("state/get", partition_id=partition, **members)["rows"]}

    def claim(self, *partitions, **members):
        """The answer, and the status of each partition."""
        answer = self.ask("claim", partition_ids=partitions, **members)
        return answer, [partition["status"] for partition in answer["partitions"]]

    def output(self):
        """The payloads in the default partition of the sink."""
        entry = {"queue": self.sink, "partition": "Default", "offset": 0}
        [found] = self.api.ok("POST", "/api/v1/fetch", {"entries": [entry]})["entries"]
        return [record["payload"] for record in found.get("records", [])]
