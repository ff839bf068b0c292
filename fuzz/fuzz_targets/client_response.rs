//! cargo-fuzz target: the responses that the Rust client reads.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::client_response(data));
