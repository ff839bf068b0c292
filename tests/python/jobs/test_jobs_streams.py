"""The routes of streams: queries, state, cycles and claims, on both databases."""

import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import eventually
from deployment import deployed
from stream_queries import ROOT, Query, ack_of, delete, upsert
from timer_site import TimerNode, millisecond_of
from users import Caller

NO_ID = str(uuid.UUID(int=1))
MIB = 1 << 20


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def brokers(request, tmp_path_factory):
    """Callers of two brokers on PostgreSQL, or twice of the one on SQLite."""
    with deployed(TimerNode, request.param, tmp_path_factory) as deployment:
        yield [Caller(node.url, None) for node in deployment.start_pair()]


@pytest.fixture
def query(brokers):
    return Query(brokers[0], f"q{uuid.uuid4().hex}")


@pytest.fixture
def other(query, brokers):
    """The query at the other broker."""
    return query.at(brokers[1])


def test_runners_that_register_at_once_get_one_query(brokers):
    body = {"name": "at once", "source_queue": "in", "config_hash": "one"}
    with ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(lambda api: api.ok("POST", f"{ROOT}/queries", body), brokers * 4))
    assert len({answer["query_id"] for answer in answers}) == 1
    assert sum(answer["fresh"] for answer in answers) == 1


def test_another_hash_is_refused_until_a_reset_deletes_the_state(query, other):
    partition, neighbour = query.partition(), Query(query.api, f"{query.name}-2", query.source)
    for owner in query, neighbour:
        owner.cycle(partition, *(upsert(f"k{n}", n) for n in range(1200)))
    assert other.register(sink_queue="elsewhere")[1]["reset"] is False
    status, refusal = other.register(config_hash="two")
    assert (status, refusal["success"], refusal["code"]) == (409, False, "stream_changed")
    assert len(query.state(partition)) == 1200

    expected = {"success": True, "query_id": query.id, "name": query.name, "config_hash": "two", "fresh": False, "reset": True}
    assert other.register(config_hash="two", reset=True) == (200, expected)
    assert (query.state(partition), len(neighbour.state(partition))) == ({}, 1200)
    assert [query.register(config_hash=it)[0] for it in ("one", "two")] == [409, 200]


def test_the_same_hash_moves_a_query_to_another_source_and_keeps_its_state(query):
    partition = query.partition()
    query.cycle(partition, upsert("k", 1))
    assert query.register(source_queue="another")[1]["query_id"] == query.id
    assert (query.state(partition), query.claim(partition)[1]) == ({"k": 1}, ["missing"])


def test_a_deleted_query_is_unknown_on_every_route(query, other):
    partition = query.partition()
    query.cycle(partition, upsert("k", 1))
    assert [other.api.ok("DELETE", f"{ROOT}/queries/{query.name}")["deleted"] for _ in range(2)] == [True, False]
    named = {"partition_id": partition}
    for route, members in ("cycle", named), ("state/get", named), ("state/partitions", {}), ("claim", {"partition_ids": []}):
        assert query.ask(route, **members)["reason"] == "unknown_query"
    assert Query(query.api, query.name).state(partition) == {}


def test_state_is_read_by_key_prefix_and_ripeness_in_byte_order(query, other):
    partition = query.partition()
    rows = {
        "": None, "a%\x1f1": {"windowEnd": 10}, "a%\x1f2": {"windowEnd": 10.5}, "a%\x1f3": {"windowEnd": "1"},
        "a_\0": [1], "ab": {"windowEnd": -1}, "é": {"acc": {"windowEnd": 1}}, "\U0010ffff": "last",
    }
    answer = query.cycle(partition, upsert("gone", 1), *(upsert(*row) for row in reversed(rows.items())), delete("gone"), delete("no"))
    assert (answer["state_ops_applied"], answer["ack_result"], answer["queueName"]) == (11, None, query.source)
    assert list(other.state(partition, keys=[]).items()) == list(rows.items())
    for members, expected in [
        ({"key_prefix": "a%"}, ["a%\x1f1", "a%\x1f2", "a%\x1f3"]),
        ({"key_prefix": "a_"}, ["a_\0"]),
        ({"ripe_at_or_before": 10}, ["a%\x1f1", "ab"]),
        ({"ripe_at_or_before": 11, "key_prefix": "a%\x1f"}, ["a%\x1f1", "a%\x1f2"]),
        ({"keys": ["é", "a", "ab", "é"]}, ["ab", "é"]),
        ({"keys": ["é", "ab"], "key_prefix": "x"}, []),
    ]:
        assert list(other.state(partition, **members)) == expected, members
    assert other.state(query.partition("another")) == other.state(NO_ID) == {}


