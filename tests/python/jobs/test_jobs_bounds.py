"""`maxSize` bounds a queue's pending messages."""

import asyncio
import concurrent.futures
import time

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from conftest import TIMEOUT_S, eventually
from credentials import SECRET, token
from job_site import GROUP, QUEUE, SWITCH, Jobs, ack_of, names, start
from kafka_batches import batch
from kafka_wire import LATEST, TOPIC, ok, produce_request, produced
from rembus_link import ACK, ACKED, PUBLICATION, Link, new_id
from stream_queries import Query, upsert
from timer_site import schedule
from users import OPERATOR_KEY, USERS, Caller, Operator


def filled(jobs, size=3):
    jobs.configure(maxSize=size)
    jobs.push(*"abcdefgh"[:size])
    return jobs


def assert_full(answer):
    assert (answer.status, answer.body["code"], answer.headers["retry-after"]) == (429, "queue_full", "1"), answer
    return answer.body["error"]


def test_a_push_beyond_the_bound_stores_none_of_its_items(job_store):
    jobs = start(job_store, **SWITCH)
    jobs.configure(maxSize=3)
    jobs.push("a")
    jobs.push("b", partition="1")
    items = jobs.of("other").items("x") + jobs.items("c") + jobs.items("d", partition="2")
    assert f'"{QUEUE}"' in assert_full(jobs.send("POST", "push", {"items": items}))
    assert jobs.pending() == 2 and jobs.of("other").pop() == []
    assert jobs.push("c") == ["queued"]
    assert_full(jobs.try_push("d"))


def test_without_the_switch_there_is_no_bound(job_store):
    assert filled(start(job_store)).push("d") == ["queued"]


def test_a_queue_with_nothing_pending_takes_any_push(job_store):
    jobs = start(job_store, **SWITCH)
    jobs.configure(maxSize=2)
    assert jobs.push(*"abcde") == ["queued"] * 5
    assert_full(jobs.try_push("f"))


def test_a_duplicate_takes_no_room(job_store):
    jobs = filled(start(job_store, **SWITCH))
    assert jobs.push("a", "b") == ["duplicate"] * 2
    jobs.configure(maxSize=4)
    assert jobs.push("a", "d", "d") == ["duplicate", "queued", "duplicate"]
    assert_full(jobs.try_push("a", "e"))


def test_the_slowest_named_group_counts_leased_or_not(job_store):
    jobs = filled(start(job_store, **SWITCH))
    jobs.ack(jobs.pop(None)[0])
    assert jobs.push("d") == ["queued"]
    jobs.pop(None, autoAck="true", batch=10)
    jobs.pop("fast", autoAck="true", batch=10)
    leased = jobs.pop(batch=10)
    assert f'slowest group is "{GROUP}"' in assert_full(jobs.try_push("e"))
    jobs.ack(leased[1])
    assert jobs.push("e") == ["queued"] and jobs.pending() == 3
    assert_full(jobs.try_push("f"))


def test_room_that_is_freed_in_any_way_is_there_at_once(job_store):
    jobs = start(job_store, **SWITCH)
    for free in (
        lambda: jobs.ack(jobs.pop()[0], "dlq"),
        lambda: jobs.ok("POST", f"consumer-groups/{GROUP}/queues/{QUEUE}/seek", {"toEnd": True}),
        lambda: jobs.ok("DELETE", f"consumer-groups/{GROUP}"),
        lambda: jobs.ok("POST", f"resources/queues/{QUEUE}/log-start", {"partitions": [{"partition": "0", "offset": 1}]}),
        lambda: jobs.configure(maxSize=0),
    ):
        filled(jobs).pop("fast", autoAck="true", batch=10)
        jobs.ack(jobs.pop()[0], "retry")
        assert_full(jobs.try_push("d"))
        free()
        assert jobs.push("d") == ["queued"]
        jobs.ok("DELETE", f"resources/queues/{QUEUE}")


def test_messages_that_a_seek_makes_pending_again_count_at_once(job_store):
    jobs = filled(start(job_store, **SWITCH))
    jobs.pop(autoAck="true", batch=10)
    jobs.push("d")
    jobs.ok("POST", f"consumer-groups/{GROUP}/queues/{QUEUE}/seek", {"timestamp": "2020-01-01T00:00:00Z"})
    assert_full(jobs.try_push("e"))


