"""Tours of the HTTP API, each of which makes a family of routes show all that it can answer.

The client checks the answers, so the tours only bring them about.
"""

import json
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

from conftest import eventually
from credentials import TENANTS
from kafka_batches import Record, batch
from kafka_groups import Group
from kafka_wire import GROUP, TOPIC, ok

FOREVER = {"ns": "shop", "forever": True}
# Every option that an answer only has if it is set.
RARE_OPTIONS = {
    "sla": "99% within 1s", "backoffMs": 1000, "backoffFactor": 3, "backoffMaxMs": 60_000, "backoffJitterPercent": 10,
    "deliveryLimit": 5, "retentionBytes": 1 << 30, "writeCaching": True, "directWrites": True, "kafkaPartitions": "numbered", "kafkaWidth": 2,
    "kafkaPayload": "plain", "kafkaPartitioner": "hash", "kafkaConfigs": {"max.message.bytes": "100000"},
    "deadLetterRetentionSeconds": 86_400, "jobOptions": True,
}


def push(api, queue, count=1, **members):
    return api.post("push", {"items": [{"queue": queue, "payload": {"n": n}, **members} for n in range(count)]})


def pop(api, queue, group="billing", query=""):
    return api.get(f"pop/queue/{queue}?consumerGroup={group}&subscriptionMode=all&wait=true&{query}")["messages"]


def ack_of(message, status="completed"):
    names = "transactionId", "partitionId", "leaseId", "consumerGroup"
    return {name: message[name] for name in names} | {"status": status}


def address(message):
    return f"{message['partitionId']}/{message['transactionId']}"


def ephemeral_queues(api):
    limits = {"maxBytes": 1000, "maxLength": 3, "policy": "reject", "ttlSeconds": 600, "leaseSeconds": None}
    options = limits | {"retryLimit": 2, "windowBuffer": {"ms": 1, "count": 1}, "sla": "99% within 1s", "sharded": True}
    api.post("ephemeral/configure", {"queue": "jobs", "options": options})
    one = {"queue": "jobs", "messages": [{"payload": 1}]}
    api.post("ephemeral/push", one)
    [message] = api.get("ephemeral/pop?queue=jobs&group=workers&wait=true")["messages"]
    acks = {"queue": "jobs", "group": "workers", "acks": [{"id": message["id"]}]}
    api.post("ephemeral/ack", acks)
    too_many = one | {"messages": [{"payload": n} for n in range(4)]}
    consumer = {"queue": "jobs", "group": "workers", "wait": True}
    api.post("ephemeral/exchange", {"acks": acks, "pushes": [one, too_many], "pop": consumer})
    api.post("ephemeral/exchange", {"pop": {"queue": "_inbox.mine"}})
    for query in "", "?cluster=true":
        api.get(f"ephemeral/queues{query}")
    api.get("ephemeral/queues/jobs/depth?cluster=true&group=workers")
    api.get("ephemeral/queues/jobs/depth")
    api.delete("ephemeral/queues/jobs/groups/workers")
    api.post("ephemeral/reset", {"queue": "jobs"})
    api.delete("ephemeral/queue/jobs")

    with ThreadPoolExecutor() as pool:
        call = {"queue": "squares", "payload": 7, "deadline": 300_000, "headers": {"a": "b"}}
        for status, message in (200, {"payload": 49, "headers": {"c": "d"}}), (422, {"error": {"code": "odd", "message": "7"}}):
            reply = pool.submit(api.post, "ephemeral/request", call, status=status)
            [request] = api.get("ephemeral/pop?queue=squares&wait=true&autoAck=true")["messages"]
            api.post("ephemeral/push", {"queue": request["replyTo"], "messages": [message]})
            reply.result()
    api.post("ephemeral/request", call | {"deadline": 1}, status=504)
    api.post("ephemeral/requests", {"requests": [{"id": 1, "queue": "squares", "payload": 7, "timeout": 1}]})
    api.post("ephemeral/serve", {"pop": {"queue": "squares", "autoAck": True}})


