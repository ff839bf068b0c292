//! cargo-fuzz target: the keys that a facade keeps in Queen.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::facade_key(data));
