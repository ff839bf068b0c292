"""The command's line and its ways to a broker: tokens, TLS, tenants, what it says when they fail, and its manual."""

import json
import os
import re
import socket
import subprocess

import pytest
from command import Cli, forward, server
from conftest import TIMEOUT_S, Broker
from credentials import SECRET, TENANTS, certify, token
from tls_brokers import TlsBroker

ADMIN = token(role="admin")


@pytest.fixture
def nowhere():
    """The URL of a port of ours on which nothing listens."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{unused.getsockname()[1]}"


@pytest.fixture
def secured(tmp_path, monkeypatch):
    """A broker with TLS, tokens and tenants."""
    certify(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with TlsBroker(tmp_path, JWT_ENABLED="true", JWT_SECRET=SECRET, QUEEN_TENANCY_HEADER="true") as broker:
        yield broker


def test_tokens_tls_and_tenants(secured, tmp_path):
    ca = tmp_path / "ca.pem"

    def caller(**claims):
        return Cli(secured.url, QUEEN_CA_FILE=ca, QUEEN_TOKEN=token(**claims))

    assert re.search("unknown authority.*--ca-file", Cli(secured.url).error("status"))
    assert "use https://" in Cli(secured.url.replace("https", "http")).error("status")
    assert "no PEM certificate" in Cli(secured.url).error("status", "--ca-file", tmp_path / "key.pem", code=2)
    anonymous = Cli(secured.url, SSL_CERT_FILE=ca)
    assert "QUEEN_TOKEN" in anonymous.error("queue", "ls")
    assert "maintenance was not checked" in anonymous.run("check", "health")[0]
    anonymous.run("check", "health", "--members", 1, code=3)
    anonymous.run("check", "lag", code=3)
    assert "expired" in caller(role="admin", exp=1).error("queue", "ls")
    assert "does not allow" in caller(role="read-only").error("push", "q", 1)

    caller(role="write-only", tenant_id=TENANTS[0]).json("push", "q", 1)
    tenant = caller(role="read-write", tenant_id=TENANTS[0])
    assert [row["name"] for row in tenant.json("queue", "ls")["queues"]] == ["q"]
    assert tenant.json("status")["health"] == "healthy"
    (tmp_path / "token").write_text(ADMIN + "\n")
    assert anonymous.payloads("tail", "q", "--token-file", tmp_path / "token", "--tenant", TENANTS[0]) == [1]
    assert anonymous.json("queue", "ls", "--token", ADMIN)["queues"] == []


@pytest.mark.parametrize("variable", ["QUEEN_CA_FILE", "SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_authorities_are_read_as_windows_saves_them(secured, tmp_path, variable):
    file = tmp_path / "saved/ca.pem"
    file.parent.mkdir()
    file.write_text((tmp_path / "ca.pem").read_text(), encoding="utf-8-sig", newline="\r\n")
    Cli(secured.url, QUEEN_TOKEN=ADMIN, **{variable: file.parent if "DIR" in variable else file}).run("queue", "ls")


def test_a_tenant_that_the_broker_would_ignore_is_refused(broker, tmp_path):
    cli = Cli(broker.url)
    cli.json("push", "q", 1)
    assert "no tenants" in cli.error("queue", "rm", "q", "--yes", "--tenant", TENANTS[0], code=2)
    assert cli.payloads("tail", "q") == [1]
    with Broker(tmp_path / "shared", settings={"QUEEN_TENANCY_HEADER": "true"}) as shared:
        Cli(shared.url, QUEEN_TENANT=TENANTS[0]).json("push", "q", 1)
        assert Cli(shared.url).json("queue", "ls")["queues"] == []


def test_neither_the_brokers_settings_nor_a_proxy_get_in_the_way(broker, nowhere):
    cli = Cli(broker.url + "/", PORT="no", JWT_ENABLED="maybe", ALL_PROXY=nowhere, http_proxy=nowhere)
    assert cli.json("status")["health"] == "healthy"


def test_an_idle_broker_has_the_latency_that_was_chosen(broker):
    check = ["check", "latency", "--of", "deliveries"]
    assert re.search(r"OK - no deliveries .* \| p99=U;", Cli(broker.url).run(*check)[0])
    Cli(broker.url).run(*check, "--idle", "critical", code=2)


def test_a_missing_broker_is_named_and_is_critical_only_for_its_health(nowhere, broker):
    cli = Cli(nowhere)
    for command in ["status"], ["push", "q", 1], ["tail", "q", "-f"]:
        assert re.search("nothing listens.*QUEEN_URL", cli.error(*command))
    for check, code in ("health", 2), ("lag", 3), ("latency", 3):
        assert "nothing listens" in cli.run("check", check, code=code)[0]
    assert "try http://" in Cli(broker.url.replace("http", "https")).error("status")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert "--timeout" in Cli(f"http://127.0.0.1:{silent.getsockname()[1]}").error("status", "--timeout", "100ms")


@pytest.mark.parametrize(("status", "body", "cause", "code"), [
    (502, f"<html>Bad Gateway {ADMIN}</html>", "an HTML page", 2),
    (200, "<html>Log in</html>", "an HTML page", 3),
    (200, "{}", "in place of the broker's JSON", 3),
    (404, '{"error":"Not Found","code":"no_such_route"}', "older release", 3),
    (400, json.dumps({"error": f"\x1b[2J{ADMIN}"}), r"\u001b[2J(not shown)", 3),
], ids=["gateway", "login", "other", "older", "echo"])
def test_an_answer_of_something_else_is_explained(status, body, cause, code):
    with server(lambda *_: (status, {}, body.encode())) as url:
        cli = Cli(url, QUEEN_TOKEN=ADMIN)
        error = cli.error("slow")
        assert cause in error and ADMIN not in error
        cli.run("check", "health", code=code)


def test_a_degraded_broker_is_critical():
    health = {"status": "unhealthy", "degraded": ["no database"], "database": "disconnected", "version": "1"}
    with server(lambda *_: (503, {}, json.dumps(health).encode())) as url:
        assert "CRITICAL - unhealthy: no database" in Cli(url).run("check", "health", code=2)[0]


def test_a_follower_goes_on_after_an_outage(broker):
    outage = []

    def unless_down(request, body):
        return outage.pop() if outage else forward(broker.url, request.path, body)

    Cli(broker.url).json("push", "q", 1)
    with server(unless_down) as url, Cli(url).running("tail", "q", "--follow", "--raw") as tail:
        assert tail.stdout.readline() == b"1\n"
        outage += [None, (502, {}, b"<html>")]
        assert b"trying again" in tail.stderr.readline()
        Cli(broker.url).json("push", "q", 2)
        assert tail.stdout.readline() == b"2\n"


def test_a_follower_says_when_a_partition_goes_back(broker):
    restored = []

    def shortened(request, body):
        status, headers, answer = forward(broker.url, request.path, body)
        return status, headers, answer.replace(b'"lastOffset":2', b'"lastOffset":0') if restored else answer

    Cli(broker.url).json("push", "restored", 1, 2)
    with server(shortened) as url, Cli(url).running("tail", "restored", "--follow", "--raw") as tail:
        assert [tail.stdout.readline() for _ in range(2)] == [b"1\n", b"2\n"]
        restored.append(True)
        Cli(broker.url).json("push", "restored", 3)
        assert b"gone back from offset 2 to 1" in tail.stderr.readline()


def test_an_unset_variable_is_no_name_and_no_id(nowhere):
    for line in [
        "push _ 1", "push q 1 --id _", "push q 1 -p _", "pop _", "pop q -g _", "pop q -p _", "tail _", "queue show _",
        "queue set _", "queue rm _", "group lag _", "group seek _ q --to end", "dlq ls _", "dlq rm _", "dlq redrive q --to _",
        "queue purge _", "queue purge q -p _", "group show _", "group rm _", "group rm g -q _",
    ]:
        assert "must not be empty" in Cli(nowhere).error(*(word.strip("_") for word in line.split()), code=2), line


def test_a_paused_queue_does_not_pass_for_an_empty_one(broker):
    cli = Cli(broker.url)
    cli.json("push", "paused", 1)
    cli.json("maintenance", "on", "pop")
    try:
        assert "paused for maintenance" in cli.error("pop", "paused", "--all")
    finally:
        cli.json("maintenance", "off")
    assert cli.payloads("pop", "paused", "--all") == [1]


def test_a_full_disk_costs_no_ephemeral_message_an_attempt(broker):
    cli = Cli(broker.url)
    cli.json("push", "attempts", "--ephemeral", 1, 2, 3)
    with open("/dev/full", "wb") as full, cli.running("pop", "attempts", "--all", stdout=full) as pop:
        assert pop.wait(TIMEOUT_S) == 1
    assert sorted(message["attempt"] for message in cli.messages("pop", "attempts", "--all")) == [1, 1, 1]


def test_a_redirect_is_not_followed():
    seen = []
    with server(lambda request, _: seen.append(request)) as other, server(lambda *_: (307, {"location": other}, b"")) as url:
        assert f"redirects to {other}" in Cli(url, QUEEN_TOKEN=ADMIN).error("status")
    assert seen == []


def test_no_secret_is_repeated(nowhere):
    cli, with_password = Cli(nowhere, QUEEN_TOKEN=ADMIN), nowhere.replace("//", "//ann:hunter2@")
    for arguments, code in [
        (["status", "--help"], 0), (["man"], 0), (["status"], 1), ([ADMIN], 2), (["status", ADMIN], 2), (["queue", ADMIN], 2),
        (["status", f"--tokn={ADMIN}"], 2), (["status", "--token", f"Bearer {ADMIN}"], 2), (["status", "--tenant", ADMIN], 2),
        (["status", "--token-file", ADMIN], 2), (["status", "--url", with_password], 2), (["status", with_password], 2),
        (["status", "--url", f"{nowhere}?token={ADMIN}"], 2), (["check", "lag", "-w", ADMIN], 3),
    ]:
        printed = "".join(cli.run(*arguments, code=code))
        assert ADMIN not in printed and "hunter2" not in printed, arguments


def test_a_wrong_command_line_gets_a_suggestion_and_its_exit_code(nowhere):
    cli = Cli(nowhere)
    assert "did you mean `queen status`?" in cli.error("stauts", code=2)
    assert "serves without a command" in cli.error("serve", code=2)
    assert "redrive" in cli.error("dlq", "redrve", code=2)
    assert "backup takes one directory" in cli.error("backup", code=2)
    assert "http://HOST:6632" in cli.error("status", "--url", nowhere.removeprefix("http://"), code=2)
    for wrong in [], ["helth"], ["lag", "-w", "soon"], ["lag", "-w", 9, "-c", 1], ["latency", "-w", 5], ["health", "--url", "x"]:
        assert re.fullmatch(r"QUEEN \w+ UNKNOWN - .+\n", cli.run("check", *wrong, code=3)[0])


def test_the_help_leads_with_the_commands():
    text = Cli("").run("--help")[0]
    assert text.index("  status ") < text.index("--check-config   ") < text.index("QUEEN_DATA_DIR [")
    assert Cli("").run("help", "queue", "rm") == Cli("").run("queue", "rm", "--help")


def test_bash_completes_commands_and_the_other_shells_have_scripts():
    cli = Cli("")
    complete = 'COMP_WORDS=(queen dlq red); COMP_CWORD=2; _queen queen red dlq; echo "${COMPREPLY[@]}"'
    script = cli.run("completions", "bash")[0] + complete
    assert subprocess.check_output(["bash"], input=script, text=True) == "redrive\n"
    assert cli.run("completions", "zsh")[0].startswith("#compdef queen")
    assert "complete -c queen" in cli.run("completions", "fish")[0]


@pytest.mark.full
def test_the_manual_has_no_warnings_and_the_shells_read_their_completions():
    cli = Cli("")
    shown = subprocess.run(
        ["man", "--warnings", "-E", "UTF-8", "-l", "-"], input=cli.run("man")[0], text=True, capture_output=True, check=True,
        env={"PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8", "MANWIDTH": "80"},
    )
    assert shown.stderr == ""
    for part in "QUEEN_DATA_DIR", "QUEEN_TOKEN_FILE", "/etc/queen/queen.env", "EXIT STATUS":
        assert part in shown.stdout
    for shell in "zsh", "fish":
        subprocess.run([shell, "-n"], input=cli.run("completions", shell)[0], text=True, check=True)
