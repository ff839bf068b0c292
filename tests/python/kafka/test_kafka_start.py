"""`queen --kafka`, the widths that topics get by default, and whether clients create topics by asking for them."""

import contextlib
import os
import re
import socket
import sqlite3
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import TIMEOUT_S, eventually
from credentials import token
from kafka_batches import batch
from kafka_groups import Group
from kafka_node import SASL, Oracle
from kafka_wire import BROKER_RESOURCE, LATEST, TOPIC, Code, metadata_request, ok

from perf.lib.harness.postgres import query
from perf.lib.place import ROOT

FLAG = {"flag_host": "localhost"}


def default(width):
    return {"QUEEN_KAFKA_DEFAULT_PARTITIONS": str(width)}


def run(*arguments, **settings):
    command = [os.environ["QUEEN_BIN"], *arguments]
    return subprocess.run(command, env=settings, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def listed_widths(wire):
    return {topic.name: len(topic.partitions) for topic in wire.ask(metadata_request(None)).topics}


def hints(node):
    node.stop()
    return [line for line in node.log if "partitions by default" in line]


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.full)])
def kept(request, tmp_path):
    """The settings with which the nodes of a test have one database."""
    if request.param == "postgres":
        return {"DATABASE_URL": request.getfixturevalue("database")}
    return {"QUEEN_DATA_DIR": str(tmp_path / "shared")}


def execute(kept, sqlite, postgres):
    if "DATABASE_URL" in kept:
        query(kept["DATABASE_URL"], postgres)
        return
    with contextlib.closing(sqlite3.connect(f"{kept['QUEEN_DATA_DIR']}/queen.db", timeout=TIMEOUT_S)) as database:
        database.executescript(sqlite)


def test_the_flag_serves_at_its_address_on_loopback_only_with_eight_partitions(start_node):
    node = start_node(**FLAG)
    wire = node.connect()
    assert [broker[1:3] for broker in wire.ask(metadata_request([])).brokers] == [["localhost", node.port]]
    assert len(ok(wire.describe("implicit", create=True)).partitions) == ok(wire.create(width=-1)).num_partitions == 8
    configs = wire.configs("0", kind=BROKER_RESOURCE)
    assert (configs["num.partitions"], configs["listeners"]) == ("8", f"PLAINTEXT://127.0.0.1:{node.port}")
    # A port that is open on all addresses would be taken on this one too.
    with socket.socket() as other:
        other.bind(("127.0.0.2", node.port))
    assert not hints(node)


@pytest.mark.parametrize("page", ["README.md", "docs/kafka/clients.md"])
def test_the_flag_of_a_page_gives_the_settings_of_a_local_broker(page):
    arguments = re.search(r"cargo run --release -- (--kafka \S+)", (ROOT / page).read_text())[1].split()
    printed = run(*arguments, "--check-config").stdout.splitlines()
    assert set(printed) >= {
        "QUEEN_KAFKA=true",
        "QUEEN_KAFKA_ADDR=127.0.0.1:9092",
        "QUEEN_KAFKA_ADVERTISED_ADDR=localhost:9092",
        "QUEEN_KAFKA_DEFAULT_PARTITIONS=8",
    }


def test_the_flag_wins_over_the_variables_that_it_stands_for_and_says_so():
    checked = run("--check-config", "--kafka=queen-1:9093", QUEEN_KAFKA="false", QUEEN_KAFKA_ADDR="no", **default(3))
    expected = {"QUEEN_KAFKA=true", "QUEEN_KAFKA_ADDR=0.0.0.0:9093", "QUEEN_KAFKA_DEFAULT_PARTITIONS=3"}
    assert checked.returncode == 0 and set(checked.stdout.splitlines()) >= expected
    assert re.findall(r"(\w+)=\S+ is ignored", checked.stderr) == ["QUEEN_KAFKA", "QUEEN_KAFKA_ADDR"]


def test_a_wrong_or_taken_address_ends_the_start_with_2_and_names_the_flag(node, tmp_path):
    for value, cause in [
        ([], "takes one address"),
        (["localhost"], "port is missing"),
        (["0.0.0.0:9092"], "dial HOST"),
        (["user:secret@localhost:9092"], "(not shown)@localhost:9092"),
        ([node.address], "cannot listen"),
    ]:
        ended = run("--kafka", *value, PORT="0", QUEEN_BIND_ADDR="127.0.0.1", QUEEN_DATA_DIR=str(tmp_path))
        assert ended.returncode == 2 and "--kafka" in ended.stderr and cause in ended.stderr, ended.stderr


def test_only_the_first_topic_that_gets_1024_partitions_by_default_leaves_a_hint(node):
    wire = node.connect()
    ok(wire.create("declared", 1024))
    ok(wire.create("validated", -1, validate_only=True))
    # The kernel spreads the connections over the shards.
    for number in range(6):
        ok(node.connect().create(f"default-{number}", -1))
    [hint] = hints(node)
    assert "default-0" in hint and "QUEEN_KAFKA_DEFAULT_PARTITIONS" in hint and "--kafka" in hint


@pytest.mark.parametrize("settings, count", [({}, 1), (default(1024), 0)])
@pytest.mark.parametrize("is_pushed", [False, True])
def test_an_implicit_topic_leaves_the_hint_unless_the_variable_is_set(start_node, settings, count, is_pushed):
    node = start_node(**settings)
    if is_pushed:
        node.push(1)
    ok(node.connect().describe(create=True))
    assert len(hints(node)) == count


