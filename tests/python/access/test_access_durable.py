"""Rights on the routes of durable queues: what each needs, and what a user without them learns."""

import base64
import contextlib
import itertools
import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import Broker, eventually, fresh_database
from outages import Postgres
from users import USERS, Operator

API = "/api/v1/"
QUEUE_MODE = "__QUEUE_MODE__"
LONG_AGO = "2020-01-01T00:00:00Z"
NO_ID = "018f3a5b-7c00-7abc-8def-0123456789ab"
_numbers = itertools.count()


def unique(name):
    return f"{name}{next(_numbers)}x"


class QueueOperator(Operator):
    """The operator of a broker."""

    def user(self, *allowed, denied=(), **members):
        """A new user with rules, each `(operation, type, name)`. A name that ends with `*` is a prefix."""
        name = unique("user")
        user = self.add_user(name, **members)
        for permission, rules in (("allow", allowed), ("deny", denied)):
            for operation, resource_type, resource in rules:
                pattern = "prefixed" if resource != "*" and resource.endswith("*") else "literal"
                resource = resource.removesuffix("*") if pattern == "prefixed" else resource
                self.allow(name, operation, resource, resource_type, pattern=pattern, permission=permission)
        return user

    def push(self, queue, *payloads, **members):
        return self.ok(*push(*({"queue": queue, "payload": payload, **members} for payload in payloads)))

    def state(self):
        return self.ok(*get("system/maintenance"))

    def has_queue(self, queue):
        return self.call("GET", f"{API}resources/queues/{queue}")[0] == 200

    def count(self, queue):
        return self.ok("GET", f"{API}resources/queues/{queue}")["totals"]["total"]


@contextlib.contextmanager
def running(directory, **settings):
    with Broker(directory, settings=USERS | settings) as broker:
        yield QueueOperator(broker.url)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running(tmp_path_factory.mktemp("sqlite")) as site:
        yield site


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def any_site(request, tmp_path_factory):
    if request.param == "sqlite":
        yield request.getfixturevalue("site")
        return
    with fresh_database() as url, running(tmp_path_factory.mktemp("postgres"), DATABASE_URL=url) as site:
        yield site


def topic(operation, name):
    return operation, "topic", name


def group(operation, name):
    return operation, "group", name


def get(route):
    return "GET", API + route, None


def post(route, **body):
    return "POST", API + route, body


def delete(route):
    return "DELETE", API + route, None


def push(*items):
    return post("push", items=items)


def item(queue):
    return {"queue": queue, "payload": 1}


def schedule(queue, key, payload="later"):
    payload = base64.b64encode(json.dumps(payload).encode()).decode()
    return {"op": "schedule", "queue": queue, "timerKey": key, "delayMs": 3_600_000, "txn": key, "payload": payload}


def put(namespace, key, value=1):
    return {"op": "put", "ns": namespace, "key": key, "value": value, "forever": True}


def kv(*operations):
    return post("kv", operations=operations)


def lock(op, name, **members):
    return post("locks", operations=[{"op": op, "name": name, **members}])


