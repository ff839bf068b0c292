"""`loadgen` makes pipelined calls with a deadline, and accounts for each: as a reply in time, or by why it failed."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

import pytest
from call_sites import brokers
from conftest import TIMEOUT_S, Broker, eventually

from perf.lib.peers import nats_server, start_nats

PIPELINED = "--style pipelined"


@pytest.fixture
def running():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def start(running, tmp_path):
    def begin(flags, *targets, duration="200ms"):
        command = [Path(os.environ["QUEEN_BIN"]).with_name("loadgen"), "request-reply", *flags.split()]
        command += ["--target", ",".join(targets), "--duration", duration, "--warmup", "0s", "--json", "-", "--plot", os.devnull]
        command += [] if "--closed" in flags else ["--rate", "100", "--arrivals", "constant"]
        process = subprocess.Popen(command, env={}, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        running.callback(process.kill)
        return process

    return begin


def end(process, code=0):
    report, text = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == code, text
    return json.loads(report), text


@pytest.mark.parametrize("count", [1, 3])
def test_every_pipelined_call_gets_its_own_reply(start, tmp_path, count):
    with brokers(tmp_path, count) as nodes:
        flags = f"{PIPELINED} --closed --pairs 3 --queues 2 --depth 50 --batch 8 --size 64-20000 --deadline 25s"
        report, text = end(start(flags, *(node.url for node in nodes)))
    assert report["received"] == report["due"] >= 50 and report["in_time_share"] == 1 and not report["unused"]
    assert "calls answered within 25.00 s: 100 %" in text


def test_the_depth_is_the_number_of_open_calls_and_the_report_counts_their_reason(start, tmp_path):
    with Broker(tmp_path) as broker:
        process = start(f"{PIPELINED} --closed --pairs 1 --depth 7 --work 1h --deadline 2s", broker.url, duration="1s")
        report, text = end(process, 1)
    assert (report["errors_by_kind"], report["in_time_share"], report["lost"]) == ({"timeout": 7}, 0, 0)
    assert "7 errors: timeout (504 " in text


@pytest.mark.parametrize("style", ["push-pop", "verbs", "pipelined"])
def test_a_worker_takes_its_time_for_each_call_in_turn(start, broker, style):
    report, _ = end(start(f"--style {style} --pairs 1 --depth 20 --batch 4 --work 30ms", broker.url))
    # The last of 20 calls is due after 190 ms, and cannot end before 600 ms.
    assert report["received"] == 20 and report["latency_us"]["max"] > 400_000 and report["plan"]["work_s"] == 0.03


def test_a_call_that_has_waited_for_its_caller_beyond_the_deadline_is_not_in_time(start, broker):
    report, _ = end(start(f"{PIPELINED} --pairs 1 --work 100ms --deadline 1s --allow errors", broker.url))
    assert report["received"] <= 11 and report["errors_by_kind"]["late_reply"] > 0
    assert report["received"] + report["errors"] == 20


def test_an_overloaded_queue_refuses_calls_as_too_late(start, broker):
    flags = f"{PIPELINED} --pairs 1 --depth 200 --work 50ms --deadline 400ms --allow errors"
    report, _ = end(start(flags, broker.url, duration="2s"))
    assert report["errors_by_kind"]["too_late"] > 0 and report["received"] + report["errors"] == 200


@pytest.mark.full
def test_at_nats_the_caller_ends_its_calls_and_their_late_replies_are_no_faults(start, running):
    nats = running.enter_context(start_nats(nats_server(), None))
    process = start("--pairs 1 --depth 100 --work 50ms --deadline 200ms --allow errors", f"nats://127.0.0.1:{nats.port}", duration="1s")
    report, _ = end(process)
    assert report["received"] <= 5 and report["errors_by_kind"]["timeout"] > 80
    assert report["received"] + report["errors"] == 100


@pytest.mark.calm
def test_callers_finish_their_calls_at_a_stopping_broker_and_move_on(start, tmp_path):
    with brokers(tmp_path, 2) as (first, second):
        flags = f"{PIPELINED} --pairs 1 --depth 100 --batch 100 --work 8ms --deadline 20s --allow errors"
        process = start(flags, first.url, second.url, duration="4s")
        eventually("open calls", lambda: first.get("/status")["openRequests"] > 1)
        assert first.stop() == 0
        report, text = end(process)
    assert all(target["received"] > 0 for target in report["targets"]), text
    # Only calls that were on their way to it are refused, and the depth limits those.
    assert report["errors_by_kind"].keys() <= {"ephemeral_unavailable"} and report["errors"] <= 100, text
