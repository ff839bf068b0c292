//! cargo-fuzz target: the bodies of request, requests and exchange, compared with serde_json.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::exchange_body(data));