class World:
    """A queue with a dead letter, a leased message, a trace, a timer, a key and a lock. Every name and payload has `word` in it."""

    def __init__(self, site, word="plain"):
        self.word = unique(word)
        self.q, self.g, self.new = f"{self.word}.{self.word}task", f"{self.word}-group", f"{self.word}-new"
        options = {"retryLimit": 77, "kafkaConfigs": {"max.message.bytes": "777777"}}
        labels = {"namespace": self.word, "task": f"{self.word}task"}
        self.id = site.ok(*post("configure", queue=self.q, options=options, **labels))["queueId"]
        site.push(self.q, self.word, self.word, partition=self.word)
        pop = get(f"pop/queue/{self.q}?consumerGroup={self.g}&subscriptionMode=all&batch=1")
        dead = site.ok(*pop)["messages"][0]
        site.ok(*post("ack", **self.ack_of(dead), status="dlq", error=self.word))
        leased = site.ok(*pop)["messages"][0]
        self.ack, self.lease, self.partition = self.ack_of(leased), leased["leaseId"], leased["partitionId"]
        self.dead = f"{self.partition}/{dead['transactionId']}"
        self.trace = {"partitionId": self.partition, "transactionId": dead["transactionId"], "data": self.word}
        site.ok(*post("traces", **self.trace, traceNames=["everywhere", self.word]))
        site.ok(*post("timers", operations=[schedule(self.q, "due", self.word)]))
        site.ok(*kv(put("n", f"k-{self.word}", self.word)))
        site.ok(*lock("acquire", self.word, ttlSeconds=3600, owner=self.word))
        self.key, self.lock = f"k-{self.word}", f"$kv/queen-locks/{self.word}"
        self.consume = [topic("read", self.q), group("read", self.g)]
        self.read, self.write, self.describe = ([topic(it, self.q)] for it in ("read", "write", "describe"))
        self.read_key, self.write_key = ([topic(it, f"$kv/n/{self.key}")] for it in ("read", "write"))

    def ack_of(self, message):
        return {name: message[name] for name in ("transactionId", "partitionId", "leaseId")} | {"consumerGroup": self.g}


