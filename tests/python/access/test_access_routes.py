"""Walks every route of the reference as a user without rights, and as one with all."""

import json
import re

import pytest
from conftest import Broker, eventually
from users import USERS, Operator

HIDDEN = "hidden"
STREAM = {"name": HIDDEN, "source_queue": HIDDEN, "config_hash": HIDDEN}
# What any valid credential may call.
OPEN = {"auth_me", "auth_check", "page", "page_file", "openapi", "livez", "readyz", "health"}
# The default of JWT_SKIP_PATHS has them.
SKIPPED = {"metrics", "prometheus"}
# The traffic of applications, and what changes nothing. Every other route that is not a GET is audited.
UNAUDITED = {
    "push", "ack", "request", "requests", "exchange", "serve",
    "durable_push", "durable_ack", "durable_ack_batch", "transaction", "lease_extend",
    "keys", "key_put", "key_delete", "locks", "timers", "timer_cancel", "trace", "stream_cycle", "stream_claim",
    "fetch", "partitions_changed", "stream_state", "stream_partitions", "stats_refresh", "auth_check",
}


def requests(message):
    """The query or the body of each route that needs one. All names in them exist."""
    queue = {"queue": HIDDEN}
    ack = {name: message[name] for name in ("transactionId", "partitionId", "leaseId", "consumerGroup")}
    ack["status"] = "completed"
    one = queue | {"messages": [{"payload": 1}]}
    key = {"ns": HIDDEN, "key": HIDDEN}
    stream = {"query_id": message["query_id"]}
    return {
        "push": one,
        "pop": f"queue={HIDDEN}",
        "ack": queue | {"acks": [{"id": "x"}]},
        "request": queue | {"payload": 1, "timeout": 1},
        "requests": {"requests": [queue | {"id": 1, "payload": 1, "timeout": 1}]},
        "exchange": {"pushes": [one], "pop": queue},
        "serve": {"pop": queue},
        "configure": queue | {"options": {}},
        "reset": queue,
        "durable_push": {"items": [queue | {"payload": 1}]},
        "durable_pop_3": f"namespace={HIDDEN}",
        "durable_ack": ack,
        "durable_ack_batch": {"consumerGroup": HIDDEN, "acknowledgments": [ack]},
        "transaction": {"operations": [{"type": "push", "items": [queue | {"payload": 1}]}]},
        "keys": [key | {"op": "get"}],
        "key_put": {"value": 1, "forever": True},
        "locks": [{"op": "get", "name": HIDDEN}],
        "timers": [queue | {"op": "schedule", "timerKey": "new", "txn": "new", "delayMs": 1, "payload": "MQ=="}],
        "lease_extend": {"seconds": 60},
        "durable_configure": queue | {"options": {}},
        "log_start": {"partitions": [{"partition": "Default", "offset": 1}]},
        "fetch": {"entries": [queue | {"offset": 0}]},
        "partitions_changed": {"entries": [queue]},
        "group_seek": {"toEnd": True},
        "group_seek_2": {"toEnd": True},
        "group_subscription": {"subscriptionTimestamp": "2026-01-01T00:00:00Z"},
        "trace": {name: message[name] for name in ("transactionId", "partitionId")} | {"data": {}},
        "dlq_delete": f"queue={HIDDEN}",
        "dlq_errors": f"queue={HIDDEN}",
        "live_queue": f"queue={HIDDEN}",
        "dlq_redrive": queue,
        "stream_register": STREAM,
        "stream_state": stream | {"partition_id": message["partitionId"]},
        "stream_cycle": stream | {"partition_id": message["partitionId"]},
        "stream_partitions": stream,
        "stream_claim": stream | {"partition_ids": [message["partitionId"]]},
        "rules_delete": "principal=User:x",
    }


def fill(operator):
    """Gives everything a name that begins with `hidden`, and a payload that says `classified`. Returns a dead letter, with
    the id of a stream."""
    operator.ok("POST", "/api/v1/ephemeral/push", {"queue": HIDDEN, "messages": [{"payload": "classified"}]})
    options = {"queue": HIDDEN, "namespace": HIDDEN, "task": HIDDEN, "options": {"sla": "99% within 1s"}}
    operator.ok("POST", "/api/v1/configure", options)
    operator.ok("POST", "/api/v1/push", {"items": [{"queue": HIDDEN, "payload": "classified"}] * 3})
    pop = f"/api/v1/pop/queue/{HIDDEN}?consumerGroup={HIDDEN}&subscriptionMode=all&batch=1"
    [dead] = operator.ok("GET", pop)["messages"]
    ids = {name: dead[name] for name in ("transactionId", "partitionId")}
    operator.ok("POST", "/api/v1/ack", ids | {"leaseId": dead["leaseId"], "consumerGroup": HIDDEN, "status": "dlq"})
    operator.ok("POST", "/api/v1/traces", ids | {"data": {"text": "classified"}, "traceNames": [HIDDEN]})
    operator.ok("PUT", f"/api/v1/kv/{HIDDEN}/{HIDDEN}", {"value": "classified", "forever": True})
    operator.ok("POST", "/api/v1/locks", [{"op": "acquire", "name": HIDDEN, "owner": "classified", "ttlSeconds": 600}])
    timer = {"op": "schedule", "queue": HIDDEN, "timerKey": HIDDEN, "txn": "classified", "delayMs": 600_000, "payload": "MQ=="}
    operator.ok("POST", "/api/v1/timers", [timer])
    operator.add_user(HIDDEN)
    stream = {"query_id": operator.ok("POST", "/streams/v1/queries", STREAM)["query_id"]}
    state = [{"type": "upsert", "key": HIDDEN, "value": "classified"}]
    operator.ok("POST", "/streams/v1/cycle", stream | {"partition_id": dead["partitionId"], "state_ops": state})
    return dead | stream | {"leaseId": operator.ok("GET", pop)["leaseId"]}


