"""The file system is frozen under load, as for a snapshot."""

from .disk import Disk
from .machine import LAYOUTS, Machine

FREEZES = 10
STUCK_AFTER_S = 60


def under_load(file_system: str, machine: Machine) -> str:
    """Each freeze ends, ephemeral queues answer during it, and durable pushes go on after it."""
    with machine.boot(Disk(machine.scratch, file_system)) as guest:
        for number, layout in enumerate(LAYOUTS):
            broker = guest.start_broker(f"QUEEN_BODY_FILE_BYTES={32 << 20} {layout}")
            for load in range(3):
                guest.start_load(f"load-{number}-{load}")
            guest.wait_for_pushes(50)
            for freeze in range(FREEZES):
                guest.run(f"bounded {STUCK_AFTER_S} fsfreeze --freeze /data")
                # The names belong to different shards.
                guest.run(f"bounded {STUCK_AFTER_S} client ephemeral frozen-{freeze}")
                # The deadlock is rare, but it begins with an executor that waits for the thaw.
                guest.run("! blocked_threads | grep -E '^queen-(data|store|mesh).* percpu_rwsem_wait'")
                guest.run("fsfreeze --unfreeze /data")
                guest.wait_for_pushes(20)
            guest.check_logs()
            guest.run("kill -STOP $(pidof client)")
            guest.stop(broker)
        return f"{len(LAYOUTS) * FREEZES} freezes among {sum(guest.acknowledged())} pushes"
