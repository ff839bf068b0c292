//! cargo-fuzz target: the recordings of hosts, and the checks that read them.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::recording(data));
