"""`push` and `tail` at full, wide and restored queues."""

import signal

import pytest
from backups import backed_up
from command import Cli, forward, lines, server
from conftest import TIMEOUT_S
from kafka_node import HttpNode


@pytest.fixture
def node(tmp_path):
    with HttpNode(tmp_path / "data", QUEEN_JOB_OPTIONS="true") as node:
        yield node


@pytest.mark.parametrize("bound", ["-d maxSize=5", "-e maxLength=5"])
def test_push_waits_for_room_and_keeps_the_order(node, tmp_path, bound):
    cli = Cli(node.url)
    cli.run("queue", "set", "q", *bound.split())
    cli.run("push", "q", 0)
    (tmp_path / "input").write_bytes(lines(range(1, 30)))
    with (tmp_path / "input").open() as file, cli.running("push", "q", "--timeout", "1h", stdin=file) as push:
        assert b"waiting for room" in push.stderr.readline()
        assert cli.payloads("pop", "q", "-n", 30, "--wait", "1h") == list(range(30))
        assert push.wait(TIMEOUT_S) == 0


def test_commands_about_one_message_or_partition_do_not_read_the_other_partitions(node):
    def counting(request, body):
        answer = forward(node.url, request.path, body)
        read_bytes[line] += len(answer[2])
        return answer

    node.call("POST", "push", {"items": [{"queue": "q", "partition": str(n), "payload": n} for n in range(300)]})
    commands = "push q 1", "pop q", "tail q -p 7", "queue set q leaseTime=9", "dlq ls q", "queue purge q -p 7 -y"
    read_bytes = dict.fromkeys(commands, 0)
    with server(counting) as url:
        for line in commands:
            Cli(url).run(*line.split())
    assert max(read_bytes.values()) < 4000, read_bytes


@pytest.mark.parametrize("count", [1, 3, 6], ids=["fewer", "as-many", "more"])
def test_a_follower_goes_back_to_the_first_message_after_a_restore(node, tmp_path, count):
    cli = Cli(node.url, QUEEN_DATA_DIR=tmp_path / "data")
    cli.run("push", "q", 1, 2)
    backed_up(tmp_path / "data", tmp_path / "backup")
    with cli.running("tail", "q", "--follow", "--raw") as tail:
        def read_until(last):
            return [int(line) for line in iter(tail.stdout.readline, b"%d\n" % last)]

        read_until(2)
        cli.run("push", "q", 3, 4, 5)
        assert read_until(5) == [3, 4]
        tail.send_signal(signal.SIGSTOP)
        node.stop()
        cli.run("restore", tmp_path / "backup", "--yes")
        node.restart()
        new = range(10, 10 + count)
        cli.run("push", "q", *new)
        cli.run("push", "q", "-p", "other", 0)
        tail.send_signal(signal.SIGCONT)
        assert read_until(0) == list(new)
        tail.kill()
        assert tail.stderr.read().count(b"gone back") == 1
