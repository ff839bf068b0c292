"""A model of a disk with its cache, driven by the journal of power_journal.c.

It promises what POSIX does and no more. The sync of a file covers the writes that ended before it began, and the size.
A write with `RWF_DSYNC` covers only itself. The sync of a directory covers its names, but a new file is only
sure to exist once it has been synced too. At a power failure, anything else may or may not have reached the disk, in any
order, and a sector may have only some of its new bytes. Bytes that nobody has written to never change.

A **moment** is a length of the journal. It is the clock that the broker and its clients have in common.
"""

import copy
import enum
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import NamedTuple

SECTOR_BYTES = 512
HEADER = struct.Struct("=IIQQ")


class Kind(enum.IntEnum):
    """As in power_journal.c, which says what `number` and `data` are for each."""

    WRITE, RESIZE, SYNC, CREATE, REMOVE, RENAME, SYNCED_WRITE = range(7)


class Entry(NamedTuple):
    """An entry of the journal, which has happened from `moment` on."""

    moment: int
    kind: Kind
    inode: int
    number: int
    data: bytes


def compile_library(directory: Path) -> Path:
    library = directory / "power_journal.so"
    source = Path(__file__).with_name("power_journal.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-pthread", "-Wall", "-o", library, source], check=True)
    return library


class Journal:
    """The journal of one process."""

    def __init__(self, path: Path) -> None:
        path.touch()
        self.path = path
        self._entries: list[Entry] = []

    def now(self) -> int:
        return self.path.stat().st_size

    def entries(self) -> list[Entry]:
        """All that are complete by now."""
        with self.path.open("rb") as file:
            file.seek(self._entries[-1].moment if self._entries else 0)
            while len(header := file.read(HEADER.size)) == HEADER.size:
                kind, data_bytes, inode, number = HEADER.unpack(header)
                if len(data := file.read(data_bytes)) < data_bytes:
                    break
                self._entries.append(Entry(file.tell(), Kind(kind), inode, number, data))
        return self._entries


class Fate:
    """Decides what has reached the disk of the changes that were not synced: each piece with this probability."""

    def __init__(self, probability: float, random: Random | None = None) -> None:
        self._probability, self._random = probability, random or Random(0)

    def of_one_file(self) -> Fate:
        """The fate of the changes to one file or directory."""
        return self

    def keeps(self) -> bool:
        return self._random.random() < self._probability

    def pieces(self, start: int, end: int) -> Iterator[tuple[int, int]]:
        """The ranges that are left of a write."""
        if self._probability in (0, 1):
            yield from [(start, end)] if self.keeps() else []
            return
        for sector in range(start - start % SECTOR_BYTES, end, SECTOR_BYTES):
            low, high = max(start, sector), min(end, sector + SECTOR_BYTES)
            if self.keeps():
                yield low, high
            elif self._random.random() < 0.25:
                tear = self._random.randint(low, high)
                yield self._random.choice([(low, tear), (tear, high)])

    def size(self, smallest: int, largest: int) -> int:
        """The size of a file that has grown."""
        return largest if self._probability == 0 or self.keeps() else self._random.randint(smallest, largest)


class MixedFate(Fate):
    """Each file has a fate of its own. A commit is at its most dangerous when it is whole, and its bodies are gone."""

    def __init__(self, random: Random) -> None:
        super().__init__(0.5, random)

    def of_one_file(self) -> Fate:
        return Fate(self._random.choice([0, 0, 0.5, 0.99, 1, 1]), self._random)


ALL_LOST, ALL_KEPT = Fate(0), Fate(1)


class File:
    """What is on the disk for sure, and the writes and resizes since."""

    def __init__(self, synced: bytearray | None = None) -> None:
        self.synced, self.is_new = synced or bytearray(), synced is None
        self.unsynced: list[Entry] = []

    @staticmethod
    def apply(content: bytearray, change: Entry, fate: Fate) -> None:
        if change.kind == Kind.RESIZE:
            if fate.keeps():
                content[change.number:] = bytes(max(0, change.number - len(content)))
            return
        for start, end in fate.pieces(change.number, change.number + len(change.data)):
            content += bytes(max(0, start - len(content)))
            content[start:end] = change.data[start - change.number:end - change.number]

    def after(self, fate: Fate) -> File:
        content, fate = self.synced.copy(), fate.of_one_file()
        sure_bytes = len(self.synced)
        for change in self.unsynced:
            is_sure = change.kind == Kind.SYNCED_WRITE
            self.apply(content, change, ALL_KEPT if is_sure else fate)
            sure_bytes = max(sure_bytes, change.number + len(change.data) if is_sure else 0)
        del content[fate.size(min(sure_bytes, len(content)), len(content)):]
        return File(content)


