"""The power is cut under load: the disk loses all that came after its last flush."""

import random
from dataclasses import dataclass

from .disk import Disk
from .machine import LAYOUTS, CheckError, Guest, Machine


@dataclass(frozen=True)
class Cut:
    """A moment under load, and what had been acknowledged just before and after it."""

    load: str
    before: list[int]
    log_position: int
    after: list[int]

    @staticmethod
    def under_load(guest: Guest, disk: Disk, load: str) -> Cut:
        guest.start_load(load)
        guest.wait_for_pushes(300)
        guest.check_logs()
        guest.wait_for_pushes(random.randrange(1, 200))
        return Cut(load, guest.acknowledged(), disk.log_position(), guest.acknowledged())

    def audit(self, guest: Guest) -> None:
        """Write caching may lose pushes, and each writer may have had one more in flight."""
        stored, promised = guest.stored(self.load), [*self.before[:-1], 0]
        if not all(least <= count <= most + 1 for least, count, most in zip(promised, stored, self.after, strict=True)):
            raise CheckError(f"the writers had {self.before} pushes acknowledged, and {stored} are stored")
        guest.check_logs()


def cuts(file_system: str, machine: Machine) -> str:
    """The broker starts again, and has every acknowledged push."""
    disk = Disk(machine.scratch, file_system)
    made: list[Cut] = []
    for layout in LAYOUTS:
        with machine.boot(disk) as guest:
            guest.start_broker(layout)
            made.append(Cut.under_load(guest, disk, f"load-{len(made)}"))
        disk.cut_power_at(made[-1].log_position)
    with machine.boot(disk) as guest:
        guest.start_broker()
        for cut in made:
            cut.audit(guest)
    return f"{sum(sum(cut.before[:-1]) for cut in made)} acknowledged pushes outlive {len(made)} power cuts"


def control(machine: Machine) -> str:
    """Tests the disk: of two files that have reached it, only the one that was flushed outlives a cut."""
    disk = Disk(machine.scratch, "ext4")
    with machine.boot(disk) as guest:
        guest.run("touch /data/flushed && sync && mount -o remount,nobarrier /data && touch /data/written && sync")
        log_position = disk.log_position()
    disk.cut_power_at(log_position)
    with machine.boot(disk) as guest:
        guest.run("ls /data && test -e /data/flushed && test ! -e /data/written")
    return "a cut loses what was not flushed"
