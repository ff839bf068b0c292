"""Every secret can come from a file, and a variable that is not used is not said to be."""

import json
import os
import re
import subprocess
import urllib.request
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually
from credentials import SECRET, token
from kafka_batches import batch
from kafka_facade import facade_program
from kafka_wire import ok

KEY = "ab" * 32
SECRETS = {
    "PG_PASSWORD": "a password", "QUEEN_ENCRYPTION_KEY": KEY, "QUEEN_ENCRYPTION_KEY_PREVIOUS": "cd" * 32,
    "QUEEN_SYNC_SECRET": "new", "QUEEN_SYNC_SECRET_PREVIOUS": "old", "QUEEN_REMBUS_PIN": "1234",
    "JWT_SECRET": SECRET, "JWT_SECRET_PREVIOUS": "old",
}
FACADE = {"QUEEN_KAFKA_ADVERTISED_ADDR": "kafka.example:9092", "QUEEN_URL": "http://queen.example:6632"}


def check(program=None, **settings):
    """Runs `--check-config`, which connects to nothing."""
    command = [program or os.environ["QUEEN_BIN"], "--check-config"]
    return subprocess.run(command, env=settings, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def in_files(directory, secrets, end="\n"):
    for name, value in secrets.items():
        (directory / name).write_text(value + end)
    return {f"{name}_FILE": str(directory / name) for name in secrets}


def test_a_file_gives_the_settings_that_its_variable_gives(tmp_path):
    for program, others, secrets in [
        (None, {"PG_HOST": "db.example"}, SECRETS),
        (None, {}, {"DATABASE_URL": "postgres://ann:secret@db.example/queen"}),
        (facade_program(), FACADE, {"QUEEN_TOKEN": "a-token"}),
    ]:
        by_file, by_variable = check(program, **others, **in_files(tmp_path, secrets)), check(program, **others, **secrets)
        assert (by_file.returncode, by_file.stdout, by_file.stderr) == (0, by_variable.stdout, by_variable.stderr)
        assert set(re.findall(r"# (\w+): set \(not shown\)", by_file.stdout)) == set(secrets)


@pytest.mark.parametrize(("content", "fault"), [
    (None, "cannot be read"), (b"", "is empty"), (b" \n", "is empty"), (b"\xff", "UTF-8"), (b"x" * 70_000, "more than"),
], ids=["missing", "empty", "blank", "binary", "large"])
def test_a_file_without_a_secret_ends_the_start_with_the_cause(tmp_path, content, fault):
    path = tmp_path / "may-be-the-secret"
    if content is not None:
        path.write_bytes(content)
    ended = check(JWT_ENABLED="true", JWT_SECRET_FILE=path)
    [line] = ended.stderr.splitlines()
    assert ended.returncode == 2 and "JWT_SECRET_FILE" in line and fault in line and path.name not in line


def test_settings_that_a_database_url_overrides_are_named_without_their_values(tmp_path):
    password = {"PG_PASSWORD": "hidden"}
    for parts in {"PG_PORT": "6000", "PG_USER": "hidden", **password, "PG_DATABASE": "hidden"}, in_files(tmp_path, password):
        checked = check(DATABASE_URL="postgres://ann@db.example/queen", **parts)
        assert re.findall(r"(\w+) has no effect with DATABASE_URL", checked.stderr) == list(parts)
        assert checked.returncode == 0 and "hidden" not in checked.stderr
        assert "no effect" not in check(PG_HOST="db.example", **parts).stderr


@pytest.mark.parametrize(("text", "oddity"), [
    ("# changed in May\r\ns3cret", "several lines"), ("s3cret # changed in May", "comment"), ('"s3cret"', "quotes"),
    ("s3cret ", "white space"),
])
def test_what_stands_around_a_secret_in_its_file_gets_a_warning(tmp_path, text, oddity):
    checked = check(**in_files(tmp_path, {"QUEEN_SYNC_SECRET": text}))
    assert re.search(f"QUEEN_SYNC_SECRET_FILE: .*{oddity}", checked.stderr) and "s3cret" not in checked.stderr


def test_previous_keys_may_each_have_a_line(tmp_path):
    keys = {"QUEEN_ENCRYPTION_KEY": KEY, "QUEEN_ENCRYPTION_KEY_PREVIOUS": f"\ufeff{'cd' * 32}\r\n{'ef' * 32}"}
    checked = check(**in_files(tmp_path, keys, "\r\n"))
    assert checked.returncode == 0 and "ENCRYPTION" not in checked.stderr


@pytest.mark.parametrize(("line", "outcome"), [
    (";old", "=a,b\n"), (" ; old, older", "=a,b\n"), ("c ;old", "line 2 has a semicolon"), ("c // old, older", "line 2 is not"),
    ("--old", "line 2 is not"), ("[old]", "line 2 is not"),
])
def test_a_comment_in_the_file_of_peers_never_becomes_a_peer(tmp_path, line, outcome):
    checked = check(**in_files(tmp_path, {"QUEEN_MESH_PEERS": f"\ufeffa\r\n{line}\r\nb"}))
    assert outcome in checked.stdout + checked.stderr


def test_a_secret_in_both_forms_is_refused(tmp_path):
    ended = check(JWT_SECRET=SECRET, **in_files(tmp_path, {"JWT_SECRET": SECRET}))
    assert ended.returncode == 2 and "unset where JWT_SECRET is set" in ended.stderr and SECRET not in ended.stderr


def test_the_broker_uses_its_files_and_the_child_gets_only_that_of_its_token(start_node, tmp_path):
    secrets = {"JWT_SECRET": f"\ufeff{SECRET}", "QUEEN_ENCRYPTION_KEY": KEY, "QUEEN_TOKEN": token(role="admin")}
    node = start_node(mode="child", JWT_ENABLED="true", **in_files(tmp_path, secrets, "\r\n"))
    wire = node.connect()
    ok(wire.create())
    wire.append(batch(b"first"))
    request = urllib.request.Request(f"{node.url}/status", headers={"Authorization": f"Bearer {token(role='admin')}"})
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
        environment = Path(f"/proc/{json.load(response)['kafka']['pid']}/environ").read_text()
    assert re.findall(r"(\w+)_FILE=", environment) == ["QUEEN_TOKEN"] and SECRET not in environment
    eventually("the child's first line", lambda: any("queen-kafka starting" in line for line in node.log))
    assert not [line for line in node.log if "unknown setting" in line or SECRET in line]


def test_a_variable_that_is_blank_or_not_read_gets_no_warning_that_it_is_used():
    blank = {"QUEEN_KAFKA_SASL": " ", "LOG_LEVEL": " \t"}
    for checked in check(**blank), check(facade_program(), **FACADE, **blank, JWT_ISSUER=" "):
        assert checked.returncode == 0 and "used" not in checked.stderr
    assert "used as it is" in check(JWT_ISSUER=" ").stderr
