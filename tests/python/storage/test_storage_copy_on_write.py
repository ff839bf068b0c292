"""The embedded store on btrfs and XFS when they fill up. Mounting their images takes root."""

import contextlib
import errno
import os
import subprocess

import pytest
from conftest import TIMEOUT_S
from spool_node import SpoolNode, item

pytestmark = [pytest.mark.full, pytest.mark.skipif(os.geteuid() != 0, reason="mounting an image needs root")]


def run(*command):
    subprocess.run(command, check=True, timeout=TIMEOUT_S)


@contextlib.contextmanager
def serving_on(kind, directory):
    """A broker with 100 messages, and its disk."""
    image, disk = directory / "image", directory / "disk"
    disk.mkdir()
    run("truncate", "-s", "320M", image)
    run(f"mkfs.{kind}", "-q", image)
    run("mount", "-o", "loop", image, disk)
    with contextlib.ExitStack() as stack:
        stack.callback(run, "umount", disk)
        node = stack.enter_context(SpoolNode(disk / "data"))
        for number in range(100):
            assert node.offer(item(number)) == "queued"
        yield node, disk


def fill(disk):
    with open(disk / "of-another-program", "ab", buffering=0) as file:
        for size in 1 << 20, 4096:
            with pytest.raises(OSError, check=lambda error: error.errno == errno.ENOSPC):
                while True:
                    file.write(bytes(size))
            run("sync", "-f", disk)


def push_until_refused(node):
    """The journal's open file may have 64 MiB of its own left."""
    assert "store_unavailable" in (node.offer(item(os.urandom(20_000).hex(), "other")) for _ in range(4000))


def consume(node, count):
    """Pops and acknowledges one message at a time."""
    for _ in range(count):
        [message] = node.send("GET", "pop/queue/q?batch=1")[1]["messages"]
        ack = {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
        assert node.send("POST", "ack", {**ack, "status": "completed"})[1][0]["success"]
        yield message["data"]


@pytest.mark.parametrize("kind", ["btrfs", "xfs"])
def test_a_full_disk_refuses_pushes_and_takes_acks_also_after_a_restart(tmp_path, kind):
    with serving_on(kind, tmp_path) as (node, disk):
        fill(disk)
        push_until_refused(node)
        fill(disk)
        assert list(consume(node, 50)) == list(range(50))
        node.restart()
        assert list(consume(node, 50)) == list(range(50, 100))


@pytest.mark.parametrize("kind", ["btrfs", "xfs"])
def test_with_shared_blocks_a_full_disk_is_named_and_nothing_is_lost(tmp_path, kind):
    with serving_on(kind, tmp_path) as (node, disk):
        if kind == "btrfs":
            run("btrfs", "subvolume", "snapshot", disk, disk / "copy")
        else:
            run("cp", "-r", "--reflink=always", disk / "data", disk / "copy")
        fill(disk)
        try:
            push_until_refused(node)
        except OSError:
            assert node.wait() == 1
        node.logged("is full")
        node.kill()
        (disk / "of-another-program").unlink()
        run("sync", "-f", disk)
        node.restart()
        assert node.payloads() == list(range(100))
