"""`loadgen` does not mislead: it says what its figures leave out, which flags it ignores, and why a server refuses."""

import contextlib
import itertools
import json
import os
import socketserver
import subprocess
import threading
import time
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually, free_ports
from credentials import certify
from spool_node import SpoolNode

from perf.lib.harness.children import Child
from perf.lib.peers import nats_server, ready

SHORT = "--rate 100 --arrivals constant --duration 100ms --warmup 0s"
PUSHED = 201, {"pushed": 1}


@pytest.fixture
def running():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def start(running, tmp_path):
    """Starts loadgen. Without a scenario file, the run is short."""

    def begin(arguments, target, **variables):
        words = arguments.split()
        short = [] if ".toml" in words[0] else SHORT.split()
        defaults = [word for flag in zip(short[::2], short[1::2], strict=True) if flag[0] not in words for word in flag]
        command = [Path(os.environ["QUEEN_BIN"]).with_name("loadgen"), *words, *defaults, "--target", target]
        command += ["--json", "-", "--plot", os.devnull, "--server-pid", str(os.getpid())]
        process = subprocess.Popen(command, env=variables, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        running.callback(process.kill)
        return process

    return begin


def end(process, code=0, timeout_s=TIMEOUT_S):
    """Returns the report and the text."""
    report, text = process.communicate(timeout=timeout_s)
    assert process.returncode == code, text
    return json.loads(report or "null"), text


@pytest.fixture
def listen(running):
    """Serves each connection with `talk(reader, write)`, and returns the address."""

    def begin(talk):
        class Handler(socketserver.StreamRequestHandler):
            disable_nagle_algorithm = True

            def handle(self):
                with contextlib.suppress(ConnectionError):
                    talk(self.rfile, self.wfile.write)

        class Server(socketserver.ThreadingTCPServer):
            daemon_threads, request_queue_size = True, 128

        server = running.enter_context(Server(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        running.callback(server.shutdown)
        return f"127.0.0.1:{server.server_address[1]}"

    return begin


def http(answer):
    """A broker that responds with `answer(path, body)`, which is a status and JSON, or None for 200."""

    def talk(reader, write):
        while line := reader.readline():
            headers = dict(header.lower().split(b":", 1) for header in iter(lambda: reader.readline().strip(), b""))
            body = json.loads(reader.read(int(headers.get(b"content-length", 0))) or "null")
            status, response = answer(line.split()[1].decode(), body) or (200, {})
            content = json.dumps(response, separators=(",", ":")).encode()
            write(b"HTTP/1.1 %d x\r\nContent-Length: %d\r\n\r\n%s" % (status, len(content), content))

    return talk


def pushes(answer):
    return http(lambda path, body: answer(body) if path.endswith("/push") else None)


def test_a_ramp_tries_a_failed_rate_again_before_it_bounds_the_search(start, listen):
    steps = {}

    def answer(body):
        is_second_step = steps.setdefault(body["queue"], len(steps)) == 1
        return PUSHED if is_second_step else (429, {"code": "busy"})

    report, text = end(start("push --ramp --rate 10 --p99 1h --connections 1", listen(pushes(answer))))
    tried = [(step["rate_per_s"], step["held"], step["repeated"]) for step in report["ramp"]]
    assert tried[:5] == [(10, False, True), (10, True, False), (20, False, True), (20, False, False), (15, False, True)]
    assert "highest rate within the limits: 10.0/s\n  at 10.3/s: " in text
    assert "only the first try failed at 10.0/s: 1 errors" in text


def test_a_ramp_outlasts_a_step_that_cannot_be_prepared(start, listen):
    declared = itertools.count()

    def answer(path, _):
        if path.endswith("/configure") and next(declared) == 1:
            return 503, {"code": "away", "error": "the database is slow"}
        return PUSHED

    report, text = end(start("push --ramp --rate 0.2 --p50 1ns --connections 1", listen(http(answer))), 1)
    assert len(report["ramp"]) == 4 and "it said: 503 the database is slow" in text


def test_the_verdict_says_that_failures_are_left_out_and_the_report_says_why_they_failed(start, listen):
    numbers = itertools.count()
    target = listen(pushes(lambda _: PUSHED if next(numbers) % 5 else (500, {"error": 'no "room"\nfor t0k3n'})))
    report, text = end(start("push --allow errors --p99 1h --warmup 50ms --connections 1", target, QUEEN_TOKEN="t0k3n"))
    # A late failure of the warm-up counts as an error.
    assert report["errors"] + sum(report["warmup_errors_by_kind"].values()) == 3
    assert "PASS\n  note: failures are left out of the latencies" in text and "only the 8 messages" in report["caveats"][0]
    assert 'errors: http_5xx (500 no "room" for (not shown))' in text and "t0k3n" not in text + json.dumps(report)


def test_pipelined_calls_are_refused_at_a_proxy_that_forwards_one_request_at_a_time(start, listen):
    _, text = end(start("request-reply --style pipelined --pairs 1", listen(http(lambda *_: None))), 2)
    assert "does not pass pipelined requests on" in text


def test_each_target_has_its_own_figures(start, listen):
    targets = [pushes(lambda _: PUSHED), pushes(lambda _: time.sleep(0.05) or PUSHED), pushes(lambda _: (429, {"code": "full"}))]
    targets = [listen(talk) for talk in targets]
    process = start("push --connections 3 --duration 1h", ",".join(targets))
    assert any("/3600.0 s" in line and not line.endswith("errors 0\n") for line in process.stderr)
    process.terminate()
    report, text = end(process, 1)
    _, slow, full = figures = report["targets"]
    assert [one["target"] for one in figures] == targets and all(f"\n{target} " in text for target in targets)
    assert sum(one["received"] for one in figures) == report["received"]
    assert (full["errors"], full["responses"]) == (report["errors"], 0)
    assert slow["response_us"]["p50"] > 49_000 and slow["latency_us"]["p50"] > 49_000


@pytest.mark.parametrize(
    ("arguments", "unused"),
    [
        ("request-reply --connections 64 --pairs 1 --partitions 2 --style verbs", "connections partitions"),
        ("push --connections 1 --pairs 2 --groups 2 --parked 2 --prefill 2 --style verbs --spread own", "pairs spread groups parked prefill style"),
        ("fan-out --connections 2 --groups 1 --partitions 2 --spread own --depth 2", "connections"),
        ("durable-pipe --driver queen --pairs 1 --depth 2 --batch 2 --queues 2", "driver depth batch queues"),
        ("jobs --prefill 2 --connections 1 --work 1ms --depth 2 --across 2 --batch 2", "depth across"),
        ("file.toml --allow errors --sla sla.toml", "pairs limits.errors limits.retries sla.rate"),
    ],
    ids=lambda text: text.split()[0],
)
def test_a_setting_that_a_scenario_does_not_use_is_named(start, broker, tmp_path, arguments, unused):
    (tmp_path / "file.toml").write_text("scenario = 'push'\npairs = 2\nduration = '50ms'\nwarmup = '0s'\n[limits]\nerrors = 1")
    (tmp_path / "sla.toml").write_text("rate = 5\n[limits]\nretries = 0")
    report, text = end(start(arguments, broker.url))
    assert [one["setting"] for one in report["unused"]] == unused.split()
    assert all(text.count(f"{setting} is not used: ") == 2 for setting in unused.split()), "before the run and after it"


def durable_queues(node):
    return [row["name"] for row in node.call("GET", "resources/queues")["queues"]]


@pytest.mark.parametrize(
    ("arguments", "buffered"),
    [("push-pop --driver durable --connections 1", 10), ("push --driver durable --connections 1", 10), ("jobs --prefill 4 --connections 1", 4)],
)
def test_a_run_waits_for_its_pushes_in_the_spool(start, tmp_path, arguments, buffered):
    with SpoolNode(tmp_path / "data") as node:
        node.maintenance(True)
        process = start(arguments, node.url)
        eventually("all pushes", lambda: node.state()["bufferedMessages"] == buffered)
        node.drain()
        report, text = process.communicate(timeout=TIMEOUT_S)
        report = json.loads(report)
        assert [report[key] for key in ("errors", "lost", "buffered", "still_buffered")] == [0, 0, buffered, 0], text
        assert f"note: {buffered} messages were buffered" in text and not durable_queues(node)


@pytest.mark.full
def test_pushes_that_stay_in_the_spool_are_not_called_lost_and_their_queues_are_named(start, tmp_path):
    with SpoolNode(tmp_path / "data") as node:
        node.maintenance(True)
        processes = [start(f"{scenario} --driver durable --connections 1", node.url) for scenario in ("push-pop", "push")]
        ends = [end(process, 1, 60 + TIMEOUT_S) for process in processes]
        assert [(report["lost"], report["still_buffered"]) for report, _ in ends] == [(0, 10)] * 2
        node.drain()
        assert all(any(f"left behind ({queue})" in text for _, text in ends) for queue in durable_queues(node))


@pytest.mark.full
def test_a_reply_that_the_spool_has_delayed_beyond_its_timeout_is_neither_lost_nor_buffered(start, tmp_path):
    with SpoolNode(tmp_path / "data") as node:
        node.maintenance(True)
        process = start("request-reply --driver durable --pairs 1 --rate 10", node.url)
        eventually("the request", lambda: node.state()["bufferedMessages"])
        # A requester gives up after 30 s.
        time.sleep(35)
        node.drain()
        report, _ = end(process, 1, 60 + TIMEOUT_S)
        assert (report["errors_by_kind"], report["lost"], report["still_buffered"]) == ({"timeout": 1}, 0, 0)
        assert not durable_queues(node)


def redis(answer):
    def talk(reader, write):
        while line := reader.readline():
            words = [reader.readline() and reader.readline().strip() for _ in range(int(line[1:]))]
            write(answer(words) + b"\r\n")

    return talk


def nats(answer=lambda *_: b""):
    """A server that responds to a publication with `answer(subject, reply_to, payload)`."""

    def talk(reader, write):
        write(b"INFO {}\r\n")
        while words := reader.readline().split():
            if words == [b"PING"]:
                write(b"PONG\r\n")
            elif words[0] == b"PUB":
                write(answer(words[1], words[2], reader.readline().strip()))

    return talk


@pytest.mark.parametrize("accepted", [0, 2])
@pytest.mark.parametrize(
    ("scheme", "talk", "refusal", "reason"),
    [
        ("redis", redis(lambda _: b"+OK"), b"-ERR %s\r\n", "max number of clients reached"),
        ("nats", nats(), b"INFO {}\r\n-ERR '%s'\r\n", "maximum connections exceeded"),
    ],
    ids=["redis", "nats"],
)
def test_a_server_with_too_many_connections_is_quoted(start, listen, accepted, scheme, talk, refusal, reason):
    numbers = itertools.count()
    target = listen(lambda reader, write: talk(reader, write) if next(numbers) < accepted else write(refusal % reason.encode()))
    assert reason in end(start("push --connections 3", f"{scheme}://{target}"), 2)[1]


def test_a_refusal_before_tls_is_quoted(start, listen, tmp_path):
    certify(tmp_path)
    port = listen(lambda _, write: write(b"INFO {}\r\n-ERR 'maximum connections exceeded'\r\n")).split(":")[1]
    assert "maximum connections exceeded" in end(start("push --ca-file ca.pem", f"nats+tls://localhost:{port}"), 2)[1]


def test_a_server_that_refuses_every_pop_has_lost_nothing(start, listen):
    target = listen(redis(lambda words: b"-ERR unknown command 'BRPOP'" if words[0] == b"BRPOP" else b":1"))
    _, text = end(start("push-pop --connections 1", f"redis://{target}"), 2)
    assert "refused every pop" in text and "unknown command 'BRPOP'" in text and "lost" not in text


def test_pulls_keep_to_the_batch_limit_of_jetstream(start, listen):
    stream = []

    def status(subject, text):
        header = b"NATS/1.0 %s\r\n\r\n" % text
        return b"HMSG %s 1 %d %d\r\n%s\r\n" % (subject, len(header), len(header), header)

    def answer(subject, reply_to, payload):
        if b"MSG.NEXT" not in subject:
            stream.extend([payload] * subject.startswith(b"lg-"))
            return b"MSG %s 1 2\r\n{}\r\n" % reply_to
        if (batch := json.loads(payload)["batch"]) > 3:
            return status(reply_to, b"409 Exceeded MaxRequestBatch of 3")
        taken = [stream.pop(0) for _ in stream[:batch]]
        messages = b"".join(b"MSG lg.0 1 %d\r\n%s\r\n" % (len(one), one) for one in taken)
        return messages + status(reply_to, b"404 No Messages") * (len(taken) < batch)

    report, text = end(start("durable-push --connections 1", f"nats://{listen(nats(answer))}"))
    assert (report["received"], report["lost"], stream) == (10, 0, []) and "pulls keep to 3 messages" in text


def test_the_message_of_a_kafka_error_is_shown(start, node):
    _, text = end(start("push --topic-configs retention.ms=soon", f"kafka://{node.address}"), 2)
    assert "INVALID_CONFIG" in text and "retention.ms" in text


@pytest.mark.full
def test_the_limits_of_real_servers_are_kept_or_quoted(start, running, tmp_path):
    nats_port, redis_port = free_ports(2)
    config = {"max_connections": 8, "jetstream": {"store_dir": str(tmp_path), "limits": {"max_request_batch": 7}}}
    (tmp_path / "nats.conf").write_text(json.dumps(config, indent=1))
    for command, port, question, greeting in [
        ([nats_server(), "-a", "127.0.0.1", "-p", nats_port, "-c", tmp_path / "nats.conf"], nats_port, b"", b"INFO"),
        (["redis-server", "--bind", "127.0.0.1", "--port", redis_port, "--save", "", "--maxclients", 8], redis_port, b"PING\r\n", b"+PONG"),
    ]:
        server = Child("the server", command)
        running.callback(server.kill)
        ready(server, port, question, greeting)
    for scenario in "durable-push", "push-pop --driver jetstream", "jobs --batch 10":
        assert end(start(f"{scenario} --connections 2", f"nats://127.0.0.1:{nats_port}"))[0]["received"] == 10
    assert "maximum connections exceeded" in end(start("push", f"nats://127.0.0.1:{nats_port}"), 2)[1]
    assert "max number of clients reached" in end(start("push", f"redis://127.0.0.1:{redis_port}"), 2)[1]
