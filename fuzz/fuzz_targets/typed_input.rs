//! cargo-fuzz target: quantities, and the input of `queen push`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::typed_input(data));
