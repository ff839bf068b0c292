//! cargo-fuzz target: the stored counts of a cursor's expired leases.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::expiries(data));
