"""Boots a broker on other kernels, in an emulated machine with eight cores on two NUMA nodes and no network device.

Needs Debian on x86-64, with qemu-system-x86, cpio, e2fsprogs, xfsprogs and a C compiler. No kernel is installed.
"""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from . import freezes, power, threads
from .image import Kernel, pack_programs
from .machine import CheckError, Machine
from .packages import PackageError, Packages

# Debian 12's Linux 6.1 and 6.12.
KERNELS = ["linux-image-cloud-amd64", "linux-image-6.12-cloud-amd64"]

# Each returns what it has seen, or raises CheckError.
CHECKS: dict[str, Callable[[Machine], str]] = {
    "threads": threads.on_plain_cores,
    "isolated": threads.on_isolated_cores,
    "siblings": threads.on_hyperthreads,
    "freezes-ext4": partial(freezes.under_load, "ext4"),
    "freezes-xfs": partial(freezes.under_load, "xfs"),
    "cuts-ext4": partial(power.cuts, "ext4"),
    "cuts-xfs": partial(power.cuts, "xfs"),
    "cuts-control": power.control,
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m tests.kernels", description=__doc__)
    parser.add_argument("--broker", type=Path, required=True, help="the program queen, best an optimised build")
    parser.add_argument(
        "--kernel", nargs="+", action="extend",
        help=f"PACKAGE, PACKAGE/SUITE or FILE.deb (default: {', '.join(KERNELS)}, and those in QUEEN_KERNELS)",
    )
    parser.add_argument("--check", nargs="+", action="extend", choices=CHECKS, help="(default: all)")
    parser.add_argument("--keep", type=Path, default="target/kernels", help="for downloads and logs (%(default)s)")
    return parser.parse_args()


def passes(check: str, kernel: Kernel, programs: bytes, logs: Path) -> bool:
    """Runs a check on a machine of its own, and prints the outcome."""
    began, log = time.monotonic(), logs / f"{kernel.release}-{check}.log"
    with tempfile.TemporaryDirectory() as scratch, log.open("w", buffering=1) as transcript:
        try:
            verdict, text = "ok", CHECKS[check](Machine(kernel, programs, Path(scratch), transcript))
        except CheckError as error:
            verdict, text = "FAILED", f"{error}\nsee {log}"
    print(f"{verdict} {kernel.release} {check} ({time.monotonic() - began:.0f} s): {text}", flush=True)
    return verdict == "ok"


def main() -> None:
    options = parse_arguments()
    # An exception takes the guest and its disk along.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    packages = Packages(options.keep.resolve() / "packages")
    names = options.kernel or KERNELS + os.environ.get("QUEEN_KERNELS", "").split()
    kernels = [Kernel.read(packages.fetch(name)) for name in names]
    programs = pack_programs(options.broker, packages.fetch("busybox-static"))
    passed = [passes(check, kernel, programs, options.keep) for kernel in kernels for check in options.check or CHECKS]
    print(f"{passed.count(True)} passed, {passed.count(False)} failed")
    sys.exit(not all(passed))


if __name__ == "__main__":
    try:
        main()
    except (PackageError, OSError, subprocess.CalledProcessError) as failure:
        sys.exit(f"kernels: {failure}")