# For each request: the rights that it needs, and the request.
CASES = {
    "push": lambda w: (w.write, push(item(w.q))),
    "push that creates": lambda w: ([topic("write", w.new), topic("create", w.new)], push(item(w.new))),
    "pop": lambda w: (w.consume, get(f"pop/queue/{w.q}?consumerGroup={w.g}")),
    "pop without a group": lambda w: ([*w.read, group("read", QUEUE_MODE)], get(f"pop/queue/{w.q}")),
    "pop of a partition": lambda w: (w.consume, get(f"pop/queue/{w.q}/partition/{w.word}?consumerGroup={w.g}")),
    "pop that creates": lambda w: (
        [topic("read", w.new), topic("create", w.new), group("read", w.g)], get(f"pop/queue/{w.new}?consumerGroup={w.g}"),
    ),
    "pop by namespace": lambda w: ([group("read", w.g)], get(f"pop?namespace={w.word}&consumerGroup={w.g}")),
    "ack": lambda w: (w.consume, post("ack", **w.ack)),
    "batch of acks": lambda w: (w.consume, post("ack/batch", consumerGroup=w.g, acknowledgments=[w.ack])),
    "extension": lambda w: (w.consume, post(f"lease/{w.lease}/extend", seconds=600)),
    "transaction": lambda w: (
        [*w.consume, topic("write", w.new), topic("create", w.new), *w.read_key, *w.write_key],
        post("transaction", operations=[{"type": "ack", **w.ack}, {"type": "push", **item(w.new)}], kv=[put("n", w.key)]),
    ),
    "transaction with a lease": lambda w: (
        [*w.consume, *w.write], post("transaction", operations=[{"type": "push", **item(w.q)}], requiredLeases=[w.lease]),
    ),
    "transaction with a timer": lambda w: (w.read + w.write, post("transaction", timers=[schedule(w.q, "due")])),
    "get a key": lambda w: (w.read_key, get(f"kv/n/{w.key}")),
    "get many keys": lambda w: (
        [*w.read_key, topic("read", "$kv/n/other")], kv({"op": "getMany", "ns": "n", "keys": [w.key, "other"]}),
    ),
    "check a key": lambda w: (w.read_key, kv({"op": "check", "ns": "n", "key": w.key, "expect": 0})),
    "put a key": lambda w: (w.read_key + w.write_key, ("PUT", f"{API}kv/n/{w.key}", {"value": 1, "forever": True})),
    "delete a key": lambda w: (w.read_key + w.write_key, delete(f"kv/n/{w.key}")),
    "add to a key": lambda w: (
        w.read_key + w.write_key, kv({"op": "incr", "ns": "n", "key": w.key, "delta": 1, "forever": True}),
    ),
    "commit as a facade": lambda w: (w.consume, kv(put("queen-kafka", f"qk:group:{w.g}:{w.q}:0", {"offset": 1}))),
    "look at a lock": lambda w: ([topic("read", f"{w.lock}#0")], lock("get", w.word)),
    "release a lock": lambda w: (
        [topic("read", f"{w.lock}#0"), topic("write", f"{w.lock}#0")], lock("release", w.word, slot=0, token=1),
    ),
    "acquire a semaphore": lambda w: (
        [topic(it, f"{w.lock}#{slot}") for it in ("read", "write") for slot in (0, 1)],
        lock("acquire", w.word, ttlSeconds=60, limit=2),
    ),
    "schedule": lambda w: (w.write, post("timers", operations=[schedule(w.q, "other")])),
    "schedule for a new queue": lambda w: (
        [topic("write", w.new), topic("create", w.new)], post("timers", operations=[schedule(w.new, "due")]),
    ),
    "replace a timer": lambda w: (w.read + w.write, post("timers", operations=[schedule(w.q, "due")])),
    "cancel a timer": lambda w: (w.read + w.write, delete(f"timers/{w.q}/due")),
    "list timers": lambda w: (w.read, get(f"timers/{w.q}")),
    "peek at a timer": lambda w: (w.read, get(f"timers/{w.q}/due")),
    "create": lambda w: ([topic("create", w.new)], post("configure", queue=w.new, options={"retryLimit": 1})),
    "create if absent": lambda w: ([topic("create", w.new)], post("configure", queue=w.new, ifAbsent=True, task="t")),
    "configure": lambda w: ([topic("alterConfigs", w.q)], post("configure", queue=w.q, options={"retryLimit": 1})),
    "widen": lambda w: ([topic("alter", w.q)], post("configure", queue=w.q, ifQueueId=w.id, options={"kafkaWidth": 9})),
    "widen and configure": lambda w: (
        [topic("alter", w.q), topic("alterConfigs", w.q)], post("configure", queue=w.q, options={"kafkaWidth": 9, "ttl": 1}),
    ),
    "describe": lambda w: (w.describe, get(f"resources/queues/{w.q}")),
    "describe as a topic": lambda w: (w.describe, get(f"resources/queues/{w.q}?view=topic")),
    "sizes": lambda w: (w.describe, get(f"resources/queues/{w.q}?view=bytes")),
    "status": lambda w: (w.describe, get(f"status/queues/{w.q}")),
    "depth": lambda w: (w.describe, get(f"resources/queues/{w.q}/depth")),
    "depth of a group": lambda w: ([*w.describe, group("describe", w.g)], get(f"resources/queues/{w.q}/depth?group={w.g}")),
    "partitions": lambda w: (w.describe, get(f"resources/partitions?queue={w.q}")),
    "changed partitions": lambda w: (w.describe, post("partitions/changed", entries=[{"queue": w.q}])),
    "fetch": lambda w: (w.read, post("fetch", entries=[{"queue": w.q, "partition": w.word, "offset": 0}])),
    "search by time": lambda w: (w.describe, post("fetch", entries=[{"queue": w.q, "partition": w.word, "atTimestamp": 0}])),
    "watch": lambda w: (w.describe, post("fetch", watch={"queue": w.q})),
    "group": lambda w: ([group("describe", w.g)], get(f"consumer-groups/{w.g}")),
    "offsets": lambda w: ([group("describe", w.g)], get(f"resources/queues?view=offsets&group={w.g}")),
    "presence": lambda w: ([group("describe", w.g)], get(f"resources/queues?view=groups&group={w.g}")),
    "seek": lambda w: (w.consume, post(f"consumer-groups/{w.g}/queues/{w.q}/seek", toEnd=True)),
    "pause": lambda w: (w.consume, post(f"consumer-groups/{w.g}/queues/{w.q}/pause")),
    "resume": lambda w: (w.consume, post(f"consumer-groups/{w.g}/queues/{w.q}/resume")),
    "leases": lambda w: (w.describe, get(f"resources/queues/{w.q}/leases")),
    "leases of a group": lambda w: ([*w.describe, group("describe", w.g)], get(f"resources/queues/{w.q}/leases?group={w.g}")),
    "release": lambda w: (w.consume, post(f"consumer-groups/{w.g}/queues/{w.q}/leases/{0:032}/release")),
    "members": lambda w: ([group("describe", w.g)], get(f"consumer-groups/{w.g}/members")),
    "subscription": lambda w: ([group("read", w.g)], post(f"consumer-groups/{w.g}/subscription", subscriptionTimestamp=LONG_AGO)),
    "record a trace": lambda w: (w.write, post("traces", **w.trace)),
    "traces": lambda w: (w.read, get(f"traces/{w.dead}")),
    "messages": lambda w: (w.read, get(f"messages?queue={w.q}")),
    "message": lambda w: (w.read, get(f"messages/{w.dead}")),
    "dead letters": lambda w: (w.read, get(f"dlq?queue={w.q}")),
    "dead letters by error": lambda w: (w.read, get(f"dlq/errors?queue={w.q}")),
    "rates": lambda w: ([topic("describe", w.q)], get(f"live/queue?queue={w.q}")),
    "retry": lambda w: (w.read + w.write, post(f"messages/{w.dead}/retry")),
    "redrive": lambda w: (w.read + w.write, post("dlq/redrive", queue=w.q)),
    "redrive elsewhere": lambda w: (
        [*w.read, *w.write, topic("write", w.new), topic("create", w.new)], post("dlq/redrive", queue=w.q, toQueue=w.new),
    ),
    "delete dead letters": lambda w: ([topic("delete", w.q)], delete(f"dlq?queue={w.q}")),
    "delete a dead letter": lambda w: ([topic("delete", w.q)], delete(f"messages/{w.dead}")),
}
# Of the roles, only admin allows these.
ADMIN_CASES = {
    "delete": lambda w: ([topic("delete", w.q)], delete(f"resources/queues/{w.q}")),
    "log start": lambda w: (
        [topic("delete", w.q)], post(f"resources/queues/{w.q}/log-start", partitions=[{"partition": w.word, "offset": 1}]),
    ),
    "delete a group": lambda w: ([group("delete", w.g)], delete(f"consumer-groups/{w.g}")),
    "delete a group on a queue": lambda w: ([group("delete", w.g), *w.read], delete(f"consumer-groups/{w.g}/queues/{w.q}")),
    "refresh": lambda w: ([("alter", "cluster", "kafka-cluster")], post("stats/refresh")),
}


