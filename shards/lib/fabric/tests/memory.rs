//! Freed memory leaves the process. This is a test program of its own, because the allocator and the resident memory
//! belong to the process.
#![cfg(not(loom))]

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use queen_fabric::memory::{Allocator, MemoryReleaser};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Many small pieces, as a queue keeps messages: 100 MiB in all.
const PIECES: usize = 400_000;
const PIECE_BYTES: usize = 256;

/// Memory is returned within a second or two; a busy machine takes longer.
const TIMEOUT: Duration = Duration::from_secs(60);

fn resident_bytes() -> usize {
    let statm = fs::read_to_string("/proc/self/statm").expect("procfs");
    let pages: usize = statm.split(' ').nth(1).expect("a second field").parse().expect("a number");
    pages * rustix::param::page_size()
}

#[test]
fn freed_memory_leaves_an_idle_process() {
    let _give_back = MemoryReleaser::start().expect("a thread");
    let empty = resident_bytes();
    let pieces: Vec<Box<[u8]>> = (0..PIECES).map(|_| vec![1; PIECE_BYTES].into()).collect();
    let full = resident_bytes();
    assert!(full - empty >= PIECES * PIECE_BYTES, "{full} bytes are resident, and {empty} were before");
    drop(pieces);
    let deadline = Instant::now() + TIMEOUT;
    while resident_bytes() > empty + (full - empty) / 4 {
        assert!(Instant::now() < deadline, "{} of {full} bytes are still resident", resident_bytes());
        thread::sleep(Duration::from_millis(50));
    }
}
