"""A redrive with `groupOnly`: its group gets the messages, and for every other reader their offsets are holes.

Most tests run on one broker with SQLite, and on two with PostgreSQL, of which one redrives and the other is read.
"""

import contextlib
import json
import time
import urllib.error
from concurrent.futures import ThreadPoolExecutor

import pytest
from command import Cli
from confluent_kafka import Consumer, KafkaError, TopicPartition
from conftest import TIMEOUT_S, eventually, eventually_async
from deployment import deployed
from encrypted_queues import KEY, NEW_KEY, OLD_ID, OLD_KEY, PREVIOUS, ids_in_use, messages
from kafka_batches import Record, batch
from kafka_compaction import HELD, read, release
from kafka_facade import Facade
from kafka_groups import Group
from kafka_node import Node, new_name
from kafka_transactions import COMMITTED, UNCOMMITTED
from kafka_wire import ok
from rembus_link import OK, PUBLICATION, Link
from store_features import OFF, ROUTE
from tier_checks import text_noise
from tier_site import TierSite

GROUPLESS = "__QUEUE_MODE__"


class Queue:
    """A new queue whose partition "0" is that of a topic."""

    def __init__(self, writer, reader=None, configs=None, **options):
        self.writer, self.reader, self.name = writer, reader or writer, new_name()
        self.wire = writer.connect()
        ok(self.wire.create(self.name, 1, configs))
        writer.call("POST", "configure", {"queue": self.name, "options": options})

    def push(self, *payloads, partition="0", **members):
        items = [{"queue": self.name, "partition": partition, "payload": payload, **members} for payload in payloads]
        return self.writer.call("POST", "push", {"items": items})

    def pop(self, group, query="autoAck=true", path=""):
        group = f"consumerGroup={group}&subscriptionMode=all&" if group != GROUPLESS else ""
        popped = self.reader.call("GET", f"pop/queue/{self.name}{path}?{group}batch=100&{query}")
        return popped["messages"] if popped else []

    def take(self, group, query="autoAck=true"):
        return [message["data"] for message in self.pop(group, query)]

    def ack(self, message, status="completed"):
        fields = {name: message[name] for name in ("transactionId", "partitionId", "leaseId", "consumerGroup")}
        return self.reader.call("POST", "ack", {**fields, "status": status})[0]

    def bury(self, group, path=""):
        """The group gives up all that it has yet to read."""
        while popped := self.pop(group, "", path):
            assert self.ack(popped[0], "dlq")["success"]

    def redrive(self, group, **members):
        body = {"queue": self.name, "consumerGroup": group, "groupOnly": True, **members}
        redriven = self.writer.call("POST", "dlq/redrive", body)["redriven"]
        # A pop that has messages does not ask whether another broker has written more. A fetch does.
        self.fetch(0)
        return redriven

    def refusal(self, group, **members):
        before = self.letters()
        with pytest.raises(urllib.error.HTTPError) as refused:
            self.redrive(group, **members)
        assert self.letters() == before != []
        answer = json.load(refused.value)
        return refused.value.code, answer["code"], answer["error"]

    def letters(self):
        rows = self.reader.call("GET", f"dlq?queue={self.name}")["messages"]
        return sorted((row["consumerGroup"], json.dumps(row["data"])) for row in rows)

    def fetch(self, offset):
        entries = [{"queue": self.name, "partition": "0", "offset": offset}]
        [entry] = self.reader.call("POST", "fetch", {"entries": entries, "positions": True})["entries"]
        return [record["offset"] for record in entry["records"]], entry["nextOffset"]

    def pending(self, group):
        return self.reader.call("GET", f"resources/queues/{self.name}/depth?group={group}")["pending"]


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def nodes(request, tmp_path_factory):
    """The broker that is written to, and the one that is read."""
    with deployed(Node, request.param, tmp_path_factory, RETENTION_INTERVAL_MS="200") as deployment:
        yield deployment.start_pair()


@pytest.fixture
def failed(nodes):
    """A queue with one message, which `billing` has given up."""
    queue = Queue(*nodes)
    queue.push("job")
    queue.bury("billing")
    return queue


@pytest.fixture(scope="module")
def mixed(nodes):
    """A queue with messages for everybody at 0 and 2, and for `billing` at 1, 3 and 4."""
    queue = Queue(*nodes)
    for payload, count in ("a", 1), ("b", 2):
        queue.push(payload)
        queue.bury("billing")
        assert queue.redrive("billing") == count
    return queue


def test_only_the_group_gets_its_messages_again(mixed):
    assert (mixed.letters(), mixed.take("billing")) == ([], ["a", "b"])
    for group in "later", GROUPLESS:
        assert [message["offset"] for message in mixed.pop(group)] == [0, 2]
        assert (mixed.pop(group, ""), mixed.pending(group)) == ([], 0)
    assert [message["offset"] for message in mixed.pop("pinned", path="/partition/0")] == [0, 2]


