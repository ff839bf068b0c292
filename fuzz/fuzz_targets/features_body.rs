//! cargo-fuzz target: the body that turns features on, compared with serde_json.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::features_body(data));
