//! cargo-fuzz target: the binary bodies of pushes and transactions, compared with their JSON forms.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::binary_body(data));
