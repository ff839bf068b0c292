"""What goes wrong shows in the metrics, the live report, the command and the log."""

import contextlib
import re
import socket
import ssl
import time
import urllib.parse

import pytest
from command import Cli
from conftest import TIMEOUT_S, eventually
from credentials import certify
from dashboard import fail, push
from job_site import SWITCH, Jobs
from kafka_batches import batch
from kafka_groups import SUBSCRIPTION, Group
from kafka_wire import TOPIC, Code, produce_request
from logins import certify_client
from mesh_nodes import nodes  # noqa: F401
from tls_brokers import TlsBroker
from users import USERS

from perf.lib.harness.broker import mesh_settings
from perf.lib.harness.relay import DatabaseProxy

REFUSED = "queen_queue_refused_pushes_total"
TRACE = "IllegalStateException: no\r\n\tat Shop.bill(Shop.java:7)\n\tat \x1b[2J<b>Main</b>"


def live(node, query=""):
    return node.call("GET", f"live{query}")


def try_ephemeral(node, queue):
    return Jobs(node.url).send("POST", "ephemeral/push", {"queue": queue, "messages": [{"payload": 1}]}).status


def fill_ephemeral(node, queue):
    """Makes a queue that refuses two pushes. It is marked for ten seconds, so a test that waits for that pushes again."""
    node.call("POST", "ephemeral/configure", {"queue": queue, "options": {"maxLength": 1, "policy": "reject"}})
    assert [try_ephemeral(node, queue) for _ in range(3)] == [201, 429, 429]


def refusing(report):
    return [(row["kind"], row["name"]) for row in report["refusingQueues"]]


def exchange(port, request):
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as connection:
        connection.sendall(request)
        return connection.recv(4096)


def port_of(broker):
    return urllib.parse.urlsplit(broker.url).port


class SlowDatabase(DatabaseProxy):
    pause_s = 0

    def send_response(self, connection, data):
        time.sleep(self.pause_s)
        connection.client.sendall(data)


def test_a_slow_database_shows_in_the_times_of_commits_and_reads(start_node, database):
    with SlowDatabase(database) as proxy:
        node = start_node("http", DATABASE_URL=proxy.url + "?sslmode=disable")
        node.push(1)
        node.pop()

        def slow(what):
            name = f"queen_store_{what}_seconds"
            return node.metric(f"{name}_count") - node.metric(f'{name}_bucket{{le="0.1"}}')

        before = {what: slow(what) for what in ("commit", "read")}
        proxy.pause_s = 0.11
        node.pop()
        node.push(2)
        proxy.pause_s = 0
        assert [slow(what) > count for what, count in before.items()] == [True, True]
        for name in "storeCommits", "storeReads":
            eventually(name, lambda name=name: max(filter(None, live(node)["history"][name]["p999Us"]), default=0) > 100_000)


def test_a_cluster_shows_the_deliveries_of_each_kind_and_the_queues_that_refuse(nodes):  # noqa: F811
    nodes[0].pop()
    nodes[0].push(1, 2)
    assert len(nodes[0].pop("autoAck=true&batch=9")) == 2
    fill_ephemeral(nodes[1], "full")
    marked = [("ephemeral", "full")]
    eventually("a mark", lambda: try_ephemeral(nodes[1], "full") and refusing(live(nodes[2], "?cluster=true")) == marked)
    assert nodes[1].call("GET", "ephemeral/pop?queue=full&autoAck=true")["messages"]

    def counts():
        report = live(nodes[2], "?cluster=true")
        names = "deliveries", "durableDeliveries", "ephemeralDeliveries"
        return [(report["latency"][name]["count"], sum(report["history"][name]["count"])) for name in names]

    eventually("all deliveries", lambda: counts() == [(3, 3), (2, 2), (1, 1)])
    latency = live(nodes[2], "?cluster=true")["latency"]
    assert latency["durableRequests"]["count"] == 3 and latency["ephemeralRequests"]["count"] >= 5
    cli = Cli(nodes[0].url)
    table = cli.run("status", "--cluster", "-o", "table")[0]
    assert re.search(r"\ndurable deliveries +2 .*\nephemeral deliveries +1 .*\ndatabase commits ", table), table
    assert "of 2 durable deliveries" in cli.run("check", "latency", "--of", "durable-deliveries", "-c", "1h")[0]


