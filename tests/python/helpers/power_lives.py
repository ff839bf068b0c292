"""The life of a broker from its start to a failure, and what the next broker finds.

A life is recorded once, to its end. Then it is cut short at many moments: the journal gives the disk as it was, the
clients' steps what had been answered, and another broker is started on that disk.
"""

import collections
import contextlib
import math
import shutil
import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

from kafka_node import Node
from power_clients import GROUP_BYTES, LABEL, Client, carry_over, check
from power_disk import Disk, Fate, Journal, Kind

# Small files and prompt retention, so that a few megabytes fill, thin out and free many files.
SETTINGS = {
    "QUEEN_BODY_FILE_BYTES": str(256 << 10), "QUEEN_BODY_GROUP_BYTES": str(GROUP_BYTES), "RETENTION_INTERVAL_MS": "100",
}


class Life:
    """A broker under the preloaded library, on a disk that it has to itself."""

    def __init__(self, library: Path, directory: Path, disk: Disk, **settings: str) -> None:
        directory.mkdir()
        self.directory, self.clients = directory.resolve(), []
        self.journal, self.stall = Journal(directory / "journal"), directory / "stall"
        self._disk, self._applied = disk, 0
        root = self.directory / "disk"
        disk.mount(root)
        preload = {"LD_PRELOAD": library, "POWER_ROOT": root, "POWER_JOURNAL": self.journal.path}
        self.node = Node(root / "data", **SETTINGS, **preload, POWER_STALL=self.stall, **settings)

    def inherit(self, clients: list[Client], moment: int, has_lost_power: bool) -> None:
        """Checks the queues of the life before, which has ended at `moment`. They are checked after this one too."""
        steps, _ = check(clients, self.node, moment, has_lost_power)
        for client, step in zip(clients, steps):
            carry_over(client, moment, step, self.journal.now())
        self.clients += clients

    def join(self, *clients: Client) -> list[Client]:
        for client in clients:
            client.begin(self.node, self.journal.now)
            if client not in self.clients:
                self.clients.append(client)
        return list(clients)

    def stop(self) -> None:
        assert self.node.stop() == 0
        assert not complaints(self.node)

    def disk_at(self, moment: int) -> Disk:
        """The disk and its cache. Moments have to come in order."""
        entries = self.journal.entries()
        while self._applied < len(entries) and entries[self._applied].moment <= moment:
            self._disk.apply(entries[self._applied])
            self._applied += 1
        return self._disk

    def moments(self, count: int, random: Random) -> list[int]:
        """Moments for failures, most of them where it is dangerous."""
        entries = self.journal.entries()
        answers = [step.answered for client in self.clients for step in client.steps if 0 < step.answered < math.inf]
        before_syncs = [entry.moment - 1 for entry in entries if entry.kind in (Kind.SYNC, Kind.SYNCED_WRITE)]
        names = [at for at, entry in enumerate(entries) if entry.kind in (Kind.CREATE, Kind.REMOVE, Kind.RENAME)]
        after_names = [entry.moment for at in names for entry in entries[at:at + 40:8]]
        kinds = answers, before_syncs, after_names, answers, [entry.moment for entry in entries]
        return sorted(random.choice(kinds[number % len(kinds)]) for number in range(count))

    def fail_power(self, moment: int, fate: Fate) -> int:
        """Checks a broker on what a power failure leaves. Returns how many clients have lost cached writes."""
        disk, root = self.disk_at(moment).after_power_failure(fate), self.directory / f"failed-at-{moment}"
        disk.mount(root)
        try:
            with running(Node(root / "data", **SETTINGS)) as node:
                _, losses = check(self.clients, node, moment, has_lost_power=True)
                # It also takes new bodies.
                node.push(Random(moment).randbytes(GROUP_BYTES).hex(), queue="afterwards")
            assert not complaints(node)
            with contextlib.closing(sqlite3.connect(root / "data/queen.db")) as database:
                assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        except Exception:
            shutil.rmtree(root)
            disk.mount(root)
            print(f"The power failed at moment {moment}. What it left is in {root}")
            raise
        shutil.rmtree(root)
        return losses

    def check_journal(self) -> None:
        """Checks that the journal of a life that has ended is complete."""
        self.disk_at(self.journal.now()).check_against_real_files()

    def has_freed_a_file(self) -> bool:
        """Whether one was removed or recycled."""
        return any(entry.kind in (Kind.REMOVE, Kind.RENAME) and b"/bodies/" in entry.data for entry in self.journal.entries())

    def has_rewritten_a_body(self) -> bool:
        """Whether a value was written to two files of bodies."""
        is_of_bodies, writes = {}, collections.Counter()
        for entry in self.journal.entries():
            if entry.kind == Kind.CREATE:
                is_of_bodies[entry.inode] = b"/bodies/" in entry.data
            elif entry.kind == Kind.WRITE and is_of_bodies.get(entry.inode):
                writes.update(LABEL.findall(entry.data))
        return max(writes.values(), default=0) > 1


def run_rounds(clients: list[Client], count: int) -> None:
    """In each round the clients act at the same time."""
    with ThreadPoolExecutor(len(clients)) as threads:
        for _ in range(count):
            for acting in [threads.submit(one.act) for one in clients if one.random.random() < one.activity]:
                acting.result()


@contextlib.contextmanager
def running(node: Node) -> Iterator[Node]:
    """Kills a broker in the end, and shows its log after a failure."""
    try:
        yield node
    except Exception:
        node.kill()
        print("".join(node.log))
        raise
    finally:
        node.kill()


def complaints(node: Node) -> list[str]:
    return [line for line in node.log if any(word in line for word in ("ERROR", "panicked", "damaged"))]