def test_state_beyond_a_small_read_is_returned_whole(query):
    partition, rows = query.partition(), {key: key * 300_000 for key in "abc"}
    query.cycle(partition, *(upsert(*row) for row in rows.items()))
    assert query.state(partition) == rows


@pytest.mark.full
def test_a_value_may_have_16_mib_and_a_read_is_never_cut_short(query):
    partition, largest = query.partition(), "x" * (16 * MIB - 2)
    status, refusal = query.send("cycle", partition_id=partition, state_ops=[upsert("a", largest + "x")])
    assert (status, refusal["code"]) == (413, "state_too_large")
    for key in "ab":
        query.cycle(partition, upsert(key, largest))
    assert query.state(partition, keys=["b"]) == {"b": largest}
    status, refusal = query.send("state/get", partition_id=partition)
    assert (status, refusal["code"]) == (413, "state_too_large")


def test_a_cycle_commits_state_output_and_ack_once_however_often_it_is_sent(query, other):
    query.push(1, 2)
    messages = query.pop()
    partition, members = messages[0]["partitionId"], {"output": ["sum"], "ack": ack_of(messages), "consumer_group": query.group}
    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(lambda at: at.cycle(partition, upsert("sum", 3), **members), [query, other] * 2))
    assert sorted(answer["push_results"][0]["duplicate"] for answer in answers) == [False, True, True, True]
    assert all(answer["ack_result"] == {"success": True, "count": 2, "lease_released": True, "dlq": False} for answer in answers)

    query.push(4)
    [next_one] = other.pop()
    other.cycle(partition, upsert("sum", 7), ack=ack_of([next_one]))
    assert query.cycle(partition, upsert("sum", 3), **members)["success"]
    assert (next_one["data"], query.state(partition), query.output()) == (4, {"sum": 7}, ["sum"])


def test_a_cycle_without_its_lease_or_beyond_it_writes_nothing(query, other):
    query.push("done")
    [done] = query.pop()
    partition = done["partitionId"]
    query.cycle(partition, ack=ack_of([done]))
    query.push(1)
    query.push(1, partition="elsewhere")
    expired, elsewhere = query.pop(lease_s=1), query.pop("elsewhere")
    leased = other.pop()
    query.api.ok("POST", "/api/v1/push", {"items": [{"queue": query.source, "partition": "p", "transactionId": "later", "payload": 2}]})
    for members, reason in [
        ({"ack": ack_of(expired)}, "bad_lease"),
        ({"ack": ack_of(leased, leaseId=elsewhere[0]["leaseId"])}, "bad_lease"),
        ({"ack": ack_of(leased, leaseId="")}, "bad_lease"),
        ({"ack": ack_of(leased), "consumer_group": "another"}, "bad_lease"),
        ({"ack": ack_of(leased, transactionId="later")}, "ack_rejected"),
        ({"ack": ack_of(leased, transactionId=done["transactionId"])}, "ack_rejected"),
        ({"partition_id": NO_ID}, "unknown_partition"),
    ]:
        answer = query.cycle(partition, upsert("k", 1), output=[1], **members)
        assert (answer["success"], answer["reason"]) == (False, reason), members
    assert (query.state(partition), query.output()) == ({}, [])
    assert query.cycle(partition, ack=ack_of(leased))["success"]
    assert [message["data"] for message in other.pop()] == [2]


def test_a_cycle_that_keeps_its_lease_holds_the_rest_back_in_order(query, other):
    query.push(*range(5))
    messages = query.pop()
    partition = messages[0]["partitionId"]
    for at in other, query:
        answer = at.cycle(partition, output=[0], ack=ack_of(messages[:2], transactionId=""), release_lease=False)
        assert answer["ack_result"]["lease_released"] is False
    assert query.cycle(partition, ack=ack_of(messages[2:3]), release_lease=False)["success"]
    assert query.pop(wait=False) == []
    # Another status ends the lease, and is no failure.
    query.api.ok("POST", "/api/v1/configure", {"queue": query.source, "options": {"retryLimit": 0}})
    assert query.cycle(partition, ack=ack_of(messages[3:], status="failed"))["ack_result"]["count"] == 0
    assert ([message["data"] for message in query.pop()], query.output()) == ([3, 4], [0])


