//! cargo-fuzz target: the requests and responses of the Kafka protocol.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::kafka(data));
