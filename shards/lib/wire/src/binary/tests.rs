//! What needs a real compressor or a count of the work. The rules for bad bodies are tested over HTTP.

use std::cell::Cell;

use super::*;

/// A push of one message, whose body is one zstd frame.
fn compressed(payload: &str) -> Vec<u8> {
    let length = |bytes: usize| (bytes as u32).to_le_bytes();
    let groups = [&b"\x01\0\0\0\x01\0q\x01\0p\x01\0\0\0"[..], &length(payload.len()), payload.as_bytes()].concat();
    [&b"QPB1\x01"[..], &length(groups.len()), &zstd::bulk::compress(&groups, 1).expect("it is in memory")].concat()
}

#[test]
fn a_large_frame_comes_out_whole_and_in_small_steps() {
    thread_local! {
        static STEP_UNITS_MAX: Cell<i64> = const { Cell::new(0) };
        static PAUSES: Cell<usize> = const { Cell::new(0) };
    }
    let numbers: Vec<_> = (0..100_000u32).map(|number| number.wrapping_mul(2_654_435_761).to_string()).collect();
    for payload in [format!("[{}]", numbers.join(",")), format!("\"{}\"", "a".repeat(4 << 20))] {
        let body = compressed(&payload);
        let packed = Packed::read(&body, Form::Push).expect("a push");
        assert!(packed.unpacked_bytes() > payload.len() as u64 && packed.units() > coop::BUDGET_UNITS);
        PAUSES.set(0);
        let before = coop::Pause::by(|| {
            STEP_UNITS_MAX.set(STEP_UNITS_MAX.get().max(1 - coop::left_units()));
            PAUSES.set(PAUSES.get() + 1);
            coop::refill(1);
        })
        .install();
        coop::refill(1);
        let unpacked = packed.unpack().expect("a frame");
        before.install();
        assert!(PAUSES.get() >= payload.len() / coop::STEP_BYTES, "{} pauses", PAUSES.get());
        assert!(STEP_UNITS_MAX.get() < coop::BUDGET_UNITS as i64, "{} units", STEP_UNITS_MAX.get());
        let items = unpacked.push(8).expect("a message").items;
        assert!(items.len() == 1 && unpacked.payloads()[Range::from(items[0].payload)] == *payload.as_bytes());
    }
}
