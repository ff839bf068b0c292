//! Random numbers from the operating system, for ids and seeds.
//!
//! Every empty durable pop needs an id, so each thread fetches its bytes in blocks and most calls make no system call.

use std::cell::RefCell;

/// How many bytes one system call fetches: enough for 64 UUIDs, and few enough to take only microseconds.
const BLOCK_BYTES: usize = 1024;

struct Block {
    bytes: [u8; BLOCK_BYTES],
    used: usize,
}

thread_local! {
    static BLOCK: RefCell<Block> = const { RefCell::new(Block { bytes: [0; BLOCK_BYTES], used: BLOCK_BYTES }) };
}

/// `N` random bytes, at most 1,024.
///
/// # Panics
/// If the operating system has no source of randomness. The standard library's hash maps panic then, too.
#[must_use]
pub fn bytes<const N: usize>() -> [u8; N] {
    const { assert!(N <= BLOCK_BYTES) };
    BLOCK.with_borrow_mut(|block| {
        if block.used + N > BLOCK_BYTES {
            getrandom::fill(&mut block.bytes).expect("the operating system has random numbers");
            block.used = 0;
        }
        let start = block.used;
        block.used += N;
        *block.bytes[start..].first_chunk().expect("the block has that many bytes left")
    })
}

/// Random bytes that a clone of this machine does not repeat: they come from no buffer, since the kernel reseeds when it is
/// told of a clone. The time is mixed in for a kernel that is not.
///
/// # Panics
/// As [`bytes`].
#[must_use]
pub fn salt() -> [u8; 16] {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the operating system has random numbers");
    let time_ns = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    (u128::from_ne_bytes(bytes) ^ time_ns).to_ne_bytes()
}

/// A random number.
///
/// # Panics
/// As [`bytes`].
#[must_use]
pub fn number() -> u64 {
    u64::from_ne_bytes(bytes())
}

#[cfg(test)]
mod tests {
    use std::{collections::HashSet, thread};

    use super::*;

    #[test]
    fn no_bytes_are_handed_out_twice_across_blocks_and_threads() {
        // 24 does not divide a block, so some bytes are left over at the end of each.
        let draw = || (0..BLOCK_BYTES).flat_map(|_| bytes::<24>()).collect::<Vec<u8>>();
        let drawn = [draw(), thread::spawn(draw).join().expect("no panic")].concat();
        let distinct: HashSet<_> = drawn.windows(12).collect();
        assert_eq!(distinct.len(), drawn.windows(12).len());
    }
}
