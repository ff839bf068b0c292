"""`loadgen` judges a broker that is in use: over TLS, with a token, and without touching what others have there."""

import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually, free_ports
from credentials import TENANTS, certify, token
from kafka_node import OPERATOR, SASL
from tls_brokers import TlsBroker

from perf.lib.harness.broker import kafka_settings

CLIENT = token(sub="loadgen", role="read-write")
# The broker takes a token for so long after its end.
LEEWAY_S = 30


class SecureBroker(TlsBroker):
    """A broker with tokens, tenants, and TLS on both ports."""

    def __init__(self, directory, **settings):
        certify(directory)
        [port] = free_ports(1)
        tls = {"QUEEN_KAFKA_TLS_CERT": directory / "broker.pem", "QUEEN_KAFKA_TLS_KEY": directory / "key.pem"}
        super().__init__(directory, **SASL | kafka_settings(port) | tls | settings)
        rembus = self.url.replace("https", "wss")
        self.targets = {"http": self.url, "rembus": rembus, "kafka": f"kafka+tls://localhost:{port}"}

    def get(self, target, body=None, tenant=None):
        headers = {"Authorization": f"Bearer {OPERATOR}"} | ({"x-queen-tenant": tenant} if tenant else {})
        return json.loads(self.send(target, body, headers) or "null")

    def queues(self, tenant=None):
        ephemeral = [] if tenant else self.get("/api/v1/ephemeral/queues")["queues"]
        durable = self.get("/api/v1/resources/queues", tenant=tenant)["queues"]
        return {row["queue"] for row in ephemeral} | {row["name"] for row in durable}


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    with SecureBroker(tmp_path_factory.mktemp("secure"), RETENTION_INTERVAL_MS="200") as broker:
        yield broker


@pytest.fixture
def loadgen(secure, tmp_path):
    """Runs it with a client's token and the broker's authority, and checks that it shows the token nowhere."""

    def run(scenario, target, *flags, duration="200ms", **variables):
        environment = {"QUEEN_TOKEN": CLIENT, "QUEEN_CA_FILE": str(secure.ca), **variables}
        command = [Path(os.environ["QUEEN_BIN"]).with_name("loadgen"), *scenario.split(), *flags]
        command += ["--target", secure.targets.get(target, target), "--duration", duration, "--json", "-"]
        command += ["--warmup", "0s", "--rate", "100", "--arrivals", "constant", "--connections", "2", "--pairs", "2"]
        done = subprocess.run(
            command, env=environment, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )
        for secret in filter(None, [CLIENT, environment["QUEEN_TOKEN"]]):
            assert secret[-20:] not in done.stdout + done.stderr
        return done

    return run


def assert_passes(done):
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["received"] > 0


def assert_refused(done, fault):
    assert done.returncode == 2 and fault in done.stderr, done.stderr


@pytest.mark.parametrize(
    ("scenario", "target", "bearer"),
    [
        ("mixed", "http", CLIENT),
        ("push-pop --size 600000", "http", CLIENT),
        ("request-reply", "rembus", CLIENT),
        ("request-reply --style pipelined --depth 4", "http", CLIENT),
        ("durable-push", "http", OPERATOR),
        ("churn --driver durable", "http", OPERATOR),
        ("push-pop", "kafka", OPERATOR),
    ],
    ids=lambda text: text[:24],
)
def test_a_run_over_tls_with_a_token_leaves_everything_as_it_was(secure, loadgen, scenario, target, bearer):
    def state():
        switches = [secure.get(f"/api/v1/system/{name}") for name in ("ephemeral", "features")]
        return secure.queues(), switches

    secure.get("/api/v1/ephemeral/push", {"queue": "theirs", "messages": [{"payload": scenario}]})
    before, audited = state(), len(secure.log)
    done = loadgen(scenario, target, QUEEN_TOKEN=bearer)
    assert_passes(done)
    assert state() == before and "left behind" not in done.stderr
    assert not [line for line in secure.log[audited:] if "audit" in line and "lg-" not in line]
    [message] = secure.get("/api/v1/ephemeral/pop?queue=theirs&autoAck=true&batch=9")["messages"]
    assert message["payload"] == scenario


@pytest.mark.full
def test_runs_at_the_same_time_do_not_see_each_other(loadgen):
    with ThreadPoolExecutor() as pool:
        for done in pool.map(lambda _: loadgen("mixed", "http", duration="500ms"), range(2)):
            assert_passes(done)


