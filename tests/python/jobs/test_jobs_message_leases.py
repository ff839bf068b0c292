"""Leases per message over HTTP: the option, pops and acks, and how they meet the other features."""

import re
import urllib.request

import pytest
from command import Cli
from conftest import TIMEOUT_S, eventually
from job_site import GROUP, HOUR_MS, QUEUE, ack_of, names
from kafka_batches import Record, batch
from kafka_compaction import HELD, release
from kafka_groups import Group
from kafka_node import new_name
from kafka_transactions import Brokers, Producer
from kafka_wire import ok
from limited_memory import at_once
from message_leases import BOUND, WITHOUT_JOB_CONTROL, Parallel
from rembus_link import PUBLICATION, Link
from store_features import OFF
from stream_queries import Query
from stream_queries import ack_of as cycle_ack_of
from users import OPERATOR_KEY, USERS, Caller, Operator


def attempts(messages):
    return [(message["data"], message["deliveryAttempt"]) for message in messages]


def metrics(jobs, *families):
    with urllib.request.urlopen(f"{jobs.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
        found = dict(re.findall(rf'queen_(\w+){{.*queue="{jobs.queue}".* (\S+)', response.read().decode()))
    return [float(found.get(family, "nan")) for family in families]


def test_the_option_is_kept_until_it_is_reset_and_a_bad_value_is_named(parallel):
    for reset in {"leaseMode": "partition"}, {"leaseMode": None}, {"mode": "replace"}:
        assert parallel.configure(leaseMode="message").ignored == ""
        assert parallel.configure(retryLimit=1).body["options"]["leaseMode"] == "message"
        assert "leaseMode" not in parallel.ok("POST", "configure", {"queue": parallel.queue} | reset)["options"]
    for value in "messages", "", True, 1:
        answer = parallel.send("POST", "configure", {"queue": parallel.queue, "leaseMode": value})
        assert (answer.status, answer.body["error"]) == (400, '`leaseMode` must be "partition" or "message"')
    assert parallel.configure(lease_mode="message").ignored == "lease_mode (did you mean leaseMode?)"


def test_without_the_feature_the_option_is_ignored_with_what_to_do(start_node):
    jobs = Parallel(start_node("http", **OFF).url)
    answer, cli = jobs.configure(leaseMode="message", retryLimit=7), Cli(jobs.url)
    assert re.fullmatch(r"leaseMode \(.*shared-leases.*system/features.*\)", answer.ignored)
    assert "leaseMode" not in answer.body["options"] and answer.body["options"]["retryLimit"] == 7
    jobs.push("a", "b")
    assert names(jobs.pop() + jobs.pop()) == ["a"]
    assert "queen features enable shared-leases" in cli.error("queue", "set", QUEUE, "leaseMode=message")
    cli.run("features", "enable", "shared-leases", "--yes")
    eventually("the feature", lambda: not jobs.of("other").configure(leaseMode="message").ignored)
    assert cli.json("queue", "set", QUEUE, "leaseMode=message")["options"]["leaseMode"] == "message"
    assert names(jobs.await_pop()) == ["b"]


def test_an_ack_settles_only_its_message(parallel):
    parallel.push(*"abcd")
    a, b, c = parallel.pop(batch=3)
    [d] = parallel.pop()
    assert parallel.is_refused(a | {"leaseId": d["leaseId"]})
    assert not parallel.ack(c)["leaseReleased"] and parallel.ack(d)["leaseReleased"]
    assert parallel.ack(c)["noop"] and parallel.is_refused(d)
    parallel.ack(a, "retry")
    assert attempts(parallel.pop(batch=9)) == [("a", 2)]
    parallel.ack(b | {"leaseId": ""})
    assert parallel.pending() == 1


def test_a_pop_without_batch_takes_one_message(parallel):
    for partition in "01":
        parallel.push(*"abcde", partition=partition)
    for rest in "", "/partition/0", "?partitions=0", "?autoAck=true", "?autopilot=true":
        answer = parallel.ok("GET", f"pop/queue/{parallel.queue}{rest}")
        assert len(answer["messages"]) == 1, rest
    assert answer["autopilot"]["batch"] == 1


def test_a_failure_releases_the_rest_of_its_lease_in_its_partition_uncounted(parallel):
    parallel.configure(retryLimit=0, deliveryLimit=1)
    parallel.push(*"abc")
    parallel.push("d", partition="1")
    a, b, c, _ = sorted(parallel.pop(batch=4, partitions=2), key=lambda message: message["data"])
    assert parallel.ack(a, "failed")["dlq"] and parallel.unfinished() == (1, 0, 2)
    parallel.ack(b)
    assert names(parallel.pop(batch=9, partitions=2)) == ["c"]
    assert parallel.is_refused(c) and parallel.letters() == ["a"]


def test_an_extension_concerns_one_lease(parallel):
    a, b = parallel.take("a", "b")

    def extend(message, seconds):
        return parallel.ok("POST", f"lease/{message['leaseId']}/extend", {"seconds": seconds})

    assert extend(a, 86_400)["expiresAt"] == extend(a, 1)["expiresAt"] > extend(b, 1)["expiresAt"]
    parallel.ack(a)
    assert not extend(a, 1)["success"]


def test_the_mode_changes_while_messages_are_leased(parallel):
    parallel.configure(leaseMode="partition")
    parallel.push(*"abcde")
    a, b = parallel.pop(batch=2)
    assert parallel.pop() == []
    parallel.create()
    [c] = parallel.await_pop()
    parallel.configure(leaseMode="partition")
    parallel.ack_all([b, c])
    assert parallel.pop() == []
    parallel.ack(a, "retry")
    [a] = parallel.pop(batch=9)
    parallel.ack(a)
    assert names([a, *parallel.pop(), *parallel.pop()]) == ["a", "d"]


def test_delays_and_retries_count_for_each_message(parallel):
    parallel.configure(backoffMs=100, retryLimit=1)
    a, b, c = parallel.take(*"abc")
    parallel.ack(a, "failed", retryAfterMs=HOUR_MS)
    for message in c, b:
        again, took_s = parallel.seconds_until_retry(message)
        assert took_s >= 0.1 and again["deliveryAttempt"] == 2 and parallel.ack(again, "failed")["dlq"]
    assert parallel.unfinished() == (0, 1, 0)


def test_after_an_expiry_the_last_attempt_is_alone(parallel):
    parallel.configure(deliveryLimit=2)
    parallel.push("fatal", "harmless")
    expired, _ = parallel.pop(batch=2, leaseSeconds=1)
    assert attempts(parallel.await_pop(batch=9, leaseSeconds=1)) == [("fatal", 2)]
    assert not parallel.ok("POST", "transaction", {"operations": [ack_of(expired, type="ack")]})["success"]
    assert attempts(parallel.await_pop(batch=9)) == [("harmless", 2)]
    assert eventually("a dead letter", lambda: parallel.pop() or parallel.letters()) == ["fatal"]


def test_one_request_makes_several_dead_letters_and_a_redrive_is_for_their_group(parallel):
    parallel.configure(retryLimit=0)
    parallel.push(*"abcd")
    results = parallel.ack_batch(list(map(ack_of, parallel.pop(batch=4), ["dlq", "completed", "failed", "dlq"])))
    assert [result["dlq"] for result in results] == [True, False, True, True]
    assert (parallel.letters(), parallel.pending()) == (list("acd"), 0)
    parallel.ok("POST", "dlq/redrive", {"queue": parallel.queue, "consumerGroup": GROUP, "groupOnly": True})
    assert (names(parallel.pop(batch=9)), names(parallel.pop("others", batch=9))) == (list("acd"), list("abcd"))


def test_a_transaction_needs_its_own_lease_and_no_neighbour_rolls_it_back(parallel):
    messages, results = parallel.take(*map(str, range(24))), parallel.of(new_name())

    def commit(message):
        operations = [ack_of(message, type="ack"), {"type": "push", "items": results.items(message["data"])}]
        return parallel.ok("POST", "transaction", {"operations": operations, "requiredLeases": [message["leaseId"]]})

    assert commit(messages[0] | {"leaseId": messages[1]["leaseId"]})["reason"] == "ack_rejected"
    answers = at_once(24, lambda at: (commit if at % 2 else parallel.ack)(messages[at]))
    assert all(answer["success"] for answer in [*answers, commit(messages[1])]), answers
    assert sorted(map(int, names(results.pop(batch=99)))) == list(range(1, 24, 2)) and parallel.pending() == 0


def test_pops_get_only_committed_records_of_kafka(lease_node):
    jobs = Parallel(lease_node.url, new_name())
    ok(lease_node.connect().create(jobs.queue, 1))
    jobs.create(kafkaPayload="plain")
    producer = Producer(Brokers([lease_node], jobs.queue)).start(600_000)
    for value, commits in (b"1", True), (b"2", False), (b"3", True):
        producer.send(value)
        producer.finish(commits)
    producer.send(b"4")
    messages = jobs.await_pop() + jobs.await_pop(batch=9)
    assert names(messages) == [1, 3] and jobs.pop() == [] and jobs.unfinished() == (2, 0, 0)
    producer.finish()
    jobs.ack_all(messages + jobs.await_pop())
    eventually("no lag", lambda: not jobs.pop() and jobs.pending() == 0)


def test_a_seek_ends_leases_and_delays_and_forgets_acks(parallel):
    a, b, c = parallel.take(*"abc")
    parallel.delay(b)
    parallel.ack(c)
    parallel.seek(0)
    assert parallel.unfinished() == (0, 0, 0) and parallel.is_refused(a)
    assert names(parallel.pop(batch=9)) == list("abc")


@pytest.mark.parametrize("way", ["ack", "purge", "retention", "seek", "commit", pytest.param("compaction", marks=pytest.mark.full)])
def test_a_partition_that_is_full_of_leases_delivers_nothing_until_there_is_room(lease_node, way):
    jobs, wire = Parallel(lease_node.url, new_name()), lease_node.connect()
    ok(wire.create(jobs.queue, 1, HELD if way == "compaction" else {}))
    jobs.create(kafkaPayload="plain")
    wire.append(batch(*[Record(b"0", b"key")] * BOUND), topic=jobs.queue)
    wire.append(batch(Record(b"1", b"key")), topic=jobs.queue)
    held = jobs.pop(batch=BOUND + 1)
    answer = jobs.send("GET", f"pop/queue/{jobs.queue}?consumerGroup={GROUP}")
    assert len(held) == BOUND and answer.status == 204 and "x-queen-full" in answer.headers
    {
        "ack": lambda: jobs.ack(held[-1]),
        "purge": lambda: jobs.remove_below(BOUND),
        "retention": lambda: jobs.configure(retentionBytes=1),
        "compaction": lambda: release(wire, jobs.queue),
        "seek": lambda: jobs.seek(BOUND),
        "commit": lambda: ok(Group(wire, GROUP).commit({0: BOUND}, topic=jobs.queue)),
    }[way]()
    assert names(jobs.await_pop()) == [1]
    if way in ("purge", "retention", "compaction"):
        jobs.ack(held[0])
    assert jobs.pending() == (BOUND if way == "ack" else 1)


def test_retention_of_completed_messages_stops_at_the_oldest_unfinished_one(parallel):
    a, b, c = (parallel.take(name)[0] for name in "abc")
    parallel.ack_all([a, c])
    parallel.configure(retentionEnabled=True, completedRetentionSeconds=1)
    eventually("retention", lambda: parallel.ok("GET", f"resources/queues/{parallel.queue}")["totals"]["total"] == 2)
    parallel.seconds_until_retry(b)


@pytest.mark.parametrize(("first", "was_deleted"), [([], False), ([], True), (["first"], False)])
def test_retention_of_completed_messages_waits_for_pops_without_a_group_in_a_new_partition(parallel, first, was_deleted):
    jobs = parallel.of(f"{parallel.queue}-groupless")

    def stored():
        return jobs.ok("GET", f"resources/queues/{jobs.queue}")["totals"]["total"]

    if was_deleted:
        jobs.pop(None)
        jobs.ok("DELETE", f"consumer-groups/__QUEUE_MODE__/queues/{jobs.queue}")
    for name in first:
        jobs.push(name)
    assert names(jobs.pop(None, autoAck="true")) == first
    jobs.push("unread", partition="new")
    assert len(jobs.pop(autoAck="true", batch=9, partitions=9)) == len(first) + 1
    jobs.configure(retentionEnabled=True, completedRetentionSeconds=1)
    # These are newer, and go in two rounds, so retention has looked at "unread" by then.
    parallel.configure(retentionEnabled=True, completedRetentionSeconds=1)
    witnesses = [parallel.take(name)[0] for name in "ab"]
    for witness, left in zip(witnesses, (1, 0), strict=True):
        parallel.ack(witness)
        eventually("retention", lambda left=left: parallel.ok("GET", f"resources/queues/{parallel.queue}")["totals"]["total"] == left)
    eventually("only the unread message to stay", lambda: stored() == 1)
    jobs.ok("DELETE", f"consumer-groups/__QUEUE_MODE__/queues/{jobs.queue}")
    eventually("retention without that group", lambda: stored() == 0)


def test_lag_max_size_and_lists_count_what_is_not_completed(parallel):
    parallel.configure(maxSize=4)
    _, b, c, d = parallel.take(*"abcd")
    parallel.ack_all([b, d])
    parallel.delay(c)
    assert [parallel.try_push(name).status for name in "efg"] == [201, 201, 429]
    [position] = parallel.ok("GET", f"consumer-groups/{GROUP}")[parallel.queue]["partitions"]
    depth = parallel.ok("GET", f"resources/queues/{parallel.queue}/depth?group={GROUP}")
    assert (position["offsetLag"], depth["pending"], position["totalConsumed"]) == (4, 4, 2)
    for status, expected in ("processing", "a"), ("completed", "bd"), ("pending", "cef"):
        listed = parallel.ok("GET", f"messages?queue={parallel.queue}&status={status}")["messages"]
        assert sorted(message["transactionId"] for message in listed) == list(expected)
    parallel.remove_below(5)
    assert (parallel.pending(), parallel.unfinished()) == (1, (0, 0, 0))


def test_a_pop_frees_the_room_of_a_delayed_message_that_was_removed(parallel):
    parallel.configure(maxSize=2)
    a, b = parallel.take("a", "b")
    parallel.delay(a)
    parallel.ack(b)
    parallel.remove_below(1)
    eventually("no lag", lambda: not parallel.pop() and parallel.pending() == 0)
    parallel.push("c", "d")


def test_a_target_counts_first_deliveries_and_only_undelivered_messages_are_overdue(parallel):
    parallel.configure(sla="99% within 1us")
    parallel.pop()
    _, b, _ = parallel.take(*"abc")
    parallel.seconds_until_retry(b)
    parallel.push("d", "e")
    eventually("the meter", lambda: metrics(parallel, "queue_sla_messages_total", "queue_sla_overdue_messages") == [3, 2])


def test_pops_acks_and_extensions_need_the_rights_to_the_queue_and_the_group(start_node):
    operator = Operator(start_node("http", **USERS).url)
    owner = Parallel(operator.url, key=OPERATOR_KEY).create()
    [message] = owner.take("a")
    rights = {"topic": QUEUE, "group": GROUP}
    for kinds in ["topic"], ["group"], ["topic", "group"]:
        name, may = "-".join(kinds), len(kinds) == 2
        user = operator.add_user(name)
        for kind in kinds:
            operator.allow(name, "read", rights[kind], kind)
        assert user.call("GET", f"/api/v1/pop/queue/{QUEUE}?consumerGroup={GROUP}")[0] == (204 if may else 403)
        assert user.call("POST", f"/api/v1/lease/{message['leaseId']}/extend", {})[1].get("success", False) == may
        user.call("POST", "/api/v1/ack", ack_of(message))
        assert owner.pending() == (0 if may else 1)


def test_streams_and_conflating_groups_keep_partition_leases(parallel):
    query = Query(Caller(parallel.url, None), parallel.queue)
    query.push(1, 2)
    messages = query.pop()
    assert names(parallel.pop(conflation="true")) == [2]
    query.push(3)
    assert query.pop(wait=False) == parallel.pop() == []
    assert query.cycle(messages[0]["partitionId"], ack=cycle_ack_of(messages))["success"]
    assert names(query.pop()) == [3]
    query.group = "misnamed"
    answer = query.cycle(messages[0]["partitionId"], ack=cycle_ack_of(query.pop()), consumer_group=query.group)
    assert "leaseMode" in answer["error"]


async def test_a_rembus_subscriber_keeps_partition_leases(lease_node, parallel):
    parallel.push("a", "b", partition="Default")
    link = await Link.open(lease_node, "listener")
    await link.command("subscribe", parallel.queue, msg_from=2**62)
    await link.command("reactive", status=True)
    assert (await link.receive_kind(PUBLICATION))[-1] == ["a"] and parallel.unfinished() == (0, 0, 0)
    await link.socket.close()


def test_commands_and_metrics_show_leased_delayed_and_due_messages_and_a_full_partition(start_node, store):
    jobs = Parallel(start_node("http", **store, **WITHOUT_JOB_CONTROL).url).create()
    jobs.push_many(BOUND)
    held, cli = jobs.pop(batch=BOUND), Cli(jobs.url)
    jobs.delay(*held[:2])
    jobs.ack_all(held[2:5], "retry")
    counts = {"leased": 1995, "delayed": 2, "due": 3, "fullPartitions": 1}
    shown = cli.json("queue", "show", QUEUE)
    assert shown["unfinished"] == shown["groups"][0]["unfinished"] == counts
    assert re.search(r"Leased +1995\nDelayed +2\nDue +3\nFull partitions +1\n", cli.terminal("queue", "show", QUEUE))
    for command in "show", "lag":
        assert "1995 leased, 2 delayed, 3 due (full)" in cli.terminal("group", command, GROUP)
    families = [f"durable_{name}" for name in ("leased_messages", "delayed_messages", "due_messages", "full_partitions")]
    eventually("the metrics", lambda: metrics(jobs, *families) == list(counts.values()))
    assert cli.payloads("pop", QUEUE, "-g", GROUP, "-n", 3) == [2, 3, 4] and jobs.unfinished() == (1995, 2, 0)