def test_a_full_queue_of_either_kind_is_named(start_node):
    node = start_node(**SWITCH)
    jobs = Jobs(node.url)
    jobs.configure(maxSize=1)
    jobs.of("roomy").push("a")
    assert [jobs.try_push(name).status for name in "ab"] == [201, 429]
    transaction = {"operations": [{"type": "push", "items": jobs.items("c")}]}
    assert jobs.send("POST", "transaction", transaction).status == 429
    fill_ephemeral(node, "mails")
    queues = [("durable", "jobs"), ("ephemeral", "mails"), ("durable", "roomy")]
    assert [node.metric(f'{REFUSED}{{kind="{kind}",queue="{name}"}}') for kind, name in queues] == [2, 2, 0]
    cli = Cli(node.url)
    for is_shown in [
        lambda: refusing(live(node)) == queues[:2],
        lambda: cli.json("queue", "show", "jobs")["rates"]["refused"] > 0,
        lambda: re.search(r"REFUSING PUSHES.*\njobs +durable", cli.run("status", "-o", "table")[0]),
    ]:
        eventually("the marks", lambda is_shown=is_shown: jobs.try_push("d") and try_ephemeral(node, "mails") and is_shown())


def test_a_full_topic_is_named_while_its_producer_waits(start_node):
    node = start_node(**SWITCH)
    node.configure(maxSize=1)
    node.push(1)
    wire = node.connect()
    wire.send(produce_request({0: batch(b"2")}))
    eventually("a count", lambda: node.metric(f'{REFUSED}{{kind="durable",queue="{TOPIC}"}}'))


def test_the_options_of_a_queue_show_what_is_in_effect(start_node):
    node = start_node("http")
    cli = Cli(node.url)

    def table(*arguments):
        """The value and the remark of each option."""
        text = cli.run("queue", *arguments, "-o", "table")[0].split("OPTION ")[1].split("\n\n")[0]
        return {name: rest for name, *rest in (re.split("  +", line) for line in text.splitlines()[1:])}

    def marked(options):
        return {name for name, cells in options.items() if len(cells) == 2}

    node.push(1, queue="q")
    new, always = table("show", "q"), {"ttl", "retentionSinkHold", "retentionSinkHoldMaxSeconds"}
    assert marked(new) == always | {"retryDelay"} and new["retryDelay"][0] == "1000"
    assert [new[name] for name in ("leaseMode", "deliveryLimit", "writeCaching")] == [["partition"], ["0"], ["false"]]
    idle = {"retryDelay": 5, "maxSize": 9, "priority": 1, "retentionSeconds": 60, "backoffFactor": 3, "directWrites": "true",
            "encryptionEnabled": "true", "deadLetterQueue": "false", "kafkaConfigs.flush.ms": 600_000}
    changed = table("set", "q", "leaseMode=message", *(f"{name}={value}" for name, value in idle.items()))
    assert changed == table("show", "q") and marked(changed) == always | set(idle) and changed["leaseMode"] == ["message"]
    assert set(cli.json("queue", "show", "q")["ineffectiveOptions"]) == marked(changed)
    node.restart(**SWITCH)
    cli = Cli(node.url)
    assert marked(table("show", "q")) == marked(changed) - {"retryDelay", "maxSize", "priority"}
    backoff = table("set", "q", "backoffMs=100")
    assert [backoff[name] for name in ("retryDelay", "backoffMaxMs")] == [["5", "backoffMs wins over it"], ["3600000"]]


def test_the_command_shows_an_error_in_lines_that_stay_text(start_node):
    node = start_node("http")
    push(node, "durable", "q", [1])
    fail(node, "q", "g", TRACE)
    cli = Cli(node.url)
    [letter] = cli.json("dlq", "ls", "q")["deadLetters"]
    text = cli.run("dlq", "show", "q", letter["id"], "-o", "table")[0]
    assert re.search(r"\nError +IllegalStateException: no\n {20}at Shop.bill\(Shop.java:7\)\n {20}at \\u001b\[2J", text), text


