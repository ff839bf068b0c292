"""Calls and `serve` in every client."""

import os
import time

import pytest
from balancers import FILES, Balancer
from conformance import LONG_MS, payloads
from conftest import Broker, eventually
from credentials import SECRET, token
from kafka_node import HttpNode, new_name
from users import Caller

from perf.lib.harness.children import free_port

# A token is valid for this long after its `exp`.
LEEWAY_S = 30


def serving(worker, broker, **options):
    """Starts `serve` on a new queue, and returns that once its pop waits."""
    queue = options.pop("queue", None) or new_name()
    worker.start("serve", queue=queue, **options)
    eventually("a waiting pop", lambda: broker.row(queue) and broker.parked() )
    return queue


def test_each_call_gets_its_own_reply_or_its_workers_error(driven, common_broker):
    queue = serving(driven, common_broker)
    slow = driven.start("call", queue=queue, payload={"sleepMs": LONG_MS}, deadlineMs=LONG_MS)
    sent = [*range(300), None, "ä\n\"\u2028😀", {"a": [1.5, True]}, "x" * 100_000]
    assert driven.all("call", [{"queue": queue, "payload": payload} for payload in sent]) == sent
    failed = driven.failure("call", queue=queue, payload={"fails": "out_of_stock"})
    assert (failed.code, failed.worker_code, failed.message) == ("worker_error", "out_of_stock", "as asked")
    crashed = driven.failure("call", queue=queue, payload={"throws": "a secret"})
    assert (crashed.code, crashed.reason) == ("no_reply", "handler_failed") and "secret" not in crashed.message
    driven.await_log("a secret")
    assert not slow.done()


def test_a_refused_call_fails_no_other_of_its_batch(driven, common_broker):
    queue = serving(driven, common_broker)
    results = driven.all("call", [{"queue": "q" * 600 if number == 7 else queue, "payload": number} for number in range(20)])
    assert results.pop(7).code and results == [number for number in range(20) if number != 7]


def test_a_call_without_a_worker_ends_at_its_deadline_or_at_once_and_leaves_its_queue(driven, common_broker):
    queue = new_name()

    def sent_in_time():
        """The deadline also runs while the client connects."""
        failed = driven.failure("call", queue=queue, payload=1, deadlineMs=50)
        return failed.code != "unreachable" and failed

    failed = eventually("a call that a connection takes", sent_in_time)
    assert (failed.code, failed.reason) == ("no_reply", "timeout")
    # A broker that has just started gives workers time to come.
    eventually("a quick failure", lambda: driven.failure("call", queue=queue, payload=1, deadlineMs=200, failFast=True).reason == "no_worker")
    serving(driven, common_broker, queue=queue)
    assert driven.call(queue=queue, payload=2) == 2 and payloads(driven.of("started")) == [2]


def test_the_hook_adds_headers_to_calls_and_pushes(drive, common_broker):
    client = drive(common_broker.url, headers={"traceparent": "00-1", "own": "hook"})
    queue, wanted = serving(client, common_broker), {"traceparent": "00-1", "own": "mine"}
    client.call(queue=queue, payload=1, headers={"own": "mine"})
    for options in {}, {"delayMs": 1}:
        client.push(queue=queue, payload=1, headers={"own": "mine"}, **options)
        [message] = client.pop(queue=queue, waitMs=LONG_MS)
        client.ack(message=message["id"])
        assert message["headers"] == client.of("started")[0]["headers"] == wanted


def test_at_sigterm_a_worker_finishes_the_calls_that_it_has(driven, drive, common_broker):
    worker = drive(common_broker.url, stopsAtSignal=True)
    queue = serving(worker, common_broker)
    calls = driven.start_all("call", [{"queue": queue, "payload": {"sleepMs": 700, "n": number}} for number in range(10)])
    worker.await_events("started", 10)
    worker.process.terminate()
    assert [call.result()["n"] for call in calls] == list(range(10))
    assert worker.process.wait(LONG_MS / 1000) == 0


def test_without_being_asked_a_client_leaves_signals_alone(driven, common_broker):
    serving(driven, common_broker)
    driven.process.terminate()
    assert driven.process.wait(LONG_MS / 1000) != 0


@pytest.mark.calm
def test_workers_whose_handlers_block_share_the_calls(drive, broker):
    caller, workers, queue = drive(broker.url), [drive(broker.url) for _ in range(2)], new_name()
    for worker in workers:
        worker.start("serve", queue=queue)
    eventually("both workers", lambda: broker.parked() == 2)
    assert caller.all("call", [{"queue": queue, "payload": {"blockMs": 200}}] * 20) == [{"blockMs": 200}] * 20

    def most_at_once(worker):
        kinds = [event["event"] for event in worker.events]
        return max(kinds[:end].count("started") - kinds[:end].count("ended") for end in range(len(kinds) + 1))

    # Where each handler has a thread, a worker can start them all.
    assert min(len(worker.of("started")) for worker in workers) >= 5 or max(map(most_at_once, workers)) >= 5


def test_quick_handlers_get_whole_batches(drive, broker):
    client, queue = drive(broker.url), new_name()
    calls = client.start_all("call", [{"queue": queue, "payload": number} for number in range(2000)])
    eventually("all calls", lambda: (broker.row(queue) or {}).get("depth") == 2000)
    client.start("echo", queue=queue)
    assert [call.result() for call in calls] == list(range(2000))
    page = Caller(broker.url, None).ok("GET", "/metrics/prometheus").splitlines()
    requests = [float(line.split()[-1]) for line in page if "_count{" in line and ('"exchange' in line or '"serve"' in line)]
    assert 0 < sum(requests) < 500


