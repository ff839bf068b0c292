//! Finds out whether anybody else has a file open.

use std::{fs::File, os::fd::AsRawFd as _};

/// Chooses the signal for a descriptor's events. The crate `libc` lacks it.
const F_SETSIG: libc::c_int = 10;

/// Whether no process has this file open or mapped, except through `file`. False if the file system cannot tell, or the file
/// belongs to another user.
#[must_use]
pub fn is_sole_descriptor(file: &File) -> bool {
    // SAFETY: the descriptor is open, and these commands take an integer.
    let set = |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) } == 0;
    // Only such a descriptor gets a write lease. If the file is opened meanwhile, the usual signal would end the process.
    set(F_SETSIG, libc::SIGURG) && set(libc::F_SETLEASE, libc::F_WRLCK) && set(libc::F_SETLEASE, libc::F_UNLCK)
}
