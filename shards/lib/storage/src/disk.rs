//! What a file system says about its space, and what follows when it fails.

use std::{error::Error, io, panic, path::Path};

use rustix::fs::statvfs;

/// The payload of a deliberate panic: the disk has failed, and only a new start can find out what it has stored.
#[derive(Debug)]
pub struct DiskFailure(pub String);

impl DiskFailure {
    /// Ends the process, through the program's panic hook.
    pub fn raise(what: &str, error: &dyn Error) -> ! {
        panic::panic_any(Self(format!(
            "{what}: {error}; check the disk and its free space, then start the broker again"
        )))
    }
}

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
