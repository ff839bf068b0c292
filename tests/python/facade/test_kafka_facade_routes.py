"""What the broker's public routes offer a facade. On PostgreSQL, `one` and `other` are two brokers."""

import json
import urllib.error
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import TIMEOUT_S, eventually
from credentials import SECRET, TENANTS, token
from deployment import deployed
from kafka_node import OPERATOR, HttpNode
from kafka_transactions import Brokers, Producer
from kafka_wire import TOPIC, ok

SECURE = {"JWT_ENABLED": "true", "JWT_SECRET": SECRET, "QUEEN_TENANCY_HEADER": "true"}
UNKNOWN, OUT_OF_RANGE = "UNKNOWN_TOPIC_OR_PARTITION", "OFFSET_OUT_OF_RANGE"
WAIT_MS = 30_000


class Client:
    """Calls one broker about one queue."""

    def __init__(self, node, queue, bearer=OPERATOR):
        self.node, self.queue, self.bearer = node, queue, bearer

    def send(self, method, route, body=None):
        """Returns the status and the JSON of the response."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {self.bearer}"}
        request = urllib.request.Request(f"{self.node.url}/api/v1/{route}", data, headers, method=method)
        try:
            response = urllib.request.urlopen(request, timeout=WAIT_MS / 1000 + TIMEOUT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, json.load(response)

    def configure(self, conditions=None, **options):
        return self.send("POST", "configure", {"queue": self.queue, "options": options, **(conditions or {})})

    def create(self, **options):
        return good(self.configure({"ifAbsent": True}, **options))["queueId"]

    def delete(self):
        good(self.send("DELETE", f"resources/queues/{self.queue}"))

    def topic(self, query=""):
        return self.send("GET", f"resources/queues/{self.queue}?view=topic{query}")

    def options(self):
        return good(self.topic())["queue"]["options"]

    def watch(self, since, wait_ms=WAIT_MS):
        return self.send("POST", "fetch", {"watch": {"queue": self.queue, "since": since}, "maxWaitMs": wait_ms})

    def item(self, partition=0, payload=1, **members):
        return {"queue": self.queue, "partition": str(partition), "payload": payload, **members}

    def push(self, *items, **members):
        return self.send("POST", "push", {"items": items or [self.item()], **members})

    def transact(self, *items, **members):
        return self.send("POST", "transaction", {"operations": [{"type": "push", "items": items}], **members})

    def fetch(self, *entries, **members):
        entries = [{"queue": self.queue, **entry} for entry in entries]
        return good(self.send("POST", "fetch", {"entries": entries, **members}))["entries"]

    def found(self, time, partition=0):
        found = self.fetch({"partition": partition, "atTimestamp": time}, missing="empty")[0]["found"]
        return found and (found["offset"], found["timestamp"])

    def move_starts(self, *partitions, **members):
        return self.send("POST", f"resources/queues/{self.queue}/log-start", {"partitions": partitions, **members})

    def parked(self):
        request = urllib.request.Request(
            f"{self.node.url}/metrics/prometheus", headers={"Authorization": f"Bearer {OPERATOR}"}
        )
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
            return sum(float(line.split()[-1]) for line in response if line.startswith(b"queen_parked_long_polls"))

    def waiting(self, pool, call, *arguments, **members):
        """Starts a call, and returns its future once the broker has parked it."""
        eventually("no waiting request", lambda: self.parked() == 0)
        future = pool.submit(call, *arguments, **members)
        eventually("a waiting request", lambda: future.done() or self.parked() > 0)
        assert not future.done(), future.result()
        return future


def good(response):
    status, body = response
    assert status in (200, 201), body
    return body


def refusal(response):
    status, body = response
    return status, body["code"] if status >= 400 else None


def ends(changes):
    return {partition["index"]: partition["logEndOffset"] for partition in changes["partitions"]}


def envelope(time_ms):
    return {"k": None, "t": time_ms, "v": "YQ=="}


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def nodes(request, tmp_path_factory):
    """Two brokers on PostgreSQL, or twice the same one on SQLite."""
    with deployed(HttpNode, request.param, tmp_path_factory, **SECURE) as deployment:
        yield deployment.start_pair()


@pytest.fixture
def one(nodes):
    return Client(nodes[0], f"q-{uuid.uuid4()}")


@pytest.fixture
def other(nodes, one):
    return Client(nodes[1], one.queue)


@pytest.fixture
def pool():
    with ThreadPoolExecutor(8) as pool:
        yield pool


def test_of_several_creations_at_once_one_wins(one, other, pool):
    def create(width):
        return (one, other)[width % 2].configure({"ifAbsent": True}, kafkaWidth=width)

    answers = list(pool.map(create, range(1, 9)))
    assert sorted(map(refusal, answers)) == [(200, None)] + 7 * [(409, "queue_exists")]
    created = next(body for status, body in answers if status == 200)
    shown = good(other.topic())["queue"]
    assert (shown["id"], shown["options"]["kafkaWidth"]) == (created["queueId"], created["options"]["kafkaWidth"])
    assert (created["options"]["leaseTime"], shown["namespace"]) == (60, one.queue)


def test_of_several_changes_of_the_same_options_one_wins(one, other, pool):
    one.create(kafkaWidth=1, namespace="own")
    seen = one.options()

    def change(number):
        return (one, other)[number % 2].configure({"ifOptions": seen}, kafkaConfigs={"segment.ms": number})

    answers = list(pool.map(change, range(1, 9)))
    assert sorted(map(refusal, answers)) == [(200, None)] + 7 * [(409, "options_changed")]
    changed = next(body for status, body in answers if status == 200)
    assert (other.options()["kafkaConfigs"], changed["namespace"]) == (changed["options"]["kafkaConfigs"], "own")


def test_a_width_never_shrinks_and_other_options_stay(one, other):
    good(one.configure(retryLimit=9, kafkaFirstWidth=4, kafkaPartitions="numbered"))
    for options, width in [({"kafkaFirstWidth": 9}, 4), ({"kafkaWidth": 6}, 6), ({"kafkaWidth": 2}, 6)]:
        shown = good(other.configure(**options))["options"]
        assert (shown["kafkaWidth"], shown["retryLimit"]) == (width, 9)
    plain = good(one.send("GET", f"resources/queues/{one.queue}"))
    assert (plain["kafkaWidth"], plain["kafkaPartitions"]) == (6, "numbered")


def test_retention_follows_the_topic_configs_unless_the_call_names_it(one, other):
    def retention():
        queue = good(one.topic())["queue"]
        return queue["retentionMs"], queue["options"]["retentionBytes"]

    good(one.configure(kafkaConfigs={"retention.ms": "1500000", "retention.bytes": 1000}))
    assert retention() == (1_500_000, 1000)
    good(other.configure(kafkaConfigs={"cleanup.policy": "compact", "retention.bytes": None}))
    assert retention() == (-1, 0)
    good(other.configure(kafkaConfigs={"cleanup.policy": None}, retentionSeconds=700))
    assert retention() == (700_000, 0)


def test_the_list_of_topics_counts_partitions_and_knows_the_highest(one, other):
    queue_id = one.create(kafkaConfigs={"cleanup.policy": "compact"})
    good(one.push(one.item(5), one.item("eu")))
    listed = good(other.send("GET", "resources/queues?view=topic"))
    [row] = [row for row in listed["queues"] if row["name"] == one.queue]
    assert (listed["view"], row["id"], row["partitions"], row["indexes"]) == ("topic", queue_id, 2, 6)
    assert row["options"]["kafkaConfigs"] == {"cleanup.policy": "compact"}
    assert good(other.send("GET", f"resources/queues?view=topic&id={queue_id}"))["queues"] == [row]
    sizes = good(other.send("GET", f"resources/queues/{one.queue}?view=bytes"))["partitions"]
    assert sorted(size["name"] for size in sizes if size["retainedBytes"] > 0) == ["5", "eu"]


def test_ranked_partitions_are_shown_with_their_names(one, other):
    one.create(kafkaPartitions="ranked")
    for name in ["b", "a"]:
        good(one.push(one.item(name)))
    assert {head["index"]: head["name"] for head in good(other.topic())["partitions"]} == {0: "b", 1: "a"}


def test_a_watch_with_the_id_of_a_deleted_queue_does_not_find_its_successor(one):
    old = one.create()
    one.delete()
    new = one.create()

    def watch(queue_id):
        return one.send("POST", "fetch", {"watch": {"queue": one.queue}, "ifQueueIds": {one.queue: queue_id}})

    assert refusal(watch(old)) == (404, "queue_not_found")
    assert good(watch(new))["queue"]["id"] == new


def test_a_watch_ends_with_what_has_changed_or_with_the_queue(one, other, pool):
    good(one.push(one.item(0), one.item(1)))
    first = good(one.topic())
    assert (first["complete"], ends(first)) == (True, {0: 1, 1: 1})
    watch = one.waiting(pool, one.watch, first["tag"])
    good(other.push(one.item(1)))
    second = good(watch.result(TIMEOUT_S))
    assert (second["complete"], ends(second)) == (False, {1: 2})
    watch = one.waiting(pool, one.watch, second["tag"])
    other.delete()
    assert refusal(watch.result(TIMEOUT_S)) == (404, "queue_not_found")


def test_a_wait_for_metadata_is_not_ended_by_messages(one, other, pool):
    good(one.push())
    wait = one.waiting(pool, one.topic, f"&since={good(one.topic())['tag']}&maxWaitMs={WAIT_MS}")
    good(one.push())
    good(other.configure(kafkaWidth=7))
    changes = good(wait.result(TIMEOUT_S))
    assert (changes["queue"]["options"].get("kafkaWidth"), ends(changes)) == (7, {0: 2})


def test_a_tag_is_good_at_any_broker(one, other, pool):
    good(one.push(one.item(0), one.item(1)))
    tag = good(one.topic())["tag"]
    assert good(other.watch(tag, wait_ms=1))["partitions"] == []
    watch = other.waiting(pool, other.watch, tag)
    good(one.push(one.item(1)))
    assert ends(good(watch.result(TIMEOUT_S)))[1] == 2
    for garbage in ["", "x", "0-ffffffffffffffff-0-0"]:
        changes = good(other.watch(garbage))
        assert (changes["complete"], ends(changes)) == (True, {0: 1, 1: 2})


@pytest.mark.parametrize("born", ["1023", pytest.param("named", marks=pytest.mark.full)])
def test_a_fetch_waits_for_partitions_without_rows(one, other, pool, born):
    one.create()
    entries = [{"partition": name, "offset": 0} for name in [*range(1023), born]]
    fetch = one.waiting(pool, one.fetch, *entries, missing="empty", maxWaitMs=WAIT_MS)
    good(other.push(one.item(born, "first")))
    *empty, last = fetch.result(TIMEOUT_S)
    assert [record["payload"] for record in last["records"]] == ["first"]
    assert {(entry.get("error"), entry["highWatermark"]) for entry in empty} == {(None, 0)}


def test_only_a_partition_is_empty_if_it_is_missing(one, other, pool):
    entry = {"partition": 3, "offset": 0}
    assert one.fetch(entry, missing="empty", maxWaitMs=WAIT_MS)[0]["error"] == UNKNOWN
    one.create()
    assert one.fetch(entry)[0]["error"] == UNKNOWN
    assert one.fetch({**entry, "offset": 1}, missing="empty")[0]["error"] == OUT_OF_RANGE
    fetch = one.waiting(pool, one.fetch, entry, missing="empty", maxWaitMs=WAIT_MS)
    other.delete()
    assert fetch.result(TIMEOUT_S)[0]["error"] == UNKNOWN


def test_a_demanded_queue_is_never_made_again(one, other):
    old = {"ifQueueIds": {one.queue: one.create()}}
    assert [result["offset"] for result in good(one.push(one.item(), one.item(), **old))] == [0, 1]
    assert good(one.transact(one.item(), **old))["results"][0]["offset"] == 2
    other.delete()
    assert refusal(one.push(**old)) == (404, "queue_not_found")
    beside = {**one.item(), "queue": f"{one.queue}-beside"}
    assert [result["status"] for result in good(one.push(one.item(9), beside, **old))] == ["failed", "queued"]
    rolled_back = good(one.transact(beside, one.item(), **old))
    assert (rolled_back["success"], rolled_back["reason"], rolled_back["failedIndex"]) == (False, "queue_not_found", 1)
    assert good(one.push(beside))[0]["offset"] == 1
    assert refusal(one.configure({"ifQueueId": old["ifQueueIds"][one.queue]})) == (404, "queue_not_found")
    assert refusal(other.topic()) == (404, "queue_not_found")


def test_a_queue_with_the_same_name_is_another_one(one, other):
    old = {"ifQueueIds": {one.queue: one.create()}}
    good(one.transact(one.item(), **old))
    other.delete()
    new = {"ifQueueIds": {one.queue: other.create()}}
    assert good(one.push(**new))[0]["offset"] == 0
    assert refusal(one.push(**old)) == (404, "queue_not_found")
    assert one.fetch({"partition": 0, "offset": 0}, **old)[0]["error"] == UNKNOWN
    assert len(one.fetch({"partition": 0, "offset": 0}, **new)[0]["records"]) == 1
    start = {"partition": 0, "offset": 1}
    assert refusal(one.move_starts(start, ifQueueId=old["ifQueueIds"][one.queue])) == (404, "queue_not_found")


def test_a_transaction_does_not_write_to_a_queue_that_another_broker_has_deleted(one, other):
    old = {"ifQueueIds": {one.queue: one.create()}}
    good(one.push())
    other.delete()
    assert good(one.transact(one.item(), **old))["reason"] == "queue_not_found"


def test_the_items_of_pushes_at_once_get_consecutive_offsets(one, other, pool):
    demand = {"ifQueueIds": {one.queue: one.create()}}
    pushes = pool.map(lambda client: good(client.push(*[one.item()] * 50, **demand)), [one, other] * 4)
    runs = sorted([result["offset"] for result in results] for results in pushes)
    assert runs == [list(range(first, first + 50)) for first in range(0, 400, 50)]


def test_envelopes_are_found_by_their_timestamps(one, other):
    def items(*times):
        return [one.item(0, envelope(time), kafkaTimestamp=time) for time in times]

    good(one.push(*items(1000, 3000, 2000)))
    good(one.transact(*items(2500, 5000, 5000)))
    found = [other.found(time) for time in [0, 1001, 3001, 5001, "max"]]
    assert found == [(0, 1000), (1, 3000), (4, 5000), None, (4, 5000)]
    good(one.move_starts({"partition": 0, "offset": 2}))
    assert [other.found(time) for time in [0, 2001]] == [(2, 2000), (3, 2500)]
    good(one.push())
    assert (other.found(5001)[0], other.found(0, partition=8)) == (6, None)


def test_a_start_only_moves_forward_and_within_its_log(one, other):
    good(one.push(*[one.item(partition) for partition in [0, 1, "eu"] for _ in range(5)]))
    second = next(head["id"] for head in good(one.topic())["partitions"] if head["index"] == 1)

    def moved(*partitions):
        results = good(other.move_starts(*partitions))["partitions"]
        return [(result.get("logStartOffset"), result.get("error")) for result in results]

    starts = [{"partition": 0, "offset": 3}, {"partitionId": second, "offset": 4}, {"partition": "eu", "offset": "end"}]
    assert moved(*starts) == moved(*starts) == [(3, None), (4, None), (5, None)]
    wrong = [{"partition": 0, "offset": 1}, {"partition": 1, "offset": 6}, {"partition": 2, "offset": 0}]
    assert moved(*wrong) == [(3, None), (4, OUT_OF_RANGE), (None, UNKNOWN)]
    assert moved(wrong[2]) == [(None, UNKNOWN)]
    [entry] = one.fetch({"partition": 0, "offset": 2})
    assert (entry["error"], entry["logStartOffset"]) == (OUT_OF_RANGE, 3)
    eventually("an audit line", lambda: any("log_start" in line and one.queue in line for line in other.node.log))
    good(one.configure(kafkaConfigs={"cleanup.policy": "compact"}))
    assert refusal(other.move_starts({"partition": 0, "offset": 5})) == (409, "cleanup_policy")


def test_only_an_administrator_moves_starts_and_only_those_of_its_own_queue(one):
    good(one.push())
    shown = good(one.topic())
    start = {"partitionId": shown["partitions"][0]["id"], "offset": 1}
    assert refusal(Client(one.node, one.queue, token(role="read-write")).move_starts(start)) == (403, "forbidden")
    stranger = Client(one.node, one.queue, token(role="admin", tenant_id=TENANTS[0]))
    assert refusal(stranger.watch(shown["tag"])) == (404, "queue_not_found")
    assert good(stranger.send("GET", f"resources/queues?view=topic&id={shown['queue']['id']}"))["queues"] == []
    good(stranger.push())
    assert good(stranger.move_starts(start))["partitions"][0]["error"] == UNKNOWN
    assert good(Client(one.node, one.queue, token(role="read-only")).topic())["partitions"] == shown["partitions"]


@pytest.mark.full
def test_a_transaction_takes_50_000_items_and_64_operations_on_keys(one):
    items = [one.item(number % 8) for number in range(50_000)]
    put = {"op": "put", "ns": "queen-kafka", "value": 1, "forever": True}
    keys = [{**put, "key": f"qk:{one.queue}:{number}"} for number in range(64)]
    committed = good(one.transact(*items, kv=keys))
    assert (committed["success"], len(committed["results"])) == (True, 50_064)
    assert ends(good(one.topic())) == dict.fromkeys(range(8), 6250)


def test_a_tenant_without_a_grant_and_without_room_still_commits_offsets(one):
    tenant_id = str(uuid.uuid4())
    tenant = Client(one.node, one.queue, token(role="read-write", tenant_id=tenant_id))
    good(tenant.push())
    good(one.send("PUT", f"system/durable/quota/{tenant_id}", {"maxStoredBytes": 1}))
    eventually("a full quota", lambda: refusal(tenant.push()) == (403, "storage_quota_exceeded"))
    put = {"op": "put", "ns": "queen-kafka", "key": "qk:group:g:t:0", "value": {"offset": 1}, "forever": True}
    assert good(tenant.send("POST", "kv", [put]))["results"][0]["applied"]
    assert good(tenant.send("POST", "transaction", {"kv": [put]}))["success"]
    assert refusal(Client(one.node, "new", tenant.bearer).configure({"ifAbsent": True})) == refusal(tenant.push())


def test_an_unknown_view_gets_the_usual_answer_as_in_the_releases(one):
    good(one.configure())
    for route, member in [("resources/queues", "queues"), (f"resources/queues/{one.queue}", "name")]:
        answer = good(one.send("GET", f"{route}?view=summary"))
        assert member in answer and "view" not in answer


def test_wrong_members_are_named_and_change_nothing(one):
    entry, some_id = {"queue": one.queue, "offset": 0}, str(uuid.uuid4())
    for (status, body), named in [
        (one.configure(kafkaWidth=100_001), "kafkaWidth"),
        (one.configure(kafkaConfigs={"retention.mss": "1"}), "retention.mss"),
        (one.configure(kafkaConfigs={"retention.mss": None}), "retention.mss"),
        (one.configure(kafkaConfigs={"retention.ms": "-2"}), "retention.ms"),
        (one.configure({"ifQueueId": "7"}), "ifQueueId"),
        (one.configure({"ifAbsent": True, "ifQueueId": some_id}), "ifAbsent"),
        (one.configure({"ifOptions": {"kafkaWidth": "wide"}}), "ifOptions"),
        (one.push(ifQueueIds={one.queue: "7"}), "ifQueueIds"),
        (one.push(one.item(kafkaTimestamp=1.5)), "kafkaTimestamp"),
        (one.transact(one.item(), ifQueueIds={one.queue: None}), "ifQueueIds"),
        (one.send("POST", "fetch", {"entries": [entry], "missing": "skip"}), "missing"),
        (one.send("POST", "fetch", {"entries": [entry], "watch": {"queue": "q"}}), "watch"),
        (one.send("POST", "fetch", {"entries": [entry, {"queue": "q", "atTimestamp": 1}]}), "atTimestamp"),
        (one.send("POST", "fetch", {"entries": [entry] * 1025}), "1024"),
        (one.topic("&maxWaitMs=-1"), "maxWaitMs"),
        (one.move_starts({"partitionId": "7", "offset": 0}), "partitionId"),
        (one.move_starts({"offset": 0}), "partition"),
    ]:
        assert status == 400 and named in body["error"], body
    assert refusal(one.configure({"ifOptions": {}})) == refusal(one.topic()) == (404, "queue_not_found")


def test_a_fetch_says_where_to_go_on_behind_aborted_records_and_markers(start_node):
    node = start_node()
    ok(node.connect().create(width=1))
    client, producer = Client(node, TOPIC), Producer(Brokers([node], TOPIC)).start()

    def read(offset):
        [entry] = client.fetch({"partition": 0, "offset": offset}, positions=True)
        offsets = [record["offset"] for record in entry["records"]]
        return offsets, entry["nextOffset"], entry["lastStableOffset"], entry["logEndOffset"]

    for commits in [True, False]:
        producer.send(b"a", b"b")
        producer.finish(commits)
    producer.send(b"open")
    assert (read(0), read(2), read(6)) == (([0, 1], 6, 6, 7), ([], 6, 6, 7), ([], 6, 6, 7))
    assert good(client.move_starts({"partition": 0, "offset": "end"}))["partitions"][0]["logStartOffset"] == 6


def test_a_stopping_broker_answers_its_watches(start_node, pool):
    client = Client(start_node(mode="http"), TOPIC)
    client.create()
    watch = client.waiting(pool, client.watch, good(client.topic())["tag"])
    assert client.node.stop() == 0
    assert good(watch.result(TIMEOUT_S))["partitions"] == []
