//! cargo-fuzz target: the record batches of Kafka, in every codec.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::kafka_batch(data));
