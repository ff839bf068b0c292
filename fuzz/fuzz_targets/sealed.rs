//! cargo-fuzz target: the sealed forms of encrypted bodies and bytes, and the text of a key.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::sealed(data));
