"""All clients at once on three brokers with TLS and users, straight and behind the proxies, while brokers stop, die and hang."""

import collections
import contextlib
import itertools
import json
import signal
import threading
import time
import urllib.error

import pytest
from balancers import FILES, Balancer, with_tls
from conformance import LANGUAGES, LONG_MS, Driver, Failure, payloads
from conftest import eventually, free_ports
from credentials import certify, openssl
from tls_brokers import TlsBroker
from users import OPERATOR_KEY, USERS

from perf.lib.harness.broker import mesh_settings

QUEUES = 3


class Site(contextlib.ExitStack):
    def __init__(self, directory, database, proxy):
        super().__init__()
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.close)
            self._start(directory, database, proxy)
            on_failure.pop_all()

    def _start(self, directory, database, proxy):
        certify(directory)
        (directory / "names").write_text("subjectAltName=DNS:localhost,DNS:brokers,IP:127.0.0.1")
        openssl(directory, "x509", "-req", "-in", "broker.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-extfile", "names", "-out", "cert.pem")
        (directory / "cert-and-key.pem").write_text((directory / "cert.pem").read_text() + (directory / "key.pem").read_text())
        self.ca, ports = directory / "ca.pem", free_ports(3)
        common = USERS | {"DATABASE_URL": database, "QUEEN_TLS_CERT": directory / "cert.pem", "QUEEN_PEER_TLS_CA": self.ca}
        common["QUEEN_DRAIN_MS"] = 3000 if proxy else 0
        meshes = mesh_settings([f"queen-{number}" for number in range(3)])
        self.nodes = [self.enter_context(TlsBroker(directory, f"node-{port}", PORT=port, **common, **mesh)) for port, mesh in zip(ports, meshes, strict=True)]
        self.urls = [node.url for node in self.nodes]
        if proxy:
            self.urls = [f"https://localhost:{self.enter_context(Balancer(proxy, with_tls(FILES[proxy].read_text()), directory, ports)).port}"]
        self.operator = self.enter_context(Driver(LANGUAGES[0], self.urls, caFile=self.ca, token=OPERATOR_KEY))
        self.wait_for_members()

    def wait_for_members(self):
        headers = {"authorization": f"Bearer {OPERATOR_KEY}"}
        for node in self.nodes:
            eventually("all members", lambda node=node: len(json.loads(node.send("/status", None, headers))["mesh"]["members"]) == 3)

    def client(self, language, urls):
        user = {"name": f"{language}-{len(self._exit_callbacks)}", "apiKey": True, "roles": ["read-write"]}
        key = self.operator.request(method="POST", route="access/users", body=user)["apiKey"]

        def is_known_everywhere():
            with contextlib.suppress(urllib.error.HTTPError):
                return all(node.send("/api/v1/resources/queues", None, {"authorization": f"Bearer {key}"}) for node in self.nodes)

        eventually("the user at each broker", is_known_everywhere)
        return self.enter_context(Driver(language, urls, caFile=self.ca, token=key))

    def restart(self, node):
        assert node.stop() == 0
        node.start()

    def kill(self, node):
        node.kill()
        node.start()

    def hang(self, node):
        node.process.send_signal(signal.SIGSTOP)
        time.sleep(3)
        node.process.send_signal(signal.SIGCONT)


