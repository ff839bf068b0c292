//! cargo-fuzz target: the stored spans of a cursor.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::spans(data));