def ephemeral_queues_without_a_member(api):
    """Needs a cluster with a member that cannot be reached."""
    assert api.post("ephemeral/configure", {"queue": "jobs"})["failed"]
    api.get("ephemeral/queues?cluster=true")
    api.get("ephemeral/queues/jobs/depth?cluster=true")
    pushes = [{"queue": "jobs", "partition": str(number), "messages": [{"payload": 1}]} for number in range(8)]
    results = api.post("ephemeral/exchange", {"pushes": pushes})["pushes"]
    api.post("ephemeral/push", next(push for push, result in zip(pushes, results, strict=True) if result.get("notSent")), status=503)
    api.delete("ephemeral/queue/jobs")


def views_without_a_member(api):
    """Needs a cluster with a member that cannot be reached."""
    push(api, "watched")
    for route in "live?cluster=true", "slow?cluster=true", "live/queue?queue=watched":
        eventually("a missing member", lambda route=route: api.get(route)["missing"])


def pushes_and_pops(api):
    api.post("configure", {"queue": "parcels", "namespace": "shop", "task": "ship"})
    for _ in range(2):
        push(api, "parcels", partition="eu", transactionId="parcel-1")
    items = [{"queue": queue, "partition": "eu", "payload": None} for queue in ("parcels", "gone")]
    api.post("push", {"items": items, "ifQueueIds": {"gone": str(uuid4())}})
    batches = [{"count": 1, "producerId": 7, "epoch": 0, "sequence": sequence} for sequence in (0, 2)]
    api.post("push", {"items": [{"queue": "batched", "payload": None}] * 2, "kafkaBatches": batches})
    first, second = pop(api, "parcels", query="autopilot=true")
    for lease in first["leaseId"], "unknown":
        api.post(f"lease/{lease}/extend", {})
    api.post("ack", ack_of(first))
    api.post("ack/batch", {"consumerGroup": "billing", "acknowledgments": [ack_of(second), {}]})
    api.get("pop/queue/parcels/partition/eu?autoAck=true")
    api.get("pop?namespace=shop&consumerGroup=by-namespace&subscriptionMode=all")
    for target in "pop/queue/parcels?", "pop/queue/parcels/partition/eu?", "pop?namespace=shop&":
        api.get(f"{target}consumerGroup=billing", status=204)
    api.get("pop", status=400)
    api.get("pop/parcels", status=404)

    for partitioner in "none", "hash":
        api.post("configure", {"queue": "topic", "options": {"kafkaPartitions": "numbered", "kafkaPartitioner": partitioner}})
        push(api, "topic")
        api.post("transaction", {"operations": [{"type": "push", "queue": "topic", "payload": 1}]})

    push(api, "prices", 3)
    [newest] = pop(api, "prices", query="conflation=true")
    api.post("ack", ack_of(newest))
    push(api, "prices")
    pop(api, "prices", query="conflation=false")
    api.post("system/maintenance/pop", {"enabled": True})
    api.get("pop/queue/prices?consumerGroup=billing&conflation=true")
    api.post("system/maintenance/pop", {"enabled": False})


def keys(api):
    api.put("kv/shop/a", {"value": {"step": 1}, "ttlSeconds": 600})
    _, headers, _ = api.send("GET", "kv/shop/a")
    api.get("kv/shop/a", headers={"If-None-Match": headers["etag"]}, status=304)
    api.get("kv/shop/missing")
    api.post("kv", {"operations": key_operations("b") + [{"op": "getPrefix", "ns": "shop", "prefix": "a"}]})
    api.post("kv", {"operations": [{"op": "getPrefix", "ns": "shop", "prefix": "b", "keysOnly": True}]})
    stale = {"expect": 1, "required": True}
    api.post("kv", {"operations": [{"op": "delete", "ns": "shop", "key": "a", **stale}]})
    api.put("kv/shop/a", {"value": 2, "forever": True, **stale})
    api.put("kv/shop/a", {"value": 2, "forever": True}, headers={"If-Match": '"1"'}, status=412)
    api.delete("kv/shop/a", stale)
    api.delete("kv/shop/a")
    api.post("kv", {"operations": [{"op": "sort"}]}, status=400)


