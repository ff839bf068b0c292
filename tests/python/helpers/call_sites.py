"""A caller, the owner of its queue and a worker: on one broker, or each on its own."""

import contextlib
import itertools
import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from conftest import TIMEOUT_S, Broker, eventually, free_ports
from users import Caller

from perf.lib.harness.broker import mesh_settings

API = "/api/v1/ephemeral"
LONG_MS = 300_000
_numbers = itertools.count()


@contextlib.contextmanager
def brokers(directory, count, programs=(None,) * 5, **settings):
    with contextlib.ExitStack() as running:
        meshes = mesh_settings([f"queen-{number}" for number in range(count)]) if count > 1 else [{}]
        nodes = []
        for number, (mesh, port) in enumerate(zip(meshes, free_ports(count), strict=True)):
            (own := directory / f"node-{number}").mkdir()
            nodes.append(running.enter_context(Broker(own, settings=mesh | {"PORT": str(port)} | settings, program=programs[number])))
        wait_for_members(nodes)
        yield nodes


def wait_for_members(nodes):
    for node in nodes if len(nodes) > 1 else []:
        eventually("all members", lambda node=node: len(node.get("/status")["mesh"]["members"]) == len(nodes))


def queue_of(owner):
    """The name of a new queue whose default partition is this broker's."""
    for name in (f"q{number}" for number in _numbers):
        Caller(owner.url, None).ok("POST", f"{API}/push", {"queue": name, "messages": [{"payload": 0}]})
        if (owner.row(name) or {}).get("depth"):
            Caller(owner.url, None).ok("DELETE", f"{API}/queue/{name}")
            return name


class Calls(contextlib.ExitStack):
    def __init__(self, nodes):
        super().__init__()
        self.nodes = nodes
        self.at_caller, self.owner, self.at_worker = (nodes * 3)[:3]
        self.caller, self.worker = Caller(self.at_caller.url, None), Caller(self.at_worker.url, None)
        self.queue, self._threads = queue_of(self.owner), ThreadPoolExecutor(8)
        self.callback(self._threads.shutdown, wait=False)

    def call(self, payload=1, **members):
        return self.caller.call("POST", f"{API}/request", {"queue": self.queue, "payload": payload, "timeout": LONG_MS} | members)

    def begin(self, payload=1, **members):
        """Returns the future of a call's status and body."""
        return self._threads.submit(self.call, payload, **members)

    def start(self, payload=1, **members):
        """The same, once its message is in the queue."""
        before = self.pushed()
        future = self.begin(payload, **members)
        eventually("the call's message", lambda: self.pushed() > before)
        return future

    def batch(self, *calls):
        """The lines of a batch, once it has ended."""
        requests = [{"id": number, "queue": self.queue, "payload": number} | call for number, call in enumerate(calls)]

        def lines():
            with urllib.request.urlopen(f"{self.caller.url}{API}/requests", json.dumps({"requests": requests}).encode(), TIMEOUT_S) as response:
                return [json.loads(line) for line in response]

        return self._threads.submit(lines)

    def pushed(self):
        row = self.owner.row(self.queue)
        return row["depth"] + sum(row["drops"].values()) if row else 0

    def depth(self):
        return (self.owner.row(self.queue) or {}).get("depth", 0)

    def configure(self, **options):
        self.caller.ok("POST", f"{API}/configure", {"queue": self.queue, "options": options})

    def pop(self, query="autoAck=true&wait=true"):
        return self.worker.ok("GET", f"{API}/pop?queue={self.queue}&{query}")["messages"]

    def begin_pop(self, query="autoAck=true&wait=true"):
        return self._threads.submit(self.pop, f"{query}&timeout={LONG_MS}")

    def reply(self, message, **members):
        return self.worker.call("POST", f"{API}/push", {"queue": message["replyTo"], "messages": [members]})


def reason(result):
    status, body = result
    assert (status, body["code"]) == (504, "no_reply"), body
    return body["reason"]
