"""What people type and send is read as meant, or they are told."""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from command import Cli, lines
from conftest import TIMEOUT_S, eventually
from outages import outage
from spool_node import SpoolNode


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with SpoolNode(tmp_path_factory.mktemp("input")) as node:
        yield node


@pytest.fixture
def cli(node):
    return Cli(node.url)


def test_an_id_on_changed_input_names_what_was_not_pushed(cli):
    push = ["push", "names", "--text", "--id", "x"]
    assert cli.run(*push, stdin=b"ann\ncy\n")[1] == ""
    assert cli.run(*push, stdin=b"ann\ncy\n")[1] == ""
    out, err = cli.run(*push, stdin=b"ann\nbob\ncy\n")
    assert "not pushed: 1 message, from message 2 on" in err
    assert (json.loads(out)["duplicates"], json.loads(out)["differing"]) == (2, 1)


def test_an_id_warns_where_the_queue_does_not_deduplicate(cli):
    cli.json("queue", "set", "forgetful", "dedupWindowSeconds=0")
    assert "does not deduplicate" in cli.run("push", "forgetful", "--id", "x", 1)[1]


def test_indented_json_is_moved_from_queue_to_queue_byte_for_byte(cli):
    values = ['{\n  "a": "}",\n  "b": [\n    1.50\n  ]\n}', "2", '[\n  "c"\n]']
    cli.json("push", "source", *values)
    with cli.running("pop", "source", "--all", "--raw") as pop, cli.running("push", "target", stdin=pop.stdout) as push:
        assert (push.wait(TIMEOUT_S), push.stderr.read()) == (0, b"")
    assert cli.run("tail", "target", "--all", "--raw")[0] == "\n".join([*values, ""])


def test_an_indented_array_is_one_message_with_a_warning(cli):
    out, err = cli.run("push", "array", stdin=b"[\n 1,\n 2\n]\n")
    assert json.loads(out)["pushed"] == 1 and "read as one message" in err


def test_text_from_windows_arrives_without_its_mark_and_line_ends(cli):
    assert cli.run("push", "windows", "--text", stdin="\ufeffann\r\n\r\nbob\r\n".encode())[1] == ""
    cli.json("push", "windows", "--text", "--whole", stdin="\ufeffcy\r\ndi".encode())
    assert cli.payloads("pop", "windows", "--all") == ["ann", "", "bob", "cy\r\ndi"]


@pytest.mark.parametrize(("stdin", "flags", "told"), [
    ("ann\r\n".encode("utf-16"), ["--text"], "line 1 is not UTF-8 but UTF-16"),
    ("ann\r\n".encode("utf-16-le"), ["--text"], "iconv -f UTF-16LE"),
    (b'{\n "a": 1,\n}\n', ["--whole"], "line 2 is not JSON at column 8, in the value from line 1: remove the trailing comma"),
    (b'{"a": 1},\n{"a": 2}\n', [], "line 1 is not JSON at column 9: remove the trailing comma"),
    (b'{"a": NaN}\n', [], "JSON has no NaN"),
    (b"// orders\n1\n", [], "JSON has no comments"),
], ids=["utf-16", "utf-16-without-mark", "comma-in-value", "comma-between-values", "nan", "comment"])
def test_wrong_input_is_refused_with_its_line_and_its_cause(cli, stdin, flags, told):
    assert told in cli.error("push", "refused", *flags, stdin=stdin)


def test_options_take_units_and_words(cli):
    typed = ["leaseTime=30s", "retentionSeconds=7d", "retentionBytes=1GiB", "retentionEnabled=True", "minPopWaitTime=2s"]
    out, err = cli.run("queue", "set", "units", *typed, "deadLetterQueue=off", "dlqAfterMaxRetries=off", "kafkaConfigs.segment.ms=1h")
    expected = {
        "leaseTime": 30, "retentionSeconds": 604800, "retentionBytes": 2**30, "retentionEnabled": True,
        "minPopWaitTime": 2000, "deadLetterQueue": False, "kafkaConfigs": {"segment.ms": "3600000"},
    }
    assert ({name: json.loads(out)["options"][name] for name in expected}, err) == (expected, "")
    options = cli.json("queue", "set", "brief", "-e", "ttlSeconds=2m", "maxBytes=1MiB", "maxLength=5k")["options"]
    assert (options["ttlSeconds"], options["maxBytes"], options["maxLength"]) == (120, 2**20, 5000)
    assert "whole seconds" in cli.error("queue", "set", "units", "leaseTime=1500ms")