class Load:
    """Calls and pushes of one language, with its own workers."""

    def __init__(self, site, language):
        self.name, self.client, self.worker = language, site.client(language, site.urls), site.client(language, site.urls[::-1])
        self.replies, self.errors, self.pushed, self.faults = collections.Counter(), collections.Counter(), [], []
        self.workers = [self.worker.start("serve", queue=f"{language}-{number}") for number in range(QUEUES)]
        self.workers.append(self.worker.start("work", queue=language, group="workers", concurrency=2, leaseMs=3000))
        self._stop, self._numbers = threading.Event(), itertools.count()
        self._threads = [threading.Thread(target=self._repeat, args=(step,)) for step in (self._call, self._push)]
        for thread in self._threads:
            thread.start()

    def _repeat(self, step):
        try:
            while not self._stop.wait(0.05):
                step()
        except Exception as fault:  # noqa: BLE001 - the test reports it
            self.faults.append(fault)

    def _call(self):
        calls = [{"queue": f"{self.name}-{at % QUEUES}", "payload": {"sleepMs": 20, "n": next(self._numbers)}} for at in range(2 * QUEUES)]
        for call, result in zip(calls, self.client.all("call", [call | {"deadlineMs": 4000} for call in calls]), strict=True):
            if isinstance(result, Failure):
                self.errors[result.code] += 1
            else:
                assert result == call["payload"]
                self.replies[call["queue"]] += 1

    def _push(self):
        numbers = [next(self._numbers) for _ in range(2)]
        results = self.client.all("push", [{"queue": self.name, "partition": str(number % 2), "payload": number} for number in numbers])
        assert all(isinstance(result, str) for result in results), results
        self.pushed += numbers

    def progress(self):
        replies, pushed = self.replies.copy(), len(self.pushed)
        has_replies = lambda: len(self.replies - replies) == QUEUES
        eventually(f"progress of {self.name}", lambda: self.faults or (len(self.pushed) > pushed + 2 and has_replies()))
        assert not self.faults and not any(worker.done() for worker in self.workers), self.name

    def stop(self):
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def check_pushes(self):
        stored = []
        while messages := self.client.pop(queue=self.name, group="audit", batch=1000, waitMs=0 if len(stored) >= len(self.pushed) else LONG_MS):
            stored += payloads(messages)
            self.client.ack(message=messages[-1]["id"])
        assert sorted(stored) == sorted(self.pushed) and not self.faults, self.name
        done = lambda: {payload for payload in payloads(self.worker.of("ended")) if isinstance(payload, int)}
        eventually(f"the worker of {self.name}", lambda: done() == set(self.pushed))


@pytest.mark.calm
@pytest.mark.early
@pytest.mark.timeout(400)
@pytest.mark.parametrize("proxy", [None, *(pytest.param(kind, marks=pytest.mark.full) for kind in FILES)])
def test_each_call_ends_in_its_own_reply_or_an_error_and_no_push_is_lost_or_doubled(tmp_path, database, proxy, record_property):
    with Site(tmp_path, database, proxy) as site, contextlib.ExitStack() as running:
        loads = [Load(site, language) for language in LANGUAGES]
        for load in loads:
            running.callback(load.stop)
        # The callers have moved to the second broker and back by the kill, and to the second again by the hang.
        events = [*((site.restart, node) for node in site.nodes), (site.kill, site.nodes[0]), (site.hang, site.nodes[1])]
        for load in loads:
            load.progress()
            load.errors.clear()
        for event, node in events:
            event(node)
            site.wait_for_members()
            for load in loads:
                load.progress()
                assert event != site.restart or not load.errors, (load.name, load.errors)
        running.close()
        for load in loads:
            load.check_pushes()
            record_property(load.name, f"{load.replies.total()} replies, {len(load.pushed)} pushes, errors: {dict(load.errors)}")


def test_a_call_with_a_partition_is_served_or_told_that_its_worker_has_to_name_it(tmp_path, database):
    with Site(tmp_path, database, None) as site:
        for language in LANGUAGES:
            client = site.client(language, site.urls)
            client.start("serve", queue=language)
            assert client.call(queue=language, payload="ready", deadlineMs=LONG_MS) == "ready"
            calls = [{"queue": language, "partition": str(number), "payload": number, "deadlineMs": 1000} for number in range(60)]
            results = client.all("call", calls)
            failures = [result for result in results if isinstance(result, Failure)]
            assert all(result == number for number, result in enumerate(results) if result not in failures)
            assert failures and all("its worker has to name that too" in failure.message for failure in failures), (language, failures)
