//! What a file system says about its space.

use std::{io, path::Path};

use rustix::fs::statvfs;

/// The free space for this process on the disk of a directory. `None` if it is unknown: ramfs, tmpfs without a limit and
/// some network file systems report no size at all.
pub fn free_bytes(dir: &Path) -> Option<u64> {
    let disk = statvfs(dir).ok().filter(|disk| disk.f_blocks > 0)?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Whether a call failed because the disk, or this user's quota on it, is full.
#[must_use]
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// What to do about an error of a file: `otherwise`, unless its disk is full.
#[must_use]
pub fn remedy(error: &io::Error, otherwise: &'static str) -> &'static str {
    if is_out_of_space(error) { "its disk is full: free some space on it" } else { otherwise }
}
