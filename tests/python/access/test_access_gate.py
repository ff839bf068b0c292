"""Every way to write meets every refusal: a refused write is not stored, published or charged."""

import asyncio
import base64
import contextlib
import itertools
import json

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_rights import SETTINGS
from kafka_wire import produce_request, produced
from rembus_link import OK, PUBLICATION, Link
from stream_queries import Query
from users import Operator

TENANT = "11111111-1111-4111-8111-111111111111"
API = "/api/v1"
LIMITS, GRANT = (f"{API}/system/{kind}/quota/{TENANT}" for kind in ("durable", "ephemeral"))
# It takes minutes to pay for one such payload.
LARGE, RATE = "x" * 80_000, 400
# The stored bytes are only measured while they have a limit.
ROOMY = {"maxStoredBytes": 1 << 40}


class Case:
    """A new user with a client quota, and a new queue. Each way to write returns its refusal, if the client is told one."""

    numbers = itertools.count()
    reply_wait_ms = TIMEOUT_S * 1000

    def __init__(self, node, way):
        self.node, self.way, self.operator = node, way, Operator(node.url, TENANT)
        self.name = self.queue = f"case{next(self.numbers)}"
        self.user = self.operator.add_user(self.name, roles=["read-write"])
        self.root = f"{API}/ephemeral" if way in EPHEMERAL else API
        self.item = {"queue": self.queue, "partition": "0", "payload": LARGE}
        self.operator.ok("PUT", LIMITS, ROOMY)
        self.operator.ok("PUT", GRANT, {"enabled": True})
        self.configure()
        if way == "cycle":
            self.query = Query(self.user, f"{self.name}-in")
            self.partition = self.query.partition()
        elif way in LETTERS:
            self.push()
            [self.letter] = self.user.ok("GET", f"{API}/pop/queue/{self.queue}")["messages"]
            ack = {name: self.letter[name] for name in ("transactionId", "partitionId", "leaseId")}
            self.user.ok("POST", f"{API}/ack", ack | {"status": "dlq"})
        self.operator.set_quota(self.name, producerByteRate=RATE)

    def configure(self, **options):
        self.operator.ok("POST", f"{self.root}/configure", {"queue": self.queue, "options": options})

    def post(self, route, body):
        status, answer = self.user.call("POST", f"{self.root}/{route}", body)
        if route == "exchange" and status == 200:
            [answer] = answer["pushes"]
        return None if isinstance(answer, list) else answer.get("code") or answer.get("reason")

    def push_as(self, caller, queue, *payloads):
        """A push to the same kind of queue. Returns its status."""
        items = [{"queue": queue, "partition": "0", "payload": payload} for payload in payloads]
        body = {"queue": queue, "messages": items} if self.way in EPHEMERAL else {"items": items}
        return caller.call("POST", f"{self.root}/push", body)[0]

    def push(self):
        return self.post("push", {"items": [self.item]})

    def batches(self):
        return self.post("push", {"items": [self.item], "kafkaBatches": [{"count": 1}]})

    def transaction(self, **members):
        return self.post("transaction", {"operations": [{"type": "push", "items": [self.item]}], **members})

    def schedule(self):
        payload = base64.b64encode(json.dumps(LARGE).encode()).decode()
        return {"op": "schedule", "queue": self.queue, "timerKey": "k", "delayMs": 3_600_000, "txn": "t", "payload": payload}

    def timer(self):
        return self.post("timers", {"operations": [self.schedule()]})

    def timer_in_transaction(self):
        return self.post("transaction", {"operations": [], "timers": [self.schedule()]})

    def cycle(self, **members):
        _, answer = self.query.send("cycle", partition_id=self.partition, push_items=[self.item], **members)
        return answer.get("code") or answer.get("reason")

    def redrive(self):
        return self.post("dlq/redrive", {"queue": self.queue})

    def retry(self):
        return self.post(f"messages/{self.letter['partitionId']}/{self.letter['transactionId']}/retry", {})

    def ephemeral_push(self):
        return self.post("push", {"queue": self.queue, "messages": [{"payload": LARGE}]})

    def exchange(self):
        return self.post("exchange", {"pushes": [{"queue": self.queue, "messages": [{"payload": LARGE}]}]})

    def request(self):
        return self.post("request", {"queue": self.queue, "payload": LARGE, "timeout": self.reply_wait_ms})

    def requests(self):
        return self.post("requests", {"requests": [{"id": 1, "queue": self.queue, "payload": LARGE, "timeout": self.reply_wait_ms}]})

    def produce(self):
        answer = self.node.connect(self.user.key).ask(produce_request({0: batch(LARGE.encode())}, self.queue))
        return produced(answer)[0].error_code or None

    async def write(self):
        if self.way != "publish":
            return getattr(self, self.way)()
        link = await open_link(self.node, self.user.key)
        await link.send(PUBLICATION, self.queue, [LARGE])
        # A call waits until the link owes nothing, so the publication has been refused by then.
        await asyncio.wait_for(link.call("rid"), TIMEOUT_S)
        await link.socket.close()
        return None

    def stored(self):
        if self.way in EPHEMERAL:
            return self.operator.ok("GET", f"{self.root}/queues/{self.queue}/depth")["pending"]
        if self.way in TIMERS:
            return len(self.operator.ok("GET", f"{API}/timers/{self.queue}")["rows"])
        entries = [{"queue": self.queue, "partition": partition, "offset": 0} for partition in ("0", "Default")]
        return sum(len(entry["records"]) for entry in self.operator.ok("POST", f"{API}/fetch", {"entries": entries})["entries"])

    def is_charged(self):
        if self.way == "produce":
            return self.node.connect(self.user.key).ask(produce_request({0: batch(b"1")}, self.queue)).throttle_time_ms > 0
        return {201: False, 429: True}[self.push_as(self.user, "probe", 1)]


