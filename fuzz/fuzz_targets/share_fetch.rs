//! cargo-fuzz target: the acks and the session of a ShareFetch.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::share_fetch(data));
