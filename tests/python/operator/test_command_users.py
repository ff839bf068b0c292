"""`queen user`, `queen acl` and `queen token`."""

import pytest
from command import Cli
from conftest import Broker
from credentials import SECRET, TENANTS
from users import OPERATOR_KEY, USERS, Caller


@pytest.fixture
def cli(tmp_path):
    with Broker(tmp_path, settings=USERS) as node:
        yield Cli(node.url, QUEEN_TOKEN=OPERATOR_KEY)


def rules(document):
    return {(rule["operation"], rule["resourceType"], rule["name"], rule["pattern"]) for rule in document["rules"]}


def works(cli, key):
    return Caller(cli.url, key).call("GET", "/auth/me")[0] == 200


def test_a_key_is_shown_once_and_can_be_replaced(cli):
    name = "svc/é 1"
    first = cli.terminal("user", "add", name).split()[-1]
    second = cli.json("user", "add-key", name, "--ttl", "90d")
    assert "exists" in cli.error("user", "add", name)
    shown = cli.terminal("user", "show", name)
    assert second["id"] in shown and second["expiresAt"] in shown and first not in shown
    assert "--yes" in cli.error("user", "rm-key", name, first) and works(cli, first)
    cli.run("user", "rm-key", name, first, "--yes")
    assert [works(cli, key) for key in (first, second["apiKey"])] == [False, True]
    cli.run("acl", "allow", name, "--producer", "orders")
    assert "its 2 rules" in cli.terminal("user", "rm", name, typed="y\n")
    assert not works(cli, second["apiKey"]) and cli.json("user", "ls") == {"users": []}


def test_set_changes_only_what_it_names(cli):
    added = cli.json("user", "add", "ann", "--new-password", "--role", "read-only")
    assert len(added["password"]) == 32 and added["apiKey"] is None
    user = cli.json("user", "set", "ann", "--subject", "CN=ann,O=shop")
    assert (user["roles"], user["subjects"], len(user["scram"])) == (["read-only"], ["CN=ann,O=shop"], 2)
    user = cli.json("user", "set", "ann", "--role", "none", "--no-password")
    assert (user["roles"], user["subjects"], user["scram"]) == ([], ["CN=ann,O=shop"], [])
    assert "password" not in cli.json("user", "set", "ann", "--password-file", "-", stdin=b"\xef\xbb\xbfsecret\r\n")
    assert cli.terminal("user", "ls").splitlines()[1].split() == ["ann", "-", "0", "yes", "CN=ann,O=shop"]
    assert "hunter2" not in cli.error("user", "set", "ann", "--password-file", "hunter2", code=2)
    assert "what to set" in cli.error("user", "set", "ann", code=2)


def test_a_quota_keeps_the_rate_that_is_not_named(cli):
    cli.run("user", "quota", "ann", "--produce", "1MiB")
    cli.run("user", "quota", "ann", "--consume", "5")
    quota = {"user": "ann", "clientId": None, "producerByteRate": 1 << 20, "consumerByteRate": 5}
    assert cli.json("user", "quota") == {"quotas": [quota]}
    cli.run("user", "quota", "ann", "--consume", "none", "--produce", "none")
    assert cli.terminal("user", "quota") == "There are no quotas\n"


def test_the_short_forms_add_and_remove_the_same_rules(cli):
    producer = "ann", "--producer", "orders.", "--transactional-id", "ann-", "--prefix"
    written = {("write", "topic", "orders.", "prefixed"), ("create", "topic", "orders.", "prefixed"),
               ("write", "transactionalId", "ann-", "prefixed")}
    assert rules(cli.json("acl", "allow", *producer)) == written
    assert "no user" in cli.run("acl", "allow", "User:ann", "--consumer", "jobs")[1]
    assert rules(cli.json("acl", "deny", "ann", "--operation", "Alter-Configs", "--keys", "shop")) == {
        ("alterConfigs", "topic", "$kv/shop/", "prefixed")
    }
    assert rules(cli.json("acl", "ls", "--queue", "orders.eu")) == {rule for rule in written if rule[1] == "topic"}
    assert rules(cli.json("acl", "rm", *producer, "--yes")) == written
    assert "no such rule" in cli.error("acl", "rm", *producer, "--yes")
    assert {name for _, _, name, _ in rules(cli.json("acl", "ls", "ann"))} == {"jobs", "__QUEUE_MODE__", "$kv/shop/"}
    assert "3 rules" in cli.error("acl", "rm", "ann")
    assert cli.json("acl", "rm", "ann", "--yes")["total"] == 3