def test_an_ack_passes_the_holes_and_cannot_name_one(mixed):
    first, last = mixed.pop("leasing", "")
    listed = mixed.reader.call("GET", f"messages?queue={mixed.name}")["messages"]
    hidden = {**first, "transactionId": listed[3]["transactionId"]}
    assert len(listed) == 5 and hidden["transactionId"] not in (first["transactionId"], last["transactionId"])
    assert not mixed.ack(hidden, "dlq")["success"]
    assert (mixed.ack(last)["leaseReleased"], mixed.pending("leasing"), mixed.letters()) == (True, 0, [])
    assert mixed.reader.call("GET", "consumer-groups/leasing")[mixed.name]["partitions"][0]["totalConsumed"] == 2


def test_a_conflating_group_gets_the_newest_message_that_is_for_it(mixed):
    [message] = mixed.pop("newest", "conflation=true")
    assert (message["offset"], mixed.ack(message)["conflated"]) == (2, 1)
    assert (mixed.pop("newest", "conflation=true"), mixed.pending("newest")) == ([], 0)


def test_a_fetch_passes_the_holes(mixed):
    assert [mixed.fetch(offset) for offset in range(5)] == [([0, 2], 5), ([2], 5), ([2], 5), ([], 5), ([], 5)]


@pytest.mark.parametrize("has_facade", [False, True], ids=["shards", "facade"])
def test_kafkas_consumers_pass_the_holes_and_reach_the_end(mixed, has_facade):
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(Facade(mixed.reader.url)) if has_facade else mixed.reader
        for isolation in COMMITTED, UNCOMMITTED:
            assert list(read(server.connect(), mixed.name, isolation)) == [0, 2]
        settings = {"bootstrap.servers": server.address, "group.id": new_name(), "enable.partition.eof": True}
        consumer = stack.enter_context(contextlib.closing(Consumer(settings)))
        consumer.assign([TopicPartition(mixed.name, 0, 1)])
        message, end = (consumer.poll(TIMEOUT_S) for _ in range(2))
        assert (message.value(), end.error().code(), end.offset()) == (b'"b"', KafkaError._PARTITION_EOF, 5)
        assert consumer.commit(asynchronous=False)[0].offset == 5


async def test_rembus_subscribers_pass_the_holes(failed):
    durable, live = await Link.open(failed.reader, name := new_name()), await Link.open(failed.reader)
    assert (await durable.command("subscribe", failed.name, msg_from=1e18))[2] == OK
    assert (await live.command("subscribe", failed.name))[2] == OK
    for link in durable, live:
        await link.command("reactive", status=True)
    await durable.ack(await durable.receive_kind(PUBLICATION))
    assert failed.redrive("billing") == 1
    await eventually_async("the subscriber to pass", lambda: failed.pending(name) == 0)
    failed.push("next")
    for link in durable, live:
        assert (await link.receive_kind(PUBLICATION))[-1] == ["next"]
        await link.socket.close()


def test_a_waiting_pop_of_another_group_catches_up_and_goes_on_waiting(failed):
    assert failed.take("shipping") == ["job"]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(failed.take, "shipping", "wait=true&timeout=50000")
        eventually("the pop to wait", lambda: failed.reader.parked() > 0)
        assert failed.redrive("billing") == 1
        eventually("the group to catch up", lambda: failed.pending("shipping") == 0)
        failed.push("next")
        assert waiting.result() == ["next"]


def test_retention_of_consumed_messages_waits_only_for_the_group_itself(nodes):
    queue = Queue(*nodes, retentionEnabled=True, completedRetentionSeconds=1)
    assert queue.take("shipping") == queue.take("billing") == []
    queue.push("job")
    queue.bury("billing")
    assert (queue.redrive("billing"), queue.take("shipping")) == (1, ["job"])

    def stored():
        return queue.reader.call("GET", f"messages?queue={queue.name}")["total"]

    eventually("the first message to go", lambda: stored() == 1)
    assert queue.take("billing") == ["job"]
    eventually("the redriven message to go", lambda: stored() == 0)


def test_the_letter_of_another_group_stays(failed):
    failed.bury("shipping")
    assert (failed.redrive("billing"), failed.letters()) == (1, [("shipping", '"job"')])
    assert (failed.take("shipping"), failed.take("billing")) == ([], ["job"])


def test_pops_without_a_group_get_their_own_letters_back(failed):
    failed.bury(GROUPLESS)
    assert (failed.redrive(GROUPLESS), failed.take("billing"), failed.take(GROUPLESS)) == (1, [], ["job"])


def test_a_message_that_fails_again_has_new_attempts_and_becomes_a_normal_letter(nodes):
    queue = Queue(*nodes, retryLimit=1)
    queue.push("job", transactionId="own")
    for _ in range(2):
        for attempt in 1, 2:
            [message] = queue.pop("billing", "")
            assert (message["deliveryAttempt"], queue.ack(message, "failed")["success"]) == (attempt, True)
        assert queue.letters() == [("billing", '"job"')]
        assert queue.redrive("billing", groupOnly=message["offset"] == 0) == 1
    assert [message["offset"] for message in queue.pop("shipping")] == [0, 2]
    [again] = queue.push("job", transactionId="own")
    assert (again["status"], again["offset"]) == ("duplicate", 0)


