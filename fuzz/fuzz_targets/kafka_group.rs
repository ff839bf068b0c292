//! cargo-fuzz target: the stored members of a Kafka group.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::kafka_group(data));