def key_operations(key):
    return [
        {"op": "incr", "key": key, "delta": 1, **FOREVER},
        {"op": "putIfAbsent", "key": f"{key}-once", "value": 1, **FOREVER},
        {"op": "delete", "ns": "shop", "key": f"{key}-never"},
        {"op": "check", "ns": "shop", "key": f"{key}-nor", "expect": 0},
        {"op": "get", "ns": "shop", "key": "a"},
        {"op": "getMany", "ns": "shop", "keys": [key, "missing"]},
    ]


def locks(api):
    def call(op, **members):
        return api.post("locks", {"operations": [{"op": op, "name": "report", "ttlSeconds": 600, **members}]})["results"][0]

    call("acquire", owner="ann")
    token = call("acquire", owner="ann")["token"]
    call("acquire", owner="bob")
    token = call("renew", token=token)["token"]
    call("get")
    api.get("locks")
    for _ in range(2):
        call("release", token=token)
    api.post("locks", {"operations": [{"op": "steal"}]}, status=400)


def timers(api):
    schedule = {"op": "schedule", "queue": "reminders", "timerKey": "a", "delayMs": 600_000, "txn": "a", "payload": "e30="}
    api.post("timers", {"operations": [schedule]})
    head = json.dumps({"timers": [schedule]}).encode()
    # A binary transaction without pushes, which asks for counts.
    api.post("transaction", b"QTB1\x02" + len(head).to_bytes(4, "little") + head + bytes(4))
    api.post("transaction", {"timers": [schedule | {"headers": {"type": "reminder"}}]})
    api.get("timers/reminders")
    for _ in range(2):
        api.get("timers/reminders/a")
        api.delete("timers/reminders/a")
    api.post("timers", {"operations": [schedule | {"delayMs": 1e12}]}, status=403)
    api.post("transaction", {"timers": [schedule | {"delayMs": 1e12}]}, status=403)


def streams(api):
    def call(route, **members):
        return api.post(f"/streams/v1/{route}", query | members)

    registration = {"name": "totals", "source_queue": "sales", "config_hash": "one"}
    query = {"query_id": api.post("/streams/v1/queries", registration)["query_id"]}
    api.post("/streams/v1/queries", registration | {"config_hash": "two"}, status=409)
    push(api, "sales")
    [message] = pop(api, "sales", "streams.totals")
    partition = {"partition_id": message["partitionId"]}
    cycle = partition | {"ack": {"leaseId": message["leaseId"]}, "push_items": [{"queue": "totals"}]}
    call("cycle", **cycle, state_ops=[{"type": "upsert", "key": "sum", "value": 7}])
    call("cycle", **cycle)
    call("state/get", **partition)
    call("state/partitions")
    call("claim", partition_ids=[message["partitionId"]])
    api.delete("/streams/v1/queries/totals")


def spool(api):
    api.post("system/maintenance", {"enabled": True})
    assert push(api, "postponed")[0]["status"] == "buffered"
    api.post("system/maintenance", {"enabled": False})
    eventually("an empty spool", lambda: api.get("system/maintenance")["bufferedMessages"] == 0)


def encryption(api):
    """Needs a broker with a key."""
    api.post("configure", {"queue": "secrets", "options": {"encryptionEnabled": True}})
    push(api, "secrets")
    eventually("a key in use", lambda: api.get("/status")["encryption"]["keysInUse"])


def what_kafka_does_not_get(api):
    for queue, partitioner in ("hidden", "none"), ("hashed", "hash"):
        api.post("configure", {"queue": queue, "options": {"kafkaPartitions": "numbered", "kafkaPartitioner": partitioner}})
    schedule = {"op": "schedule", "queue": "hidden", "timerKey": "a", "delayMs": 600_000, "txn": "a", "payload": "e30="}
    api.post("timers", {"operations": [schedule]})
    api.post("transaction", {"timers": [schedule]})
    for partition in "eu", "us":
        push(api, "hidden", partition=partition)
    messages = pop(api, "hidden", query="partitions=2")
    api.post("ack/batch", {"consumerGroup": "billing", "acknowledgments": [ack_of(message, "dlq") for message in messages]})
    api.post(f"messages/{address(messages[0])}/retry")
    api.post("dlq/redrive", {"queue": "hidden"})
    query = api.post("/streams/v1/queries", {"name": "copy", "source_queue": "hidden", "config_hash": "one"})
    cycle = {"query_id": query["query_id"], "partition_id": messages[0]["partitionId"]}
    api.post("/streams/v1/cycle", cycle | {"push_items": [{"queue": "hidden"}, {"queue": "hashed"}]})
    api.post("configure", {"queue": "hashed", "options": {"kafkaPartitions": "ranked"}})
    api.get("resources/queues/hashed?view=topic")


