"""Commands report success only when it is true, and lose nothing on the way."""

import contextlib
import json
import os
import sqlite3
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from command import Cli, forward, lines, server, three_brokers
from conftest import TIMEOUT_S, eventually
from spool_node import SpoolNode

SLA = Path(__file__).parents[3] / "perf/sla"


@pytest.fixture
def node(tmp_path):
    with SpoolNode(tmp_path) as node:
        yield node


@pytest.fixture(scope="module")
def nodes():
    with three_brokers() as started:
        yield started


def damage_second_segment(node, directory):
    node.stop()
    with contextlib.closing(sqlite3.connect(directory / "queen.db")) as database, database:
        database.execute("UPDATE segment SET data = substr(data, 1, 5) WHERE base = 1")
    node.restart()


def health(cli):
    with cli.running("check", "health") as check:
        return check.communicate(timeout=TIMEOUT_S)[0].decode()


def test_a_damaged_message_fails_tail_and_pop_and_is_a_warning(node, tmp_path):
    for payload in 1, 2, 3:
        Cli(node.url).json("push", "q", "-p", "eu", payload)
    damage_second_segment(node, tmp_path)
    cli = Cli(node.url)
    for command in ["tail", "q", "--all"], ["tail", "q"], ["pop", "q", "--all", "-g", "g"]:
        out, err = cli.run(*command, "--raw", code=1)
        assert out == "1\n" and all(word in err for word in ("damaged", 'partition "eu"', "offset 1")), command
    assert "damaged" in cli.error("pop", "q", "-g", "g", "-p", "eu", "--wait", "10ms")
    eventually("a warning", lambda: "WARNING - readers stop at 1 damaged segment" in health(cli))
    with cli.running("tail", "q", "--all", "--follow") as tail:
        assert b"damaged" in tail.stderr.readline()
    cli.json("group", "seek", "g", "q", "-p", "eu", "--offset", 2, "-y")
    assert cli.payloads("pop", "q", "-g", "g", "--wait", "1m") == [3]
    assert cli.payloads("pop", "q", "-g", "g", "--all") == []
    cli.json("queue", "rm", "q", "-y")
    eventually("no warning", lambda: "HEALTH OK" in health(cli))


def test_lag_names_queues_without_a_consumer_and_counts_them_on_request(node):
    cli = Cli(node.url)
    cli.json("push", "forgotten", stdin=lines(range(150)))
    cli.json("push", "served", 1)
    cli.json("queue", "set", "empty")
    cli.run("pop", "served")
    check = ["check", "lag", "-c", 100]
    assert 'no consumer has come to "forgotten" (150 messages), which only --unread counts |' in cli.run(*check)[0]
    assert "lag=150;" in cli.run(*check, "--unread", code=2)[0]
    assert "150 messages" in cli.run(*check, "-q", "forgotten", code=3)[0]
    cli.run(*check, "-q", "forgotten", "--unread", code=2)
    assert "forgotten" not in cli.run(*check, "-q", "served", "--unread")[0]


def test_the_status_of_buffers_counts_the_spool(node):
    node.maintenance(True)
    node.buffer(1, 2)
    assert node.get("/api/v1/status/buffers")["pending"] == 2
    node.drain()
    assert node.get("/api/v1/status/buffers")["pending"] == 0


def pop_into_a_pipe_that_closes(cli, queue):
    """Reads one message, and a part of the next."""
    with cli.running("pop", queue, "--all", "--raw", bufsize=0) as pop:
        assert pop.stdout.read(2) == b"1\n" and pop.stdout.read(1) == b"2"
        pop.stdout.close()
        assert pop.wait(TIMEOUT_S) == 0


def test_a_closed_pipe_uses_up_no_attempt_at_any_member(nodes):
    clis = [Cli(node.url) for node in nodes]
    clis[0].json("queue", "set", "once", "-e", "retryLimit=1")
    for cli in clis:
        cli.json("push", "once", 1, 2)
        pop_into_a_pipe_that_closes(cli, "once")
        assert [(message["payload"], message["attempt"]) for message in cli.messages("pop", "once", "--all")] == [(2, 1)]


