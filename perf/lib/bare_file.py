"""The limit of the disk, as a side of perf/kafka: one file, with a sync after each MB and nothing else to do."""

import os
import tempfile
import time

from .disk import DISK

BARE_FILE = "bare-file"
WRITE_BYTES = 1 << 20
RECORD_BYTES = 1000


class BareFile:
    """It lies where the servers have their data."""

    name = BARE_FILE

    def write(self, seconds: float) -> dict[str, float]:
        """Appends to a new file for this long. The figures count its bytes as records of 1 KB."""
        block, written = os.urandom(WRITE_BYTES), 0
        with tempfile.TemporaryFile(buffering=0) as file:
            started_s, before_s = time.monotonic(), time.thread_time()
            while (elapsed_s := time.monotonic() - started_s) < seconds:
                written += file.write(block)
                os.fdatasync(file)
            cpu_s = time.thread_time() - before_s
        records = written / RECORD_BYTES
        return {
            "records_per_s": records / elapsed_s,
            "mb_per_s": written / 1e6 / elapsed_s,
            "cpu_us": cpu_s * 1e6 / records,
        }

    def settle(self) -> None:
        """Waits until the file system has freed the file."""
        DISK.rest()