def transactions(api):
    api.put("kv/shop/a", {"value": 1, "forever": True})
    queue_id = api.post("configure", {"queue": "invoices"})["queueId"]
    push(api, "carts")
    [cart] = pop(api, "carts")
    invoice = {"type": "push", "queue": "invoices", "transactionId": "invoice-1", "traceId": str(uuid4())}
    steps = [{"type": "ack", **ack_of(cart)}, invoice]
    whole = {"operations": steps, "kv": key_operations("c"), "ifQueueIds": {"invoices": queue_id}}
    assert api.post("transaction", whole)["success"]
    pop(api, "invoices")
    for _ in range(2):
        api.post("transaction", {"operations": [invoice | {"transactionId": "invoice-2"}]})
    api.post("transaction", {"operations": [invoice]})
    api.post("transaction", {"kv": [{"op": "delete", "ns": "shop", "key": "a", "expect": 1, "required": True}]})
    api.post("transaction", {"kv": [{"op": "put", "ns": "shop", "key": "a", "value": 1}]})
    api.post("transaction", {"operations": [{"type": "sort"}]}, status=400)


def queues_and_groups(api):
    api.post("configure", {"queue": "mail", "namespace": "office", "task": "send", "options": RARE_OPTIONS})
    push(api, "mail", 3, partition="0")
    [message] = pop(api, "mail", query="batch=1")
    for target in (
        "resources/queues", "resources/queues?stats=cached", "resources/queues/mail", "resources/queues/mail/depth",
        "resources/queues/mail/depth?group=billing", "resources/namespaces", "resources/tasks", "resources/overview",
        "resources/partitions", "status", "status/queues", "status/queues/mail", "status/buffers", "consumer-groups",
        "consumer-groups/billing", "messages?queue=mail", f"messages/{address(message)}",
    ):
        api.get(target)
    api.post("stats/refresh")
    api.post("ack", ack_of(message, "failed") | {"retryAfterMs": 600_000})
    api.get("consumer-groups/billing")

    api.post("configure", {"queue": "thumbnails", "options": {"leaseMode": "message"}})
    push(api, "thumbnails")
    [job] = pop(api, "thumbnails", "workers")
    for target in (
        "resources/queues/thumbnails", "status/queues/thumbnails", "consumer-groups", "consumer-groups/workers",
        f"messages/{address(job)}",
    ):
        api.get(target)

    [lease] = api.get("resources/queues/thumbnails/leases")["leases"]
    api.post(f"consumer-groups/workers/queues/thumbnails/leases/{lease['id']}/release")
    pop(api, "thumbnails", "workers")
    [lease] = api.get("resources/queues/thumbnails/leases")["leases"]
    for _ in range(2):
        api.post(f"consumer-groups/workers/queues/thumbnails/leases/{lease['id']}/release", {"dlq": True})
    push(api, "thumbnails")
    api.post("consumer-groups/workers/queues/thumbnails/pause")
    for target in "consumer-groups", "consumer-groups/workers", "consumer-groups/lagging?minLagSeconds=-1":
        api.get(target)
    eventually("a paused group", lambda: any("paused" in group for group in api.get("live")["groups"] or []))
    api.post("consumer-groups/workers/queues/thumbnails/resume")
    api.post("consumer-groups/typo/queues/thumbnails/pause", status=404)
    pop(api, "thumbnails", "workers")

    group = "consumer-groups/billing"
    api.post(f"{group}/queues/mail/seek", {"timestamp": "2020-01-01T00:00:00Z"})
    api.post(f"{group}/queues/mail/partitions/0/seek", {"toEnd": True})
    api.post(f"{group}/queues/gone/seek", {"toEnd": True}, status=404)
    api.post(f"{group}/queues/mail/partitions/gone/seek", {"offset": 0}, status=404)
    api.post(f"{group}/subscription", {"subscriptionTimestamp": "2020-01-01T00:00:00Z"})
    api.delete(f"{group}/queues/mail")
    api.delete("consumer-groups/by-namespace")
    for _ in range(2):
        api.delete("resources/queues/mail")


