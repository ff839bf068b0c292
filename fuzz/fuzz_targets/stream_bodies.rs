//! cargo-fuzz target: the bodies of streams, compared with serde_json.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::stream_bodies(data));