@pytest.mark.parametrize(("line", "told"), [
    ("queue set two retryLimit=-1", "read as no retries"),
    ("queue set two retentionBytes=1GB", "read as 1000000000 bytes"),
    ("queue set two leaseTime=5M", "read as 5months"),
    ("queue set two leaseTime=5 leaseTime=6", "the last value holds"),
    ("queue set two retentionSeconds=0", "read as no limit"),
    ("queue set two ttl=60", "has no effect"),
    ("group seek g two --create -y --to 2026-12-29T07:37", "read as UTC"),
    ("group seek g two --create -y --to 2026-12-29", "read as midnight in UTC"),
    ("group seek g two --create -y --to 5M", "read as 5months"),
    ("group seek g two --create -y -p Default --offset 999", "outside of the partition's log"),
    ("check latency -c 1.000s --idle ok -w 1M", "read as 1month"),
])
def test_a_value_with_two_readings_says_how_it_was_read(cli, line, told):
    cli.json("push", "two", 1)
    assert told in cli.run(*line.split(), code=3 if line.startswith("check") else 0)[1]


def test_a_threshold_with_a_comma_keeps_its_meaning_and_says_so(cli):
    cli.json("push", "commas", 1, 2)
    cli.run("pop", "commas", "-g", "g")
    check = ["check", "lag", "-q", "commas", "-c"]
    assert all("1,000 is read as 0 messages" in text for text in cli.run(*check, "1,000", code=2))
    out, err = cli.run(*check, "1k,1h")
    assert "lag=1;;1000;0" in out and err == ""


def test_a_seek_takes_kafkas_words_and_named_zones(cli):
    cli.json("push", "places", 1, 2)
    for place, lag in ("earliest", 2), ("LATEST", 0), ("1h ago", 2), ("2999-01-01 07:37 UTC", 0), ("2001-01-01 07:37 +01:00", 2):
        out, err = cli.run("group", "seek", "g", "places", "--create", "-y", "--to", place)
        assert (json.loads(out)["lag"], err) == (lag, ""), place


def check_config(tmp_path, *program, **settings):
    environment = {"QUEEN_DATA_DIR": str(tmp_path), **settings}
    command = [os.environ["QUEEN_BIN"], *program, "--check-config"]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def test_settings_take_units(tmp_path):
    done = check_config(tmp_path, QUEEN_SPOOL_MAX_BYTES="2GiB", QUEEN_DRAIN_MS="5s", QUEEN_LOG_CACHE_BYTES="64MB")
    assert {"QUEEN_SPOOL_MAX_BYTES=2147483648", "QUEEN_DRAIN_MS=5000"} <= set(done.stdout.splitlines())
    assert "QUEEN_LOG_CACHE_BYTES=64MB is read as 64000000 bytes" in done.stderr and "SPOOL" not in done.stderr
    assert "it is read as 604800000 ms" in check_config(tmp_path, QUEEN_DRAIN_MS="7d").stderr
    assert "a comma has two readings" in check_config(tmp_path, QUEEN_DRAIN_MS="1,000").stderr


def test_a_check_of_the_settings_names_a_mistyped_one(tmp_path):
    assert "did you mean QUEEN_SPOOL_MAX_BYTES?" in check_config(tmp_path, QUEEN_SPOOL_MAX_BYTE="1GiB").stderr


def test_the_facades_settings_take_units_too(tmp_path):
    settings = {"QUEEN_KAFKA_ADVERTISED_ADDR": "localhost:9092", "QUEEN_KAFKA_TXN_MAX_BYTES": "4MiB", "QUEEN_LOG_JSON": "1"}
    done = check_config(tmp_path, "kafka", **settings)
    assert "QUEEN_KAFKA_TXN_MAX_BYTES=4194304" in done.stdout.splitlines()
    assert "QUEEN_LOG_JSON=1 is read as false" in done.stderr


def test_a_push_is_spooled_while_postgresql_is_away(tmp_path, database):
    with SpoolNode(tmp_path, DATABASE_URL=database, QUEEN_SPOOL_ON_OUTAGE="true") as node:
        cli = Cli(node.url)
        cli.json("push", "both", "--ephemeral", 0)
        with outage(database):
            eventually("the outage", lambda: not node.state()["bufferStats"]["dbHealthy"])
            assert cli.json("push", "q", stdin=lines([1, 2]))["buffered"] == 2
            assert "--ephemeral" in cli.error("push", "both", 3)
        node.wait_until_drained()
        assert node.payloads() == [1, 2]


def test_a_request_is_popped_with_its_inbox_and_answered_by_a_push(node, cli):
    cli.json("queue", "set", "squares", "--ephemeral")
    with ThreadPoolExecutor() as pool:
        asked = pool.submit(node.send, "POST", "ephemeral/request", {"queue": "squares", "payload": 3, "timeout": 50000})
        [request] = cli.messages("pop", "squares", "--wait", "1m")
        cli.json("push", request["replyTo"], 9)
        assert asked.result() == (200, {"reply": 9})
