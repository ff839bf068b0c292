//! cargo-fuzz target: what the broker's child writes to its log.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::child_output(data));