def assert_refused(user, request, missing=None):
    status, answer = user.call(*request)
    assert (status, answer and answer["code"]) == (403, "forbidden"), (request, missing, answer)
    if missing:
        assert f"needs {missing[0]} on ".lower() in answer["error"].lower(), (missing, answer)
    return answer["error"]


def assert_served(user, request):
    answer = user.ok(*request)
    first = answer[0] if isinstance(answer, list) else answer
    assert not first or first.get("success", True), answer


@pytest.mark.parametrize("case", CASES | ADMIN_CASES)
def test_a_request_needs_exactly_its_rights_and_a_deny_beats_a_role(site, case):
    world = World(site)
    needs, request = (CASES | ADMIN_CASES)[case](world)
    for missing in needs:
        # Configuring a queue that is missing is refused for either of its two rights.
        named = None if case == "create" else missing
        refusal = assert_refused(site.user(*(need for need in needs if need != missing)), request, named)
        assert world.word not in refusal or world.word in json.dumps(request), "a refusal by id has no name"
        assert_refused(site.user(*needs, denied=[missing], roles=["read-write"]), request, named)
    assert not site.has_queue(world.new)
    assert_served(site.user(*needs), request)


def test_a_role_allows_what_it_does_without_users(site):
    user, reader, writer = (site.user(roles=[role]) for role in ("read-write", "read-only", "write-only"))
    for case in ("push that creates", "pop that creates", "transaction", "extension", "retry", "widen and configure", "message"):
        assert_served(user, CASES[case](World(site))[1])
    world = World(site)
    for case in ADMIN_CASES.values():
        assert_refused(user, case(world)[1])
    for case in ("push that creates", "replace a timer"):
        assert_refused(reader, CASES[case](world)[1])
        assert_served(writer, CASES[case](world)[1])
    assert_refused(reader, CASES["ack"](world)[1])
    assert_refused(writer, CASES["message"](world)[1])
    assert reader.ok(*CASES["describe"](world)[1])["options"]["retryLimit"] == 77


