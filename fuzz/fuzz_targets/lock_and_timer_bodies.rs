//! cargo-fuzz target: the bodies of calls on locks and timers, and of their switches, compared with serde_json.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| queen_fuzz::lock_and_timer_bodies(data));
