"""The emulated machine, and the shell of a guest on it (init.sh). Times in a guest mean nothing."""

import contextlib
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TextIO

from .disk import Disk
from .image import Kernel

CORES = 8
NODE_MIB = 512
HANGS_AFTER_S = 600
BOOT_OPTIONS = "console=ttyS0 quiet panic=-1 mitigations=off tsc=reliable no_timer_check nowatchdog cryptomgr.notests"

# The letters of the writers in client.c. The last one's queue has write caching.
WRITERS = b"abcdef"

# What a broker starts under: with a core for the store, and with the store on a data shard's thread.
LAYOUTS = ["", "taskset -c 0-1"]


class CheckError(Exception):
    """A check has failed."""


@dataclass(frozen=True)
class Guest:
    serial: socket.socket
    debug_port: Path
    transcript: TextIO

    def run(self, command: str) -> str:
        """The output of a line of shell, which has to succeed."""
        print(time.strftime("%T $"), command, file=self.transcript)
        self.serial.sendall(f"{command}\n".encode())
        return self.answer(command)

    def answer(self, what: str) -> str:
        received = b""
        while not (end := re.search(rb"\n@status (\d+)\n", received)):
            try:
                more = self.serial.recv(1 << 16)
            except OSError as error:
                raise CheckError(f"{what}: {error}") from error
            if not more:
                raise CheckError(f"{what}: the guest has ended")
            received += more
        output = received[: end.start()].decode(errors="replace")
        self.transcript.write(output)
        if int(end[1]) != 0:
            raise CheckError(f"{what}: status {int(end[1])}\n{output.strip()}")
        return output

    def start_broker(self, prefix: str = "") -> int:
        """Returns its process id. `prefix` may have settings, and then a command such as taskset."""
        return int(self.run(f"start 'listening on' env {prefix} queen"))

    def stop(self, pid: int) -> None:
        self.run(f"kill {pid} && wait {pid}")

    def start_load(self, name: str) -> None:
        self.run(f"client load {name} 1000000 2>>/tmp/log.client &")

    def acknowledged(self) -> list[int]:
        """The pushes of each writer since the boot."""
        letters = self.debug_port.read_bytes()
        return [letters.count(writer) for writer in WRITERS]

    def stored(self, name: str) -> list[int]:
        """The messages of each writer of that load."""
        return [int(count) for count in self.run(f"client audit {name}").split()]

    def wait_for_pushes(self, count: int) -> None:
        """Waits until so many more are acknowledged, and each writer has had one since the boot."""
        wanted, deadline = sum(self.acknowledged()) + count, time.monotonic() + HANGS_AFTER_S
        while sum(self.acknowledged()) < wanted or not all(self.acknowledged()):
            if time.monotonic() > deadline or b"!" in self.debug_port.read_bytes():
                self.check_logs()
                raise CheckError("pushes are no longer acknowledged")
            time.sleep(0.05)

    def check_logs(self) -> None:
        """No broker or client has reported an error, and the kernel no bug."""
        self.run("! dmesg | grep -hE 'ERROR|panicked|BUG:' - /tmp/log.*")


@dataclass(frozen=True)
class Machine:
    kernel: Kernel
    programs: bytes
    scratch: Path
    transcript: TextIO

    @contextlib.contextmanager
    def boot(self, disk: Disk, options: str = "", threads_per_core: int = 1) -> Iterator[Guest]:
        """A guest with the disk at /data. At the end it is switched off without a shutdown."""
        (self.scratch / "kernel").write_bytes(self.kernel.image)
        (self.scratch / "initramfs").write_bytes(self.programs + self.kernel.modules)
        (self.scratch / "console").write_text("")
        ours, theirs = socket.socketpair()
        ours.settimeout(HANGS_AFTER_S)
        command = [
            "qemu-system-x86_64", "-nodefaults", "-nic", "none", "-display", "none", "-no-reboot",
            "-accel", "tcg,thread=single,tb-size=256", "-cpu", "Westmere", *two_nodes(threads_per_core), *disk.attach(),
            "-kernel", "kernel", "-initrd", "initramfs", "-append", f"{BOOT_OPTIONS} {options}",
            "-chardev", f"socket,id=shell,fd={theirs.fileno()}",
            "-serial", "file:console", "-serial", "chardev:shell", "-debugcon", "file:debug-port",
        ]
        with theirs:
            qemu = subprocess.Popen(command, cwd=self.scratch, pass_fds=[theirs.fileno()], stderr=self.transcript)
        try:
            guest = Guest(ours, self.scratch / "debug-port", self.transcript)
            guest.answer("the boot")
            guest.run(f"mount -t {disk.file_system} /dev/vda /data")
            yield guest
        finally:
            # SIGKILL could leave holes in the log of the disk.
            qemu.terminate()
            qemu.wait()
            ours.close()
            self.transcript.write((self.scratch / "console").read_text(errors="replace"))


def two_nodes(threads_per_core: int) -> list[str]:
    """qemu's options for CPUs and memory. The threads of a core have consecutive numbers."""
    per_node = CORES * threads_per_core // 2
    options = ["-smp", f"{2 * per_node},sockets=2,threads={threads_per_core}", "-m", str(2 * NODE_MIB)]
    for node in range(2):
        options += ["-object", f"memory-backend-ram,id=memory{node},size={NODE_MIB}M"]
        options += ["-numa", f"node,memdev=memory{node},cpus={node * per_node}-{(node + 1) * per_node - 1}"]
    return options
