//! cargo-fuzz target: the reference that a segment's row has to a body which lies elsewhere.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::reference(data));
