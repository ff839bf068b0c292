//! cargo-fuzz target: bytes as the two messages of a login by SCRAM.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::scram(data));
