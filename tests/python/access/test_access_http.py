"""Users and rules over HTTP: their routes, ephemeral queues, waiting requests and reports."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from command import three_brokers
from conftest import Broker, eventually
from credentials import SECRET, TENANTS, token
from users import OPERATOR_KEY, USERS, Caller, Operator

EPHEMERAL = "/api/v1/ephemeral"
RULES = "/api/v1/access/rules"


@pytest.fixture
def node(tmp_path):
    settings = {"JWT_ENABLED": "true", "JWT_SECRET": SECRET, "QUEEN_AUDIT_LOG": str(tmp_path / "audit")}
    with Broker(tmp_path / "data", settings=USERS | settings) as started:
        yield started


@pytest.fixture
def operator(node):
    return Operator(node.url)


@pytest.fixture
def pool():
    with ThreadPoolExecutor(16) as threads:
        yield threads


def push(queue, *payloads):
    return "POST", f"{EPHEMERAL}/push", {"queue": queue, "messages": [{"payload": it} for it in payloads]}


def consumer(operator, name, queue, group="__QUEUE_MODE__"):
    user = operator.add_user(name)
    operator.allow(name, "read", queue)
    operator.allow(name, "read", group, "group")
    return user


def until_parked(operator, count):
    def parked():
        lines = operator.ok("GET", "/metrics/prometheus").splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith("queen_parked_long_polls"))

    eventually(f"{count} waiting requests", lambda: parked() == count)


@pytest.mark.parametrize(("request_", "needs"), [
    (push("q", 1), ["Write Topic"]),
    (push("q"), ["Write Topic"]),
    (("GET", f"{EPHEMERAL}/pop?queue=q&group=g"), ["Read Topic", "Read Group"]),
    (("POST", f"{EPHEMERAL}/ack", {"queue": "q", "group": "g", "acks": [{"id": "x"}]}), ["Read Topic", "Read Group"]),
    (("POST", f"{EPHEMERAL}/request", {"queue": "q", "payload": 1, "timeout": 1}), ["Write Topic"]),
    (("POST", f"{EPHEMERAL}/configure", {"queue": "q", "options": {}}), ["AlterConfigs Topic"]),
    (("POST", f"{EPHEMERAL}/reset", {"queue": "q"}), ["Delete Topic"]),
    (("DELETE", f"{EPHEMERAL}/queue/q"), ["Delete Topic"]),
    (("DELETE", f"{EPHEMERAL}/queues/q/groups/g"), ["Delete Group", "Read Topic"]),
    (("GET", f"{EPHEMERAL}/queues/q/depth?group=g"), ["Describe Topic", "Describe Group"]),
], ids=lambda value: value[1].removeprefix(EPHEMERAL) if isinstance(value, tuple) else "")
def test_an_ephemeral_route_names_each_right_that_is_missing_and_a_deny_beats_a_role(operator, request_, needs):
    ann, bob = operator.add_user("ann"), operator.add_user("bob", roles=["read-write"])
    operator.ok(*push("q", 0))
    for operation, resource_type in map(str.split, needs):
        name = {"Topic": "q", "Group": "g"}[resource_type]
        rule = operation[0].lower() + operation[1:], name, resource_type.lower()
        status, answer = ann.call(*request_)
        assert (status, answer["code"]) == (403, "forbidden")
        assert f'User:ann needs {operation} on {resource_type} "{name}"' in answer["error"]
        operator.allow("ann", *rule)
        operator.deny("bob", *rule)
        assert "a rule denies it" in bob.call(*request_)[1]["error"]
        operator.remove_rules("bob")
    assert {ann.call(*request_)[0], bob.call(*request_)[0]} <= {200, 201, 504}


def test_an_exchange_answers_each_part(operator):
    ann = consumer(operator, "ann", "in")
    operator.allow("ann", "write", "out")
    operator.ok(*push("in", 1))
    pushes = [push("out", 2)[2], push("other", 3)[2]]
    acks = {"queue": "other", "acks": [{"id": "x"}]}
    answer = ann.ok("POST", f"{EPHEMERAL}/exchange", {"acks": acks, "pushes": pushes, "pop": {"queue": "in"}})
    assert [part["status"] for part in answer["pushes"]] == [201, 403]
    assert (answer["acksError"]["code"], answer["messages"][0]["payload"]) == ("forbidden", 1)
    assert ann.ok("POST", f"{EPHEMERAL}/exchange", {"pop": {"queue": "out"}})["popError"]["code"] == "forbidden"


def check_replies(operator, urls, pool):
    worker, stranger = consumer(operator, "worker", "secret-rpc"), consumer(operator, "stranger", "other")
    operator.allow("stranger", "write", "*")
    callers = [(Caller(url, worker.key), Caller(url, stranger.key)) for url in urls]
    eventually("the rules everywhere", lambda: all(it.call(*push("other"))[0] == 201 for _, it in callers))
    # The kernel chooses the shard of a connection, so some replies cross a lane and some do not.
    for number in range(12):
        body = {"queue": "secret-rpc", "payload": number} | ({"replyTo": f"_inbox.own{number}"} if number % 2 else {})
        reply = pool.submit(operator.ok, "POST", f"{EPHEMERAL}/request", body)
        worker, stranger = callers[number % len(callers)]
        [message] = worker.ok("GET", f"{EPHEMERAL}/pop?queue=secret-rpc&wait=true&autoAck=true")["messages"]
        status, refusal = stranger.call(*push(message["replyTo"], "forged"))
        assert status == 403 and "secret-rpc" not in json.dumps(refusal)
        payload = "x" * (200_000 if number % 4 > 1 else 1)
        worker.ok(*push(message["replyTo"], payload))
        assert reply.result() == {"reply": payload}
        assert stranger.ok(*push(message["replyTo"], "late")) == {"pushed": 1}


def test_only_who_may_read_a_queue_answers_its_requests(operator, pool):
    check_replies(operator, [operator.url], pool)


def check_reused_inboxes(operator, urls, pool):
    keys = [operator.add_user(name, roles=["read-write"]).key for name in ("early", "next", "replier")]
    eventually("the users everywhere", lambda: all(Caller(url, keys[2]).call("GET", "/auth/me")[0] == 200 for url in urls))
    for number in range(12):
        early, later, worker = (Caller(urls[(number + at) % len(urls)], key) for at, key in enumerate(keys))
        queue, inbox, worker = f"rpc{number}", f"_inbox.reused{number}", worker if number % 2 else operator
        body, pop = {"queue": queue, "replyTo": inbox}, {"queue": queue, "autoAck": True, "batch": 1}
        assert early.call("POST", f"{EPHEMERAL}/request", body | {"payload": "first", "timeout": 1})[0] == 504
        until_pending(operator, queue, 1)
        reply = pool.submit(later.ok, "POST", f"{EPHEMERAL}/request", body | {"payload": "second"})
        until_pending(operator, queue, 2)
        assert worker.ok("POST", f"{EPHEMERAL}/exchange", {"pop": pop})["messages"][0]["payload"] == "first"
        assert worker.ok(*push(inbox, "x" * (200_000 if number % 4 > 1 else 1))) == {"pushed": 1}
        answer = worker.ok("POST", f"{EPHEMERAL}/exchange", {"pushes": [push(inbox, "late")[2]], "pop": pop})
        worker.ok(*push(answer["messages"][0]["replyTo"], "own"))
        assert reply.result() == {"reply": "own"}


def until_pending(operator, queue, count):
    target = f"{EPHEMERAL}/queues/{queue}/depth?cluster=true"
    eventually("the request", lambda: operator.call("GET", target)[1].get("pending") == count)


def test_a_late_reply_reaches_a_retry_but_not_the_next_user_of_the_name(operator, pool):
    body = {"queue": "q", "replyTo": "_inbox.retried", "payload": 1}
    operator.call("POST", f"{EPHEMERAL}/request", body | {"timeout": 1})
    reply = pool.submit(operator.ok, "POST", f"{EPHEMERAL}/request", body)
    until_pending(operator, "q", 2)
    operator.ok(*push("_inbox.retried", "late"))
    assert reply.result() == {"reply": "late"}
    check_reused_inboxes(operator, [operator.url], pool)


def test_a_cluster_obeys_the_rules_for_replies_and_lists(pool):
    with three_brokers(**USERS, QUEEN_KAFKA_SASL="plain") as nodes:
        operator = Operator(nodes[0].url)
        check_replies(operator, [node.url for node in nodes], pool)
        check_reused_inboxes(operator, [node.url for node in nodes], pool)
        ann = operator.add_user("ann")
        operator.allow("ann", "describe", "own", pattern="prefixed")
        for number in range(9):
            operator.ok(*push(f"hidden{number}", "abc"))
            operator.ok(*push(f"own{number}", 1))
        page = ann.ok("GET", f"{EPHEMERAL}/queues?cluster=true&limit=4&after=own1")
        assert [row["queue"] for row in page["queues"]] == ["own2", "own3", "own4", "own5"]
        assert (page["cellBytes"], page["more"], len(page["nodes"])) == (9, True, 3)


def test_lists_and_sums_leave_out_what_a_user_may_not_describe(operator):
    ann = operator.add_user("ann")
    for queue in "a-hidden", "b", "c":
        operator.ok("GET", f"{EPHEMERAL}/pop?queue={queue}&group=hidden")
        operator.ok("GET", f"{EPHEMERAL}/pop?queue={queue}&group=own")
        operator.ok(*push(queue, 1))
    operator.allow("ann", "describe", "b")
    operator.allow("ann", "all", "c")
    operator.allow("ann", "read", "own", "group")
    listing = ann.ok("GET", f"{EPHEMERAL}/queues?limit=2")
    assert [(row["queue"], "options" in row) for row in listing["queues"]] == [("b", False), ("c", True)]
    assert listing["cellBytes"] == 2
    assert [row["group"] for row in ann.ok("GET", f"{EPHEMERAL}/queues/b/depth")["groups"]] == ["own"]


def test_reports_name_queues_only_to_who_may_see_them_all(tmp_path):
    skipped = {"JWT_SKIP_PATHS": "/health,/status,/metrics", "QUEEN_SLOW_THRESHOLD_US": "100"}
    for settings, paths in ({}, ["/metrics/prometheus"]), (skipped, ["/metrics/prometheus", "/api/v1/live", "/api/v1/slow"]):
        with Broker(tmp_path / str(len(paths)), settings=USERS | settings) as node:
            operator = Operator(node.url)
            operator.ok("POST", "/api/v1/configure", {"queue": "hidden", "options": {"sla": "99% within 1s"}})
            operator.ok("POST", "/api/v1/push", {"items": [{"queue": "hidden", "payload": 1}] * 2})
            operator.ok("GET", "/api/v1/pop/queue/hidden?consumerGroup=hidden&subscriptionMode=all")
            reader, denied = (operator.add_user(name, roles=["read-only"]) for name in ("reader", "denied"))
            operator.deny("denied", "describe", "hid", pattern="prefixed")
            for path in paths:
                for caller in operator, reader:
                    eventually(path, lambda caller=caller, path=path: "hidden" in str(caller.ok("GET", path)))
                if not settings:
                    for ignored in Caller(node.url, "wrong"), operator.add_user("without-role"):
                        assert "hidden" not in ignored.ok("GET", path)
                assert "hidden" not in str(denied.ok("GET", path))
                assert "hidden" not in str(Caller(node.url, None).call("GET", path))


@pytest.mark.parametrize("revocation", ["user", "rule", "deny"])
@pytest.mark.parametrize("kind", ["ephemeral", "durable", "fetch"])
def test_a_revocation_ends_a_wait_and_the_messages_stay(operator, pool, kind, revocation):
    ann, bob = consumer(operator, "ann", "q", "g"), consumer(operator, "bob", "q", "g")
    operator.ok("POST", "/api/v1/push", {"items": [{"queue": "q", "payload": "earlier"}]})
    waiting, pushing = {
        "ephemeral": (("GET", f"{EPHEMERAL}/pop?queue=q&group=g&wait=true"), push("q", "later")),
        "durable": (("GET", "/api/v1/pop/queue/q?consumerGroup=g&subscriptionMode=new&wait=true"), None),
        "fetch": (("POST", "/api/v1/fetch", {"maxWaitMs": 30_000, "entries": [{"queue": "q", "offset": 1}]}), None),
    }[kind]
    first = pool.submit(ann.call, *waiting)
    until_parked(operator, 1)
    second = pool.submit(bob.ok, *waiting)
    until_parked(operator, 2)
    if revocation == "user":
        operator.remove_user("ann")
    elif revocation == "rule":
        operator.remove_rules("ann", resourceType="topic")
    else:
        operator.deny("ann", "all", "*")
    operator.ok(*pushing or ("POST", "/api/v1/push", {"items": [{"queue": "q", "payload": "later"}]}))
    assert first.result()[0] == (401 if revocation == "user" else 403)
    assert "later" in json.dumps(second.result())


def test_a_revocation_refuses_the_waiting_pop_of_an_exchange(operator, pool):
    ann = consumer(operator, "ann", "q")
    waiting = pool.submit(ann.ok, "POST", f"{EPHEMERAL}/exchange", {"pop": {"queue": "q", "wait": True}})
    until_parked(operator, 1)
    operator.remove_rules("ann")
    assert waiting.result()["popError"]["code"] == "forbidden"


def test_a_revocation_ends_a_call_that_waits_for_its_reply(operator, pool):
    ann = operator.add_user("ann")
    for revoke, inbox, expected in [
        (operator.remove_rules, {}, 403),
        (operator.remove_rules, {"replyTo": "_inbox.own"}, 403),
        (operator.remove_user, {}, 401),
    ]:
        operator.allow("ann", "write", "q")
        waiting = pool.submit(ann.call, "POST", f"{EPHEMERAL}/request", {"queue": "q", "payload": 1} | inbox)
        [message] = operator.ok("GET", f"{EPHEMERAL}/pop?queue=q&wait=true&autoAck=true")["messages"]
        revoke("ann")
        operator.ok(*push(message["replyTo"], "late"))
        status, answer = waiting.result()
        assert status == expected and "may still be served" in answer["error"]


def test_a_refusal_tells_a_user_with_a_role_which_role_it_lacks(operator):
    status, answer = operator.add_user("ann", roles=["write-only"]).call("DELETE", "/api/v1/timers/q/key")
    assert status == 403 and answer["error"].endswith("this request needs the role read-write or admin")


def test_a_key_that_expires_ends_its_wait(operator):
    key = operator.ok("POST", "/api/v1/access/users", {"name": "ann", "roles": ["read-write"], "ttlSeconds": 2})["apiKey"]
    for _ in range(2):
        status, answer = Caller(operator.url, key).call("GET", f"{EPHEMERAL}/pop?queue=q&wait=true&timeout=60000")
        assert (status, answer["code"]) == (401, "token_expired")


def test_expired_keys_make_room_for_new_ones(operator):
    ann, target = operator.add_user("ann"), "/api/v1/access/users/ann/keys"
    keys = [operator.ok("POST", target, {"ttlSeconds": 1})["apiKey"] for _ in range(15)]
    eventually("the expiry", lambda: Caller(ann.url, keys[-1]).call("GET", "/auth/me")[0] == 401)
    assert [operator.call("POST", target, {})[0] == 201 for _ in range(16)] == [True] * 15 + [False]
    ann.ok("GET", "/auth/me")


def test_a_rule_for_a_host_compares_the_address_of_the_socket(operator):
    ann = operator.add_user("ann")
    operator.allow("ann", "write", "q", host="10.0.0.1")
    assert ann.call(*push("q", 1))[0] == 403
    operator.allow("ann", "write", "q", host="::ffff:127.0.0.1")
    assert ann.call(*push("q", 1))[0] == 201


def test_a_token_gets_the_rules_of_its_name_but_not_the_roles_of_that_user(operator):
    operator.add_user("ann", roles=["admin"])
    operator.allow("ann", "write", "q")
    ann = Caller(operator.url, token(sub="ann"))
    assert [ann.call(*push(queue, 1))[0] for queue in ("q", "other")] == [201, 403]


def test_a_quota_throttles_pushes_and_pops_but_no_ack(operator):
    ann, bob = (operator.add_user(name, roles=["read-write"]) for name in ("ann", "bob"))
    operator.set_quota("ann", producerByteRate=100, consumerByteRate=100)
    large = "x" * 10_000
    durable = "POST", "/api/v1/push", {"items": [{"queue": "d", "payload": large}]}
    transaction = "POST", "/api/v1/transaction", {"operations": [{"type": "push", **durable[2]}]}
    for _ in range(3):
        ann.ok("POST", f"{EPHEMERAL}/exchange", {"pushes": [push("q")[2]]})
    ann.ok(*push("q", large))
    [message] = ann.ok("GET", f"{EPHEMERAL}/pop?queue=q")["messages"]
    for request in push("q", 1), durable, transaction, ("GET", f"{EPHEMERAL}/pop?queue=q"), ("GET", "/api/v1/pop/queue/d"):
        status, answer = ann.call(*request)
        assert status == 429 and "rate_limited" in json.dumps(answer), request
        bob.ok(*request)
    acked = ann.ok("POST", f"{EPHEMERAL}/ack", {"queue": "q", "acks": [{"id": message["id"]}]})
    assert acked["results"][0]["outcome"] == "acked"
    operator.set_quota("ann")
    ann.ok(*push("q", 1))


def test_the_admin_of_a_tenant_manages_that_tenant_alone(tmp_path):
    with Broker(tmp_path, settings=USERS | {"QUEEN_TENANCY_HEADER": "true"}) as node:
        boss = Operator(node.url, TENANTS[0]).add_user("boss", roles=["admin"])
        Operator(node.url).add_user("elsewhere")
        boss.ok("POST", "/api/v1/access/users", {"name": "ann"})
        assert [user["name"] for user in boss.ok("GET", "/api/v1/access/users")["users"]] == ["ann", "boss"]
        assert boss.call("GET", "/api/v1/system/features")[0] == 403
        assert Caller(node.url, boss.key, TENANTS[1]).call("GET", "/api/v1/access/users")[0] == 403


def test_wrong_requests_change_nothing_and_say_why(operator):
    operator.add_user("ann")
    good = {"principal": "User:ann", "operation": "read", "name": "q"}
    for method, path, body, status, word in [
        ("POST", "users", {"name": "ann"}, 409, "exists"),
        ("POST", "users", {"name": "bob", "role": "admin"}, 400, "`role`"),
        ("POST", "users", {"name": "bob", "roles": ["root"]}, 400, "read-write"),
        ("POST", "users", {"name": "bob", "subjects": ["/CN=bob"]}, 400, "CN=ann,O=shop"),
        ("POST", "users", {"name": f"bob.{TENANTS[0]}"}, 400, "tenant"),
        ("POST", "users", {"name": "*"}, 400, "meaning"),
        ("POST", "users", {"name": "a\nb"}, 400, "control"),
        ("PUT", "users/bob", {"roles": []}, 404, "no user"),
        ("DELETE", "users/ann/keys/0123456789abcdef", None, 404, "no API key"),
        ("POST", "rules", {"rules": [good, good | {"principal": "ann"}]}, 400, "User:NAME"),
        ("POST", "rules", {"rules": [good | {"permision": "deny"}]}, 400, "permision"),
        ("POST", "rules", {"rules": [good | {"name": ""}]}, 400, "name"),
        ("DELETE", "rules", None, 400, "which rules"),
        ("DELETE", "rules?principal=User:ann&nam=q", None, 400, "nam"),
        ("PUT", "quotas", {"producerByteRate": 1}, 400, "a user or a client id"),
        ("PUT", "quotas", {"user": "ann", "producerByteRate": 0}, 400, "at least 1"),
    ]:
        answered, answer = operator.call(method, f"/api/v1/access/{path}", body)
        assert answered == status and word in answer["error"], (body, answer)
    assert [user["name"] for user in operator.ok("GET", "/api/v1/access/users")["users"]] == ["ann"]
    assert operator.ok("GET", RULES)["total"] == 0


def test_one_of_several_requests_for_the_same_name_succeeds(operator, pool):
    answers = list(pool.map(lambda _: operator.call("POST", "/api/v1/access/users", {"name": "ann"}), range(8)))
    assert sorted(status for status, _ in answers) == [201] + [409] * 7
    Caller(operator.url, next(user["apiKey"] for status, user in answers if status == 201)).ok("GET", "/auth/me")


def test_changes_are_audited_without_secrets(node, operator, tmp_path):
    ann = operator.add_user("ann", password="first-secret")
    operator.call("PUT", "/api/v1/access/users/ann", {"passwort": "second-secret"})
    answers = operator.call("PUT", "/api/v1/access/users/ann", {"password": 31415926535}), operator.call(
        "DELETE", f"/api/v1/access/users/ann/keys/{ann.key}"
    )
    operator.call("POST", "/api/v1/access/users/ann/keys", {"password": "third-secret"})
    operator.call("DELETE", f"/api/v1/access/users/{ann.key}")
    operator.allow("ann", "read", "audited-queue")
    audit = tmp_path / "audit"
    eventually("the last line", lambda: "audited-queue" in audit.read_text())
    everything = audit.read_text() + "".join(node.log) + json.dumps(answers)
    assert "user_add" in everything and "(set)" in everything
    for secret in "first-secret", "second-secret", "third-secret", "31415926535", ann.key[-20:], OPERATOR_KEY:
        assert secret not in everything


def test_a_broker_without_users_says_how_to_get_them(broker):
    status, answer = Caller(broker.url, None).call("GET", RULES)
    assert (status, answer["code"]) == (409, "users_off") and "QUEEN_USERS" in answer["error"]
