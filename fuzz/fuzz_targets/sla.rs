//! cargo-fuzz target: the queue option `sla`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::sla(data));