def test_rules_that_would_not_do_what_they_say_are_refused(cli):
    for arguments, word in [
        (["--producer", "orders*"], "--prefix"),
        (["--producer", "orders", "--group", "g"], "--consumer"),
        (["--operation", "read"], "name a resource"),
        (["--operation", "wirte", "--queue", "q"], "write"),
        (["--queue", "q"], "--operation"),
        (["--producer", "q", "--host", "example.com"], "--host"),
        ([], "--producer"),
    ]:
        assert word in cli.error("acl", "allow", "ann", *arguments, code=2)
    assert cli.json("acl", "ls") == {"rules": []}


def test_denying_everything_shuts_out_a_role(cli):
    ann = Caller(cli.url, cli.json("user", "add", "User:ann", "--role", "read-write")["apiKey"])
    targets = "/api/v1/kv/shop/a", "/api/v1/ephemeral/pop?queue=q", "/api/v1/access/users"
    cli.run("acl", "deny", "ann", "--everything")
    assert [ann.call("GET", target)[0] for target in targets] == [403] * 3
    assert "--deny" in cli.error("acl", "rm", "ann", "--everything", "--yes")
    cli.run("acl", "rm", "ann", "--everything", "--deny", "--yes")
    assert [ann.call("GET", target)[0] for target in targets] == [200] * 3
    cli.run("user", "set", "ann", "--role", "admin")
    assert "operator" in cli.run("acl", "deny", "ann", "--operation", "all", "--keys", "*")[1]


def test_why_names_what_decides(cli):
    cli.run("user", "add", "ann", "--role", "write-only")
    cli.run("acl", "allow", "*", "--consumer", "o", "--group", "g", "--prefix")
    cli.run("acl", "deny", "ann", "--operation", "all", "--queue", "orders", "--host", "::1")
    for arguments, expected in [
        ("ann read orders", 'Allowed by the rule: allow User:* read on topic prefix "o"'),
        ("ann read orders --host ::1", 'Refused by the rule: deny User:ann all on topic "orders" from ::1'),
        ("ann write jobs", 'Allowed by the role write-only of "ann"'),
        ("ann create jobs", 'Refused in general: no rule allows it, but the role write-only of "ann" allows some'),
        ("ann read h --type group", "Refused: no rule or role allows it"),
        ("bob alter --type cluster", 'Refused: no rule allows it, and there is no user "bob"'),
    ]:
        assert cli.terminal("acl", "why", *arguments.split()).startswith(expected)


def test_a_token_has_the_claims_that_the_broker_is_set_up_for(tmp_path):
    jwt = {"JWT_SECRET": SECRET, "JWT_ISSUER": "us", "JWT_AUDIENCE": "queen", "JWT_ROLE_CLAIM": "realm.roles"}
    with Broker(tmp_path, settings=jwt | {"JWT_ENABLED": "true", "QUEEN_TENANCY_HEADER": "true"}) as node:
        signed, _ = Cli("", **jwt).run("token", "ann", "--role", "read-write", "--tenant", TENANTS[0])
        me = Caller(node.url, signed.strip()).ok("GET", "/auth/me")
        assert (me["user_id"], me["role"], me["tenant_id"]) == ("ann", "read-write", TENANTS[0])
        assert "JWT_SECRET" in Cli("").error("token", "ann", code=2)
