"""The option `sla` and the metrics of each queue, as the live report, Prometheus and `queen check sla` show them."""

import re
import urllib.error
import urllib.request

import pytest
from command import Cli, three_brokers
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_node import SASL
from kafka_wire import TOPIC, ok

# Every message keeps the first, and none that has to wait for its pop keeps the second.
LOOSE, TIGHT = "99% within 1h", "99% within 1us"


def sla(node, queue=TOPIC):
    return next(iter(node.call("GET", f"live?slaQueue={queue}")["slas"] or []), None)


def wait_for(node, state, messages, missed, overdue, queue=TOPIC):
    def is_reached():
        row = sla(node, queue)
        return row and (row["state"], row["last1h"]["messages"], row["last1h"]["missed"], row["overdue"]) == expected

    expected = state, messages, missed, overdue
    eventually(str(expected), is_reached)


def samples(node, family):
    with urllib.request.urlopen(f"{node.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
        found = re.findall(rf'^queen_queue_{family}{{kind="(\w+)",queue="(.*?)"[,}}].* (\S+)$', response.read().decode(), re.MULTILINE)
    return {(kind, queue): float(value) for kind, queue, value in found}


def push_ephemeral(node, queue, count=1, **members):
    node.call("POST", "ephemeral/push", {"queue": queue, "messages": [{"payload": 12}] * count, **members})


def refusal(node, route, **options):
    with pytest.raises(urllib.error.HTTPError) as refused:
        node.call("POST", route, {"queue": "q", "options": options})
    assert refused.value.code == 400
    return refused.value.read().decode()


@pytest.mark.parametrize("kind", ["--durable", "--ephemeral"])
def test_a_target_is_set_checked_kept_over_a_restart_and_removed(node, kind):
    cli = Cli(node.url)
    assert cli.json("queue", "set", "q", kind, "sla=99.0 % within 60 min")["options"]["sla"] == LOOSE
    wait_for(node, "idle", 0, 0, 0, "q")
    cli.run("check", "sla", "--idle", "warning", code=1)
    cli.run("push", "q", kind, 1)
    cli.run("pop", "q", kind)
    wait_for(node, "kept", 1, 0, 0, "q")
    assert cli.run("check", "sla")[0].endswith("0 overdue | burn_5m=0;1;;0 burn_1h=0;;1;0 overdue=0;;;0\n")

    cli.run("queue", "set", "q", f"sla={TIGHT}")
    node.restart()
    cli = Cli(node.url)
    cli.run("push", "q", kind, 2)
    wait_for(node, "missed", 0, 0, 1, "q")
    assert f'queue "q", {TIGHT}: missed' in cli.run("check", "sla", "-q", "q", code=2)[0]
    cli.run("check", "sla", "-c", 100, code=1)
    assert samples(node, "sla_burn_rate") == {(kind[2:], "q"): 100}
    assert "sla" not in cli.json("queue", "set", "q", "sla=")["options"]
    eventually("no target", lambda: sla(node, "q") is None)


def test_a_wrong_target_is_refused_and_none_is_not_a_kept_one(node):
    for route in "configure", "ephemeral/configure":
        for wrong in "100% within 5ms", "99% within 5", 5, {"ms": 5}:
            assert "99.9% within 5ms" in refusal(node, route, sla=wrong)
    assert "99.9% within 5ms" in node.connect().create(configs={"sla": "soon"}).error_message
    assert "no queue has" in Cli(node.url).run("check", "sla", code=3)[0]


def test_an_ephemeral_target_needs_the_store_feature(start_node):
    node = start_node(QUEEN_STORE_FEATURES="none")
    assert "ephemeral-sla" in refusal(node, "ephemeral/configure", sla=LOOSE)
    node.configure(sla=LOOSE)
    node.call("PUT", "system/features", {"enable": ["ephemeral-sla"]})
    node.call("POST", "ephemeral/configure", {"queue": "q", "options": {"sla": LOOSE}})


def test_messages_behind_a_dead_consumers_lease_are_overdue_and_a_replay_is_not_counted(start_node, store):
    node = start_node(**store)
    node.configure(sla=TIGHT)
    node.pop()
    node.push(1, 2, 3)
    assert len(node.pop("batch=1")) == 1
    node.call("POST", "push", {"items": [{"queue": TOPIC, "partition": f"p{n}", "payload": n} for n in range(70)]})
    wait_for(node, "missed", 1, 1, 72)
    assert node.pop(group="replays") and samples(node, "sla_messages_total") == {("durable", TOPIC): 1}
    node.call("DELETE", "consumer-groups/replays")
    node.restart()
    wait_for(node, "missed", 0, 0, 72)


def test_messages_behind_a_hung_worker_are_overdue_even_if_they_are_older_than_its_group(node):
    node.configure(sla=TIGHT, leaseTime=600)
    node.push(1, 2, 3)
    assert len(node.pop("batch=1")) == 1
    eventually("two overdue messages", lambda: (row := sla(node)) and (row["state"], row["overdue"]) == ("missed", 2))


def test_a_retry_in_smaller_batches_counts_no_message_again(node):
    node.configure(sla=LOOSE)
    node.pop()
    node.push(1, 2, 3)
    failed = node.pop("batch=3")[0]
    names = "transactionId", "partitionId", "leaseId", "consumerGroup"
    node.call("POST", "ack", {name: failed[name] for name in names} | {"status": "retry"})
    assert [len(node.pop("batch=1&autoAck=true")) for _ in range(3)] == [1, 1, 1]
    assert samples(node, "sla_messages_total") == {("durable", TOPIC): 3}


def test_the_rest_of_a_split_retry_is_not_overdue_but_what_waits_behind_it_is(start_node, store):
    node = start_node(**store)
    node.configure(sla=TIGHT)
    node.pop()
    node.push(1, 2, 3)
    failed = node.pop("batch=3")[0]
    names = "transactionId", "partitionId", "leaseId", "consumerGroup"
    node.call("POST", "ack", {name: failed[name] for name in names} | {"status": "retry"})
    assert len(node.pop("batch=1&autoAck=true")) == 1
    node.push(4)
    wait_for(node, "missed", 3, 3, 1)


def test_a_tail_delivers_nothing_and_a_late_first_group_misses_what_was_overdue(start_node, store):
    node = start_node(**store)
    node.configure(sla=TIGHT)
    node.push("one", "two", "three")
    assert "three" in Cli(node.url).run("tail", TOPIC)[0]
    wait_for(node, "missed", 0, 0, 3)
    for group in "first", "replays":
        assert [len(node.pop("batch=2&autoAck=true", group=group)) for _ in range(2)] == [2, 1]
    wait_for(node, "missed", 3, 3, 0)


def test_reading_what_was_popped_before_there_was_a_target_is_no_delivery(node):
    node.push(1, 2, 3)
    partition = node.pop("batch=3&autoAck=true")[0]["partition"]
    node.configure(sla=TIGHT)
    read = node.call("POST", "fetch", {"entries": [{"queue": TOPIC, "partition": partition, "offset": 0}]})
    assert len(read["entries"][0]["records"]) == 3
    assert samples(node, "sla_messages_total") == {("durable", TOPIC): 0}


def test_messages_that_retention_has_removed_are_missed_and_no_longer_overdue(start_node):
    node = start_node(RETENTION_INTERVAL_MS="200")
    node.configure(sla=TIGHT)
    node.push(1, 2, 3)
    wait_for(node, "missed", 0, 0, 3)
    node.configure(sla=TIGHT, retentionEnabled=True, retentionSeconds=1)
    wait_for(node, "missed", 3, 3, 0)


@pytest.mark.parametrize("mode", ["shards", "facade"])
def test_a_topic_without_readers_misses_its_target_and_a_record_counts_once(node):
    wire = node.connect()
    ok(wire.create(configs={"sla": TIGHT}))
    assert "sla" in wire.configs()
    wire.append(batch(b"1", b"2"))
    wait_for(node, "missed", 0, 0, 2)
    for reader in wire, wire, node.connect():
        assert reader.values() == [b"1", b"2"]
    wait_for(node, "missed", 2, 2, 0)


def test_each_family_names_no_more_queues_than_the_limit(start_node, store):
    node = start_node(**store, QUEEN_METRICS_QUEUES_MAX="2")
    node.call("POST", "push", {"items": [{"queue": "wide", "partition": str(n), "payload": n} for n in range(255)]})
    for _ in range(3):
        node.push(1, 2, queue="wide", partition="across two pages")
    node.push(1, queue="small")
    push_ephemeral(node, 'a "b"', 500)
    node.call("GET", "ephemeral/pop?queue=a%20%22b%22&batch=10&autoAck=true")
    wide, quoted = ("durable", "wide"), ("ephemeral", r'a \"b\"')
    assert samples(node, "pushed_messages_total") == {wide: 261, quoted: 500}
    assert samples(node, "delivery_seconds_count") == {wide: 0, quoted: 10}
    eventually("sizes", lambda: samples(node, "messages") == {wide: 261, quoted: 490, ("durable", ""): 1})
    assert samples(node, "bytes")[quoted] == 980
    node.configure(sla=LOOSE)
    assert set(samples(node, "pushed_bytes_total")) == {("durable", TOPIC), quoted}


def test_metrics_that_name_no_queues_still_have_the_highest_burn_rate(start_node):
    node = start_node(**SASL)
    node.call("POST", "ephemeral/configure", {"queue": "secret", "options": {"sla": TIGHT}})
    push_ephemeral(node, "secret")
    assert samples(node, "sla_burn_rate") == {("ephemeral", ""): 100}
    assert set(samples(node, r"\w+")) == {("ephemeral", "")}


def test_every_broker_of_a_cluster_learns_of_a_target_and_of_its_end():
    with three_brokers() as (a, b, c):
        a.call("POST", "ephemeral/configure", {"queue": "e", "options": {"sla": TIGHT}})
        for partition in range(12):
            push_ephemeral(b, "e", partition=str(partition))
        assert sum(samples(node, "sla_overdue_messages")["ephemeral", "e"] for node in (a, b, c)) == 12
        assert c.call("GET", "ephemeral/queues?cluster=true")["queues"][0]["options"]["sla"] == TIGHT
        a.configure(sla=TIGHT)
        b.pop()
        a.push(1)
        wait_for(c, "missed", 0, 0, 1)
        eventually("the message", b.pop)
        wait_for(b, "missed", 1, 1, 0)
        wait_for(a, "idle", 0, 0, 0)
        a.call("DELETE", f"resources/queues/{TOPIC}")
        eventually("no target", lambda: not any(map(sla, (a, b, c))))