def test_a_refusal_does_not_tell_what_exists(site):
    world, nobody = World(site), site.user(group("all", "*"))
    for case in ("push", "pop", "describe", "describe as a topic", "fetch", "configure", "seek", "redrive", "list timers"):
        request = CASES[case](world)[1]
        absent = json.loads(json.dumps(request).replace(world.q, world.new))
        assert assert_refused(nobody, request) == assert_refused(nobody, absent).replace(world.new, world.q)
    for case in ("message", "traces", "record a trace", "retry", "delete a dead letter"):
        request = CASES[case](world)[1]
        absent = json.loads(json.dumps(request).replace(world.partition, NO_ID))
        assert assert_refused(nobody, request) == assert_refused(nobody, absent).replace(NO_ID, world.partition)
    assert site.user(*world.read).call(*get(f"messages/{world.partition}/none"))[0] == 404


def test_one_refused_item_refuses_all(site):
    own, other = World(site), World(site)
    user = site.user(*own.write, topic("write", own.new), topic("read", own.q), group("read", "*"))
    for refused in (other.q, own.new):
        assert refused in assert_refused(user, push(item(own.q), item(refused)))
        assert_refused(user, post("transaction", operations=[{"type": "push", **item(it)} for it in (own.q, refused)]))
    assert site.count(own.q) == 2
    acks = [own.ack, {"partitionId": other.partition, "transactionId": "any"}]
    assert other.word not in assert_refused(user, post("ack/batch", consumerGroup=own.g, acknowledgments=acks))
    assert user.ok(*post("ack", **own.ack))[0]["leaseReleased"]


def test_create_on_the_cluster_suffices_against_a_deny_on_the_topic(site):
    for case in ("push that creates", "pop that creates", "schedule for a new queue", "create"):
        world = World(site)
        needs, request = CASES[case](world)
        assert_served(site.user(*needs, ("create", "cluster", "kafka-cluster"), denied=[topic("create", world.new)]), request)


def test_create_changes_no_queue_and_alter_configs_creates_none(site):
    world = World(site)
    creator = site.user(topic("create", "*"))
    assert "AlterConfigs" in assert_refused(creator, post("configure", queue=world.q, options={"retryLimit": 1}))
    assert "Create" in assert_refused(site.user(topic("alterConfigs", "*")), post("configure", queue=world.new))
    twin = unique("twin")
    creator.ok(*post("configure", queue=world.new, options={"ttl": 5}))
    site.ok(*post("configure", queue=twin, options={"ttl": 5}))
    made, usual = (site.ok(*get(f"resources/queues/{it}")) for it in (world.new, twin))
    assert [made[it] for it in ("options", "namespace", "task")] == [usual[it] for it in ("options", "namespace", "task")]


def test_a_writer_may_send_a_transaction_with_a_timer_again(site):
    world = World(site)
    operations = [{"type": "push", **item(world.q), "transactionId": "once"}]
    request, writer = post("transaction", operations=operations, timers=[schedule(world.q, "new")]), site.user(*world.write)
    assert writer.ok(*request)["success"] and writer.ok(*request)["results"][0]["duplicate"]


def test_a_pop_by_namespace_or_task_skips_forbidden_queues(site):
    space = unique("space")
    for name in ("a", "b", "c"):
        site.push(f"{space}.{space}.{name}", name)
    user = site.user(topic("read", f"{space}*"), group("read", "*"), denied=[topic("read", f"{space}.{space}.b")])
    for by in ("namespace", "task"):
        pop = get(f"pop?{by}={space}&consumerGroup={by}&subscriptionMode=all&autoAck=true&batch=9&partitions=9")
        assert sorted(message["data"] for message in user.ok(*pop)["messages"]) == ["a", "c"]
        assert user.call(*pop)[0] == 204
        assert list(site.ok(*get(f"consumer-groups/{by}"))) == [f"{space}.{space}.{name}" for name in "ac"]


