"""What the broker and the command read takes memory by their limits, not by the number of clients or rows.

tests/broker/memory/crowd does the same for every route, in `./test --full api`.
"""

import base64
import contextlib
import http.client
import json
import os
import socket
import subprocess
import urllib.parse

import pytest
from command import Cli
from conftest import TIMEOUT_S, eventually
from limited_memory import insist, limited_program
from spool_node import SpoolNode, item

# A JSON string of a million letters, compressed with zstd.
PACKED_MB = "KLUv/aBCQg8ACAAAIgIAEEECABBBAgAQQQIAEEECABBBAgAQQQIAEEECEgpBCQAAIg=="
MIB = 1 << 20


@pytest.fixture
def start(tmp_path):
    """Starts a broker, with so many MiB of memory if they are given."""
    with contextlib.ExitStack() as stack:
        yield lambda mib=None, **settings: stack.enter_context(
            SpoolNode(tmp_path / "data", program=mib and limited_program(tmp_path, mib), **settings)
        )


@pytest.fixture(params=["sqlite", "postgres"])
def store(request):
    return {"DATABASE_URL": request.getfixturevalue("database")} if request.param == "postgres" else {}


def schedule(key, payload="MQ==", **members):
    return {"op": "schedule", "queue": "q", "timerKey": key, "delayMs": 86_400_000, "txn": "t", "payload": payload, **members}