def test_all_partitions_of_a_wide_queue_count(job_store):
    jobs = start(job_store, **SWITCH)
    jobs.configure(maxSize=601)
    jobs.ok("POST", "push", {"items": [item for at in range(600) for item in jobs.items("a", partition=str(at))]})
    jobs.of("later").push("x", "y")
    assert_full(jobs.try_push("b", "c"))
    assert jobs.push("b") == ["queued"]


def test_a_transaction_counts_after_its_own_acks(job_store):
    jobs = filled(start(job_store, **SWITCH))
    [message] = jobs.pop()

    def step(*pushed):
        operations = [{"type": "ack"} | ack_of(message), {"type": "push", "items": jobs.items(*pushed)}]
        keys = [{"op": "put", "ns": "n", "key": "k", "value": 1, "forever": True}]
        return jobs.send("POST", "transaction", {"operations": operations, "kv": keys})

    refused = step("d", "e")
    assert_full(refused)
    assert (refused.body["reason"], jobs.pending(), jobs.ok("GET", "kv/n/k")["found"]) == ("queue_full", 3, False)
    # The second is the same request again.
    assert step("d").body["success"] and step("d").body["success"] and jobs.pending() == 3
    # An ack frees nothing that a slower group still needs.
    [message] = jobs.pop()
    jobs.pop("slower")
    assert_full(step("e"))


def test_a_repeated_transaction_succeeds_although_it_has_filled_the_queue(job_store):
    jobs = start(job_store, **SWITCH)
    jobs.configure(maxSize=1, dedupWindowSeconds=0)
    for _ in range(2):
        assert jobs.ok("POST", "transaction", {"operations": [{"type": "push", "items": jobs.items("a")}]})["success"]
    assert jobs.pending() == 1


def test_timers_redrives_and_the_spool_pass_a_full_queue(job_store):
    jobs = filled(start(job_store, **SWITCH))
    jobs.ack(jobs.pop()[0], "dlq")
    jobs.push("d")
    assert jobs.ok("POST", "dlq/redrive", {"queue": QUEUE})["redriven"] == 1
    jobs.ok("POST", "timers", [schedule("timer", 0, queue=QUEUE)])
    eventually("the timer", lambda: jobs.pending() == 5)
    jobs.ok("POST", "system/maintenance", {"enabled": True})
    assert jobs.push("e") == ["buffered"]
    jobs.ok("POST", "system/maintenance", {"enabled": False})
    eventually("the spool's drain", lambda: jobs.pending() == 6)


def test_pushes_at_once_fill_the_queue_exactly(job_store):
    jobs = start(job_store, **SWITCH)
    jobs.configure(maxSize=20)
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        statuses = list(pool.map(lambda at: jobs.try_push(str(at), partition=str(at % 5)).status, range(60)))
    assert (statuses.count(201), statuses.count(429), jobs.pending()) == (20, 40, 20)


def test_the_bound_holds_for_what_another_broker_has_done(job_pair):
    one, other = job_pair
    filled(one)
    assert_full(other.try_push("d"))
    assert other.push("a") == ["duplicate"]
    one.pop(autoAck="true", batch=10)
    assert other.push("d") == ["queued"]
    eventually("room", lambda: one.try_push("e", "f").status == 201)
    time.sleep(2)
    assert_full(other.try_push("g"))


def test_only_who_may_see_the_slowest_group_is_told_of_it(start_node):
    node = start_node("http", **SWITCH, **USERS)
    filled(Jobs(node.url, key=OPERATOR_KEY)).pop()
    operator = Operator(node.url)
    producer = Jobs(node.url, key=operator.add_user("producer").key)
    operator.allow("producer", "write", QUEUE)
    assert GROUP not in assert_full(producer.try_push("d"))
    operator.allow("producer", "describe", GROUP, "group")
    assert GROUP in assert_full(producer.try_push("d"))

    node = start_node("http", **SWITCH, JWT_ENABLED="true", JWT_SECRET=SECRET)
    worker = filled(Jobs(node.url, key=token(role="read-write")))
    worker.pop()
    assert GROUP in assert_full(worker.try_push("d"))
    assert GROUP not in assert_full(Jobs(node.url, key=token(role="write-only")).try_push("d"))