@pytest.mark.parametrize("target", ["http", "kafka"])
@pytest.mark.full
def test_without_the_admin_role_durable_queues_are_emptied_and_named(secure, loadgen, target):
    before = secure.queues()
    done = loadgen("durable-push", target)
    assert_passes(done)
    [left] = secure.queues() - before
    assert f"left behind ({left}): only an admin" in done.stderr
    eventually("retention", lambda: not secure.get(f"/api/v1/messages?queue={left}")["messages"])


def test_files_and_a_tenant_can_be_given_by_flags(secure, loadgen, tmp_path):
    (tmp_path / "token").write_text(token(role="read-write", tenant_id=TENANTS[0]) + "\n")
    flags = ["--token-file", "token", "--ca-file", secure.ca, "--tenant"]
    assert_passes(loadgen("durable-push", "http", *flags, TENANTS[0], QUEEN_TOKEN="overridden", QUEEN_CA_FILE=""))
    assert len(secure.queues(TENANTS[0])) == 1
    assert_refused(loadgen("durable-push", "http", *flags, TENANTS[1]), "--tenant may only repeat")
    assert_refused(loadgen("durable-push", "http", *flags, "shop"), "only a UUID")
    assert_refused(loadgen("push", "http", *flags, TENANTS[0]), "no grant")


@pytest.mark.parametrize("target", ["http", "rembus", "kafka"])
def test_an_error_says_why_the_broker_does_not_let_it_in(secure, loadgen, tmp_path, target):
    certify(tmp_path)
    url = secure.targets[target]
    plain = url.replace("https:", "http:").replace("wss:", "ws:").replace("+tls", "")
    for done, fault in [
        (loadgen("fan-out", url, QUEEN_CA_FILE="ca.pem"), "unknown authority"),
        (loadgen("fan-out", url, QUEEN_CA_FILE="key.pem"), "contains no PEM certificate"),
        (loadgen("fan-out", url.replace("localhost", "127.1")), "no certificate can have"),
        (loadgen("fan-out", url.replace("localhost", "[::ffff:127.0.0.1]")), "is for another name"),
        (loadgen("fan-out", plain), "speaks TLS"),
        (loadgen("fan-out", url, QUEEN_TOKEN=""), "set QUEEN_TOKEN"),
        (loadgen("fan-out", url, QUEEN_TOKEN=CLIENT + "x"), "does not accept the token"),
        (loadgen("fan-out", url, QUEEN_TOKEN=f"{CLIENT}\r\nx: y"), "must have one token"),
        (loadgen("fan-out", url, QUEEN_TOKEN=token(role="read-write", exp=1)), "has expired"),
        (loadgen("fan-out", url, QUEEN_TOKEN=token(role="read-only")), "needs the role read-write"),
        (loadgen("fan-out", url, "--token-file", CLIENT), "can't read the file of --token-file"),
        (loadgen("fan-out", url.replace("//", f"//me:{CLIENT}@")), "a scheme, a host and a port"),
    ]:
        assert_refused(done, fault)


def test_a_broker_without_tls_and_tokens_is_told_apart(loadgen, node):
    for url in node.url.replace("http:", "https:"), f"kafka+tls://{node.address}":
        assert_refused(loadgen("push", url), "does not speak TLS")
    for url in node.url, f"kafka://{node.address}":
        assert_passes(loadgen("push", url))


def test_the_token_goes_by_oauthbearer_if_the_listener_has_only_that(loadgen, start_node):
    url = f"kafka://{start_node(**SASL | {'QUEEN_KAFKA_SASL': 'oauthbearer'}).address}"
    assert_passes(loadgen("push-pop", url))
    assert_refused(loadgen("push-pop", url, QUEEN_TOKEN=CLIENT + "x"), "does not accept the token")


@pytest.mark.parametrize("target", ["http", "kafka"])
@pytest.mark.full
def test_a_token_that_expires_ends_the_run_and_no_queue_is_left_unnamed(secure, loadgen, target):
    before = secure.queues()
    bearer = token(role="read-write", exp=int(time.time()) - LEEWAY_S + 2)
    done = loadgen("push-pop", target, duration="1h", QUEEN_TOKEN=bearer)
    assert_refused(done, "the token has expired")
    assert all(queue in done.stderr for queue in secure.queues() - before)
