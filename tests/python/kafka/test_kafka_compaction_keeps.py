"""What a compacted topic keeps: each key's last value, and all of a transaction for a group that starts during it."""

from conftest import eventually
from kafka_batches import Record, batch
from kafka_compaction import HELD, read, release, stored
from kafka_retention import run_sql
from kafka_transactions import Brokers, Producer
from kafka_wire import EARLIEST, TOPIC, ok


def test_no_kind_of_retention_applies_while_the_policy_lacks_delete(start_node):
    node = start_node(RETENTION_INTERVAL_MS="100")
    wire = node.connect()
    limits = {
        "completed": {"retentionEnabled": True, "completedRetentionSeconds": 1},
        "waited": {"maxWaitTimeSeconds": 1},
        "aged": {"retentionEnabled": True, "retentionSeconds": 1},
    }
    # The witness is written to last, and has no compaction.
    for topic, options in [*limits.items(), ("witness", {"maxWaitTimeSeconds": 1})]:
        ok(wire.create(topic, 1, {} if topic == "witness" else {"cleanup.policy": "compact"}))
        node.call("POST", "configure", {"queue": topic, "options": options})
        wire.append(batch(Record(b"v", b"k")), topic=topic)
        node.call("GET", f"pop/queue/{topic}?autoAck=true")
    for start in 1, 2:
        eventually("a round of retention", lambda start=start: ok(wire.offset(EARLIEST, topic="witness")).offset == start)
        wire.append(batch(b"v"), topic="witness")
    assert [len(read(wire, topic)) for topic in limits] == [1, 1, 1]
    assert sum("cleanup.policy lacks delete" in line for line in node.log) == len(limits)


def test_a_group_that_starts_during_a_transaction_gets_all_of_it_after_compaction(start_node, store):
    node = start_node(**store)
    wire = node.connect()
    ok(wire.create(TOPIC, 1, HELD))
    route = f"pop/queue/{TOPIC}?consumerGroup=late&subscriptionMode=new&wait=false&batch=10"
    old = wire.append(batch(Record(b"old", b"old")))
    producer = Producer(Brokers([node], TOPIC)).start()
    offsets = [producer.send(Record(b"v", b"before"))]
    assert node.call("GET", route) is None
    offsets.append(producer.send(Record(b"v", b"after")))
    producer.finish()
    # The rows from the newest snapshot of producers on are never merged.
    offsets += [wire.append(batch(Record(b"v", b"%d" % key))) for key in range(3)]
    if store:
        # PostgreSQL's rows are merged when they are a minute old.
        run_sql(node, store, "UPDATE @segment SET stamp_us = stamp_us - 61000000")
        run_sql(node, store, "UPDATE @queue_group SET from_us = from_us - 61000000")
    rows = stored(node, store, "count(*)")
    release(wire)
    eventually("a run", lambda: node.metric("queen_compaction_runs_total") > 0)
    assert stored(node, store, "count(*)") < rows, "rows are merged"
    node.restart()
    popped = [message["offset"] for message in node.call("GET", route)["messages"]]
    assert popped == offsets and old not in popped
