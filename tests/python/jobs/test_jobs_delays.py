"""A failed message holds its partition for its group until its delay is over."""

import asyncio
import os
import time

import pytest
from conftest import eventually
from job_site import GROUP, HOUR_MS, QUEUE, SWITCH, Jobs, ack_of, names, start
from kafka_batches import Record, batch
from kafka_compaction import HELD, read, release
from kafka_wire import TOPIC, ok
from rembus_link import PUBLICATION, Link
from timer_site import now, time_of


def failed_for_an_hour(jobs, *more):
    """Pushes `a` and more, and lets `a` fail."""
    jobs.configure(backoffMs=HOUR_MS)
    jobs.push("a", *more)
    [message] = jobs.pop()
    jobs.ack(message, "failed")
    assert jobs.pop() == []
    return message


def test_the_delay_grows_to_its_ceiling_and_the_last_attempt_has_none(job_store, time_factor):
    jobs = start(job_store)
    jobs.configure(backoffMs=100, backoffFactor=3, backoffMaxMs=400, retryLimit=3)
    jobs.push("a", "b")
    [message] = jobs.pop()
    for delay_s in 0.1, 0.3, 0.4:
        message, took_s = jobs.seconds_until_retry(message)
        assert delay_s <= took_s < (delay_s + 0.05) * time_factor
    jobs.configure(backoffMs=HOUR_MS, backoffMaxMs=None)
    assert jobs.ack(message, "failed")["dlq"]
    [message] = jobs.pop()
    # If it went on with the count of the other, it would wait for an hour.
    jobs.configure(backoffMs=100, backoffFactor=100)
    assert message["data"] == "b" and jobs.seconds_until_retry(message)[1] >= 0.1


def test_only_the_group_and_the_partition_of_a_failure_wait(job_store):
    jobs = start(job_store)
    failed_for_an_hour(jobs, "b")
    jobs.push("c")
    jobs.push("elsewhere", partition="1")
    assert names(jobs.pop(batch=10, partitions=10)) == ["elsewhere"]
    assert jobs.pop(route=f"pop/queue/{QUEUE}/partition/0") == []
    assert sorted(names(jobs.pop("others", batch=10, partitions=10))) == ["a", "b", "c", "elsewhere"]
    [entry] = jobs.ok("POST", "fetch", {"entries": [{"queue": QUEUE, "partition": "0", "offset": 0}]})["entries"]
    assert len(entry["records"]) == 3


def test_of_a_batch_the_failed_message_waits_with_all_behind_it(job_store):
    jobs = start(job_store)
    jobs.configure(backoffMs=300)
    jobs.push("a", "b", "c", "d")
    acks = map(ack_of, jobs.pop(batch=3), ["completed", "failed", "completed"])
    started = time.monotonic()
    jobs.ok("POST", "ack/batch", {"consumerGroup": GROUP, "acknowledgments": list(acks)})
    assert names(jobs.await_pop(batch=10)) == ["b", "c", "d"] and time.monotonic() - started >= 0.3


def test_a_plain_retry_and_an_expired_lease_have_no_delay_and_a_delay_is_no_delivery(job_store):
    jobs = start(job_store)
    jobs.configure(backoffMs=HOUR_MS, deliveryLimit=3)
    jobs.push("a")
    jobs.ack(jobs.pop()[0], "retry")
    assert names(jobs.pop(leaseSeconds=1)) == ["a"]
    [message] = jobs.await_pop()
    for _ in range(3):
        message, took_s = jobs.seconds_until_retry(message, "retry", retryAfterMs=50)
        assert took_s >= 0.05
    assert jobs.ok("GET", f"dlq?queue={QUEUE}")["total"] == 0


def test_after_an_expiry_a_last_attempt_shares_its_pop_with_no_other_partition(job_store):
    jobs = start(job_store)
    jobs.configure(deliveryLimit=2)
    for name in ("one", "other"):
        jobs.push(name, partition=name)
    assert len(jobs.pop(batch=9, partitions=2, leaseSeconds=1)) == 2
    [fatal] = jobs.await_pop(batch=9, partitions=2, leaseSeconds=1)
    [harmless] = jobs.await_pop(batch=9, partitions=2)
    jobs.ack(harmless)
    eventually("a dead letter", lambda: not jobs.pop() and jobs.ok("GET", f"dlq?queue={QUEUE}")["total"])
    letters = jobs.ok("GET", f"dlq?queue={QUEUE}")["messages"]
    assert [letter["transactionId"] for letter in letters] == [fatal["transactionId"]]


def test_a_last_attempt_is_alone_even_behind_a_message_that_has_more_left(job_store):
    jobs = start(job_store)
    jobs.configure(deliveryLimit=3)
    jobs.push("fatal", "flaky")
    jobs.ack(jobs.pop(batch=2)[1], "failed", retryAfterMs=0)
    assert names(jobs.pop(batch=2, leaseSeconds=1)) == ["fatal", "flaky"]
    assert names(jobs.await_pop(batch=2)) == ["fatal"]