def test_options_and_groups_are_only_shown_with_their_own_rights(site):
    world = World(site)
    reader = site.user(*world.read, topic("alter", world.q))
    other = site.user(*world.read, topic("describeConfigs", world.q), group("describe", world.g))
    for route, marks in {
        f"resources/queues/{world.q}": ["retryLimit", "777777"], f"status/queues/{world.q}": ["retryLimit"],
        "resources/queues": ["777777"], f"messages/{world.dead}": ["retryLimit", world.g], "messages": ["queuePriority"],
    }.items():
        without, shown = (json.dumps(user.ok(*get(route))) for user in (reader, other))
        assert world.q in without and all(mark in shown and mark not in without for mark in marks), route
    assert "777777" in json.dumps(site.user(topic("describeConfigs", world.q)).ok(*CASES["describe as a topic"](world)[1]))
    assert "retryLimit" not in reader.ok(*CASES["widen"](world)[1])["options"]


LISTS = [
    "resources/queues", "resources/queues?view=topic", "resources/queues?view=groups", "resources/namespaces",
    "resources/tasks", "resources/partitions?limit=1", "status", "status/queues?limit=1", "consumer-groups?limit=1",
    "consumer-groups/lagging?minLagSeconds=-1&limit=1", "dlq?limit=1", "messages?limit=1", "traces/names",
    "traces/by-name/everywhere?limit=1", "locks?limit=1",
]


def whole_answer(user, route):
    """The headers and the body."""
    request = urllib.request.Request(user.url + API + route, headers={"authorization": f"Bearer {user.key}"})
    with urllib.request.urlopen(request, timeout=90) as response:
        return f"{response.headers}{response.read().decode()}"


def test_lists_have_only_what_a_user_may_see_and_pages_are_full(any_site):
    site = any_site
    # Whatever the order of a list, hidden rows come first.
    hidden, own, _ = World(site, "a-secret"), World(site, "own"), World(site, "z-secret")
    rules = [topic("read", f"{own.word}*"), group("describe", f"{own.word}*"), topic("read", f"{own.lock}*")]
    all_but_own = [topic("all", "a-*"), topic("all", "z-*"), group("all", "a-*"), group("all", "z-*")]
    all_but_own += [topic("all", f"$kv/queen-locks/{it}-*") for it in "az"]
    user, nobody, with_role = site.user(*rules), site.user(), site.user(denied=all_but_own, roles=["read-only"])
    callers = [site, user, nobody, with_role]
    with ThreadPoolExecutor(len(callers)) as pool:
        for route in LISTS:
            # At the same time, because such reads may be shared.
            of_operator, of_user, of_nobody, of_role = pool.map(whole_answer, callers, [route] * len(callers))
            assert "secret" in of_operator or "limit=1" in route, route
            assert own.word in of_user and "secret" not in of_user + of_role and "plain" not in of_user, route
            assert not any(word in of_nobody for word in ("secret", own.word, "everywhere", "link:")), route
    for caller, queues in ((user, 1), (nobody, 0)):
        overview, status = caller.ok(*get("resources/overview")), caller.ok(*get("status"))
        assert (overview["queues"], overview["messages"]["total"], status["messages"]["total"]) == (queues, 2 * queues, 2 * queues)
        assert caller.ok(*get("traces/by-name/everywhere"))["total"] == queues
        assert [name["trace_count"] for name in caller.ok(*get("traces/names"))["trace_names"]] == [1, 1] * queues
    assert user.ok(*get("dlq?limit=1"))["pagination"]["next"] is None
    assert user.ok(*get("status/queues?offset=1"))["queues"] == []
    assert user.ok(*get(f"resources/queues?view=topic&id={hidden.id}")) == {"view": "topic", "queues": [], "users": True}
    assert hidden.g in json.dumps(site.user(("describe", "cluster", "kafka-cluster")).ok(*get("resources/queues?view=groups")))


