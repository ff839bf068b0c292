//! What a broker reads of a facade: its keys, which anybody may have written, and the output of its child.

use queen_model::kafka::facade_keys::{Group, Live, Offset, Width};
use queen_wire::terminal::{LINE_BYTES_MAX, Lines};

/// Reads the first line as a key and the rest as its value. What is accepted has that key, and keeps its meaning when it
/// is stored again.
///
/// # Panics
/// If that does not hold.
pub fn facade_key(data: &[u8]) {
    let (key, json) = data.split_at(data.iter().position(|&byte| byte == b'\n').unwrap_or(data.len()));
    let key = &*String::from_utf8_lossy(key);
    if let Some(offset) = Offset::read(key, json) {
        assert_eq!(offset.key(), key);
        assert_eq!(Offset::read(key, &offset.value(0)), Some(offset));
    }
    assert!(Group::read(key, json).is_none_or(|group| group.key() == key));
    assert!(Live::read(key, json).is_none_or(|live| live.key() == key));
    if let Some(width) = Width::read(json) {
        assert_eq!(Width::read(&width.value(0)), Some(width));
    }
}

/// Any output gives short lines without control characters, and does not swallow the line after it.
///
/// # Panics
/// If that does not hold.
pub fn child_output(data: &[u8]) {
    let mut reader = Lines::default();
    let lines: Vec<_> = data.iter().chain(b"\nnext\n").filter_map(|&byte| reader.push(byte)).collect();
    assert!(lines.iter().all(|line| line.len() <= LINE_BYTES_MAX && !line.contains(char::is_control)));
    assert_eq!(lines.last().map(String::as_str), Some("next"));
}
