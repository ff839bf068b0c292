//! cargo-fuzz target: what a first broker and a home send each other.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::homes(data));