def test_a_cycle_that_keeps_its_lease_stops_behind_the_last_counted_message_with_its_id(query, other):
    query.api.ok("POST", "/api/v1/configure", {"queue": query.source, "options": {"dedupWindowSeconds": 0}})
    for ids, count, left in ("abcd", 3, "bcd"), ("abaca", 4, "ca"), ("bcad", 1, "d"), ("ab", 99, "b"):
        for name in ids:
            item = {"queue": query.source, "partition": ids, "transactionId": name, "payload": name}
            query.api.ok("POST", "/api/v1/push", {"items": [item]})
        messages = query.pop(ids)
        partition = messages[0]["partitionId"]
        assert other.cycle(partition, ack=ack_of(messages, transactionId="a", count=count), release_lease=False)["success"]
        assert other.cycle(partition, ack=ack_of(messages, status="failed"))["success"]
        assert "".join(message["data"] for message in other.pop(ids)) == left


@pytest.mark.parametrize("last_id", ["same", ""])
def test_a_cycle_that_keeps_its_lease_counts_past_a_message_for_another_group(query, other, last_id):
    api, source = query.api, query.source
    api.ok("POST", "/api/v1/configure", {"queue": source, "options": {"dedupWindowSeconds": 0}})
    item = {"queue": source, "partition": "p", "transactionId": "same"}
    api.ok("POST", "/api/v1/push", {"items": [item | {"payload": 1}]})
    [given_up] = api.ok("GET", f"/api/v1/pop/queue/{source}?consumerGroup=x&subscriptionMode=all")["messages"]
    names = {name: given_up[name] for name in ("transactionId", "partitionId", "leaseId")}
    api.ok("POST", "/api/v1/ack", names | {"consumerGroup": "x", "status": "dlq"})
    assert api.ok("POST", "/api/v1/dlq/redrive", {"queue": source, "consumerGroup": "x", "groupOnly": True})["redriven"] == 1
    api.ok("POST", "/api/v1/push", {"items": [item | {"payload": 2}]})
    query.push(3)
    messages = query.pop()
    partition = messages[0]["partitionId"]
    assert other.cycle(partition, ack=ack_of(messages[:2], transactionId=last_id), release_lease=False)["success"]
    assert other.cycle(partition, ack=ack_of(messages[2:], status="failed"))["success"]
    assert [message["data"] for message in messages + other.pop()] == [1, 2, 3, 3]


def test_a_flush_closes_a_window_once_and_an_equal_one_later_again(query, other):
    partition = query.partition()
    for closed in 1, 2:
        query.cycle(partition, upsert("open", 1), upsert("younger", 1))
        # Runners whose clocks differ find different windows ripe.
        flushes = [(query, ["open"]), (other, ["open"]), (other, ["open", "younger"]), (query, ["open"])]
        with ThreadPoolExecutor(4) as pool:
            answers = list(pool.map(lambda it: it[0].cycle(partition, *map(delete, it[1]), output=[1]), flushes))
        assert sorted(answer.get("reason", "") for answer in answers) == ["", *["already_flushed"] * 3]
        eventually("the output", lambda closed=closed: len(query.output()) >= closed)
        assert query.output() == [1] * closed


def test_equal_changes_of_state_alone_are_all_written(query):
    partition = query.partition()
    for value in 1, 2, 1:
        query.cycle(partition, upsert("k", value))
        assert query.state(partition) == {"k": value}


def test_the_items_of_a_cycle_are_pushed_as_in_a_push(query):
    partition, sink = query.partition(), {"queue": query.sink}
    items = [
        sink | {"partition": "", "payload": 1, "transactionId": "a", "headers": {"type": "sum"}},
        {"payload": "skipped"},
        sink | {"data": 2, "messageId": NO_ID},
    ]
    results = query.cycle(partition, push_items=items)["push_results"]
    assert [(result["transactionId"], result["duplicate"]) for result in results] == [("a", False), (NO_ID, False)]
    answer = query.cycle(partition, upsert("k", 1), push_items=[items[0], sink | {"payload": 3}])
    assert ([result["duplicate"] for result in answer["push_results"]], query.state(partition)) == ([True, False], {"k": 1})
    popped = query.api.ok("GET", f"/api/v1/pop/queue/{query.sink}/partition/Default?batch=9")["messages"]
    assert [(message["data"], message.get("headers")) for message in popped] == [(1, {"type": "sum"}), (2, None), (3, None)]
    assert popped[0]["id"] == results[0]["messageId"]


