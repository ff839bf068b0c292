"""A guest's disk. qemu logs its writes and flushes, in the format of Linux's dm-log-writes."""

import struct
import subprocess
from pathlib import Path

SECTOR_BYTES = 4096
FLUSH_FLAG = 1
MKFS = {
    "ext4": ["mkfs.ext4", "-q", "-b", str(SECTOR_BYTES), "-E", "lazy_itable_init=0,lazy_journal_init=0"],
    "xfs": ["mkfs.xfs", "-q", "-s", f"size={SECTOR_BYTES}"],
}


class Disk:
    def __init__(self, directory: Path, file_system: str) -> None:
        self.file_system = file_system
        self._image, self._at_boot, self._log = directory / "disk", directory / "disk-at-boot", directory / "writes"
        with self._image.open("wb") as image:
            image.truncate(1 << 30)
        subprocess.run([*MKFS[file_system], self._image], check=True)

    def attach(self) -> list[str]:
        """Starts a new log, and returns qemu's options."""
        subprocess.run(["cp", "--sparse=always", self._image, self._at_boot], check=True)
        self._log.write_bytes(b"")
        sectors = f"logical_block_size={SECTOR_BYTES},physical_block_size={SECTOR_BYTES}"
        return [
            "-blockdev", f"file,node-name=image,filename={self._image},cache.no-flush=on",
            "-blockdev", f"file,node-name=log,filename={self._log},cache.no-flush=on",
            "-blockdev", f"blklogwrites,node-name=disk,file=image,log=log,log-sector-size={SECTOR_BYTES}",
            "-device", f"virtio-blk-pci,drive=disk,{sectors},write-cache=on,discard=off,write-zeroes=off",
        ]

    def log_position(self) -> int:
        return self._log.stat().st_size

    def cut_power_at(self, log_position: int) -> None:
        """Loses all that was not flushed at that moment. The guest must have ended."""
        unflushed = []
        with self._log.open("rb") as log, self._at_boot.open("r+b") as image:
            log.seek(SECTOR_BYTES)
            while log.tell() < log_position:
                sector, count, flags = struct.unpack_from("<QQQ", log.read(SECTOR_BYTES))
                unflushed.append((sector * SECTOR_BYTES, log.read(count * SECTOR_BYTES)))
                if flags & FLUSH_FLAG:
                    for offset, data in unflushed:
                        image.seek(offset)
                        image.write(data)
                    unflushed.clear()
        self._at_boot.replace(self._image)
