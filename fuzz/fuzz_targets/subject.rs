//! cargo-fuzz target: bytes as a client's certificate, and as the name in one.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::subject(data));
