"""The broker serves both kinds of queues, and its threads and the facade's run where the manual says."""

import json
import re
from dataclasses import dataclass

from .disk import Disk
from .machine import CheckError, Guest, Machine

EXECUTOR = re.compile(r"queen-(data|kafka|mesh|store)(-\d+)?")
MAY_USE_THEIR_EXECUTORS_CPU = ("queen-offload", "queen-unsliced")
KAFKA = "QUEEN_KAFKA_ADDR=127.0.0.1:9092 QUEEN_KAFKA_ADVERTISED_ADDR=127.0.0.1:9092"
SECOND_BROKER = "PORT=7000 QUEEN_DATA_DIR=/data/second"


@dataclass(frozen=True)
class Thread:
    is_main: bool
    name: str
    allowed: str
    last_cpu: int


class Survey:
    """Collects all that is wrong in one guest, since a boot takes long."""

    def __init__(self, guest: Guest) -> None:
        self._guest = guest
        self._faults: list[str] = []
        self._names: set[str] = set()

    def serves(self, queue: str) -> None:
        before = self._guest.acknowledged()
        self._guest.run(f"client ephemeral {queue} && client load {queue} 20")
        pushed = [now - then for now, then in zip(self._guest.acknowledged(), before, strict=True)]
        if (stored := self._guest.stored(queue)) != pushed:
            self._faults.append(f"{queue}: {pushed} were pushed, and {stored} popped")

    def places(self, case: str, pid: int, executors: str, helpers: set[int]) -> None:
        """The executors are pinned so, and all other threads keep to the helpers' CPUs, also the ring's workers."""
        pinned, strays = [], set()
        for thread in self._threads(pid):
            self._names.add(thread.name.rstrip("-0123456789"))
            if role := EXECUTOR.fullmatch(thread.name):
                pinned.append(f"{role[1]}@{thread.allowed}")
            elif not thread.is_main and len(cpus(thread.allowed) - helpers) > (thread.name in MAY_USE_THEIR_EXECUTORS_CPU):
                strays.add(f"{thread.name}@{thread.allowed}")
        if sorted(pinned) != sorted(executors.split()):
            self._faults.append(f"{case}: the executors are {' '.join(pinned)}, not {executors}")
        if strays:
            self._faults.append(f"{case}: not kept to CPUs {sorted(helpers)}: {' '.join(sorted(strays))}")

    def leaves_alone(self, case: str, pid: int, isolated: set[int]) -> None:
        """Only pinned executors are on these CPUs, from which the kernel would never move another thread."""
        for thread in self._threads(pid):
            is_pinned = EXECUTOR.fullmatch(thread.name) and thread.allowed.isdigit()
            if thread.last_cpu in isolated and not is_pinned:
                self._faults.append(f"{case}: {thread.name} is left on CPU {thread.last_cpu}")

    def doctor_says(self, case: str, pid: int, text: str) -> None:
        report = json.loads(self._guest.run(f"queen doctor --pid {pid} 2>/dev/null | cat"))
        has = next(check["has"] for check in report["checks"] if check["name"] == "cores")
        if not has.startswith(text):
            self._faults.append(f"{case}: the doctor says {has!r}, not {text!r}")

    def verdict(self) -> str:
        if self._faults:
            raise CheckError("".join(f"\n  {fault}" for fault in self._faults))
        self._guest.check_logs()
        workers = "with" if "iou-wrk" in self._names else "without"
        return f"it serves, and {len(self._names)} kinds of threads are in place, {workers} workers of a ring"

    def _threads(self, pid: int) -> list[Thread]:
        rows = (line.split() for line in self._guest.run(f"threads {pid}").splitlines())
        return [Thread(int(thread) == pid, name, allowed, int(last)) for thread, name, allowed, last in rows]


def cpus(text: str) -> set[int]:
    ranges = (part.split("-") for part in text.split(","))
    return {cpu for ends in ranges for cpu in range(int(ends[0]), int(ends[-1]) + 1)}


def on_plain_cores(machine: Machine) -> str:
    with machine.boot(Disk(machine.scratch, "xfs")) as guest:
        survey = Survey(guest)
        broker = guest.start_broker("QUEEN_AUDIT_LOG=/tmp/audit")
        survey.serves("default")
        survey.places("default", broker, "data@1 data@4 data@5 data@6 data@7 mesh@2 store@3", {0, 2})
        settings = f"{KAFKA} QUEEN_URL=http://127.0.0.1:6632 QUEEN_DATA_CPUS=4-5"
        facade = int(guest.run(f"start 'serving clients' env {settings} queen kafka"))
        survey.places("facade", facade, "kafka@4 kafka@5", cpus("0-3,6-7"))
        guest.stop(facade)
        guest.stop(broker)

        broker = guest.start_broker(f"{KAFKA} QUEEN_KAFKA_EMBEDDED=true taskset -c 2-5")
        survey.serves("taskset")
        guest.run(f"until grep -q 'serving clients' /proc/{broker}/fd/2; do sleep 0.3; done")
        survey.places("taskset", broker, "data@4 data@5 mesh@2 store@3", {2})
        child = int(guest.run(f"cat /proc/{broker}/task/*/children"))
        survey.places("child", child, "kafka@2 kafka@3 kafka@4 kafka@5", cpus("2-5"))
        second = guest.start_broker(f"{SECOND_BROKER} taskset -c 0-1,6-7")
        survey.places("second broker", second, "data@6 data@7 mesh@0 store@1", {0})
        survey.doctor_says("two brokers under taskset", broker, "data on CPUs 4-5")
        guest.stop(broker)

        broker = guest.start_broker("QUEEN_DATA_CPUS=2-3")
        survey.doctor_says("two brokers", broker, "another broker or facade on CPUs 6-7")
        return survey.verdict()


def on_isolated_cores(machine: Machine) -> str:
    with machine.boot(Disk(machine.scratch, "ext4"), "isolcpus=2-7 nohz_full=2-7") as guest:
        survey = Survey(guest)
        broker = guest.start_broker("taskset -c 2-7")
        survey.serves("isolated")
        survey.places("isolated", broker, "data@2 data@3 data@5 mesh@6 store@7", {4, 6})
        survey.leaves_alone("isolated", broker, {2, 3, 5, 7})
        guest.stop(broker)

        guest.run("cd /sys/fs/cgroup && echo +cpu >cgroup.subtree_control && mkdir quota && cd quota")
        guest.run("echo 500000 100000 >cpu.max && echo $$ >cgroup.procs")
        broker = guest.start_broker("taskset -c 2-7")
        survey.serves("quota")
        survey.places("quota", broker, "data@2 data@3 data@4 mesh@5 store@6", {5, 7})
        survey.leaves_alone("quota", broker, {2, 3, 4, 6})
        guest.stop(broker)

        # It starts on an isolated CPU, and the two others suffice for its quota.
        guest.run("echo 200000 100000 >cpu.max")
        broker = guest.start_broker("taskset -c 7 taskset -c 0-7")
        survey.leaves_alone("small quota", broker, cpus("2-7"))
        return survey.verdict()


def on_hyperthreads(machine: Machine) -> str:
    with machine.boot(Disk(machine.scratch, "xfs"), threads_per_core=2) as guest:
        survey = Survey(guest)
        broker = guest.start_broker()
        survey.serves("siblings")
        survey.places("siblings", broker, "data@2 data@8 data@10 data@12 data@14 mesh@4 store@6", {0, 1, 4, 5})
        return survey.verdict()