def test_a_call_goes_on_with_the_next_token_if_the_first_is_refused(drive, tmp_path):
    path, good = tmp_path / "token", token(sub="ann", role="read-write")
    with Broker(tmp_path / "data", settings={"JWT_ENABLED": "true", "JWT_SECRET": SECRET}) as broker:
        drive(broker.url, token=good).start("serve", queue="q")
        os.mkfifo(path)
        called = drive(broker.url, tokenFile=path).start("call", queue="q", payload=1)
        # Only the first read gets what is written to the pipe.
        with path.open("w") as first:
            path.unlink()
            path.write_text(good)
            first.write("wrong")
        assert called.result() == 1


def test_an_expired_token_is_replaced_and_open_calls_survive_that(drive, tmp_path):
    def issue(valid_s):
        (tmp_path / "new").write_text(token(sub="ann", role="read-write", exp=int(time.time()) - LEEWAY_S + valid_s))
        (tmp_path / "new").replace(tmp_path / "token")

    def issue_until(what, probe):
        eventually(what, lambda: issue(3) or probe())

    with Broker(tmp_path / "data", settings={"JWT_ENABLED": "true", "JWT_SECRET": SECRET}) as broker:
        caller, worker = (drive(broker.url, tokenFile=tmp_path / "token") for _ in range(2))
        # A client only waits for its issuer once a token has worked.
        for client in caller, worker:
            issue_until("an accepted token", lambda client=client: client.all("pop", [{"queue": "empty"}]) == [[]])
        served, worked = worker.start("serve", queue="q"), worker.start("work", queue="jobs")
        slow = caller.start("call", queue="q", payload={"sleepMs": 5000})
        issue_until("the slow call", lambda: worker.of("started"))
        last = Caller(broker.url, (tmp_path / "token").read_text())
        eventually("the end of the token", lambda: last.call("GET", "/api/v1/resources/queues")[0] == 401)
        # Its issuer is late.
        later = [caller.start("call", queue="q", payload=1), caller.start("push", queue="jobs", payload="job")]
        time.sleep(1.2)
        issue(3600)
        assert later[0].result() == 1 and later[1].result() and slow.result() == {"sleepMs": 5000}
        eventually("the job", lambda: "job" in payloads(worker.of("ended")))
        assert not served.done() and not worked.done() and not caller.of("broker")

        (tmp_path / "wrong").write_text("wrong")
        for options in {"token": "wrong"}, {"tokenFile": tmp_path / "wrong"}:
            stranger = drive(broker.url, **options)
            codes = {stranger.failure(op, queue="q", **more).code for op, more in [("call", {"payload": 1}), ("serve", {})]}
            assert codes == {stranger.failure("push", queue="q", payload=1).code} == {"invalid_token"}


def test_behind_a_proxy_calls_to_a_service_that_is_down_stop_no_others(drive, tmp_path):
    with HttpNode(tmp_path / "data") as node:
        text, port = FILES["haproxy"].read_text(), int(node.url.rpartition(":")[2])
        with Balancer("haproxy", text, tmp_path, [port] * 3) as proxy:
            caller, queue = drive(proxy.url), serving(drive(node.url), node)
            dead = []
            for count in range(1, 257):
                dead.append(caller.start("call", queue="down", payload=count, deadlineMs=3 * LONG_MS))
                while (node.row("down") or {}).get("depth") != count:
                    assert not dead[-1].done()
            dead += caller.start_all("call", [{"queue": "down", "payload": 0, "deadlineMs": 3 * LONG_MS}] * 50)
            assert [caller.call(queue=queue, payload=number) for number in range(3)] == [0, 1, 2]
            assert not any(call.done() for call in dead)


def test_the_error_of_a_full_queue_names_the_group_that_holds_it(driven, common_broker):
    queue = new_name()
    driven.request(method="POST", route="ephemeral/configure", body={"queue": queue, "options": {"maxLength": 5}})
    driven.request(method="GET", route=f"ephemeral/pop?queue={queue}&group=forgotten")
    serving(driven, common_broker, queue=queue)
    assert [driven.call(queue=queue, payload=number) for number in range(5)] == list(range(5))
    failed = driven.failure("call", queue=queue, payload=5)
    assert failed.code == "queue_full" and "forgotten" in failed.message


def test_a_client_passes_over_a_broker_that_is_down_and_says_so(drive, common_broker):
    down, queue = f"http://127.0.0.1:{free_port()}", serving(drive(common_broker.url), common_broker)
    for op in "push", "call":
        client = drive([down, common_broker.url])
        assert getattr(client, op)(queue=queue, payload=1)
        assert client.await_events("broker") == [{"event": "broker", "from": down, "to": common_broker.url}]
        assert drive(down, timeoutMs=200).failure(op, queue="q", payload=1).code == "unreachable"


def test_with_spread_it_begins_at_any_of_its_urls_and_one_may_be_a_unix_socket(drive, tmp_path, tmp_path_factory):
    path = tmp_path_factory.mktemp("s") / "s"
    with Broker(tmp_path / "a", settings={"QUEEN_UNIX_SOCKET": str(path)}), Broker(tmp_path / "b") as other:
        drive(f"unix://{path}").start("serve", queue="q")
        served = set()
        assert drive(f"unix://{path}").call(queue="q", payload=1, deadlineMs=LONG_MS) == 1

        def has_been_at_both():
            with drive([f"unix://{path}", other.url], spread=True) as client:
                served.add(client.start("call", queue="q", payload=1, deadlineMs=500).exception() is None)
            return len(served) == 2

        eventually("a first call at each broker", has_been_at_both)