@pytest.mark.parametrize("acks", [-1, 0])
def test_kafka_batches_wait_for_room_and_keep_their_order(start_node, acks):
    node = start_node(**SWITCH)
    wire, jobs = node.connect(), Jobs(node.url, TOPIC)
    jobs.configure(maxSize=2, kafkaWidth=1)
    wire.send(*(produce_request({0: batch(b"%d" % number)}, acks=acks) for number in range(6)))
    eventually("a full queue", lambda: jobs.pending() == 2)
    time.sleep(0.3)
    assert jobs.pending() == 2
    assert [jobs.await_pop(autoAck="true", kafka="plain")[0]["data"] for _ in range(6)] == list(range(6))
    for number in range(6 if acks else 0):
        assert ok(produced(wire.receive())[0]).base_offset == number


def test_a_stop_does_not_wait_for_room(start_node):
    node = start_node(**SWITCH)
    wire, jobs = node.connect(), Jobs(node.url, TOPIC)
    filled(jobs, 1)
    wire.send(produce_request({0: batch(b"1")}))
    assert wire.stays_silent(0.3) and node.stop() == 0
    node.restart()
    assert ok(node.connect().offset(LATEST)).offset == 1


@pytest.mark.parametrize("served_by", ["shards", "facade"])
def test_a_kafka_producer_waits_for_the_offsets_of_a_kafka_consumer(start_node, served_by):
    node = start_node(served_by, **SWITCH)
    jobs, outcomes = filled(Jobs(node.url, TOPIC)), []
    producer = Producer({"bootstrap.servers": node.address, "enable.idempotence": True})
    producer.produce(TOPIC, b"1", partition=0, on_delivery=lambda error, _: outcomes.append(error))
    assert producer.flush(1) == 1
    consumer = Consumer({"bootstrap.servers": node.address, "group.id": "readers"})
    consumer.commit(offsets=[TopicPartition(TOPIC, 0, 1)], asynchronous=False)
    consumer.close()
    assert producer.flush(TIMEOUT_S) == 0 and outcomes == [None]
    assert '"readers"' in assert_full(jobs.try_push("d"))


def test_a_rembus_publication_gets_no_ack_and_holds_up_no_other_queue(start_node):
    node = start_node("http", **SWITCH)
    jobs = filled(Jobs(node.url))
    jobs.of("other").configure()

    async def publish():
        link, refused, stored = await Link.open(node, "publisher"), new_id(), new_id()
        await link.send(PUBLICATION | ACKED, refused, QUEUE, ["d"])
        await link.send(PUBLICATION | ACKED, stored, "other", ["x"])
        assert (await link.receive_kind(ACK))[1] == stored and await link.receive_kind(ACK, 0.3) is None
        jobs.pop(autoAck="true")
        await link.send(PUBLICATION | ACKED, refused, QUEUE, ["d"])
        assert (await link.receive_kind(ACK))[1] == refused

    asyncio.run(publish())
    assert (jobs.pending(), len(names(jobs.of("other").pop(batch=10)))) == (3, 1)


def test_a_transaction_with_a_confirmed_timer_and_the_output_of_a_stream_obey_the_bound(start_node):
    node = start_node("http", **SWITCH)
    query = Query(Caller(node.url, None), "counts")
    partition, jobs = query.partition(), filled(Jobs(node.url, query.sink))
    timers = [schedule("timer", 0, encrypted=True)]
    assert_full(jobs.send("POST", "transaction", {"operations": [{"type": "push", "items": jobs.items("d")}], "timers": timers}))
    status, answer = query.send("cycle", partition_id=partition, state_ops=[upsert("k", 1)], push_items=jobs.items("d"))
    assert (status, answer["code"], query.state(partition), jobs.pending()) == (429, "queue_full", {}, 3)


@pytest.mark.parametrize("store", ["sqlite", "postgres"])
def test_an_open_kafka_transaction_takes_room_from_others_and_can_end(start_node, request, store):
    node = start_node(**SWITCH, **({"DATABASE_URL": request.getfixturevalue("database")} if store == "postgres" else {}))
    jobs = Jobs(node.url, TOPIC)
    jobs.configure(maxSize=3, kafkaWidth=1)
    producer = Producer({"bootstrap.servers": node.address, "transactional.id": "one"})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()

    def produce():
        producer.produce(TOPIC, b"1", partition=0)
        assert producer.flush(TIMEOUT_S) == 0

    produce()
    assert jobs.push("a") + jobs.push("b") == ["queued"] * 2
    assert_full(jobs.try_push("c"))
    produce()
    produce()
    producer.commit_transaction(TIMEOUT_S)
    assert jobs.pending() == 5
