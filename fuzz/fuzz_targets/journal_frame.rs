//! cargo-fuzz target: the frames of the embedded store's journal.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::journal_frame(data));
