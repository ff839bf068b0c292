//! cargo-fuzz target: the answers that `loadgen` decodes.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::broker_answers(data));
