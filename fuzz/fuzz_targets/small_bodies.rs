//! cargo-fuzz target: the bodies that only name things or set options, compared with serde_json.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::small_bodies(data));