def test_an_ephemeral_queue_with_the_longest_name_is_found_at_every_member(nodes):
    Cli(nodes[0].url).json("push", "q" * 512, "-e", 1)
    assert [Cli(node.url).json("queue", "show", "q" * 512, "-e")["messages"] for node in nodes] == [1] * 3


def test_a_message_goes_back_also_if_its_owner_is_older(node):
    def older(request, body):
        refusal = 200, {}, b'{"results":[{"outcome":"unavailable"}]}'
        return refusal if b'"unread"' in body else forward(node.url, request.path, body)

    Cli(node.url).json("push", "q", "-e", 1, 2)
    with server(older) as url:
        pop_into_a_pipe_that_closes(Cli(url), "q")
    assert Cli(node.url).payloads("pop", "q") == [2]


def test_pop_fails_if_a_member_may_have_more(node):
    def without_a_member(request, body):
        status, headers, answer = forward(node.url, request.path, body)
        return status, headers, answer.replace(b'"failed":[]', b'"failed":[{"node":"b","error":"no link"}]')

    Cli(node.url).json("push", "q", "-e", 1)
    with server(without_a_member) as url:
        out, err = Cli(url).run("pop", "q", "--all", "--raw", code=1)
    assert out == "1\n" and "more messages at b (no link)" in err


def assert_no_change_is_lost(first, second):
    """The second command runs between the first one's look at the queue and its change."""

    def overtaken(request, body):
        if request.path.endswith("/configure"):
            Cli(second.url).json("queue", "set", "race", "ttlSeconds=8", "windowBuffer.count=3")
        return forward(first.url, request.path, body)

    Cli(first.url).json("queue", "set", "race", "-e", "maxLength=7", "retryLimit=2", "windowBuffer.ms=1", "windowBuffer.count=1")
    with server(overtaken) as url:
        Cli(url).json("queue", "set", "race", "leaseSeconds=9", "retryLimit=", "windowBuffer.ms=20")
    expected = {"maxLength": 7, "ttlSeconds": 8, "leaseSeconds": 9, "retryLimit": 5, "windowBuffer": {"ms": 20, "count": 3}}
    for node in first, second:
        assert {name: node.row("race")["options"][name] for name in expected} == expected


def test_two_changes_of_an_ephemeral_queue_both_hold(node):
    assert_no_change_is_lost(node, node)


def test_changes_of_an_ephemeral_queue_at_several_members_all_hold(nodes):
    assert_no_change_is_lost(*nodes[:2])
    changes = {"maxLength": 11, "ttlSeconds": 12, "leaseSeconds": 13}
    with ThreadPoolExecutor() as pool:
        bodies = [{"queue": "race", "changes": {name: value}} for name, value in changes.items()]
        list(pool.map(lambda node, body: node.call("POST", "ephemeral/configure", body), nodes, bodies))
    assert all(changes.items() <= node.row("race")["options"].items() for node in nodes)


@pytest.mark.parametrize("flags", [
    [SLA / "push-pop.toml"], ["push-pop", "--connections", "2", "--partitions", "8"],
    ["fan-out", "--partitions", "4"],
], ids=["sla", "few-connections", "fan-out"])
def test_loadgen_loses_nothing_on_a_sound_cluster(nodes, tmp_path, flags):
    command = [Path(os.environ["QUEEN_BIN"]).with_name("loadgen"), *flags, "--target", nodes[0].url, "--json", "-"]
    command += ["--rate", "200", "--arrivals", "constant", "--duration", "300ms", "--warmup", "0s"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert (report["lost"], report["duplicated"], report["reordered"], report["errors"]) == (0, 0, 0, 0), report
    assert report["received"] > 0