def test_no_setting_changes_the_width_that_a_client_has_seen(start_node, kept):
    node = start_node(**kept, **default(4))
    wire = node.connect()
    node.push(1, queue="listed")
    assert listed_widths(wire) == {"listed": 4}
    for queue in "described", "fetched", "produced", "unseen":
        node.push(1, queue=queue)
    wire.width("described")
    wire.values(topic="fetched")
    wire.append(batch(b"a"), topic="produced")
    node.call("POST", "configure", {"queue": "described", "mode": "replace", "options": {}})
    node.stop()
    wire = start_node(**kept, **default(6)).connect()
    assert listed_widths(wire) == {"listed": 4, "described": 4, "fetched": 4, "produced": 4, "unseen": 6}


def test_a_list_does_not_decide_how_the_partitions_of_an_empty_queue_get_their_indexes(node):
    node.configure()
    wire = node.connect()
    assert wire.topic_names() == [TOPIC]
    node.push(1, partition="room")
    assert (wire.width(), wire.values()) == (1, [b"1"])


def test_two_brokers_with_different_settings_agree_on_a_width(start_node, database):
    nodes = [start_node(DATABASE_URL=database, **default(width)) for width in (3, 5)]
    wires = [node.connect() for node in nodes]
    with ThreadPoolExecutor() as pool:
        for number in range(12):
            queue = f"queue-{number}"
            nodes[0].push(1, queue=queue)
            looks = [lambda wire, queue=queue: wire.width(queue), lambda wire, queue=queue: listed_widths(wire)[queue]]
            assert len(set(pool.map(looks[number % 2], wires))) == 1


def test_a_client_that_may_only_read_stores_the_width(start_node, kept):
    node = start_node(**kept, **SASL, **default(4))
    node.push(1)
    assert node.connect(token(role="read-only")).width() == 4
    node.stop()
    other = start_node(**kept, **SASL, **default(6))
    assert other.connect(token(role="read-only")).width() == 4


def test_a_client_reads_while_the_width_cannot_be_stored_and_it_is_stored_later(start_node, kept):
    node = start_node(**kept, **default(4))
    node.push(1)
    execute(
        kept,
        "CREATE TRIGGER full_disk BEFORE UPDATE ON queue BEGIN SELECT RAISE(ABORT, 'full'); END",
        """CREATE FUNCTION full_disk() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
        CREATE TRIGGER full_disk BEFORE UPDATE ON queen.queue FOR EACH ROW EXECUTE FUNCTION full_disk()""",
    )
    wire = node.connect()
    assert (listed_widths(wire), wire.width(), wire.values()) == ({TOPIC: 4}, 4, [b"1"])
    execute(kept, "DROP TRIGGER full_disk", "DROP TRIGGER full_disk ON queen.queue")

    def is_stored():
        wire.width()
        return "kafkaPartitions" in node.call("POST", "configure", {"queue": TOPIC, "options": {}})["options"]

    eventually("the first contact", is_stored)


def check_earlier_queues(start_node, kept):
    """The queues `first`, `second` and `third` are from an earlier release."""
    node = start_node(**kept, **FLAG)
    node.push(1, queue="new")
    node.call("POST", "configure", {"queue": "second", "mode": "replace", "options": {}})
    wire = node.connect()
    assert [wire.width(queue) for queue in ("first", "second", "new")] == [1024, 1024, 8]
    assert len(hints(node)) == 1
    wire = start_node(**kept, **FLAG, **default(5)).connect()
    assert listed_widths(wire) == {"first": 1024, "second": 1024, "third": 5, "new": 8}


def push_to_three_queues(node):
    for queue in "first", "second", "third":
        node.push(1, queue=queue)
    node.stop()


def test_a_queue_from_an_earlier_release_never_gets_the_eight_partitions_of_the_flag(start_node, kept):
    push_to_three_queues(start_node(**kept))
    execute(kept, "UPDATE queue SET options = '{}'", "UPDATE queen.queue SET options = '{}'")
    check_earlier_queues(start_node, kept)


@pytest.mark.full
def test_queues_that_the_program_of_an_earlier_release_has_made_are_known_as_such(start_node, kept):
    push_to_three_queues(start_node(**kept, program=os.environ["QUEEN_OLDER_BIN"]))
    check_earlier_queues(start_node, kept)


def check_that_only_create_topics_creates(wire):
    for version in 0, 3, 4, 12:
        assert wire.describe("typo", create=True, version=version).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    for answer in wire.produce(batch(b"a"), topic="typo"), wire.fetch(topic="typo"), wire.offset(LATEST, topic="typo"):
        assert answer.error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert Group(wire).commit({0: 1}).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert wire.configs(str(*wire.broker_ids()), kind=BROKER_RESOURCE)["auto.create.topics.enable"] == "false"
    ok(wire.create("meant"))
    assert eventually("the topic", wire.topic_names) == ["meant"]


def test_without_auto_creation_a_typo_makes_no_topic(start_node):
    node = start_node(QUEEN_KAFKA_AUTO_CREATE_TOPICS="false")
    check_that_only_create_topics_creates(node.connect())
    node.stop()
    assert [line for line in node.log if "WARN" in line and "typo" in line and "AUTO_CREATE_TOPICS" in line]


@pytest.mark.full
def test_without_auto_creation_a_typo_makes_no_topic_in_apache_kafka():
    with Oracle({"auto.create.topics.enable": "false"}) as oracle:
        check_that_only_create_topics_creates(oracle.connect())


def test_auto_creation_is_shown_as_on_by_default(either_broker):
    wire = either_broker.connect()
    assert wire.configs(str(*wire.broker_ids()), kind=BROKER_RESOURCE)["auto.create.topics.enable"] == "true"
