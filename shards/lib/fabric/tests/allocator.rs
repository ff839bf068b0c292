//! The allocator under `RLIMIT_DATA`. It reads the limit before `main`, so each test starts this program again.
#![cfg(not(loom))]

use std::{env, fs, hint::black_box, process::Command, thread};

use queen_fabric::memory::Allocator;
use rustix::process::{Resource, getrlimit};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

const MIB: usize = 1 << 20;
const LIMIT_BYTES: usize = 64 * MIB;

/// Runs the calling test's `body` in a process that has the limit.
fn under_the_limit(body: impl FnOnce()) {
    if getrlimit(Resource::Data).current == Some(LIMIT_BYTES as u64) {
        return body();
    }
    let mut again = Command::new("prlimit");
    again.arg(format!("--data={LIMIT_BYTES}")).arg(env::current_exe().expect("this program"));
    let output = again.args(["--exact", thread::current().name().expect("the test's name")]).output().expect("prlimit");
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
}

fn mapped_bytes() -> usize {
    let statm = fs::read_to_string("/proc/self/statm").expect("procfs");
    let pages: usize = statm.split(' ').nth(5).expect("a sixth field").parse().expect("a number");
    pages * rustix::param::page_size()
}

#[test]
fn large_blocks_that_are_freed_leave_nothing_mapped() {
    under_the_limit(|| {
        let before = mapped_bytes();
        (0..10_000).for_each(|_| drop(black_box(Vec::<u8>::with_capacity(MIB))));
        assert!(mapped_bytes() < before + MIB, "{} bytes are mapped, and {before} were before", mapped_bytes());
    });
}

#[test]
fn a_block_keeps_its_bytes_while_it_grows_to_most_of_the_limit_and_shrinks_again() {
    under_the_limit(|| {
        let mut block = vec![7_u8; 100];
        for bytes in [20_000, MIB, LIMIT_BYTES / 2, LIMIT_BYTES * 5 / 8] {
            block.reserve_exact(bytes - block.len());
        }
        assert!(block.try_reserve_exact(LIMIT_BYTES).is_err());
        block.shrink_to_fit();
        assert_eq!(block, [7; 100]);
        assert_eq!(black_box(vec![0_u8; MIB])[MIB - 1], 0);
    });
}