LETTERS, TIMERS = ["redrive", "retry"], ["timer", "timer_in_transaction"]
PUSHES, EPHEMERAL = ["push", "batches", "transaction", "cycle"], ["ephemeral_push", "exchange", "request", "requests"]
HTTP = PUSHES + LETTERS + TIMERS + EPHEMERAL


@contextlib.contextmanager
def quota(case):
    assert case.push_as(case.user, "debt", LARGE) == 201
    yield "rate_limited"
    case.operator.set_quota(case.name)


@contextlib.contextmanager
def rights(case):
    case.operator.deny(case.name, "write", case.queue)
    yield "forbidden"
    case.operator.remove_rules(case.name)


@contextlib.contextmanager
def switch(case):
    route, member, value, code = "maintenance", "enabled", True, "maintenance"
    if case.way in EPHEMERAL:
        route, value, code = "ephemeral", False, "ephemeral_disabled"
    elif case.way in TIMERS:
        route, member, value, code = "kv-timers", "timersSchedule", False, "timers_disabled"
    case.operator.ok("POST", f"{API}/system/{route}", {member: value})
    yield code
    case.operator.ok("POST", f"{API}/system/{route}", {member: not value})


@contextlib.contextmanager
def storage(case):
    if case.way in EPHEMERAL:
        case.operator.ok("PUT", GRANT, {"enabled": True, "maxBytes": 1000})
        yield "ephemeral_quota_exceeded"
        case.operator.ok("PUT", GRANT, {"enabled": True})
    else:
        case.operator.ok("PUT", LIMITS, {"maxStoredBytes": 1})
        eventually("a survey", lambda: case.push_as(case.operator, "debt", 1) == 403)
        yield "timer_limit_exceeded" if case.way in TIMERS else "storage_quota_exceeded"
        case.operator.ok("PUT", LIMITS, ROOMY)


@contextlib.contextmanager
def rate(case):
    target, body = (GRANT, {"enabled": True}) if case.way in EPHEMERAL else (LIMITS, ROOMY)
    case.operator.ok("PUT", target, body | {"maxMsgsPerSec": 1})
    assert case.push_as(case.operator, "debt", *range(300)) == 201
    yield "rate_limited"
    case.operator.ok("PUT", target, body)


