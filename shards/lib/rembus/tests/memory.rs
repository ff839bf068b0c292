//! A conversion between JSON and CBOR takes little more memory than its result, as the allocator counts it.

use peak_alloc::PeakAlloc;
use queen_rembus::{
    cbor::{Major, append_head},
    frame::{self, Flags, Publication},
    json::{self, Error},
};
use queen_testing::short_or_long;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// The result, and the most bytes that were allocated at once for it.
fn measure<T>(work: impl FnOnce() -> T) -> (T, usize) {
    ALLOCATOR.reset_peak_usage();
    let before = ALLOCATOR.current_usage();
    (work(), ALLOCATOR.peak_usage() - before)
}

/// Runs a conversion, which may take the size of its result and a third of that of its input.
fn convert<T: AsRef<[u8]>>(what: &str, input_bytes: usize, work: impl FnOnce() -> Result<T, Error>) -> T {
    let (result, peak_bytes) = measure(|| work().expect(what));
    let result_bytes = result.as_ref().len();
    assert!(peak_bytes <= result_bytes + input_bytes / 3, "{what}: {peak_bytes} for {input_bytes} to {result_bytes}");
    result
}

fn publication(args: &[u8]) -> Vec<u8> {
    frame::publication(&Publication { id: None, flags: Flags(0), topic: "t", args })
}

/// One test, because the allocator counts all threads.
#[test]
fn a_conversion_takes_the_memory_of_its_result() {
    let input_bytes = short_or_long(16 << 10, 64 << 10);
    let long_list = format!("[{}0]", "0,".repeat(99));
    for element in [r#"{"t":1}"#, "0", "[]", "{}", "[[[[0]]]]", r#""\n""#, "0.5", r#"{"$cbor":"oQEC"}"#, &long_list] {
        let list = format!("[{}]", vec![element; input_bytes / (element.len() + 1)].join(","));
        let text = format!(r#"{{"method":"t","params":{list}}}"#);
        let message = convert(element, text.len(), || json::to_frame(&text));
        assert!(message.len() < 3 * text.len());
        convert(element, message.len(), || json::from_frame(&message));
        let args = convert(element, list.len(), || json::from_payload(list.as_bytes(), true));
        assert_eq!(convert(element, args.len(), || json::to_payload(&args).map(|payload| payload.0)), list);
    }

    // Members that a message does not need are skipped. A long text is checked through a buffer of 8 KiB.
    let members: String = (0..input_bytes / 10).map(|number| format!(r#""{number}":[],"#)).collect();
    let text = format!(r#"{{{members}"id":7,"result":{{{members}"type":5}}}}"#);
    assert!(measure(|| json::to_frame(&text).expect("an ack")).1 < 1000 + short_or_long(0, 8 << 10));

    // A byte string takes 13 bytes in JSON besides its Base64. What would be too long is not even begun.
    let length: usize = short_or_long(600, 0);
    let mut string = Vec::new();
    append_head(Major::Bytes, length as u64, &mut string);
    string.resize(string.len() + length, 0);
    let count = json::TEXT_BYTES_MAX / (13 + 4 * string.len().div_ceil(3)) + 1;
    let mut args = Vec::new();
    append_head(Major::Array, count as u64, &mut args);
    args.extend_from_slice(&string.repeat(count));
    let message = publication(&args);
    let (errors, peak_bytes) = measure(|| (json::to_payload(&args).err(), json::from_frame(&message).err()));
    assert_eq!(errors, (Some(Error::TooLarge), Some(Error::TooLarge)));
    assert!(peak_bytes < 1000, "{peak_bytes}");
}
