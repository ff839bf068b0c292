"""Every command that calls a broker, against three brokers on one PostgreSQL: its JSON, its exit code and its table."""

import base64
import json
import re
import signal
import subprocess
import unicodedata
import uuid

import pytest
from cluster_views import output
from command import IDS, Cli, forward, lines, server, three_brokers
from conftest import TIMEOUT_S, eventually
from kafka_batches import Record, batch
from kafka_transactions import Brokers, Producer
from kafka_wire import TOPIC, ok

# These call no broker. They are in test_command_line.py, test_backup.py and the tests of tiering, the doctor and the facade.
LOCAL = {"backup", "restore", "tier check", "tier adopt", "doctor", "completions", "man", "kafka", "token"}
# These are in test_command_users.py.
FOR_USERS = {f"user {verb}" for verb in ("add", "ls", "show", "set", "rm", "add-key", "rm-key", "quota")} | {
    f"acl {verb}" for verb in ("allow", "deny", "ls", "rm", "why")
}
# A name cannot have C0 controls, but payloads and errors can.
HOSTILE_NAME = "\x9b2J\u202egpj.\x9d0;x\x9c"
HOSTILE = "\x1b]0;owned\x07\x1b[2J\r\x7f" + HOSTILE_NAME
COVERED = set()


def covers(*commands):
    """Says which commands a test is about."""
    COVERED.update(commands)
    return lambda test: test


@pytest.fixture(scope="module")
def nodes():
    with three_brokers() as started:
        yield started


@pytest.fixture
def clis(nodes):
    return [Cli(node.url) for node in nodes]


@pytest.fixture
def queue():
    return f"q{uuid.uuid4().hex[:8]}"


