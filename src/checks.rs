//! Checks what the machine has to offer before an executor starts, and raises the limits that the process may raise.
//!
//! Each requirement is tried by itself, and its error names the command that fixes it. Called by `boot` and `doctor`.

use std::io;

use queen_runtime::{Driver, DriverChoice, NoRing, RING_LOCKED_BYTES, RUNTIME};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors that are not available for connections: the log, the store's files, peers, a margin for `accept`.
const RESERVED_FILES: u64 = 128;

/// Descriptors that one executor uses: its rings, its wake-ups, its listener.
const FILES_PER_EXECUTOR: u64 = 32;

/// A requirement that this machine does not meet, and how to fix that.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// io_uring is demanded, and cannot be had.
    #[error("QUEEN_IO=io_uring, but {0}; or set QUEEN_IO=auto, which falls back to epoll")]
    NoRing(NoRing),
    /// The runtime of this build needs io_uring, and it cannot be had.
    #[error("this build runs on {RUNTIME}, which needs io_uring, but {0}; or use the default build, which has epoll")]
    RuntimeNeedsRing(NoRing),
    /// epoll is demanded of a runtime that does not have it.
    #[error(
        "QUEEN_IO=epoll, but this build runs on {RUNTIME}, which needs io_uring: unset it, or use the default build"
    )]
    NoEpoll,
    /// Too little memory may be locked for the rings of all executors.
    #[error(
        "{limit_kib} KiB of locked memory is too little for io_uring: {executors} executors need {needed_kib} KiB, besides what other processes of this user have locked: run `ulimit -l {raised_kib}` as root (LimitMEMLOCK={raised_kib}K in a systemd unit, `docker run --ulimit memlock={raised_bytes}`)",
        raised_bytes = raised_kib * 1024
    )]
    LockedMemory {
        /// The limit.
        limit_kib: u64,
        /// How many executors are to run.
        executors: usize,
        /// What their rings need.
        needed_kib: u64,
        /// The limit that would be enough.
        raised_kib: u64,
    },
    /// Too few files may be open, and the hard limit forbids more.
    #[error(
        "{open_files} open files are too few for {wanted} connections: run `ulimit -n {needed}` as root (LimitNOFILE={needed} in a systemd unit, `docker run --ulimit nofile={needed}`){hint}"
    )]
    OpenFiles {
        /// The limit.
        open_files: u64,
        /// The configured number of connections, or the least that makes sense.
        wanted: u64,
        /// The limit that would be enough.
        needed: u64,
        /// An alternative: a lower setting, if it is set.
        hint: &'static str,
    },
}

/// Raises the soft limit of open files to the hard one, and returns the limit; `u64::MAX` is no limit.
#[must_use]
pub fn raise_open_files() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let current = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(_) => limit.current,
    };
    let current = current.unwrap_or(u64::MAX);
    grow_descriptor_table(current);
    current
}

/// Whenever the kernel doubles that table, it blocks the thread that accepts a connection for 10 ms or more. An entry takes 8 bytes.
fn grow_descriptor_table(open_files: u64) {
    const ENTRIES_MAX: u64 = 128 * 1024;
    let _closed_again = rustix::io::fcntl_dupfd_cloexec(io::stderr(), open_files.min(ENTRIES_MAX) as i32 - 1);
}

/// Checks that executors can start on this machine with the chosen driver.
///
/// # Errors
/// When the driver cannot be had, or the runtime does not have it.
pub fn driver(choice: DriverChoice) -> Result<(), CheckError> {
    let no_ring = match (choice, RUNTIME.has_epoll()) {
        (DriverChoice::Only(Driver::IoUring), true) => CheckError::NoRing,
        (_, true) => return Ok(()),
        (DriverChoice::Only(Driver::Epoll), false) => return Err(CheckError::NoEpoll),
        (_, false) => CheckError::RuntimeNeedsRing,
    };
    match queen_runtime::ring_form().map_err(NoRing::of) {
        // Executors will not start either. By then it is known how much memory they need.
        Ok(_) | Err(NoRing::LockedMemory) => Ok(()),
        Err(cause) => Err(no_ring(cause)),
    }
}

/// Returns the error to report if an executor could not start because of the limit of locked memory. Kernels from
/// 6.14 on count rings towards that limit, unless the process may lock any amount.
#[must_use]
pub fn locked_memory(error: &io::Error, executors: usize) -> Option<CheckError> {
    let limit_bytes = getrlimit(Resource::Memlock).current?;
    (error.kind() == io::ErrorKind::OutOfMemory)
        .then(|| too_little_locked(limit_bytes / 1024, executors, RING_LOCKED_BYTES))
}

fn too_little_locked(limit_kib: u64, executors: usize, bytes_each: u64) -> CheckError {
    let needed_kib = (bytes_each * executors as u64).div_ceil(1024);
    // If the limit is enough for this process, others have used it up.
    let raised_kib = if limit_kib < needed_kib { needed_kib } else { limit_kib + needed_kib };
    CheckError::LockedMemory { limit_kib, executors, needed_kib, raised_kib }
}

/// The descriptors that are not available for connections in a process with this many executors.
#[must_use]
pub fn reserved_files(executors: usize) -> u64 {
    RESERVED_FILES + FILES_PER_EXECUTOR * executors as u64
}

/// How many connections the node accepts: the configured number, or what the limit of open files allows.
///
/// # Errors
/// [`CheckError::OpenFiles`] when the limit is too low for the configured number, or for any connection at all.
pub fn max_connections(open_files: u64, executors: usize, wanted: Option<u64>) -> Result<u64, CheckError> {
    let reserved = reserved_files(executors);
    let room = open_files.saturating_sub(reserved);
    match wanted {
        Some(wanted) if wanted > room => Err(CheckError::OpenFiles {
            open_files,
            wanted,
            needed: wanted + reserved,
            hint: ", or lower QUEEN_HTTP_MAX_CONNECTIONS",
        }),
        Some(wanted) => Ok(wanted),
        None if room == 0 => Err(CheckError::OpenFiles { open_files, wanted: 1024, needed: 1024 + reserved, hint: "" }),
        None => Ok(room),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_raised_limit_is_the_hard_one() {
        assert_eq!(raise_open_files(), getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX));
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let entries = status.lines().find_map(|line| line.strip_prefix("FDSize:")?.trim().parse().ok());
        assert!(entries >= Some(raise_open_files().min(100_000)), "{entries:?}");
    }

    /// The kernel's error is only "Cannot allocate memory".
    #[test]
    fn too_little_locked_memory_names_the_limit_and_what_is_needed() {
        let text = too_little_locked(64, 3, 89 * 1024).to_string();
        for part in
            ["64 KiB of locked memory", "need 267 KiB", "`ulimit -l 267`", "LimitMEMLOCK=267K", "memlock=273408`"]
        {
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
        let text = too_little_locked(8192, 3, 89 * 1024).to_string();
        assert!(text.contains("`ulimit -l 8459`"), "others have locked the rest: {text}");
    }

    #[test]
    fn connections_leave_room_for_the_brokers_own_files() {
        assert_eq!(max_connections(20_000, 2, None).unwrap(), 19_808);
        assert_eq!(max_connections(20_000, 2, Some(500)).unwrap(), 500);
    }

    #[test]
    fn more_connections_than_files_name_the_limit_that_would_do() {
        let text = max_connections(1024, 2, Some(1000)).unwrap_err().to_string();
        assert!(text.contains("ulimit -n 1192"), "{text}");
        assert!(text.contains("QUEEN_HTTP_MAX_CONNECTIONS"), "{text}");
        assert!(max_connections(100, 2, None).is_err());
    }
}
