//! File systems that copy on write need free space even to overwrite a block: btrfs by default, and any of them for blocks
//! that a snapshot or a copy shares. The [reserve](super::disk_space) relies on overwriting. And SQLite maps the index of its
//! write-ahead log into memory, where a write without space is a signal, not an error.

use std::{fs::File, path::Path};

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags, statfs};

use super::disk_space::RESERVE_FILE;

/// Makes btrfs overwrite in place the files that are created in `dir` from now on. Other file systems refuse or ignore this.
pub(crate) fn turn_off(dir: &Path) {
    let set = |dir: File| Ok(ioctl_setflags(&dir, ioctl_getflags(&dir)? | IFlags::NOCOW)?);
    let _unsupported = File::open(dir).and_then(set);
}

/// Whether the file system of a directory is btrfs or ZFS.
pub(crate) fn is_usual(dir: &Path) -> bool {
    const BTRFS: u32 = 0x9123_683e;
    const ZFS: u32 = 0x2fc1_2fc1;
    statfs(dir).is_ok_and(|disk| [BTRFS, ZFS].contains(&(disk.f_type as u32)))
}

/// From now on, a write to the index that finds no space takes that of the reserve, if `may_use_reserve`. If there is still
/// none, the process exits with a line that says so.
pub(crate) fn guard_index(dir: &Path, may_use_reserve: bool) {
    let last_words = format!(
        "ERROR cannot write queen.db-shm: the disk of the data directory {dir:?} is full, or has failed. Free space on it; \
         after a snapshot or a copy that shares blocks, even overwriting needs some. No acknowledged write is lost\n"
    );
    queen_runtime::mapped_writes::guard(may_use_reserve.then(|| dir.join(RESERVE_FILE)).as_deref(), last_words);
}
