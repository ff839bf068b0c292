"""Each command works with the least rights for what it does. Rules get warnings, and are audited whole."""

import itertools
import json

import pytest
from command import Cli
from conftest import Broker, eventually
from users import OPERATOR_KEY, USERS, Operator

RULES = "/api/v1/access/rules"


class AuditedBroker(Broker):
    def __init__(self, directory):
        self.audit = directory / "audit"
        super().__init__(directory / "data", settings=USERS | {"QUEEN_AUDIT_LOG": str(self.audit)})
        self.api, self.cli = Operator(self.url), Cli(self.url, QUEEN_TOKEN=OPERATOR_KEY)
        self._numbers = itertools.count()

    def user(self, *grants):
        """The command of a new user, with what `acl allow` gives for each of these lines."""
        name = f"user-{next(self._numbers)}"
        key = self.api.add_user(name).key
        for grant in grants:
            self.cli.run("acl", "allow", name, *grant.split())
        return Cli(self.url, QUEEN_TOKEN=key)

    def bury(self, queue):
        """Makes a dead letter of a new message with a header, and returns its id."""
        self.cli.run("push", queue, 1, "-H", "type=paid")
        [message] = self.api.ok("GET", f"/api/v1/pop/queue/{queue}?wait=true")["messages"]
        ack = {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
        self.api.ok("POST", "/api/v1/ack", ack | {"status": "dlq"})
        return self.cli.json("dlq", "ls", queue)["deadLetters"][0]["id"]

    def audited(self):
        """All lines so far."""
        mark = f"mark-{next(self._numbers)}."
        self.api.call("DELETE", f"/api/v1/ephemeral/queue/{mark}")
        eventually("the last line", lambda: mark in self.audit.read_text())
        return self.audit.read_text()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with AuditedBroker(tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.mark.parametrize("kind", ["durable", "ephemeral"])
def test_a_queue_is_used_and_deleted_with_one_right_each(site, kind):
    site.cli.run("queue", "set", kind, f"--{kind}")
    producer, deleter = site.user(f"--producer {kind}"), site.user(f"--operation delete --queue {kind}")
    for group in "", "-g g":
        consumer = site.user(f"--consumer {kind} {group}")
        assert producer.json("push", kind, 1)["kind"] == kind
        assert 1 in consumer.payloads("pop", kind, "--all", *group.split())
    for cli in producer, consumer, deleter:
        assert [row["name"] for row in cli.json("queue", "ls")["queues"]] == [kind]
        assert "DescribeConfigs" in cli.terminal("queue", "show", kind)
    assert "does not allow" in producer.error("pop", kind)
    only = ["-e"] if kind == "ephemeral" else []
    site.user(f"--consumer {kind}", "--operation delete -g g").run("group", "rm", "g", "-q", kind, *only, "-y")
    deleter.run("queue", "purge", kind, "-y", *(only or ["-p", "Default"]))
    deleter.run("queue", "rm", kind, "-y")


def test_a_queue_is_configured_without_the_right_to_see_it(site):
    assert site.user("--operation create --queue set").json("queue", "set", "set")["created"] is None
    tuner, widener = site.user("--operation alter-configs --queue set"), site.user("--operation alter --queue set")
    assert tuner.json("queue", "set", "set", "leaseTime=7")["options"]["leaseTime"] == 7
    widener.run("queue", "set", "set", "partitions=4")
    assert "only grow" in widener.error("queue", "set", "set", "partitions=3")
    site.cli.run("queue", "set", "set", "-e", "maxLength=9")
    assert tuner.json("queue", "set", "set", "-e", "ttlSeconds=8")["created"] is None
    assert site.cli.json("queue", "show", "set", "-e")["options"].items() >= {("maxLength", 9), ("ttlSeconds", 8)}


def test_a_consumer_manages_its_group_and_delete_on_the_group_removes_it(site):
    site.cli.run("push", "read", 1)
    consumer = site.user("--consumer read -g readers")
    for line in (
        "pop read -g readers", "tail read", "group ls", "group show readers", "group lag readers", "check lag",
        "group seek readers read -p Default --offset 0 -y", "status", "check health", "lock ls", "dlq ls",
    ):
        consumer.run(*line.split())
    deleter = site.user("--operation delete -g readers")
    deleter.run("group", "rm", "readers", "-y")
    assert "no group" in deleter.error("group", "rm", "readers", "-y")


def test_dead_letters_are_deleted_without_the_right_to_read_them(site):
    first, second, _ = (site.bury("failed") for _ in range(3))
    site.user("--operation read,write --queue failed").run("dlq", "redrive", "failed", first, "-y")
    deleter = site.user("--operation delete --queue failed")
    selections = ["-g", "other"], ["-p", "other"], [second], []
    assert [deleter.json("dlq", "rm", "failed", *some, "-y")["deleted"] for some in selections] == [0, 0, 1, 1]


def test_errors_need_the_right_to_read_and_a_redrive_by_error_is_audited(site):
    site.bury("errors")
    by_error = "errors", "--error", "Retries exhausted", "-y"
    deleter, reader = (site.user(f"--operation {operation} --queue errors") for operation in ("delete", "read"))
    shown = deleter.json("queue", "show", "errors")
    assert shown["rates"] and (shown["deadLetters"], shown["deadLetterErrors"]) == (1, None)
    assert '"errors" has 1 dead letter |' in deleter.run("check", "dlq", code=1)[0]
    assert "right to read" in deleter.error("dlq", "rm", *by_error)
    [row] = reader.json("dlq", "errors", "errors")["errors"]
    assert "does not allow" in reader.error("dlq", "redrive", *by_error)
    assert site.user("--operation read,write --queue errors").json("dlq", "redrive", *by_error)["redriven"] == 1
    assert row["errorId"] in site.audited()


def test_a_reader_sees_the_headers_of_a_dead_letter(site):
    letter, reader = site.bury("letters"), site.user("--consumer letters")
    assert '{"type":"paid"}' in reader.terminal("dlq", "show", "letters", letter)
    shown = reader.json("dlq", "show", "letters", letter)
    assert shown["headers"] == {"type": "paid"} and reader.json("dlq", "ls") == {"deadLetters": [shown]}


def test_a_reader_sees_the_headers_of_a_timer(site):
    timer = {"op": "schedule", "queue": "later", "timerKey": "k", "txn": "t", "delayMs": 3_600_000, "payload": "MQ=="}
    site.api.ok("POST", "/api/v1/timers", [timer | {"headers": {"type": "paid"}}])
    assert '{"type":"paid"}' in site.user("--consumer later").terminal("timer", "show", "later", "k")
    assert site.user("--operation read,write --queue later").json("timer", "cancel", "later", "--all", "-y")["cancelled"]


def test_locks_users_and_rules_are_managed_with_their_own_rights(site):
    site.api.ok("POST", "/api/v1/locks", [{"op": "acquire", "name": "report", "ttlSeconds": 3600}])
    site.api.add_user("bea")
    for grant, commands in {
        "read,write --keys queen-locks/report#": ["lock ls", "lock release report -y"],
        "describe --cluster": ["user ls", "user show bea", "acl ls", "acl why ann read q"],
        "alter-configs --cluster": ["user quota ann --produce 1MiB", "user quota"],
        "alter --cluster": [
            "user add ann", "user set ann --new-password", "user add-key ann", "acl allow ann --producer q",
            "acl rm ann -y", "user rm ann -y",
        ],
    }.items():
        cli = site.user(f"--operation {grant}")
        for line in commands:
            cli.run(*line.split())


def test_a_rule_that_matches_less_than_it_seems_is_stored_with_a_warning(site):
    deny = {"principal": "User:eve", "permission": "deny", "operation": "write", "name": "pay"}
    for odd in (
        {"host": "127.0.0.0/8"}, {"host": "localhost"}, {"host": "0.0.0.0"}, {"name": "pay*"}, {"name": "pay "},
        {"name": "*", "pattern": "prefixed"}, {"name": "$kv/shop/"}, {"principal": "user:eve"}, {"principal": "User:e*"},
    ):
        [warning] = site.api.ok("POST", RULES, {"rules": [deny, deny | odd]})["warnings"]
        assert next(iter(odd.values())) in warning
    assert "warnings" not in site.api.ok("POST", RULES, {"rules": [deny | {"name": "*", "host": "::1"}]})
    eventually("a line in the log", lambda: any("WARN" in line and "pay*" in line for line in site.log))
    rule = "eve", "--operation", "write", "--queue"
    assert "literally" in site.cli.run("acl", "deny", *rule, "*.eu")[1]
    assert "127.0.0.0/8" in site.cli.run("acl", "ls", "eve")[1]
    for odd in ["pay*"], ["pay", "--host", "127.0.0.0/8"]:
        assert site.cli.json("acl", "rm", *rule, *odd, "--deny", "-y")["total"] == 1


@pytest.mark.parametrize("stem", ["orders", "password-resets"])
def test_the_audit_log_names_every_queue_of_a_grant(site, stem):
    queues = [f"{stem}-{number}" for number in range(6)]
    site.user(" ".join(f"--producer {queue}" for queue in queues))
    audited = site.audited()
    assert [queue for queue in queues if queue not in audited] == []


def test_a_long_list_goes_on_in_further_audit_lines_unless_it_is_refused(site):
    def bodies():
        return "".join(json.loads(line)["body"] for line in site.audit.read_text().split("\n")[:-1])

    names = [f"name-{number}" for number in range(1000)]
    rules = {"rules": [{"principal": "User:many", "operation": "read", "name": name} for name in names]}
    assert site.api.add_user("nobody").call("POST", RULES, rules)[0] == 403
    assert "name-999" not in site.audited()
    site.cli.run("queue", "set", "wide")
    starts = {"partitions": [{"partition": name, "offset": 0} for name in names]}
    for route, body in (RULES, rules), ("/api/v1/resources/queues/wide/log-start", starts):
        site.api.ok("POST", route, body)
        eventually("the whole body", lambda body=body: json.dumps(body) in bodies())