def test_the_message_before_a_last_attempt_shares_its_pop_with_other_partitions(job_store):
    jobs = start(job_store)
    jobs.configure(deliveryLimit=3)
    jobs.push("before", "last")
    jobs.ack(jobs.pop(batch=2)[1], "failed", retryAfterMs=0)
    assert names(jobs.pop(batch=2, leaseSeconds=1)) == ["before", "last"]
    time.sleep(1.5)
    jobs.push("other", partition="second")
    assert sorted(names(jobs.pop(batch=9, partitions=9))) == ["before", "other"]


def test_a_last_attempt_holds_up_no_partition_behind_it(job_store):
    jobs = start(job_store)
    jobs.configure(deliveryLimit=2)
    jobs.push("held", partition="first")
    [held] = jobs.pop(route=f"pop/queue/{QUEUE}/partition/first")
    jobs.push("last", partition="second")
    assert names(jobs.pop(leaseSeconds=1)) == ["last"]
    jobs.ack(held)
    jobs.push("before", partition="first")
    time.sleep(1.5)
    jobs.push("behind", partition="third")
    pops = [sorted(names(jobs.pop(batch=9, partitions=9))) for _ in range(2)]
    assert sorted(pops) == [["before", "behind"], ["last"]]


def test_an_ack_names_its_own_delay_whatever_the_options_are(job_store):
    jobs = start(job_store)
    jobs.push("a")
    message, took_s = jobs.seconds_until_retry(jobs.pop()[0], retryAfterMs=200)
    assert took_s >= 0.2
    jobs.configure(backoffMs=HOUR_MS)
    jobs.ack(message, "failed", retryAfterMs=0)
    [message] = jobs.pop()
    answer = jobs.send("POST", "ack", ack_of(message, retryAfterMs=HOUR_MS))
    assert answer.body[0]["success"] and answer.ignored.startswith("retryAfterMs=3600000 (")
    jobs.push("b")
    assert names(jobs.pop()) == ["b"]


def test_an_ack_that_is_sent_again_does_not_shorten_a_delay(job_store):
    jobs = start(job_store)
    jobs.configure(backoffMs=HOUR_MS)
    jobs.push("a", "b")
    first, second = (message | {"leaseId": ""} for message in jobs.pop(batch=2))
    for message, status, members in (first, "failed", {}), (first, "retry", {}), (second, "failed", {"retryAfterMs": 0}):
        jobs.ack(message, status, **members)
        assert jobs.pop() == []


def test_a_transaction_stores_a_delay_only_if_it_commits(job_store):
    jobs = start(job_store)
    jobs.push("a")
    [message] = jobs.pop(leaseSeconds=1)
    duplicate = {"type": "push", "items": jobs.items("a")}
    fail = {"type": "ack"} | ack_of(message, "failed", retryAfterMs=HOUR_MS)
    assert not jobs.ok("POST", "transaction", {"operations": [fail, duplicate]})["success"]
    [message] = jobs.await_pop()
    assert jobs.ok("POST", "transaction", {"operations": [fail | {"leaseId": message["leaseId"]}]})["success"]
    assert jobs.pop() == []


ENDINGS = {
    "seek": lambda jobs, _: jobs.ok("POST", f"consumer-groups/{GROUP}/queues/{QUEUE}/seek", {"timestamp": "2020-01-01T00:00:00Z"}),
    "deletion": lambda jobs, _: jobs.ok("DELETE", f"consumer-groups/{GROUP}"),
    "completion": lambda jobs, message: jobs.ack(message | {"leaseId": ""}),
    "log-start": lambda jobs, _: jobs.ok(
        "POST", f"resources/queues/{jobs.queue}/log-start", {"partitions": [{"partition": "0", "offset": 1}]}
    ),
}


def shown_delays(jobs):
    partitions = jobs.ok("GET", f"consumer-groups/{GROUP}").get(QUEUE, {"partitions": []})["partitions"]
    return [time_of(row["delayedUntil"]) - now() for row in partitions if "delayedUntil" in row]


def test_a_delay_is_shown_until_it_ends_with_its_cursor_or_its_message(job_store):
    jobs = start(job_store)
    for ending in ENDINGS.values():
        message = failed_for_an_hour(jobs, "b")
        assert [round(left.total_seconds() / 3600) for left in shown_delays(jobs)] == [1]
        ending(jobs, message)
        assert shown_delays(jobs) == []
        assert names(jobs.pop(batch=2))[-1] == "b"
        jobs.ok("DELETE", f"resources/queues/{QUEUE}")


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_delay_holds_and_ends_at_another_broker(job_pair, ending):
    one, other = job_pair
    message = failed_for_an_hour(one, "b")
    assert other.pop() == []
    ENDINGS[ending](one, message)
    assert names(other.await_pop(batch=2))[-1] == "b"


def test_a_delay_ends_when_retention_removes_its_message(job_store):
    jobs = start(job_store, RETENTION_INTERVAL_MS="100")
    failed_for_an_hour(jobs)
    jobs.configure(maxWaitTimeSeconds=1)
    eventually("retention", lambda: jobs.pending() == 0)
    jobs.configure(maxWaitTimeSeconds=0)
    jobs.push("b")
    assert names(jobs.pop()) == ["b"]