class NameChange(NamedTuple):
    """Names that change at once. One that is removed has `None`."""

    moment: int
    names: dict[str, File | Directory | None]


class Directory:
    """The names that are on the disk for sure, and their changes since."""

    is_new = False

    def __init__(self, synced: dict[str, File | Directory] | None = None) -> None:
        self.synced = synced or {}
        self.unsynced: list[NameChange] = []

    @staticmethod
    def apply(names: dict[str, File | Directory], change: NameChange, fate: Fate) -> None:
        if fate.keeps():
            for name, node in change.names.items():
                names.pop(name, None)
                if node:
                    names[name] = node

    def names(self, fate: Fate = ALL_KEPT) -> dict[str, File | Directory]:
        names = self.synced.copy()
        for change in self.unsynced:
            self.apply(names, change, fate)
        return names

    def after(self, fate: Fate) -> Directory:
        names = self.names(fate.of_one_file())
        lost = [name for name, node in names.items() if isinstance(node, File) and node.is_new and not fate.keeps()]
        return Directory({name: node.after(fate) for name, node in names.items() if name not in lost})


class Disk:
    """A tree of files. `mount` writes it out for a process, and `apply` follows what that process has done to it."""

    def __init__(self, top: Directory | None = None) -> None:
        self._top = top or Directory()
        self._root = Path()
        self._by_inode: dict[int, File | Directory] = {}

    def after_power_failure(self, fate: Fate) -> Disk:
        return Disk(self._top.after(fate))

    def after_kill(self) -> Disk:
        """The next process sees everything, but what was not synced still is not."""
        return Disk(copy.deepcopy(self._top))

    def mount(self, root: Path) -> None:
        self._root = root
        for path, node in self._walk(root, self._top):
            if isinstance(node, File):
                path.write_bytes(node.after(ALL_KEPT).synced)
            else:
                path.mkdir()
            self._by_inode[path.stat().st_ino] = node
            node.unsynced = [change._replace(moment=0) for change in node.unsynced]

    def apply(self, entry: Entry) -> None:
        if entry.kind in (Kind.WRITE, Kind.RESIZE):
            self._by_inode[entry.inode].unsynced.append(entry)
        elif entry.kind == Kind.SYNC:
            node = self._by_inode[entry.inode]
            node.is_new = False
            while node.unsynced and node.unsynced[0].moment <= entry.number:
                node.apply(node.synced, node.unsynced.pop(0), ALL_KEPT)
        elif entry.kind == Kind.SYNCED_WRITE:
            node = self._by_inode[entry.inode]
            node.unsynced = [one._replace(kind=entry.kind) if one.moment == entry.number else one for one in node.unsynced]
        elif entry.kind == Kind.RENAME:
            (directory, old), (target, new) = map(self._find, (entry.data[:entry.number], entry.data[entry.number:]))
            assert directory is target, "the model has no renames between directories"
            directory.unsynced.append(NameChange(entry.moment, {old: None, new: directory.names()[old]}))
        else:
            directory, name = self._find(entry.data)
            node = None
            if entry.kind == Kind.CREATE:
                node = self._by_inode[entry.inode] = Directory() if entry.number else File()
            directory.unsynced.append(NameChange(entry.moment, {name: node}))

    def check_against_real_files(self) -> None:
        """Fails if the process, which has ended, has changed anything in a way that the journal does not show."""
        modelled = dict(self._walk(self._root, self._top))
        assert set(modelled) == {self._root, *self._root.rglob("*")}
        for path, node in modelled.items():
            # SQLite maps its index of the WAL into memory, and builds it anew at each start.
            if isinstance(node, File) and not path.name.endswith("-shm"):
                is_same = node.after(ALL_KEPT).synced.rstrip(b"\0") == path.read_bytes().rstrip(b"\0")
                assert is_same, f"the journal lacks writes to {path}"

    def _find(self, path: bytes) -> tuple[Directory, str]:
        *parents, name = Path(path.decode()).relative_to(self._root).parts
        directory = self._top
        for parent in parents:
            directory = directory.names()[parent]
        return directory, name

    def _walk(self, path: Path, node: File | Directory) -> Iterator[tuple[Path, File | Directory]]:
        yield path, node
        if isinstance(node, Directory):
            for name, child in node.names().items():
                yield from self._walk(path / name, child)
