//! cargo-fuzz target: the row of a compacted segment.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::compacted(data));