def test_kafka_reads_a_delayed_message_and_compaction_ends_its_delay(start_node):
    node = start_node()
    wire, jobs = node.connect(), Jobs(node.url, TOPIC)
    ok(wire.create(TOPIC, 1, HELD))
    for value in b"1", b"2":
        wire.append(batch(Record(value, b"key")))
    jobs.ack(jobs.pop()[0], "failed", retryAfterMs=HOUR_MS)
    assert jobs.pop() == [] and list(read(wire)) == [0, 1]
    release(wire)
    assert names(jobs.await_pop(kafka="plain")) == [2]


def test_a_rembus_subscriber_waits_with_its_group(broker):
    jobs = Jobs(broker.url)
    jobs.push("a", partition="Default")
    started = time.monotonic()
    jobs.ack(jobs.pop()[0], "failed", retryAfterMs=1000)

    async def subscribe():
        link = await Link.open(broker, GROUP)
        await link.command("subscribe", QUEUE, msg_from=2**62)
        await link.command("reactive", status=True)
        return await link.receive_kind(PUBLICATION)

    assert "a" in asyncio.run(subscribe())[-1] and time.monotonic() - started >= 1


def test_a_delay_keeps_its_end_through_a_kill_and_changed_options(job_store):
    jobs = start(job_store)
    jobs.configure(backoffMs=2000)
    jobs.push("a")
    started = time.monotonic()
    jobs.ack(jobs.pop()[0], "failed")
    jobs.push("b", partition="1")
    jobs.ack(jobs.pop()[0], "failed", retryAfterMs=HOUR_MS)
    job_store.nodes[0].kill()
    job_store.nodes[0].start()
    jobs.configure(backoffMs=None)
    assert names(jobs.await_pop(partitions=2, batch=2)) == ["a"] and time.monotonic() - started >= 2


def test_many_delays_hide_no_lease_that_another_broker_has_ended(job_pair):
    one, other = job_pair
    one.configure(leaseTime=7200)
    one.ok("POST", "push", {"items": [item for at in range(150) for item in one.items("a", partition=str(at))]})
    leased, *others = one.pop(batch=150, partitions=150)
    acks = [ack_of(message, "failed", retryAfterMs=HOUR_MS) for message in others]
    one.ok("POST", "ack/batch", {"consumerGroup": GROUP, "acknowledgments": acks})
    assert len(others) == 149 and other.pop() == []
    one.ack(leased, "retry")
    assert names(other.pop()) == ["a"]


@pytest.mark.parametrize(
    ("settings", "options", "is_held"),
    [
        ({}, {"retryDelay": HOUR_MS}, False),
        (SWITCH, {}, False),
        (SWITCH, {"retryDelay": HOUR_MS}, True),
        (SWITCH, {"retryDelay": HOUR_MS, "backoffMs": 0}, True),
    ],
)
def test_retry_delay_needs_the_switch_and_a_value(start_node, settings, options, is_held):
    jobs = Jobs(start_node("http", **settings).url)
    jobs.configure(**options)
    jobs.push("a")
    jobs.ack(jobs.pop()[0], "failed")
    assert names(jobs.pop()) == ([] if is_held else ["a"])


def test_retry_delay_does_not_grow_and_backoff_wins_over_it(start_node, time_factor):
    jobs = Jobs(start_node("http", **SWITCH).url)
    jobs.configure(retryDelay=HOUR_MS, backoffMs=50)
    jobs.push("a")
    message, _ = jobs.seconds_until_retry(jobs.pop()[0])
    jobs.configure(retryDelay=1000, backoffMs=None, backoffFactor=100)
    assert 1 <= jobs.seconds_until_retry(message)[1] < 1.05 * time_factor


@pytest.mark.full
def test_the_release_before_users_stores_no_delay_of_a_second_and_its_write_ends_a_delay(job_store):
    older = job_store.start(program=os.environ["QUEEN_BEFORE_USERS_BIN"], QUEEN_STORE_FEATURES="none")
    jobs = Jobs(older.url)

    def replace(program):
        older.stop()
        older.program, older.settings = program, older.settings | SWITCH
        older.start()

    jobs.configure(retryDelay=1000)
    jobs.push("a")
    replace(None)
    jobs.ack(jobs.pop()[0], "failed")
    jobs.ack(jobs.pop()[0], "failed", retryAfterMs=HOUR_MS)
    replace(os.environ["QUEEN_BEFORE_USERS_BIN"])
    jobs.ack(jobs.pop()[0], "retry")
    replace(None)
    assert names(jobs.pop()) == ["a"]


def test_a_message_behind_a_dead_letter_of_its_batch_gets_the_delay_that_it_names(job_store):
    jobs = start(job_store)
    jobs.push("a", "b")
    a, b = jobs.pop(batch=2)
    acks = [ack_of(a, "dlq"), ack_of(b, "failed", retryAfterMs=HOUR_MS)]
    jobs.ok("POST", "ack/batch", {"consumerGroup": GROUP, "acknowledgments": acks})
    assert jobs.pop() == [] and len(shown_delays(jobs)) == 1