@contextlib.contextmanager
def full_queue(case):
    """The engine refuses, on whichever shard has the queue. By then the tenant's rate is charged too."""
    case.configure(**{"maxLength": 1, "policy": "reject"} if case.way in EPHEMERAL else {"maxSize": 1})
    assert case.push_as(case.operator, case.queue, 1) == 201
    case.operator.ok("PUT", LIMITS, {"maxBytesPerSec": RATE})
    yield "queue_full"


# Kafka pauses for rates and full queues, and Rembus for the quota. Dead letters count for no quota, and timers for no queue.
REFUSALS = {
    quota: PUSHES + TIMERS + EPHEMERAL,
    rights: [*HTTP, "produce", "publish"],
    switch: [*HTTP, "produce", "publish"],
    storage: [*HTTP, "produce", "publish"],
    rate: [*HTTP, "publish"],
    full_queue: [*PUSHES, *EPHEMERAL * 3, "publish"],
}


@pytest.fixture
def node(start_node):
    settings = {"QUEEN_TENANCY_HEADER": "true", "QUEEN_JOB_OPTIONS": "true", "QUEEN_SPOOL_ON_MAINTENANCE": "false"}
    return start_node(**SETTINGS, **settings, QUEEN_DATA_SHARDS="2")


async def open_link(node, key):
    return await Link.open(node, additional_headers={"Authorization": f"Bearer {key}"})


async def subscriber_of(case):
    link = await open_link(case.node, case.operator.add_user(f"{case.name}-reader", roles=["read-write"]).key)
    assert (await link.command("subscribe", case.queue))[2] == OK
    await link.command("reactive", status=True)
    return link


@pytest.mark.parametrize("refusal", REFUSALS, ids=lambda refusal: refusal.__name__)
async def test_a_refused_write_is_not_stored_published_or_charged(node, refusal):
    for way in REFUSALS[refusal]:
        case = Case(node, way)
        subscriber, before = await subscriber_of(case), case.stored()
        with refusal(case) as code:
            told = await case.write()
        assert told == code if way in HTTP else told or way == "publish", (way, told)
        assert case.stored() == before + (refusal is full_queue), way
        assert not case.is_charged(), way
        await subscriber.call("rid")
        assert LARGE not in str(subscriber.frames), way
        await subscriber.socket.close()


async def test_a_write_that_is_stored_is_charged(node):
    for way in [*HTTP, "produce"]:
        case = Case(node, way)
        before, case.reply_wait_ms = case.stored(), 1
        if way in LETTERS:
            case.operator.ok("PUT", LIMITS, {"maxBytesPerSec": RATE})
        assert await case.write() == ("no_reply" if way in ("request", "requests") else None), way
        eventually(f"the {way}", lambda case=case, before=before: case.stored() == before + 1)
        assert case.is_charged(), way


def test_a_write_that_the_log_rolls_back_is_not_charged(node):
    case = Case(node, "cycle")
    assert case.cycle(ack={"transactionId": "t", "leaseId": TENANT, "status": "completed", "count": 1}) == "bad_lease"
    assert case.transaction(requiredLeases=[TENANT])
    assert case.post("push", {"items": [case.item], "ifQueueIds": {case.queue: TENANT}}) == "queue_not_found"
    assert case.post("push", {"items": [case.item, {}]}) == "bad_request"
    assert (case.stored(), case.is_charged()) == (0, False)


def test_what_a_full_queue_refuses_does_not_count_as_stored(node):
    case = Case(node, "push")
    case.operator.set_quota(case.name)
    with full_queue(case):
        case.operator.ok("PUT", LIMITS, {"maxStoredBytes": 3 * len(LARGE)})
        for _ in range(4):
            assert case.push() == "queue_full"
        case.user.ok("PUT", f"{API}/kv/space/key", {"value": 1, "forever": True})


async def test_the_quota_decides_before_the_rights_and_those_before_a_switch(node):
    for way in "push", "transaction", "cycle", "timer", "ephemeral_push", "request":
        case = Case(node, way)
        with rights(case):
            with quota(case), switch(case):
                assert await case.write() == "rate_limited", way
            with switch(case):
                assert await case.write() == "forbidden", way