def noise(size):
    return base64.b64encode(os.urandom(size * 3 // 4)).decode()


def unread(node, target, body=None):
    """A client that sends a request, and whose socket takes little of the answer."""
    url = urllib.parse.urlsplit(node.url)
    client = http.client.HTTPConnection(url.hostname, url.port, timeout=TIMEOUT_S)
    client.sock = socket.socket()
    client.sock.settimeout(TIMEOUT_S)
    client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    client.sock.connect((url.hostname, url.port))
    client.request("POST" if body else "GET", f"/api/v1/{target}", body and json.dumps(body))
    return client


def test_timer_calls_count_with_what_their_payloads_unpack_to(start):
    node = start(256)
    ops = [schedule(f"k{number}", PACKED_MB, payloadZstd=True) for number in range(8)]
    with node.frozen():
        clients = [unread(node, "timers", ops) for _ in range(100)]
    for client in clients:
        with contextlib.closing(client):
            answer = client.getresponse()
            assert answer.status == 200 or b"QUEEN_HTTP_MAX_BUFFERED_BYTES" in answer.read(), answer.status
    assert all(result["ok"] for result in insist(node, "POST", "timers", ops)["results"])


def test_reads_of_a_large_timer_take_turns(start):
    node = start(256)
    payload = base64.b64encode(json.dumps("x" * 1_000_000).encode()).decode()
    node.call("POST", "timers", [schedule("k", payload)])
    with node.frozen():
        clients = [unread(node, "timers/q/k") for _ in range(400)]
    for client in clients:
        with contextlib.closing(client):
            answer = client.getresponse()
            assert answer.status == 200 or b"QUEEN_HTTP_MAX_UNSENT_BYTES" in answer.read(), answer.status
    assert insist(node, "GET", "timers/q/k")["payload"] == payload


def test_pops_with_auto_ack_take_no_more_than_fits_among_unsent_answers_and_lose_nothing(start):
    node, groups = start(QUEEN_HTTP_MAX_UNSENT_BYTES=str(16 * MIB), QUEEN_HTTP_MAX_ANSWER_BYTES=str(MIB)), 12
    node.call("POST", "configure", {"queue": "q"})
    pop = "pop/queue/q?subscriptionMode=all&autoAck=true&consumerGroup=g"
    clients = [unread(node, f"{pop}{group}&wait=true&timeout=3600000") for group in range(groups)]
    eventually("the pops", lambda: node.parked() == groups)
    assert node.offer(item("x" * 7 * MIB)) == "queued"
    answers = [client.getresponse() for client in clients]
    refused = [group for group, answer in enumerate(answers) if answer.status != 200]
    assert len(refused) == groups - 2
    assert all(b"QUEEN_HTTP_MAX_UNSENT_BYTES" in answers[group].read() for group in refused)
    for client in clients:
        client.close()
    assert all(len(insist(node, "GET", f"{pop}{group}")["messages"]) == 1 for group in refused)


def test_lists_that_are_too_long_for_one_answer_end_early_and_keep_their_sums(start, store):
    node = start(QUEEN_HTTP_MAX_UNSENT_BYTES=str(2 * MIB), QUEEN_HTTP_MAX_ANSWER_BYTES=str(MIB), **store)
    names = [f"{number:03}{'p' * 2000}" for number in range(600)]
    assert node.offer(*(item(1, partition=name) for name in names)) == "queued"
    queue, status = insist(node, "GET", "resources/queues/q"), insist(node, "GET", "status/queues/q")
    assert queue["totals"]["total"] == status["totals"]["messages"]["total"] == 600
    depths = [insist(node, "GET", f"resources/queues/q/depth{query}") for query in ("", "?group=g")]
    assert all((depth["pending"], depth["partitionsPending"]) == (600, 600) for depth in depths)
    assert all(answer["more"] and 400 < len(answer["partitions"]) < 600 for answer in (queue, status, *depths))

    for number in range(40):
        node.call("POST", "configure", {"queue": f"q{number}", "namespace": f"{number % 20}{'n' * 30_000}"})
    assert len(insist(node, "GET", "resources/queues")["queues"]) < 41
    assert len({queue["name"] for queue in Cli(node.url).json("queue", "ls")["queues"]}) == 41
    overview = insist(node, "GET", "resources/overview")
    assert (overview["queues"], overview["namespaces"], overview["partitions"]) == (41, 21, 600)


@pytest.mark.full
@pytest.mark.parametrize("messages", [60, 1])
def test_a_spooled_push_of_60_mb_drains_into_a_broker_with_256_mib(start, store, messages):
    node = start(**store)
    node.call("POST", "configure", {"queue": "q", "options": {"dedupWindowSeconds": 0}})
    node.maintenance(True)
    payload = noise(60_000_000 // messages)
    items = [item(payload, transactionId=f"t{number}", partition=f"p{number // 40}") for number in range(messages)]
    assert node.offer(*items, *[item(0, transactionId="t0", partition="p0")][: messages - 1]) == "buffered"
    node.kill()
    node = start(256, **store)
    node.drain()
    partitions = node.call("GET", "resources/queues/q")["partitions"]
    assert [partition["stats"]["total"] for partition in partitions] == ([40, 20] if messages > 1 else [1])


def test_a_large_spooled_push_is_stored_once_and_in_order_through_kills(start):
    node = start()
    node.call("POST", "configure", {"queue": "q", "options": {"dedupWindowSeconds": 0}})
    node.maintenance(True)
    assert node.offer(*(item([number, "x" * 100_000]) for number in range(200))) == "buffered"
    node.maintenance(False)
    for stored in (1, 100):
        eventually("a part", lambda stored=stored: node.call("GET", "resources/queues/q")["totals"]["total"] >= stored)
        node.restart()
    node.wait_until_drained()
    assert [number for number, _ in node.payloads()] == list(range(200))


def test_the_command_lists_and_cancels_more_timers_than_fit_into_its_memory(start, tmp_path):
    node, count = start(), 7_680
    for first in range(0, count, 256):
        node.call("POST", "timers", [schedule(f"{number:05}", txn="t" * 500) for number in range(first, first + 256)])

    def run(*arguments):
        command = [limited_program(tmp_path, 40), *arguments]
        return subprocess.run(command, env={"QUEEN_URL": node.url}, capture_output=True, check=True, timeout=TIMEOUT_S).stdout

    keys = [f"{number:05}" for number in range(count)]
    assert [timer["timerKey"] for timer in json.loads(run("timer", "ls", "q"))["timers"]] == keys
    table = run("timer", "ls", "q", "-n", "2001", "-o", "table").decode()
    assert [line.split()[0] for line in table.splitlines()] == ["KEY", *keys[:2001]]
    assert json.loads(run("timer", "cancel", "q", "--all", "--yes")) == {"queue": "q", "cancelled": count, "absent": []}


def test_a_spooled_push_that_cannot_be_read_within_the_limit_waits_for_more_memory(start):
    node = start()
    node.maintenance(True)
    assert node.offer(*[item(noise(1_000_000))] * 60) == "buffered"
    node.kill()
    node = start(128)
    node.maintenance(False)
    node.logged("RLIMIT_DATA")
    assert node.stop() == 0
    node = start()
    node.wait_until_drained()
    assert node.call("GET", "resources/queues/q")["totals"]["total"] == 60


def test_a_push_to_many_partitions_is_repeated_beside_a_small_cache(start):
    node = start(QUEEN_LOG_CACHE_BYTES=str(MIB))
    body = {"items": [item(1, partition=str(number), transactionId="t") for number in range(1500)]}
    insist(node, "POST", "push", body)
    node.restart()
    assert {result["status"] for result in insist(node, "POST", "push", body)} == {"duplicate"}
