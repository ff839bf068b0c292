//! cargo-fuzz target: PostgreSQL's connection strings.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::connection_string(data));
