//! Compressed bodies that are small, and list as many messages as a request may.

use serde_json::Value;

fn number(value: usize) -> [u8; 4] {
    (value as u32).to_le_bytes()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&number(bytes.len()), bytes].concat()
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_le_bytes(), text.as_bytes()].concat()
}

fn compress(bytes: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(bytes, 1).expect("it is in memory")
}

fn one_group(queue: &str, count: usize, messages: &[u8]) -> Vec<u8> {
    [&number(1)[..], &text(queue), &text("p"), &number(count), messages].concat()
}

/// A push of `count` equal messages.
pub fn push(queue: &str, count: usize, payload: &Value) -> Vec<u8> {
    let groups = one_group(queue, count, &sized(payload.to_string().as_bytes()).repeat(count));
    [&b"QPB1\x01"[..], &number(groups.len()), &compress(&groups)].concat()
}

/// A transaction that pushes `count` small messages, whose ids begin with `prefix`.
pub fn transaction(queue: &str, prefix: usize, count: usize) -> Vec<u8> {
    let flags_and_message_id = [0; 17];
    let frame = |n| sized(&[&flags_and_message_id[..], &text(&format!("{prefix}-{n}")), b"1"].concat());
    let frames: Vec<_> = (0..count).flat_map(frame).collect();
    [&b"QTB1\x00"[..], &sized(b""), &one_group(queue, count, &sized(&compress(&frames)))].concat()
}
