"""`loadgen` on real clusters of three with TLS and a login, also while one server dies, and on a secured Redis."""

import contextlib
import json
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually, free_ports
from users import USERS, Operator

from perf.lib.peers import nats_server
from perf.lib.secured import PASSWORD, USER, SecuredServers

LOAD = "--rate 10 --arrivals constant --connections 3 --pairs 2 --warmup 0s --json -"
FAILOVER_S = 25


@pytest.fixture
def site(tmp_path):
    with contextlib.ExitStack() as running:
        yield SecuredServers(running, tmp_path)


@pytest.fixture
def queens(site, database):
    return site.queen(os.environ["QUEEN_BIN"], {"DATABASE_URL": database})


def start(site, scenario, flags, duration="500ms", **variables):
    command = [Path(os.environ["QUEEN_BIN"]).with_name("loadgen"), *f"{scenario} {LOAD} --duration {duration}".split(), *flags]
    process = subprocess.Popen(command, env=variables, cwd=site.directory, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    site.running.callback(process.kill)
    return process


def passes(process, code=0):
    report, summary = process.communicate(timeout=2 * TIMEOUT_S)
    assert process.returncode == code and "left behind" not in summary, summary
    assert PASSWORD not in report + summary
    print(summary)
    return json.loads(report)


def refusal(process):
    _, error = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 2, error
    return error


def through_a_kill(site, cluster, runs):
    """Kills the first server while all these runs measure, and returns their reports."""
    processes = [start(site, scenario, cluster.flags[scheme], "600s") for scheme, scenario in runs]
    for process in processes:
        assert any("/600.0 s" in line for line in process.stderr)
    cluster.servers[0].process.kill()
    time.sleep(FAILOVER_S)
    for process in processes:
        process.terminate()
    return [passes(process, 128 + signal.SIGTERM) for process in processes]


def test_messages_cross_three_brokers_with_tls_and_users(site, queens):
    for scheme, scenario, storage in [
        ("https", "push-pop --partitions 3", "memory"),
        ("https", "jobs --work 1ms", "disk"),
        ("kafka", "push-pop --partitions 6 --across 3 --batch 5 --depth 2", "disk"),
    ]:
        report = passes(start(site, scenario, queens.flags[scheme]))
        assert (report["received"], report["storage"]) == (5, storage), scenario
    site.file("password", "another")
    assert "does not accept the login" in refusal(start(site, "push", queens.flags["kafka"]))
    assert "another mechanism" in refusal(start(site, "push --sasl PLAIN", queens.flags["kafka"]))


@pytest.mark.parametrize("scheme", ["http", "kafka", "ws"])
def test_a_refusal_names_the_right_that_is_missing(site, start_node, scheme):
    node = start_node(**USERS, QUEEN_KAFKA_SASL="plain")
    operator = Operator(node.url)
    key = operator.add_user(USER).key
    operator.allow(USER, "all", "lg-", pattern="prefixed")
    operator.allow(USER, "read", "*", "group")
    operator.deny(USER, "write", "lg-", pattern="prefixed")
    target = f"kafka://{node.address}" if scheme == "kafka" else node.url.replace("http", scheme)
    scenario = "request-reply" if scheme == "ws" else "durable-push"
    assert 'needs Write on Topic "lg-' in refusal(start(site, scenario, ["--target", target], QUEEN_TOKEN=key))


@pytest.mark.full
def test_runs_go_on_when_a_broker_is_killed(site, queens):
    only_first = [flag.split(",")[0] for flag in queens.flags["kafka"]]
    eventually("the first node to list all three", lambda: passes(start(site, "push", only_first))["plan"]["replicas"] == 3)
    runs = [("https", "push-pop --partitions 24"), ("kafka", "push-pop --partitions 24")]
    runs += [("https", scenario) for scenario in ("push-pop --driver durable", "durable-push", "jobs")]
    assert all(report["seconds"][-2]["received"] > 0 for report in through_a_kill(site, queens, runs))


@pytest.mark.full
def test_it_follows_the_leaders_of_apache_kafka(site):
    cluster = site.kafka()
    assert passes(start(site, "durable-pop --partitions 6 --prefill 900", cluster.flags["kafka"], "1min"))["received"] == 900
    assert "INVALID_REPLICATION_FACTOR" in refusal(start(site, "push --replicas 4", cluster.flags["kafka"]))
    runs = ["push-pop --partitions 6 --depth 3", "durable-push --partitions 6 --across 2 --batch 2", "fan-out --partitions 3"]
    for report in through_a_kill(site, cluster, [("kafka", scenario) for scenario in runs]):
        assert report["gap"]["length_us"] > 1e6 and report["seconds"][-2]["received"] > 0


@pytest.mark.full
def test_it_runs_on_nats_and_jetstream(site):
    cluster = site.jetstream(str(nats_server()))
    flags = cluster.flags["nats"]
    for scenario in "push-pop", "request-reply --depth 8", "durable-pop --prefill 5", "durable-pipe", "jobs --batch 5", "jobs --prefill 5":
        assert passes(start(site, scenario, flags))["received"] == 5, scenario
    assert "needs a login" in refusal(start(site, "push", flags[:4], QUEEN_TOKEN=PASSWORD))
    assert "use nats+tls://" in refusal(start(site, "push", ["--target", flags[1].replace("+tls", "")]))
    runs = ["push-pop --driver jetstream --queues 6", "durable-push --queues 6 --depth 3", "jobs --queues 3"]
    assert any(report["retries"] for report in through_a_kill(site, cluster, [("nats", scenario) for scenario in runs]))


@pytest.mark.full
def test_it_logs_in_to_redis_over_tls_but_never_with_the_token_for_queen(site):
    [port] = free_ports(1)
    lines = [f"tls-port {port}", f"tls-cert-file {site.certificate}", f"tls-key-file {site.key}", "tls-auth-clients no"]
    lines += ["port 0", "bind 127.0.0.1", 'save ""', f"requirepass {PASSWORD}", f"user {USER} on >{PASSWORD} ~* +@all -brpop"]
    site.start("Redis", ["redis-server", site.file("redis.conf", "\n".join(lines))]).wait_for_output("Ready to accept")
    flags = site.targets("rediss", [port])
    passes(start(site, "push-pop", flags, LOADGEN_PASSWORD=PASSWORD))
    passes(start(site, "push", flags + site.login))
    assert "brpop" in refusal(start(site, "push-pop", flags + site.login))
    assert "needs a login" in refusal(start(site, "push", flags, QUEEN_TOKEN=PASSWORD))
    assert "does not accept the login" in refusal(start(site, "push", flags, LOADGEN_PASSWORD="another"))
    assert "use rediss://" in refusal(start(site, "push", ["--target", f"redis://127.0.0.1:{port}"]))
