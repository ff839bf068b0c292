"""A broker that stops takes no new call, and finishes those that are open."""

import json
import os
import signal
import time
import uuid

import pytest
from call_batches import Connection, call
from call_sites import API, LONG_MS, Calls, brokers, reason, wait_for_members
from conftest import TIMEOUT_S, eventually

PATIENT = {"QUEEN_SHUTDOWN_GRACE_MS": str(LONG_MS)}


def begin_stop(node):
    node.process.send_signal(signal.SIGTERM)


def is_refusing(calls):
    return calls.call(timeout=1, queue="probe")[0] == 503


@pytest.mark.parametrize("count", [1, 3])
def test_open_calls_get_their_replies_and_the_stop_ends_with_the_last(tmp_path, count):
    with brokers(tmp_path, count, **PATIENT) as nodes, Calls(nodes) as calls:
        inboxes = [{}, {}] + [{"replyTo": f"_inbox.{uuid.uuid4()}"} for _ in range(6)]
        results = [calls.start(number, **inbox) for number, inbox in enumerate(inboxes)]
        messages = calls.pop("autoAck=true&batch=8")
        begin_stop(calls.at_caller)
        eventually("the refusal of new calls", lambda: is_refusing(calls))
        # By then the others have given its partitions to new owners.
        time.sleep(3 if count > 1 else 0.3)
        for number, message in enumerate(messages):
            sender = [calls.worker, calls.caller][number % 2]
            sender.ok("POST", f"{API}/push", {"queue": message["replyTo"], "messages": [{"payload": number}]})
            assert results[number].result(TIMEOUT_S) == (200, {"reply": number})
        assert calls.at_caller.process.wait(TIMEOUT_S) == 0


def test_the_last_broker_waits_only_for_calls_that_a_worker_has(tmp_path):
    with brokers(tmp_path, 1, **PATIENT) as nodes, Calls(nodes) as calls:
        taken, waiting = calls.start(), calls.start()
        [message] = calls.pop()
        begin_stop(calls.at_caller)
        assert reason(waiting.result(TIMEOUT_S)) == "broker_stopped"
        assert calls.caller.call("POST", f"{API}/push", {"queue": "q", "messages": [{"payload": 1}]})[0] == 503
        calls.reply(message, payload=2)
        assert taken.result() == (200, {"reply": 2})
        assert calls.at_caller.process.wait(TIMEOUT_S) == 0


@pytest.mark.parametrize("count", [1, 3])
def test_when_the_grace_period_is_nearly_over_calls_end_with_their_reason(tmp_path, count):
    with brokers(tmp_path, count, QUEEN_SHUTDOWN_GRACE_MS="3000") as nodes, Calls(nodes) as calls:
        results = [calls.start(**inbox) for inbox in [{}] + [{"replyTo": f"_inbox.{uuid.uuid4()}"} for _ in range(5)]]
        assert len(calls.pop("autoAck=true&batch=9")) == 6
        began_s = time.monotonic()
        begin_stop(calls.at_caller)
        assert {reason(result.result(TIMEOUT_S)) for result in results} == {"broker_stopped"}
        assert time.monotonic() - began_s > 2.6


def test_a_pipelined_caller_is_told_to_move_and_its_next_batches_are_refused_call_by_call(tmp_path):
    with brokers(tmp_path, 1, **PATIENT) as nodes, Calls(nodes) as calls:
        connection = Connection(calls.at_caller).send([call(0, calls.queue)], pipelined=True)
        [message] = calls.pop()
        begin_stop(calls.at_caller)
        response = connection.response()
        assert json.loads(response.readline()) == {"stopping": True}
        connection.send([call(1, calls.queue)], pipelined=True).send([call(2, calls.queue)], pipelined=True)
        assert json.loads(response.read()) == {"open": 1}
        assert [line.get("code") for line in connection.lines() if "id" in line] == ["ephemeral_unavailable"]
        calls.reply(message, payload="last")
        assert {line["id"]: line.get("reply", line.get("code")) for line in connection.lines() if "id" in line} == {0: "last", 2: "ephemeral_unavailable"}


def test_deadlines_and_headers_survive_a_handover_and_chosen_inboxes_a_join(tmp_path):
    with brokers(tmp_path, 3) as nodes, Calls(nodes) as calls:
        short, long = calls.start("short", deadline=4000), calls.start("long", deadline=100_000, headers={"a": "b"})
        assert calls.owner.stop() == 0
        assert reason(short.result()) == "timeout"
        eventually("one message", lambda: sum((node.row(calls.queue) or {}).get("depth", 0) for node in nodes[::2]) == 1)
        [message] = calls.pop("autoAck=true&wait=true&batch=9")
        assert (message["payload"], message["headers"]) == ("long", {"a": "b"}) and message["deadlineMs"] < 96_100
        calls.reply(message, payload=2)
        assert long.result() == (200, {"reply": 2})

        results = [calls.begin(number, replyTo=f"_inbox.{uuid.uuid4()}") for number in range(8)]
        messages = [calls.pop()[0] for _ in results]
        calls.owner.start()
        wait_for_members(nodes)
        for message in messages:
            calls.reply(message, payload=message["payload"])
        assert [result.result(TIMEOUT_S) for result in results] == [(200, {"reply": number}) for number in range(8)]


@pytest.mark.full
@pytest.mark.parametrize("older", ["caller", "owner", "worker"])
def test_beside_the_last_release_new_calls_get_their_reply_or_an_error(tmp_path, older):
    programs = [os.environ["QUEEN_LAST_RELEASE_BIN"] if role == older else None for role in ("caller", "owner", "worker")]
    with brokers(tmp_path, 3, programs) as nodes, Calls(nodes) as calls:
        for inbox in [{}] + [{"replyTo": f"_inbox.{uuid.uuid4()}"} for _ in range(3)]:
            result = calls.start(deadline=LONG_MS, headers={"a": "b"}, **inbox)
            calls.reply(*calls.pop(), payload=2, headers={"c": "d"})
            assert (result.result()[0], result.result()[1]["reply"]) == (200, 2)
            for error in {"code": "own"}, {"code": "handler_failed"}:
                result = calls.start(timeout=1000, **inbox)
                calls.reply(*calls.pop(), error=error)
                assert result.result()[0] >= 400
        result = calls.start("moves", deadline=LONG_MS)
        assert calls.owner.stop() == 0
        [message] = calls.pop()
        calls.reply(message, payload=message["payload"])
        assert result.result() == (200, {"reply": "moves"})