def test_a_claim_leases_only_idle_partitions_of_the_source(query, other):
    idle, busy, backlog = (query.partition(name) for name in ("idle", "busy", "backlog"))
    foreign = Query(query.api, f"{query.name}-2").partition()
    assert other.claim(foreign, NO_ID)[1] == ["missing"] * 2
    for name in "busy", "backlog":
        query.push(1, partition=name)
    query.pop("busy")
    before_ms = time.time() * 1000
    answer, statuses = other.claim(idle, busy, backlog, idle, lease_seconds=9999)
    assert (statuses, answer["lease_seconds"]) == (["claimed", "busy", "backlog"], 600)
    assert [partition["partition"] for partition in answer["partitions"]] == ["idle", "busy", "backlog"]
    assert abs(answer["now_ms"] - before_ms) < 60_000
    assert abs(millisecond_of(answer["partitions"][0]["lease_expires_at"]) - 600_000 - before_ms) < 60_000

    query.push("meanwhile", partition="idle")
    assert (query.claim(idle)[1], query.pop("idle", wait=False)) == (["busy"], [])
    ack = {"transactionId": "", "leaseId": answer["lease_id"], "status": "completed", "count": 0}
    assert query.cycle(idle, output=["closed"], ack=ack)["success"]
    assert [message["data"] for message in query.pop("idle")] == ["meanwhile"]


def test_of_several_claims_at_once_one_gets_each_partition(query, other):
    partitions = [query.partition(f"p{n}") for n in range(5)]
    with ThreadPoolExecutor(4) as pool:
        claims = list(pool.map(lambda at: at.claim(*partitions)[1], [query, other] * 2))
    assert [sorted(statuses) for statuses in zip(*claims, strict=True)] == [["busy", "busy", "busy", "claimed"]] * 5


def test_a_claim_lapses_and_needs_no_cursor(query):
    partition = query.partition()
    query.api.ok("GET", f"/api/v1/pop/queue/{query.source}?consumerGroup=late&subscriptionMode=new")
    first, statuses = query.claim(partition, consumer_group="late", lease_seconds=1)
    assert statuses == ["claimed"]
    eventually("the end of the lease", lambda: query.claim(partition, consumer_group="late")[1] == ["claimed"])
    assert query.cycle(partition, ack={"leaseId": first["lease_id"]}, consumer_group="late")["reason"] == "bad_lease"
    assert query.claim(partition, consumer_group="unknown")[1] == ["backlog"]


def test_partitions_with_state_are_listed_in_pages_by_id(query, other):
    names = {query.partition(f"p{n}"): f"p{n}" for n in range(4)}
    query.partition("stateless")
    for partition in names:
        query.cycle(partition, upsert("a", 1), upsert("b", 1))
    first = other.ask("state/partitions", limit=2)
    second = other.ask("state/partitions", limit=2, after=first["next"])
    listed = [(row["partition_id"], row["partition"], row["queue"]) for row in first["partitions"] + second["partitions"]]
    assert (listed, second["next"]) == ([(*it, query.source) for it in sorted(names.items())], None)
    assert other.ask("state/partitions", untouched_for_ms=3_600_000)["partitions"] == []
    eventually("state that is old enough", lambda: len(other.ask("state/partitions", untouched_for_ms=50)["partitions"]) == 4)


def test_a_mistake_is_named(query):
    named = {"partition_id": query.partition()}
    for route, members, expected in [
        ("queries", {"name": "n", "source_queue": "q"}, "`config_hash` is missing"),
        ("cycle", {}, "`partition_id` is missing"),
        ("cycle", named | {"query_id": query.name}, "`query_id` must be an id"),
        ("cycle", named | {"state_ops": [upsert("k", 1), {"type": "merge", "key": "k"}]}, "`state_ops[1]`: `type` must be"),
        ("cycle", named | {"state_ops": [upsert("k" * 2049, 1)]}, "`key` must be at most 2048 bytes"),
        ("state/get", named | {"keys": [1]}, "`keys` must be an array of strings"),
        ("state/partitions", {"limit": 0}, "`limit` must be"),
        ("claim", {"partition_ids": [NO_ID] * 1001}, "`partition_ids` has more than 1000"),
    ]:
        status, refusal = query.send(route, **members)
        assert (status, expected in refusal["error"]) == (400, True), refusal
    longest = "".join(uuid.uuid4().hex for _ in range(64))
    query.cycle(named["partition_id"], upsert(longest, 1))
    assert query.state(named["partition_id"]) == {longest: 1}