def routes(operator, message):
    """The name and the description of each route, and a request for it."""
    sent = requests(message)
    for template, operations in operator.ok("GET", "/openapi.json")["paths"].items():
        by_id = template.startswith(("/api/v1/messages", "/api/v1/traces"))
        values = {"partition": message["partitionId"] if by_id else "Default", "transaction": message["transactionId"],
                  "lease": message["leaseId"], "file": "page.css"}
        path = re.sub(r"{(\w+)}", lambda found, values=values: values.get(found[1], HIDDEN), template)
        for method, operation in operations.items():
            name = operation["operationId"]
            extra = sent.get(name, {} if "requestBody" in operation else None)
            target, body = (f"{path}?{extra}", None) if isinstance(extra, str) else (path, extra)
            yield name, operation, (method.upper(), target, body)


@pytest.mark.parametrize("roles", [None, ["admin"], ["read-write"]], ids=["operator", "admin", "read-write"])
def test_every_handler_checks_the_rights_in_its_row(tmp_path, roles):
    """One that does not answers 500. Requests that name nothing, and other views of a route, take other ways through it."""
    with Broker(tmp_path, settings=USERS) as node:
        operator = Operator(node.url)
        message, caller = fill(operator), operator.add_user("ann", roles=roles) if roles else operator
        every = sorted((request for _, _, request in routes(operator, message)), key=lambda it: it[0] == "DELETE")
        empty = {"items": [], "acknowledgments": [], "operations": [], "entries": [], "messages": [], "acks": []}
        others = [("POST", target, body) for method, target, _ in every if method == "POST"
                  for body in ([], {}, empty, empty | {"queue": HIDDEN}, empty | {"queue": "_inbox.x"})]
        others += [("GET", f"/api/v1/resources/queues{queue}?view={view}{group}", None) for queue in ("", f"/{HIDDEN}")
                   for view in ("topic", "offsets", "groups", "bytes", "options") for group in ("", "&group=g")]
        # The second time, all that they name is deleted.
        answers = [(request, caller.call(*request)) for request in others + every + every]
        assert [(request, answer) for request, answer in answers if "internal_error" in json.dumps(answer)
                and request[1] != "/metrics/prometheus"] == []


def test_every_administrative_route_has_one_audit_line(tmp_path):
    audit = tmp_path / "audit"
    with Broker(tmp_path, settings=USERS | {"QUEEN_AUDIT_LOG": str(audit)}) as node:
        operator = Operator(node.url)
        message, ann, expected = fill(operator), operator.add_user("ann", roles=["admin"]), []
        for name, _, request in routes(operator, message):
            if request[0] != "GET":
                ann.call(*request)
                expected += [] if name in UNAUDITED else [name.removesuffix("_2")]

        def actions():
            return re.findall(r'"action":"(\w+)".*"by":"ann"', audit.read_text())

        eventually("the last line", lambda: expected[-1] in actions())
        assert sorted(actions()) == sorted(expected)


def test_a_user_without_rights_is_refused_or_shown_nothing_on_every_route(tmp_path):
    with Broker(tmp_path, settings=USERS) as node:
        operator = Operator(node.url)
        message, nobody = fill(operator), operator.add_user("nobody")
        sent, walked, wrong = requests(message), set(), {}
        for name, operation, (method, target, body) in routes(operator, message):
            walked.add(name)
            status, answer = nobody.call(method, target, body)
            text, is_named = json.dumps(answer), HIDDEN in target + json.dumps(body)
            filters = name in OPEN | SKIPPED or (status < 300 and is_filtered(name, operation, answer))
            leaks = name not in ("page", "page_file", "openapi") and (
                "classified" in text or (HIDDEN in text and not is_named)
            )
            if leaks or (status != 403 and not filters):
                wrong[name] = status, text[:300]
        assert wrong == {}
        assert walked > set(sent) | OPEN | SKIPPED


def is_filtered(name, operation, answer):
    """Whether a success is right for a user without rights."""
    if name == "requests":
        return answer["code"] == "forbidden"
    if name == "serve":
        return answer["popError"]["code"] == "forbidden"
    if name == "exchange":
        return [part["code"] for part in (*answer["pushes"], answer["popError"])] == ["forbidden"] * 2
    if name == "buffer_status":
        return answer["pending"] == answer["failed"] == 0
    return "leaves out" in operation.get("x-queen-rights", "") and HIDDEN not in json.dumps(answer)
