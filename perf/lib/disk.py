"""Waits for the disk between measurements.

A file system that is mounted with `discard` tells the disk about each deleted file. That can stall every sync for a tenth
of a second, and again some seconds later, when it is the next server's turn.
"""

import os
import pathlib
import tempfile
import time

DISCARDED_BYTES_PER_S = 100e6
QUIET_BYTES = 10e6
# The broker frees a deleted topic in steps, with pauses in which it looks idle.
PAUSE_S = 0.5
REST_MAX_S = 6
TIMEOUT_S = 15


def discarded_bytes() -> int:
    """What the disk of temporary files has discarded so far, or 0 if it does not tell."""
    device = os.stat(tempfile.gettempdir()).st_dev
    counters = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counters.read_text().split()[13]) * 512 if counters.exists() else 0


class Disk:
    def __init__(self) -> None:
        self._discarded_bytes = discarded_bytes()

    def rest(self) -> None:
        """Syncs, and waits until nothing more is discarded: the longer, the more there was since the last look."""
        until_s = time.monotonic() + TIMEOUT_S
        while time.monotonic() < until_s:
            time.sleep(PAUSE_S)
            os.sync()
            new_bytes = discarded_bytes() - self._discarded_bytes
            self._discarded_bytes += new_bytes
            if new_bytes < QUIET_BYTES:
                return
            time.sleep(min(new_bytes / DISCARDED_BYTES_PER_S, REST_MAX_S))


DISK = Disk()