def leases_without_a_member(api):
    push(api, "held")
    pop(api, "held", "workers")
    api.get("resources/queues/held/leases")


def logs(api):
    api.post("configure", {"queue": "events", "options": RARE_OPTIONS})
    for partition in "0", "1":
        push(api, "events", 2, partition=partition)
    first, gone = {"queue": "events", "partition": "0"}, {"queue": "gone"}
    api.post("fetch", {"entries": [first | {"offset": 0}, gone | {"offset": 0}], "positions": True})
    api.post("fetch", {"entries": [one | {"atTimestamp": 0} for one in (first, gone)]})
    partitions = api.post("fetch", {"watch": {"queue": "events"}})["partitions"]
    for target in "?view=topic", "/events?view=topic", "/events?view=bytes", "/events?view=options":
        api.get(f"resources/queues{target}")
    api.post("partitions/changed", {"entries": [{"queue": "events", "limit": 1}, gone]})
    starts = [{"partition": "0"}, {"partitionId": partitions[1]["id"]}, {"partition": "gone"}]
    api.post("resources/queues/events/log-start", {"partitions": [start | {"offset": 1} for start in starts]})


def dead_letters(api):
    for partition in range(4):
        push(api, "refunds", partition=str(partition), headers={"type": "refund"})
    messages = pop(api, "refunds", query="partitions=4")
    acks = [ack_of(message, "dlq") | {"error": "no such customer"} for message in messages]
    api.post("ack/batch", {"consumerGroup": "billing", "acknowledgments": acks})
    api.get("dlq?queue=refunds&limit=1")
    api.get("dlq/errors?queue=refunds")
    api.get("live/queue?queue=refunds")
    retried, deleted = (f"messages/{address(message)}" for message in messages[:2])
    api.get(retried)
    for status in 200, 404:
        api.post(f"{retried}/retry", status=status)
        api.delete(deleted, status=status)
    api.post("dlq/redrive", {"queue": "refunds", "limit": 1})
    api.post("dlq/redrive", {"queue": "refunds", "error": "another"})
    api.delete("dlq?queue=refunds")


def traces(api, count=1):
    push(api, "visits")
    [message] = pop(api, "visits")
    trace = {name: message[name] for name in ("partitionId", "transactionId")} | {"traceNames": ["checkout"]}
    api.post("traces", trace | {"partitionId": str(uuid4()), "data": {}})
    for _ in range(count):
        api.post("traces", trace | {"data": "x" * 60_000})
    for target in "names", "by-name/checkout", address(message):
        api.get(f"traces/{target}")


def switches_and_grants(api):
    for target in "/auth/me", "system/shared-state", "system/features":
        api.get(target)
    for switch, enabled in ("ephemeral", True), ("maintenance", False), ("maintenance/pop", False):
        api.post(f"system/{switch}", {"enabled": enabled})
        api.get(f"system/{switch}")
    api.post("system/kv-timers", {"timersFire": True})
    api.get("system/kv-timers")
    api.put("system/features", {"enable": ["kafka-transactions"]})
    for kind in "ephemeral", "durable":
        quota = f"system/{kind}/quota/{TENANTS[1]}"
        per_broker = {"maxConnections": 9, "maxWaitingPops": 9, "maxSpoolBytes": 9000} if kind == "durable" else {}
        api.put(quota, {"maxMsgsPerSec": 500} | per_broker)
        api.get(quota)
        api.get(f"system/{kind}/quota")
        api.delete(quota)
    api.get("system/durable/usage")


def reports(api):
    for target in (
        "/", "/openapi.json", "/livez", "/readyz", "/health", "/status", "/metrics", "/metrics/prometheus", "live",
        "slow", "status/analytics", "analytics/system-metrics", "analytics/worker-metrics",
        "/internal/api/shared-state/stats", "/internal/api/inter-instance/stats",
    ):
        api.get(target)