def give_up(node, queue, group="g", error="no such customer"):
    """Makes dead letters of all messages that the group has not consumed."""
    while popped := node.call("GET", f"pop/queue/{queue}?group={group}&subscriptionMode=all&batch=1000"):
        acks = [{name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
                | {"status": "dlq", "error": error} for message in popped["messages"]]
        node.call("POST", "ack/batch", {"group": group, "acknowledgments": acks})


def commands_below(cli, *path):
    listed = re.search(r"^Commands:\n(.*?)\n\n", cli.run(*path, "--help")[0], re.DOTALL | re.MULTILINE)
    if not listed:
        return {" ".join(path)}
    names = set(re.findall(r"(?m)^  (\S+)", listed[1])) - {"help"}
    return {command for name in names for command in commands_below(cli, *path, name)}


def test_every_command_has_a_test_and_a_section_in_the_manual():
    cli = Cli("")
    commands = commands_below(cli)
    assert commands == COVERED | LOCAL | FOR_USERS
    manual = cli.run("man")[0]
    assert [command for command in commands if f'.SS "queen {command}"' not in manual] == []


@covers("status")
def test_status_describes_the_broker_that_is_asked(clis):
    for name, cli in zip(IDS, clis, strict=True):
        status = cli.json("status")
        assert (status["serverId"], status["health"], status["database"]["state"]) == (name, "healthy", "connected")
        assert [member["id"] for member in status["members"]] == IDS and "history" not in status
    assert re.search(r"(?s)Health +healthy\n.*P99\.9.*STALLS.*MEMBER", clis[0].terminal("status"))
    assert json.loads(clis[0].terminal("status", "-o", "json"))["serverId"] == "a"
    assert clis[0].run("--url", clis[1].url, "-o", "table", "status")[0].split()[:2] == ["Broker", "b"]


@covers("queue ls", "queue show", "queue rm")
def test_a_name_of_both_kinds_is_never_guessed_at(clis, queue):
    a, b, c = clis
    a.json("push", queue, "--durable", 1, 2)
    for partition in range(6):
        a.json("push", queue, "--ephemeral", "-p", partition, 1)
    rows = [(row["kind"], row["messages"]) for row in b.json("queue", "ls")["queues"] if row["name"] == queue]
    assert rows == [("durable", 2), ("ephemeral", 6)]
    assert {row["kind"] for row in b.json("queue", "ls", "-e")["queues"]} == {"ephemeral"}
    for command in ["queue", "rm", queue, "--yes"], ["queue", "set", queue], ["pop", queue], ["push", queue, 1]:
        assert "--durable or --ephemeral" in c.error(*command, code=2)
    assert len(c.json("queue", "show", queue, "-e")["partitions"]) == 6
    assert c.json("queue", "rm", queue, "-e", "-y") == {"name": queue, "kind": "ephemeral", "deleted": True, "messages": 6}
    shown = a.json("queue", "show", queue)
    assert (shown["kind"], shown["pending"], shown["options"]["retryLimit"]) == ("durable", 2, 3)
    assert b.json("queue", "rm", queue, "--yes")["messages"] == 2
    assert "there is no queue" in a.error("queue", "show", queue)


def test_it_asks_before_it_deletes(clis, queue):
    cli = clis[0]
    cli.json("push", queue, 1, 2, 3)
    assert re.search("3 messages.*--yes", cli.error("queue", "rm", queue, stdin=b"y\n"))
    for typed in "\n", "no\n", "\x04":
        assert "nothing was changed" in cli.terminal("queue", "rm", queue, typed=typed, code=1)
    assert re.search(r"(?s)This will delete .* 3 messages.*\[y/N\].*Deleted", cli.terminal("queue", "rm", queue, typed="y\n"))
    cli.error("queue", "rm", queue, "--yes")


@covers("queue set")
@pytest.mark.parametrize(("kind", "lease", "default"), [("--durable", "leaseTime", 3), ("--ephemeral", "leaseSeconds", 5)])
def test_set_changes_only_what_is_named(clis, queue, kind, lease, default):
    a, b, c = clis
    before = a.json("queue", "set", queue, kind, f"{lease}=7")
    after = b.json("queue", "set", queue, "retryLimit=9")
    assert (before["created"], after["created"], before["options"][lease]) == (True, False, 7)
    assert after["options"] == before["options"] | {"retryLimit": 9}
    assert "did you mean retryLimit?" in c.error("queue", "set", queue, f"{lease}=1", "retrylimt=1", code=2)
    assert "retryLimit" in c.error("queue", "set", queue, "retryLimit=many")
    assert c.json("queue", "show", queue)["options"] == after["options"]
    assert a.json("queue", "set", queue, "retryLimit=")["options"]["retryLimit"] == default
    # Each option that is shown can be set.
    head, *rows = a.run("queue", "set", queue, "-o", "table")[0].splitlines()[2:]
    shown = [row[: head.find("NOT IN EFFECT")].split() if "NOT IN EFFECT" in head else row.split() for row in rows]
    assert a.json("queue", "set", queue, *[f"{name}={''.join(value)}" for name, *value in shown])["options"].items() >= before["options"].items()


def test_set_says_when_an_option_is_not_what_was_asked(clis, queue):
    assert "maxLength is 10000, not 99999" in clis[0].run("queue", "set", queue, "-e", "maxLength=99999")[1]
    assert "retentionEnabled=true" in clis[0].run("queue", "set", queue, "-d", "retentionSeconds=60")[1]


def test_set_gives_a_topic_more_partitions_and_never_fewer(nodes, clis, queue):
    a, b, c = clis

    def partitions():
        return len(nodes[1].connect().describe(queue).partitions)

    assert a.json("queue", "set", queue, "partitions=4")["options"]["kafkaWidth"] == 4
    assert partitions() == 4
    assert b.json("queue", "set", queue, "partitions=6")["options"]["kafkaWidth"] == 6
    eventually("six partitions", lambda: partitions() == 6)
    assert "has 6 partitions" in b.error("queue", "set", queue, "partitions=5", "retryLimit=9")
    for wrong in "", "0", "many":
        assert "nothing was changed" in c.error("queue", "set", queue, f"partitions={wrong}", code=2)
    assert "100000" in c.error("queue", "set", queue, "partitions=1000000")
    assert "no option" in c.error("queue", "set", queue, "-e", "partitions=2", code=2)
    assert c.json("queue", "show", queue)["options"]["retryLimit"] == 3


def test_set_takes_a_backoff_with_units(clis, queue):
    a, b, _ = clis
    assert "without backoffMs" in a.run("queue", "set", queue, "backoffFactor=3")[1]
    assert a.run("queue", "set", queue, "backoffMs=1.5s", "backoffMaxMs=10m", "backoffJitterPercent=20%")[1] == ""
    shown = {name: value for name, value in b.json("queue", "show", queue)["options"].items() if name.startswith("backoff")}
    assert shown == {"backoffMs": 1500, "backoffFactor": 3, "backoffMaxMs": 600_000, "backoffJitterPercent": 20}
    assert re.search(r"backoffMs +1500\n", b.terminal("queue", "show", queue))
    assert "backoffFactor" in a.error("queue", "set", queue, "backoffFactor=1.5")
    assert "backoffMs" not in a.json("queue", "set", queue, "backoffMs=")["options"]


def test_what_the_broker_ignores_is_printed_once(clis, queue):
    def with_a_header(request, body):
        status, headers, answer = forward(clis[0].url, request.path, body.replace(b'"backoffMs":5,', b""))
        return status, headers | {"x-queen-ignored": "backoffMs, priority (it is off)"}, answer

    told = "queen: the broker ignores backoffMs, priority (it is off)\n"
    with server(with_a_header) as url:
        for command in ["push", queue, 1], ["queue", "set", queue, "priority=1"], ["queue", "show", queue], ["status"]:
            assert Cli(url).run(*command)[1] == told
        assert "applied all but this: backoffMs\n" in Cli(url).error("queue", "set", queue, "backoffMs=5", "priority=2")
    assert clis[0].run("queue", "set", queue, "ttl=60")[1].count("queen: ") == 1


@covers("queue purge")
def test_purge_deletes_messages_and_keeps_the_rest(nodes, clis, queue):
    a, b, c = clis
    a.json("queue", "set", queue, "retryLimit=9")
    a.json("push", queue, "-p", "eu", 1)
    give_up(nodes[0], queue)
    a.json("push", queue, "-p", "eu", 2, 3)
    a.json("push", queue, "-p", "us", 4, 5)
    assert re.search("delete 5 messages.*--yes", b.error("queue", "purge", queue))
    assert "no partition" in b.error("queue", "purge", queue, "-p", "typo", "--yes")
    assert b.json("queue", "purge", queue, "-p", "us", "-y") == {"name": queue, "kind": "durable", "partition": "us", "purged": 2}
    assert c.payloads("tail", queue) == [1, 2, 3]

    def with_a_late_push(request, body):
        if request.path.endswith("/log-start"):
            a.json("push", queue, "-p", "eu", 6)
        return forward(b.url, request.path, body)

    with server(with_a_late_push) as url:
        assert "Deleted 3 messages" in Cli(url).terminal("queue", "purge", queue, typed="y\n")
    assert b.payloads("pop", queue, "-g", "g", "--all") == [6]
    shown = c.json("queue", "show", queue)
    assert (shown["messages"], shown["deadLetters"], shown["options"]["retryLimit"]) == (1, 1, 9)
    assert [b.json("queue", "purge", queue, "-y")["purged"] for _ in range(2)] == [1, 0]
    a.json("push", queue, 7)
    a.json("queue", "set", queue, "kafkaConfigs.cleanup.policy=compact")
    assert "cleanup.policy" in a.error("queue", "purge", queue, "-y")
    assert "there is no queue" in a.error("queue", "purge", "typo", "-y")


def test_purge_reaches_all_partitions_of_both_kinds(nodes, clis, queue):
    a, b, c = clis
    nodes[0].call("POST", "push", {"items": [{"queue": queue, "partition": f"p{at}", "payload": at} for at in range(1100)]})
    for partition in range(6):
        a.json("push", queue, "-e", "-p", partition, 1)
    assert "--durable or --ephemeral" in b.error("queue", "purge", queue, "-y", code=2)
    assert "delete 6 messages of the ephemeral" in b.error("queue", "purge", queue, "-e")
    for kind, count in ("-e", 6), ("-d", 1100):
        assert b.json("queue", "purge", queue, kind, "-y")["purged"] == count
        assert c.json("queue", "show", queue, kind)["messages"] == 0
    a.json("queue", "rm", queue, "-d", "-y")
    assert "needs a durable queue" in b.error("queue", "purge", queue, "-p", 1, "-y", code=2)


def test_pushed_headers_come_back_in_their_order(clis, queue):
    a, b, c = clis
    headers = {"type": "paid", "Note": 'a="é"', "empty": ""}
    assert a.run("push", queue, 1, 2, *(f"--header={name}={value}" for name, value in headers.items()))[1] == ""
    a.json("push", queue, 3)
    assert re.search(r'headers=\{"type":"paid".*\}  1\n', b.terminal("tail", queue))
    for command in "tail", "pop":
        shown = [list(message.get("headers", {}).items()) for message in c.messages(command, queue, "--all")]
        assert shown == [list(headers.items())] * 2 + [[]]
    assert "given twice" in a.error("push", queue, 1, "-H", "a=1", "-H", "a=2", code=2)
    assert "type=paid" in a.error("push", queue, 1, "-H", "type: paid", code=2)
    a.json("push", f"e{queue}", "-e", 1)
    assert "--header needs a durable queue" in a.error("push", f"e{queue}", 1, "-H", "a=1", code=2)


@covers("push", "pop")
@pytest.mark.parametrize("kind", ["--durable", "--ephemeral"])
def test_payloads_arrive_byte_for_byte_and_in_order(clis, queue, kind):
    a, b, c = clis
    payloads = '{ "b": 1.50, "a": 123456789012345678901234567890 }\nnull\n-5\n{"k":null,"v":"YQ=="}\n'
    assert a.json("push", queue, kind, stdin=payloads.encode())["pushed"] == 4
    assert b.run("pop", queue, "--all", "--raw")[0] == payloads
    text = f"{HOSTILE}\n\n \"é\\ \r\n"
    assert b.json("push", queue, "--text", stdin=text.encode())["pushed"] == 3
    assert c.run("pop", queue, "-n", 3, "--raw")[0] == text
    c.json("push", queue, "--whole", stdin=b'{\n "a": 1\n}\n')
    assert a.payloads("pop", queue) == [{"a": 1}]
    assert a.run("pop", queue, "--wait", "50ms")[0] == ""


@pytest.mark.full
def test_push_says_where_its_input_is_wrong_and_can_be_repeated(clis, queue):
    cli = clis[0]
    assert re.search("message 2 is not JSON.*--text", cli.error("push", queue, 1, "hello", code=2))
    assert "there is no queue" in cli.error("pop", queue)
    assert re.search("line 3 is not UTF-8.*2 messages pushed", cli.error("push", queue, "--id", "x", stdin=b"0\n1\n\xff\n3\n"))
    pushed = clis[1].json("push", queue, "--id", "x", stdin=lines(range(2500)))
    assert (pushed["pushed"], pushed["duplicates"]) == (2498, 2)
    assert cli.payloads("tail", queue, "--all") == list(range(2500))


def test_push_fills_a_small_queue_and_says_how_far_it_came(clis, queue):
    clis[0].json("queue", "set", queue, "-e", "maxLength=5")
    error = clis[1].error("push", queue, "--timeout", "5s", stdin=lines(range(8)))
    assert re.search("queue_full.*--timeout.*5 messages pushed", error)


def test_a_push_whose_answer_is_lost_is_stored_once_or_reported(clis, queue):
    pushes = []

    def lose_every_other_answer(request, body):
        answer = forward(clis[0].url, request.path, body)
        pushes.extend([body] * request.path.endswith("/push"))
        return None if request.path.endswith("/push") and len(pushes) % 2 else answer

    with server(lose_every_other_answer) as url:
        assert Cli(url).json("push", queue, 1, 2)["pushed"] == 2 and len(pushes) == 2
        assert "may have arrived" in Cli(url).error("push", queue, "-e", 1, 2)
    for kind in "-d", "-e":
        assert clis[1].payloads("pop", queue, kind, "--all") == [1, 2]


@pytest.mark.parametrize("kind", ["--durable", "--ephemeral"])
def test_pop_loses_nothing_to_a_closed_pipe_a_full_disk_or_a_signal(clis, queue, kind):
    a, b, c = clis
    a.json("push", queue, kind, stdin=lines(range(20)))
    with b.running("pop", queue, "--all", "--raw") as pop:
        assert subprocess.check_output(["head", "-n", "2"], stdin=pop.stdout) == b"0\n1\n"
        pop.stdout.close()
        assert pop.wait(TIMEOUT_S) == 0
    with open("/dev/full", "wb") as full, b.running("pop", queue, "--all", stdout=full) as pop:
        assert pop.wait(TIMEOUT_S) == 1 and b"No space left" in pop.stderr.read()
    with b.running("pop", queue, "--all", "--raw", bufsize=0) as pop:
        # It has begun to write a message that nobody reads to its end.
        assert pop.stdout.read(1) == b"2"
        pop.send_signal(signal.SIGINT)
        assert pop.wait(TIMEOUT_S) == 1
    assert c.payloads("pop", queue, "--all") == list(range(2, 20))


def test_pop_finds_ephemeral_partitions_on_all_members_and_follows(clis, queue):
    for partition in range(9):
        clis[0].json("push", queue, "-e", "-p", partition, partition)
    assert sorted(clis[1].payloads("pop", queue, "--all")) == list(range(9))
    with clis[2].running("pop", queue, "-d", "--follow", "-n", 1) as pop:
        clis[0].json("push", queue, "-d", 7)
        assert json.loads(pop.communicate(timeout=TIMEOUT_S)[0])["payload"] == 7 and pop.returncode == 0


@covers("tail")
def test_tail_reads_all_partitions_and_new_ones_and_takes_nothing(clis, queue):
    a, b, c = clis
    for number in range(0, 10, 2):
        a.json("push", queue, "-p", number % 3, number, number + 1)
    assert b.payloads("tail", queue, "-n", 5) == [5, 6, 7, 8, 9]
    assert b.payloads("tail", queue, "--all") == list(range(10))
    assert b.payloads("tail", queue, "-p", 0, "-n", 3) == [1, 6, 7]
    with c.running("tail", queue, "-n", 1, "--follow", "--raw") as tail:
        assert tail.stdout.readline() == b"9\n"
        for partition, payload in ("0", b"10"), ("new", b"11"):
            a.json("push", queue, "-p", partition, payload.decode())
            assert tail.stdout.readline().strip() == payload
        tail.stdout.close()
        assert tail.wait(TIMEOUT_S) == 0
    shown = a.json("queue", "show", queue)
    assert (shown["pending"], shown["leased"], shown["groups"]) == (12, 0, [])
    a.json("push", f"e{queue}", "-e", 1)
    assert "queen pop" in a.error("tail", f"e{queue}")


def test_tail_shows_kafkas_records(nodes, clis):
    wire = nodes[0].connect()
    ok(wire.create(width=1))
    ok(wire.produce(batch(Record(b'{"a":1}', b"key"), Record(b"\xff"))))
    first, second = clis[1].messages("tail", TOPIC)
    assert (first["key"], first["payload"], second["payload"]) == ("key", {"a": 1}, {"$base64": "/w=="})
    assert clis[1].payloads("tail", TOPIC, "--envelope")[1]["v"] == "/w=="


@pytest.mark.full
def test_tail_passes_aborted_records_and_waits_for_an_open_transaction(nodes, clis, queue):
    # The producer keeps its first coordinator.
    eventually("one Kafka cluster", lambda: all(node.connect().broker_ids() == [1, 2, 3] for node in nodes))
    ok(nodes[0].connect().create(queue, width=1))
    producer = Producer(Brokers(nodes, queue)).start()
    for values, commits in ([b"1", b"2"], True), ([b"0"] * 9, False), ([b"3"], True):
        producer.send(*values)
        producer.finish(commits)
    producer.send(b"4")
    assert (clis[1].payloads("tail", queue, "-n", 2), clis[1].payloads("tail", queue, "--all")) == ([2, 3], [1, 2, 3])
    with clis[2].running("tail", queue, "-n", 1, "--follow", "--raw") as tail:
        assert tail.stdout.readline() == b"3\n"
        producer.finish()
        assert tail.stdout.readline() == b"4\n"


@covers("group ls", "group lag", "group seek")
@pytest.mark.parametrize("group", ["bill/ing", "lagging"])
def test_a_group_shows_its_lag_and_can_be_moved(clis, queue, group):
    a, b, c = clis
    a.json("push", queue, "-p", "eu", stdin=lines(range(5)))
    assert a.payloads("pop", queue, "-g", group, "-n", 2) == [0, 1]
    assert [(row["group"], row["lag"]) for row in b.json("group", "ls", "-q", queue)["groups"]] == [(group, 3)]
    assert [(row["partition"], row["lag"]) for row in c.json("group", "lag", group, "-q", queue)["partitions"]] == [("eu", 3)]
    assert "skips 3 messages" in a.error("group", "seek", group, queue, "--to", "end")
    for place, lag in (["--to", "end"], 0), (["--to", "1h"], 5), (["--to", "2999-01-01T00:00:00Z"], 0), (["--to", "start"], 5):
        assert b.json("group", "seek", group, queue, *place, "--yes")["lag"] == lag
    assert b.json("group", "seek", group, queue, "--offset", 4, "-p", "eu", "--yes")["lag"] == 1
    assert c.payloads("pop", queue, "-g", group, "--all") == [4]
    assert "there is no group" in a.error("group", "lag", "typo", "-q", queue)
    assert "--create" in a.error("group", "seek", "new", queue, "--to", "start", "--yes")
    assert a.json("group", "seek", "new", queue, "--to", "start", "--create", "--yes")["lag"] == 5
    assert a.json("group", "rm", "__QUEUE_MODE__", "-q", queue, "--yes")["queues"] == [queue]
    assert "skips any earlier messages" in a.error("group", "seek", "__QUEUE_MODE__", queue, "--to", "end")
    assert a.json("group", "seek", "__QUEUE_MODE__", queue, "--offset", 3, "-p", "eu", "--yes")["lag"] == 2


@covers("group release")
def test_a_lease_is_chosen_by_its_partition_or_its_id_unless_it_is_the_only_one(nodes, clis, queue):
    a, b, c = clis
    for partition in "eu", "us", "asia":
        a.json("push", queue, 1, 2, "-p", partition)
        nodes[0].call("GET", f"pop/queue/{queue}/partition/{partition}?group={queue}&subscriptionMode=all&batch=2&leaseSeconds=600")
    assert re.search(rf"{queue} +eu:0-1 .* 127.0.0.1:\d+ ", a.terminal("group", "show", queue))
    release, oldest = ("group", "release", queue, queue), b.json("group", "show", queue)["leases"][0]["id"]
    assert f"--lease {oldest}" in b.error(*release, "-y")
    assert "127.0.0.1" in a.error(*release, "-p", "us")
    assert b.json(*release, "-p", "us", "-y")["messages"] == 2
    assert b.json(*release, "--lease", oldest, "-y")["released"]
    assert "nothing was released" in c.error(*release, "--lease", oldest, "-y")
    assert "Released 2 messages in 1 partition" in c.terminal(*release, "-y")
    assert "has no lease" in a.error(*release, "-y")
    assert "there is no group" in a.error("group", "release", "typo", queue, "-y")
    assert a.json("group", "show", queue)["lag"] == 6


@covers("group pause", "group resume")
def test_a_pause_at_one_broker_holds_at_the_others_until_one_of_them_ends_it(nodes, clis, queue):
    a, b, c = clis
    a.json("push", queue, *range(1000))
    pop = f"pop/queue/{queue}?group={queue}&subscriptionMode=all&batch=1&autoAck=true"
    assert all(node.call("GET", pop) for node in nodes)
    assert "Paused the group" in b.terminal("group", "pause", queue, queue)
    eventually("empty pops", lambda: [node.call("GET", pop) for node in nodes] == [None] * 3)
    assert c.json("group", "resume", queue, queue) == {"group": queue, "queue": queue, "paused": False}
    assert all(node.call("GET", f"{pop}&wait=true&timeout=60000") for node in nodes)


@covers("group show")
def test_a_group_with_its_first_lease_is_starting_for_people_and_dead_for_programs(nodes, clis, queue):
    a, b, c = clis
    for name in queue, f"{queue}2":
        a.json("push", name, 1, 2, 3)
    a.json("group", "seek", queue, f"{queue}2", "--to", "start", "--create", "--yes")
    [message] = nodes[0].call("GET", f"pop/queue/{queue}?group={queue}&subscriptionMode=all&batch=1")["messages"]
    for screen in b.terminal("group", "ls"), b.terminal("group", "show", queue):
        assert re.search(rf"{queue} +Starting +3 (?s:.*){queue}2 +Dead +3 ", screen)
    [row] = b.json("group", "ls", "-q", queue)["groups"]
    assert row | {"lagSeconds": 0} == {"group": queue, "queue": queue, "kind": "group", "state": "Dead", "lag": 3, "lagSeconds": 0}
    shown = c.json("group", "show", queue)
    assert (shown["kind"], shown["members"], shown["lag"]) == ("group", None, 6)
    assert [(row["state"], row["leasedPartitions"]) for row in shown["queues"]] == [("Dead", 1), ("Dead", 0)]
    ack = {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
    nodes[0].call("POST", "ack", ack | {"group": queue, "status": "failed", "retryAfterMs": 3_600_000})
    assert re.search(rf"{queue} +Starting +3 .* 0 +0 +1 ", b.terminal("group", "show", queue))
    nodes[0].call("POST", "ack", ack | {"group": queue, "status": "completed", "leaseId": None})
    [row] = c.json("group", "show", queue, "-q", queue)["queues"]
    assert (row["state"], row["lag"], row["consumed"], row["subscriptionMode"]) == ("Stable", 2, 1, "all")
    assert "there is no group" in a.error("group", "show", "typo")


@covers("group rm")
def test_a_group_is_deleted_on_one_queue_or_on_all(clis, queue):
    a, b, c = clis
    group, queues = f"{queue}/g", [f"{queue}-{number}" for number in range(3)]
    for name in queues:
        a.json("push", name, 1, 2)
        a.run("pop", name, "-g", group)
    a.run("pop", queues[0], "-g", "other")
    assert re.search("on 3 queues.*3 messages.*--yes", b.error("group", "rm", group))
    assert "nothing was changed" in b.terminal("group", "rm", group, typed="n\n", code=1)
    assert b.json("group", "rm", group, "-q", queues[2], "-y") == {"group": group, "queues": queues[2:], "deleted": True, "lag": 1}
    assert b.json("group", "rm", group, "-y")["queues"] == queues[:2]
    assert "there is no group" in c.error("group", "rm", group, "-y")
    assert (b.payloads("pop", queues[0], "-g", group), b.payloads("pop", queues[0], "-g", "other")) == ([1], [2])

    a.json("push", queue, "-e", 1, 2)
    a.run("pop", queue, "-g", group)
    assert "1 message to consume" in b.error("group", "rm", group, "-q", queue, "-e")
    assert b.json("group", "rm", group, "-q", queue, "-e", "-y")["deleted"]
    assert "there is no group" in c.error("group", "rm", group, "-q", queue, "-e", "-y")


@pytest.mark.full
def test_listings_are_followed_to_their_ends(nodes, clis, queue):
    for number in range(3):
        clis[0].json("push", f"{queue}-{number}", 1)
        clis[0].run("pop", f"{queue}-{number}", "-g", queue)
        clis[0].json("push", f"{queue}-{number}", "-e", 1)
    nodes[0].call("POST", "push", {"items": [{"queue": queue, "partition": str(at), "payload": at} for at in range(3)]})

    def with_small_pages(request, body):
        path = request.path.replace("limit=1000", "limit=2")
        path += "?limit=1" * ("consumer-groups" in path and "?" not in path)
        return forward(clis[1].url, path, body.replace(b'"queue"', b'"limit":1,"queue"') if "changed" in path else body)

    with server(with_small_pages) as url:
        cli = Cli(url)
        assert len([row for row in cli.json("group", "ls")["groups"] if row["group"] == queue]) == 3
        assert len(cli.json("group", "lag", queue)["partitions"]) == 3
        assert len([row for row in cli.json("queue", "ls", "-e")["queues"] if row["name"].startswith(queue)]) == 3
        assert sorted(cli.payloads("tail", queue)) == [0, 1, 2]
        give_up(nodes[0], queue)
        assert len(cli.json("dlq", "ls", queue)["deadLetters"]) == 3


@covers("dlq ls", "dlq show", "dlq redrive", "dlq rm")
def test_dead_letters_are_shown_put_back_and_deleted(nodes, clis, queue):
    a, b, c = clis
    a.json("push", queue, stdin=lines(range(5)))
    a.json("push", queue, "-p", "other", stdin=lines(range(120)))
    assert a.json("dlq", "ls", queue) == {"deadLetters": []}
    give_up(nodes[0], queue)
    assert len(b.json("dlq", "ls", queue, "-n", 7)["deadLetters"]) == 7
    ids = {letter["payload"]: letter["id"] for letter in b.json("dlq", "ls", queue, "-p", "Default")["deadLetters"]}
    shown = c.json("dlq", "show", queue, ids[1])
    assert (shown["payload"], shown["group"], shown["error"]) == (1, "g", "no such customer")
    assert "nothing was changed" in c.error("dlq", "rm", queue, ids[1], "typo", "--yes")
    assert "125 dead letters" in c.error("dlq", "rm", queue)
    assert c.json("dlq", "rm", queue, "-p", "other", "--yes") == {"queue": queue, "deleted": 120}
    assert c.json("dlq", "rm", queue, ids[1], "--yes")["deleted"] == 1
    c.error("dlq", "show", queue, ids[1])
    assert a.json("dlq", "redrive", queue, ids[3], "--to", f"{queue}2", "--yes")["redriven"] == 1
    assert "3 dead letters" in a.error("dlq", "redrive", queue)
    assert a.json("dlq", "redrive", queue, "-g", "g", "--yes")["redriven"] == 3
    assert (b.payloads("pop", queue, "-g", "g", "--all"), b.payloads("tail", f"{queue}2")) == ([0, 2, 4], [3])
    assert "there is no durable queue" in a.error("dlq", "ls", "typo")


@covers("dlq errors", "check dlq")
def test_dead_letters_are_counted_checked_and_put_back_by_error(nodes, clis, queue):
    a, b, c = clis
    a.json("push", queue, 1, 2, 3)
    assert b.run("check", "dlq", "-q", queue)[0] == "QUEEN DLQ OK - no dead letters in 1 queue | letters=0;0;;0\n"
    give_up(nodes[0], queue, error="a|b\nc")
    a.json("push", queue, 4, 5)
    give_up(nodes[0], queue, error="timeout")
    rows = b.json("dlq", "errors", queue)["errors"]
    assert [(row["error"], row["count"]) for row in rows] == [("a|b\nc", 3), ("timeout", 2)]
    assert c.json("queue", "show", queue)["deadLetterErrors"]["errors"] == rows
    summary = f'"{queue}" has 5 dead letters, 3 with the error "a\\u007cb\\nc"'
    assert b.run("check", "dlq", "-q", queue, code=1)[0] == f"QUEEN DLQ WARNING - {summary} | letters=5;0;;0\n"
    for code, flags in (0, ["-q", queue, "-c", 5]), (2, ["-c", 4]), (3, ["-q", "typo"]):
        b.run("check", "dlq", *flags, code=code)
    assert len(c.json("dlq", "ls", queue, "--error", "timeout")["deadLetters"]) == 2
    assert "exactly this error" in c.run("dlq", "redrive", queue, "--error", "time")[1]
    assert f'2 dead letters of "{queue}" with the error "timeout"' in c.error("dlq", "redrive", queue, "--error", "timeout")
    assert a.json("dlq", "redrive", queue, "--error", "timeout", "-n", 1, "-y")["redriven"] == 1
    assert c.json("dlq", "rm", queue, "--error", "timeout", "-y")["deleted"] == 1
    assert a.json("dlq", "redrive", queue, "--error-id", rows[0]["errorId"], "-y")["redriven"] == 3
    assert a.payloads("pop", queue, "-g", "g", "--all") == [4, 1, 2, 3]


@covers("maintenance show", "maintenance on", "maintenance off", "check health")
def test_maintenance_holds_for_all_brokers_and_is_a_warning(clis, queue):
    a, b, c = clis
    for cli in clis:
        assert re.fullmatch(r"QUEEN HEALTH OK - [^|\n]+ \| time=[\d.]+s;;;0 members=3;;;0\n", cli.run("check", "health")[0])
    a.run("check", "health", "--members", 3)
    assert "sees 3 of 4 members" in a.run("check", "health", "--members", 4, code=1)[0]
    try:
        assert a.json("maintenance", "on") == {"push": True, "pop": False}
        assert a.json("push", queue, 1)["buffered"] == 1
        eventually("the message in the status", lambda: a.json("status")["spool"]["pendingMessages"] == 1)
        assert "keeps 1 in its spool" in a.run("push", queue, 2, "-o", "table")[0]
        assert a.json("check", "health", "-o", "json", code=1)["state"] == "warning"
        eventually("the switch at another broker", lambda: b.json("status")["maintenance"]["push"])
        assert a.json("maintenance", "on", "pop") == a.json("maintenance", "show") == {"push": True, "pop": True}
        eventually("both switches everywhere", lambda: all(all(cli.json("status")["maintenance"].values()) for cli in clis))
        assert c.json("maintenance") == {"push": True, "pop": True}
    finally:
        assert c.json("maintenance", "off") == {"push": False, "pop": False}
        eventually("its end everywhere", lambda: not any(any(cli.json("status")["maintenance"].values()) for cli in clis))
        # Until then, the pushes of the next test would be spooled too.
        eventually("an empty spool", lambda: a.json("status")["spool"]["pendingMessages"] == 0)


@covers("timer ls", "timer show", "timer cancel")
def test_timers_are_listed_shown_and_cancelled(nodes, clis, queue):
    a, b, c = clis
    keys = [HOSTILE_NAME + "/..", *(f"k{number:04}" for number in range(1100))]
    payload = base64.b64encode(json.dumps({"text": HOSTILE}, ensure_ascii=False).encode()).decode()
    timer = {"op": "schedule", "queue": queue, "delayMs": 3_600_000, "txn": "t", "payload": payload}
    for start in range(0, len(keys), 256):
        nodes[0].call("POST", "timers", [timer | {"timerKey": key} for key in keys[start:start + 256]])
    assert [row["timerKey"] for row in b.json("timer", "ls", queue)["timers"]] == sorted(keys)
    assert len(b.json("timer", "ls", queue, "-n", 3)["timers"]) == 3
    assert c.json("timer", "show", queue, keys[0])["data"] == {"text": HOSTILE}
    screen = a.terminal("timer", "show", queue, keys[0]) + a.terminal("timer", "ls", queue)
    assert "FIRES AT" in screen and not {"\x1b", "\x9b", "\u202e"} & set(screen)

    assert a.json("timer", "cancel", queue, keys[0], "typo") == {"queue": queue, "cancelled": 1, "absent": ["typo"]}
    assert "no pending timer" in a.error("timer", "show", queue, keys[0])
    assert "cancel 1100 timers" in a.error("timer", "cancel", queue, "--all")
    assert a.json("timer", "cancel", queue, "--all", "--yes")["cancelled"] == 1100
    assert "no pending timers" in b.terminal("timer", "ls", queue)


def test_deleting_a_queue_names_and_removes_its_timers_even_if_it_has_nothing_else(nodes, clis, queue):
    cli = clis[0]
    timers = [{"op": "schedule", "queue": queue, "timerKey": key, "delayMs": 3_600_000, "txn": key, "payload": "MQ=="} for key in "ab"]
    for messages in 0, 1:
        nodes[0].call("POST", "timers", timers)
        if messages:
            cli.json("push", queue, "--durable", 1)
        assert re.search("2 timers.*--yes", cli.error("queue", "rm", queue))
        assert "there is no ephemeral queue" in cli.error("queue", "rm", queue, "-e", "--yes")
        assert cli.json("queue", "rm", queue, "--yes") == {"name": queue, "kind": "durable", "deleted": True, "messages": messages}
        assert cli.json("timer", "ls", queue)["timers"] == []
    assert "there is no queue" in cli.error("queue", "rm", queue, "--yes")


@covers("timer pause", "timer resume")
def test_paused_timers_are_a_warning(clis):
    a, b, _ = clis
    try:
        assert a.json("timer", "pause") == {"firing": False}
        eventually("the switch at another broker", lambda: not b.json("status")["timers"]["firing"])
        assert "timers are paused" in b.run("check", "health", code=1)[0]
    finally:
        assert a.json("timer", "resume") == {"firing": True}
        eventually("its end everywhere", lambda: all(cli.json("status")["timers"]["firing"] for cli in clis))


@covers("lock ls", "lock release")
def test_the_holders_of_locks_are_listed_and_a_permit_can_be_taken_away(nodes, clis, queue):
    a, b, _ = clis
    for owner in "ann", "bob":
        nodes[2].call("POST", "locks", [{"op": "acquire", "name": queue, "owner": owner, "limit": 2, "ttlSeconds": 600}])
    assert [(row["slot"], row["owner"]) for row in a.json("lock", "ls", queue)["locks"]] == [(0, "ann"), (1, "bob")]
    assert re.search(rf"{queue} +1 +bob", a.terminal("lock", "ls"))
    assert 'away from "bob"' in b.error("lock", "release", queue, "--slot", 1)
    assert b.json("lock", "release", queue, "--slot", 1, "--yes")["owner"] == "bob"
    assert "nobody holds slot 1" in b.error("lock", "release", queue, "--slot", 1, "--yes")
    assert "neither a control character nor `#`" in b.error("lock", "release", "a#b")
    assert [row["owner"] for row in a.json("lock", "ls", queue)["locks"]] == ["ann"]


@covers("features ls", "features enable", "features disable")
def test_features_are_listed_and_switched(clis):
    def is_on(listing):
        return next(row["enabled"] and not row["disabling"] for row in listing["features"] if row["name"] == "bodiesApart")

    a, b, c = clis
    assert not is_on(a.json("features", "disable", "bodiesApart"))
    assert "--yes" in b.error("features", "enable", "bodiesApart")
    assert not is_on(b.json("features"))
    assert is_on(b.json("features", "enable", "bodiesApart", "--yes")) and is_on(c.json("features", "ls"))
    assert "did you mean bodiesApart?" in c.error("features", "enable", "bodies-apart", code=2)
    assert "cannot be turned off" in c.error("features", "disable", "kafka-transactions")


@covers("check lag")
def test_check_lag_has_thresholds_in_messages_and_in_time(clis, queue):
    a, b, _ = clis
    a.json("push", queue, stdin=lines(range(6)))
    a.run("pop", queue, "-g", "a|b")
    check = ["check", "lag", "-q", queue]
    line = b.run(*check, "-w", "5", "-c", "9,1h")[0]
    assert re.fullmatch(r"QUEEN LAG OK - [^|\n]+ \| lag=5;5;9;0 age=\d+s;;3600;0\n", line)
    assert b.run(*check, "-w", 4, "-c", 5, code=1)[0].startswith("QUEEN LAG WARNING")
    assert b.json(*check, "-c", 4, "-o", "json", code=2)["metrics"][0]["value"] == 5
    eventually("a second of lag", lambda: b.json("group", "lag", "a|b", "-q", queue)["lagSeconds"])
    b.run(*check, "-c", "500ms", code=2)
    assert "there is no group" in b.run(*check, "-g", "typo", code=3)[0]
    b.run(*check, "-g", "typo", "--missing", "critical", code=2)


@covers("check latency")
def test_check_latency_judges_a_percentile(clis, queue):
    cli = clis[2]
    cli.json("push", queue, 1)
    eventually("a measurement", lambda: cli.json("status")["latency"]["requests"]["count"])
    line = cli.run("check", "latency", "-w", "1h", "-c", "2h")[0]
    assert re.fullmatch(r"QUEEN LATENCY OK - [^|\n]+ \| p99=[\d.]+s;3600;7200;0 count=\d+;;;0\n", line)
    cli.run("check", "latency", "-w", "1ns", "-c", "1h", code=1)
    assert cli.json("check", "latency", "-p", "99.9", "-c", "1ns", "-o", "json", code=2)["metrics"][0]["name"] == "p99.9"


@covers("check sla")
def test_check_sla_finds_a_target_that_was_set_at_another_broker(clis, queue):
    clis[0].run("queue", "set", queue, "sla=99% within 1h")

    def result():
        with clis[1].running("check", "sla", "-q", queue) as check:
            return check.communicate()[0].decode()

    eventually("the target", lambda: result().startswith(f'QUEEN SLA OK - durable queue "{queue}", 99% within 1h: idle'))


@covers("slow")
def test_slow_asks_one_broker_or_all(nodes, clis, queue):
    clis[1].json("push", queue, "--text", "--whole", stdin=b"x" * 2_000_000)
    assert clis[0].json("slow")["brokers"] == ["a"]
    report = json.loads(output(clis[0], "slow", "--cluster", "-n", 1000))
    took = [request["totalUs"] for request in report["requests"]]
    assert (report["brokers"], report["failed"], took) == (IDS, [], sorted(took, reverse=True))
    assert "b" in {request["serverId"] for request in report["requests"]}
    assert re.search(r"TOOK +CAUSE.*\n.* \d+ %", clis[1].terminal("slow", "-n", 1))

    def older_with_a_wrong_address(request, body):
        status, headers, answer = forward(nodes[0].url, request.path.replace("&cluster=true", ""), body)
        return status, headers, answer.replace(nodes[2].url.encode(), nodes[1].url.encode())

    with server(older_with_a_wrong_address) as url:
        partial = Cli(url).json("slow", "--cluster", code=1)
    assert (partial["brokers"], [member["serverId"] for member in partial["failed"]]) == (["a", "b"], ["c"])


@pytest.mark.parametrize("name", ["a/b c%2F?x=1#&+", "..", "-x"])
@pytest.mark.full
def test_odd_names_work(clis, name):
    a, b, c = clis
    for kind in "-d", "-e":
        a.json("push", kind, f"--partition={name}", "--", name, 1)
        assert b.json("queue", "show", kind, "--", name)["name"] == name
        assert c.payloads("pop", kind, f"--group={name}", f"--partition={name}", "--", name) == [1]
    assert a.json("group", "seek", "--offset=0", f"--partition={name}", "-y", "--", name, name)["lag"] == 1
    for kind in "-d", "-e":
        b.json("queue", "rm", kind, "-y", "--", name)
    assert name not in [row["name"] for row in c.json("queue", "ls")["queues"]]


def test_escape_sequences_stay_text_on_the_terminal(nodes, clis, queue):
    cli, name = clis[0], queue + HOSTILE_NAME
    for target in name, queue:
        cli.json("push", target, "-p", name, "--text", HOSTILE, HOSTILE, HOSTILE, HOSTILE)
    give_up(nodes[0], queue, error=HOSTILE)
    letter = cli.json("dlq", "ls", queue)["deadLetters"][0]
    assert (letter["payload"], letter["error"]) == (HOSTILE, HOSTILE)
    commands = [
        ["pop", name, "-g", name], ["tail", name], ["tail", name, "--raw"], ["queue", "ls"], ["queue", "show", name],
        ["queue", "set", name, f"task={name}"], ["group", "ls"], ["group", "lag", name], ["group", "show", name], ["dlq", "ls", queue],
        ["dlq", "show", queue, letter["id"]], ["check", "lag", "-q", name, "-c", "1h"],
        ["dlq", "errors", queue], ["queue", "show", queue], ["check", "dlq", "-q", queue, "-c", 9],
    ]
    screens = [cli.terminal(*command, *form) for command in commands for form in ([], ["-o", "json"])]
    screens += [
        cli.terminal("queue", "rm", name, typed="n\n", code=1), cli.terminal("queue", "show", HOSTILE_NAME, code=1),
        cli.terminal("queue", HOSTILE, code=2), cli.terminal(HOSTILE, code=2), cli.terminal("pop", "q", "-n", HOSTILE, code=2),
    ]
    for screen in screens:
        assert "202e" in screen, screen
        assert not [char for char in screen if char != "\n" and unicodedata.category(char) in ("Cc", "Cf")], screen
    assert json.loads(cli.terminal("tail", name, "-n", 1, "-o", "json"))["payload"] == HOSTILE


@pytest.mark.full
def test_columns_line_up_with_wide_characters(clis, queue):
    for name in "日本語のキュー", "e\u0301":
        clis[0].json("push", queue + name, 1)
    rows = [row for row in clis[0].terminal("queue", "ls", "-d").splitlines() if row.startswith(queue)]
    widths = [sum(2 if unicodedata.east_asian_width(char) == "W" else not unicodedata.combining(char) for char in row) for row in rows]
    assert len(widths) == 2 and widths[0] == widths[1]


def test_progress_is_shown_on_a_terminal_only(clis, queue, tmp_path):
    (tmp_path / "input").write_bytes(lines(range(1500)))
    with (tmp_path / "input").open() as file:
        assert re.search(r"(?s)pushing .*Pushed 1500", Cli(clis[0].url, TERM="xterm").terminal("push", queue, stdin=file))
    assert Cli(clis[0].url, TERM="xterm").run("push", queue, stdin=lines(range(1500)))[1] == ""