def test_a_group_is_only_shown_and_changed_on_the_queues_that_a_user_may_see(any_site):
    site, name = any_site, unique("shared")
    own, hidden = f"{name}-own", f"{name}-a-secret"
    # The positions are read in pages of fewer partitions.
    site.ok(*push(*({**item(hidden), "partition": str(number)} for number in range(300)), {**item(own), "partition": "0"}))
    for queue in (own, hidden):
        site.ok(*get(f"pop/queue/{queue}?consumerGroup={name}&subscriptionMode=all&autoAck=true"))
    user = site.user(topic("read", own), group("read", name))
    for route in (f"consumer-groups/{name}?limit=1", "consumer-groups", f"resources/queues?view=offsets&group={name}"):
        answer = whole_answer(user, route)
        assert own in answer and "secret" not in answer and "link:" not in answer, route
    assert user.ok(*post(f"consumer-groups/{name}/subscription", subscriptionTimestamp=LONG_AGO))["rowsUpdated"] == 1
    modes = {row["queueName"]: row["subscriptionMode"] for row in site.ok(*get("consumer-groups")) if row["name"] == name}
    assert modes == {own: "timestamp", hidden: "all"}


def test_pages_of_keys_leave_out_hidden_ones_and_never_end_at_one(any_site):
    site, namespace = any_site, unique("ns")
    visible = ["k-b-0", "k-b-1", "k-d-0"]
    hidden = [f"k-{letter}-secret-{number}" for letter, count in (("a", 1100), ("c", 3), ("e", 3)) for number in range(count)]
    keys = visible + hidden
    for start in range(0, len(keys), 200):
        site.ok(*kv(*(put(namespace, key) for key in keys[start:start + 200])))

    def page(user, **members):
        result = user.ok(*kv({"op": "getPrefix", "ns": namespace, "prefix": "k", **members}))["results"][0]
        return [row["key"] for row in result["rows"]], result["truncated"], result["nextAfter"]

    user = site.user(topic("read", f"$kv/{namespace}/k-b*"), topic("read", f"$kv/{namespace}/k-d-0"))
    assert page(user, limit=2) == (visible[:2], True, "k-b-1")
    assert page(user, limit=1, after="k-b-1") == (visible[2:], False, None)
    assert page(site.user(topic("all", "*"))) == ([], False, None)


def test_ids_are_resolved_after_a_restart(tmp_path):
    with running(tmp_path) as site:
        worlds = {case: World(site) for case in ("ack", "extension", "transaction with a lease", "message", "push")}
    with running(tmp_path) as site:
        for case, world in worlds.items():
            needs, request = CASES[case](world)
            assert_refused(site.user(*needs[1:]), request, needs[0])
            assert_served(site.user(*needs), request)
        assert not site.user().ok(*post(f"lease/{NO_ID}/extend", seconds=5))["success"]


def test_without_create_only_pushes_to_existing_queues_are_spooled_in_maintenance(tmp_path):
    settings = {"QUEEN_SPOOL_ON_MAINTENANCE": "true"}
    with running(tmp_path, **settings) as site:
        site.push("old", 1)
    with running(tmp_path, **settings) as site:
        writer = site.user(topic("write", "*"))
        site.ok(*post("system/maintenance", enabled=True))
        status, answer = eventually("a spooled push", lambda: (it := writer.call(*push(item("old"))))[0] != 503 and it)
        assert (status, answer[0]["status"]) == (201, "buffered")
        assert [writer.call(*push(item("new")))[0] for _ in range(2)] == [503, 503]
        site.ok(*post("system/maintenance", enabled=False))
        eventually("the drain", lambda: site.count("old") == 2)
        assert not site.has_queue("new")


def test_a_writer_without_create_is_served_while_the_database_is_away(tmp_path, own_server):
    postgres = Postgres(own_server)
    with running(tmp_path, DATABASE_URL=own_server, QUEEN_SPOOL_ON_OUTAGE="true") as site:
        site.push("old", 1)
        writer, nobody = site.user(topic("write", "*")), site.user()
        with postgres.away(site):
            assert writer.ok(*push(item("old")))[0]["status"] == "buffered"
            assert writer.call(*push(item("new")))[0] == 503
            assert [it.ok(*get("status/buffers"))["pending"] for it in (site, nobody)] == [1, 0]
        eventually("the drain", lambda: site.has_queue("old") and site.count("old") == 2)
        assert not site.has_queue("new")
