//! cargo-fuzz target: the files of a spool.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::spool_file(data));