def test_a_letter_of_a_kafka_record_keeps_its_envelope_and_replaces_nothing_in_compaction(nodes):
    queue = Queue(*nodes, configs=HELD, dedupWindowSeconds=0)
    queue.wire.append(batch(Record(b"old", b"key", (("origin", b"\xff"),))), topic=queue.name)
    [original] = queue.take("shipping")
    queue.bury("billing")
    queue.wire.append(batch(Record(b"new", b"key")), topic=queue.name)
    assert queue.redrive("billing") == 1
    queue.wire.append(batch(Record(b"1", b"other"), Record(b"2", b"other")), topic=queue.name)
    release(queue.wire, queue.name)
    wire = queue.reader.connect()
    eventually("compaction", lambda: time.sleep(0.1) or list(read(wire, queue.name)) == queue.fetch(0)[0] == [1, 4])
    assert {message["offset"]: message["data"] for message in queue.pop("billing")}[2] == original
    assert [message["offset"] for message in queue.pop("shipping")] == [1, 4]


def test_a_request_that_names_no_single_group_of_the_queue_is_refused(failed):
    for members, cause in (
        ({"consumerGroup": None}, "`consumerGroup` is missing"),
        ({"toQueue": "other"}, "`toQueue` must be left out"),
        ({"groupOnly": "yes"}, "`groupOnly` must be true or false"),
        ({"consumerGroup": "__timer__"}, "stands for timers"),
    ):
        status, _, error = failed.refusal("billing", **members)
        assert (status, cause in error) == (400, True), error


def test_a_deleted_group_is_refused(failed):
    failed.reader.call("DELETE", f"consumer-groups/billing/queues/{failed.name}")
    status, _, error = failed.refusal("billing")
    assert (status, "was deleted" in error) == (400, True)


def test_a_group_that_pops_single_partitions_has_to_be_in_that_of_the_letter(nodes):
    queue, group = Queue(*nodes), new_name()
    for partition in "01":
        queue.push(partition, partition=partition)
        queue.bury(group, f"/partition/{partition}")
    assert queue.redrive(group, partition="1") == 1
    queue.reader.call("DELETE", f"consumer-groups/{group}")
    assert [message["offset"] for message in queue.pop(group, path="/partition/1")] == [0, 1]
    assert queue.refusal(group)[0] == 400


@pytest.mark.parametrize("mode", ["shards", "facade"])
def test_a_group_with_kafka_members_is_refused(start_node, store, mode):
    queue = Queue(start_node(mode, **store))
    queue.push("job")
    queue.bury("billing")
    group = Group(queue.wire, "billing").enter()
    ok(group.commit({0: 1}, topic=queue.name))
    assert queue.refusal("billing")[:2] == (409, "kafka_members")


def test_it_needs_its_store_feature(start_node, store):
    queue = Queue(start_node(**store, **OFF))
    queue.push("job")
    queue.bury("billing")
    status, _, error = queue.refusal("billing")
    assert (status, '{"enable":["group-redrive"]}' in error) == (400, True)
    queue.writer.call("PUT", ROUTE, {"enable": ["group-redrive"]})
    assert (queue.redrive("billing"), queue.take("shipping"), queue.take("billing")) == (1, ["job"], ["job"])


def check_readers_of_one_redriven_message(queue):
    assert (queue.fetch(0), list(read(queue.reader.connect(), queue.name))) == (([0], 2), [0])
    assert [[message["offset"] for message in queue.pop(group)] for group in ("shipping", "billing")] == [[0], [1]]


@pytest.mark.full
def test_the_message_is_encrypted_and_stays_with_its_group_after_a_change_of_key(start_node, store):
    node = start_node(**store, **{KEY: OLD_KEY})
    queue = Queue(node, encryptionEnabled=True)
    queue.push("job")
    queue.bury("billing")
    assert queue.redrive("billing") == 1
    for previous in OLD_KEY, "":
        assert node.stop() == 0
        node.settings |= {KEY: NEW_KEY, PREVIOUS: previous}
        node.restart()
        eventually("the old key to go", lambda: OLD_ID not in ids_in_use(node))
    assert messages(node, queue.name) == 2 * [("job", True)]
    check_readers_of_one_redriven_message(queue)


def test_the_message_stays_with_its_group_in_a_bucket(store, tmp_path):
    with TierSite(tmp_path, store.get("DATABASE_URL")) as site:
        queue = Queue(site.start())
        queue.push(*text_noise(1))
        queue.bury("billing")
        assert queue.redrive("billing") == 1
        site.wait_until_moved()
        queue.reader.restart()
        check_readers_of_one_redriven_message(queue)


def test_the_command_redrives_for_one_group(failed):
    cli, command = Cli(failed.writer.url), ("dlq", "redrive", failed.name, "--group-only")
    assert "--group" in cli.error(*command, code=2)
    assert "--to" in cli.error(*command, "-g", "billing", "--to", "other", code=2)
    screen = cli.terminal(*command, "-g", "billing", typed="y\n")
    assert screen.count('for the group "billing" only') == 2, screen
    assert (failed.take("shipping"), failed.take("billing")) == (["job"], ["job"])