def test_the_http_port_logs_once_why_tls_has_failed(tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    for directory in tmp_path, other:
        certify(directory)
    stranger = certify_client(tmp_path, "ann", "/CN=ann", signer=other)
    with TlsBroker(tmp_path, **USERS, QUEEN_TLS_CLIENT_CA=tmp_path / "ca.pem") as broker:
        for _ in range(3):
            plain = socket.create_connection(("127.0.0.1", port_of(broker)), TIMEOUT_S)
            with plain, pytest.raises((ssl.SSLError, ConnectionError)):
                stranger.wrap_socket(plain, server_hostname="localhost").recv(1)
        broker.logged("TLS failed on the HTTP port: invalid peer certificate", "from the client CA")
        assert b"tls_required" in exchange(port_of(broker), b"\r\nGET /health HTTP/1.1\r\nhost: h\r\n\r\n")
        broker.logged("without TLS on the HTTP port", "https://")
        lines = broker.logged("TLS failed")
        # A client that has reset its connection has no address any more.
        assert len(lines) == len({"from=127.0.0.1" in line for line in lines})


def test_the_http_port_logs_why_it_ends_a_connection(start_node):
    node = start_node("http", QUEEN_HTTP_MAX_CONNECTIONS=4, QUEEN_DATA_SHARDS=1)
    assert b" 400 " in exchange(port_of(node), b"GET /health HTTP/1.1\r\n\r\n")
    node.logged("refused an invalid HTTP request", "Host", "from=127.0.0.1")
    upgrade = b"GET / HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 8\r\n\r\n"
    assert b" 101 " not in exchange(port_of(node), upgrade)
    node.logged("refused a Rembus link")
    with contextlib.ExitStack() as stack:
        def is_refused():
            stack.enter_context(socket.create_connection(("127.0.0.1", port_of(node)), TIMEOUT_S))
            return b" 503 " in exchange(port_of(node), b"GET /health HTTP/1.1\r\nhost: h\r\n\r\n")

        eventually("the limit", is_refused)
        node.logged("refused an HTTP connection", "QUEEN_HTTP_MAX_CONNECTIONS")
        assert b" 200 " in exchange(port_of(node), b"\r\n\r\nGET /livez HTTP/1.1\r\nhost: h\r\n\r\n")


def test_a_peer_link_that_fails_its_handshake_is_logged(start_node):
    node = start_node("http", **mesh_settings(["a", "b"])[0])
    upgrade = b"GET /internal/peer HTTP/1.1\r\nhost: h\r\nconnection: upgrade\r\nupgrade: queen-peer/1\r\n\r\n"
    exchange(port_of(node), upgrade + b"\xff" * 64)
    node.logged("refused a peer link", "from=127.0.0.1")


def test_a_classic_group_that_refuses_a_member_is_named_in_the_log(node, wire):
    large = [{"name": "range", "metadata": SUBSCRIPTION + bytes(16 << 20)}]
    assert Group(wire, "large").join(protocols=large).error_code == Code.INVALID_COMMIT_OFFSET_SIZE
    node.logged('"large" would have more than 16 MiB')
    Group(wire, "mixed").enter()
    other = [{"name": "sticky", "metadata": SUBSCRIPTION}]
    assert Group(wire, "mixed").join(protocols=other).error_code == Code.INCONSISTENT_GROUP_PROTOCOL
    node.logged('no assignor with "mixed"')


@pytest.mark.full
def test_the_dashboard_shows_all_that(start_node, open_tab):
    node = start_node("http")
    node.pop()
    node.push(1, 2)
    node.pop()
    fail(node, TOPIC, "g", TRACE)
    tab = open_tab(node.url)
    for chart in "durableDeliveries", "storeCommits", "storeReads":
        tab.sees(f"#{chart} .peak", "Peak: p99")
    tab.sees("#ephemeralDeliveries .peak", "None")
    tab.sees("#requests", "s, ephemeral –")
    fill_ephemeral(node, "mails")
    tab.sees("#queues tr", "mailsephemeral1full")
    tab.photograph("refusing")
    fill_ephemeral(node, "more")
    tab.sees("#notices a", "The queue more has no room").click()
    tab.sees("#queue-traffic .bad", "/s")
    tab.open_queue(TOPIC)
    for text in "leaseModepartition", "ttl3600 (it has no effect", "retryDelay1000 (it has no effect":
        tab.sees("#queue-options", text)
    tab.sees("#queue-letters summary", "no at Shop.bill").click()
    shown = TRACE.replace("\r", "").replace("\x1b", "\\u001b")
    for place in "#queue-letters dd", "#queue-errors .text":
        assert tab.sees(place, "Shop.bill").inner_text() == shown
    tab.photograph("trace")
    tab.propose("#queue-errors", "Shop.bill")
    assert tab.sees("#action-facts dd", "Shop.bill").inner_text() == shown
