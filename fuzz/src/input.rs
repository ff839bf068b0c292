//! What people type and save: quantities, and the input of `queen push`.

use queen_input::{Splitter, Unit};
use serde_json::{Deserializer, value::RawValue};

/// Any bytes are read without a panic. Plain digits keep their value in every unit, and the messages of JSON are the values
/// that serde_json finds in a stream.
///
/// # Panics
/// If that does not hold.
pub fn typed_input(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let plain = text.parse::<u64>().ok().filter(|_| !text.starts_with('+'));
    for unit in [Unit::Count, Unit::Bytes, Unit::Micros, Unit::Minutes] {
        let read = queen_input::number(&text, unit).ok().map(|read| read.value);
        assert!(plain.is_none() || read == plain);
    }
    let split = |is_text| {
        let (mut splitter, mut payloads) = (Splitter::new(is_text), Vec::new());
        for line in data.split_inclusive(|&byte| byte == b'\n') {
            payloads.extend(splitter.line(line).ok()?);
        }
        splitter.end().ok().map(|_| payloads)
    };
    assert!(split(true).iter().flatten().all(|payload| serde_json::from_str::<String>(payload).is_ok()));
    // A blank line may also have a form feed, and any line a byte order mark.
    if let Some(payloads) = split(false).filter(|_| !text.contains(['\u{c}', '\u{feff}'])) {
        let values = Deserializer::from_str(&text).into_iter::<&RawValue>();
        assert_eq!(payloads, values.map(|value| value.expect("JSON").get()).collect::<Vec<_>>());
    }
    drop(queen_input::file_payload(data, false));
}