def page_files(api):
    for name in "main.js", "page.css", "icon.svg", "uPlot.txt":
        _, headers, _ = api.send("GET", f"/page/{name}")
        api.get(f"/page/{name}", headers={"If-None-Match": headers["etag"]}, status=304)


def kafka_records_and_groups(api):
    """Needs a broker with Kafka's listener, which it kills and starts again."""
    wire = api.broker.connect()
    ok(wire.create(configs={"write.caching": "true"}))
    headers = ("text", b"text"), ("bytes", b"\xff"), ("none", None)
    wire.append(batch(Record(b"1", b"key", headers), Record(b"\xff", b"\xff"), Record(None)))
    ok(Group(wire).enter().commit({0: 1}))
    message, *_ = pop(api, TOPIC, query="kafka=plain")
    # In a topic, a partition with a name has no index.
    ok(wire.create("regions"))
    push(api, "regions", partition="eu")
    api.post("ack", ack_of(*pop(api, "regions")))
    api.get("resources/queues?view=offsets&group=billing")
    api.post("fetch?kafka=plain", {"entries": [{"queue": TOPIC, "partition": "0", "offset": 0}]})
    for target in (
        f"messages?queue={TOPIC}&kafka=plain", f"messages/{address(message)}?kafka=plain", "consumer-groups",
        f"consumer-groups/{GROUP}", "resources/queues?view=groups", f"resources/queues?view=offsets&group={GROUP}",
        f"consumer-groups/{GROUP}/members",
    ):
        api.get(target)

    # With write caching, a stop that is not clean begins a leader epoch.
    api.broker.restart()
    api.broker.connect().append(batch(b"2"))
    api.get("resources/queues?view=topic")
    api.get(f"resources/queues/{TOPIC}?view=topic")


def what_takes_time(api):
    """The lists that fill after a while, from what the other tours have left."""
    eventually("a lagging group", lambda: api.get("consumer-groups/lagging?minLagSeconds=0"))

    def is_full(live):
        return all([live["queues"], live["groups"], live["slas"], live["refusals"], live["history"]["timeMs"]])

    api.get("resources/queues/gone", status=404)
    api.post("ephemeral/configure", {"queue": "tiny", "options": {"maxLength": 1}})

    def refusing_queues():
        api.post("ephemeral/push", {"queue": "tiny", "messages": [{"payload": 1}] * 2}, status=429)
        return api.get("live")["refusingQueues"]

    eventually("a queue that refuses pushes", refusing_queues)
    eventually("a live view with everything", lambda: is_full(api.get("live")))

    api.post("ephemeral/configure", {"queue": "called", "options": {"sla": "99% within 1s"}})
    api.post("ephemeral/request", {"queue": "called", "payload": 1, "deadline": 20}, status=504)
    eventually("a failed call", lambda: any("calls1h" in row for row in api.get("live")["slas"] or []))
    eventually("a slow call", lambda: any(row["partsUs"] for row in api.get("slow?cluster=true")["calls"]))

    def slow_requests():
        push(api, "bulk", 2000)
        return api.get("slow?limit=3")["requests"] and api.get("slow?cluster=true")["requests"]

    eventually("a slow request", slow_requests)


def users_and_rules(api):
    """Needs a broker with users."""
    api.post("access/users", {"name": "ann", "roles": ["read-only"], "password": "secret", "subjects": ["CN=ann"]})
    api.post("access/users", {"name": "bob"})
    key = api.post("access/users/bob/keys", {"ttlSeconds": 60})
    api.put("access/users/bob", {"roles": []})
    api.get("access/users?limit=1")
    api.get("access/users/ann")
    api.delete(f"access/users/bob/keys/{key['id']}")
    api.post("access/rules", {"rules": [{"principal": "User:ann", "operation": "read", "name": "orders"}]})
    api.post("access/rules", {"rules": [{"principal": "User:ann", "operation": "read", "name": "pay*"}]})
    api.get("access/rules")
    api.get("access/why?user=ann&operation=read&name=orders")
    api.put("access/quotas", {"user": "ann", "producerByteRate": 1000})
    api.get("access/quotas")
    api.post("/auth/check", {"resources": [{"resourceType": "cluster"}]})
    api.get("resources/queues?view=topic")
    api.delete("access/rules?principal=User:ann")
    api.delete("access/users/bob")
