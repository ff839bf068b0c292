//! Reads the JSON that brokers and facades send each other with simd-json, where that is safe and faster than serde_json.

use std::cell::RefCell;

use serde::de::DeserializeOwned;
use simd_json::{Buffers, Node, Tape};

/// simd-json takes many times the size of its input, and each thread keeps its buffers.
const BYTES_MAX: usize = 64 * 1024;

/// It skips an unknown member by recursion, and has no limit of its own.
const DEPTH_MAX: usize = 16;

/// `None` if the text is left to serde_json, which also says what is wrong with it.
#[must_use]
pub fn read<T: DeserializeOwned>(json: &[u8]) -> Option<T> {
    // Among escapes, a lone surrogate would become U+0000.
    let mut copy = (json.len() <= BYTES_MAX && memchr::memchr(b'\\', json).is_none()).then(|| json.to_vec())?;
    shallow_tape(&mut copy)?.deserialize().ok()
}

fn shallow_tape(json: &mut [u8]) -> Option<Tape<'_>> {
    thread_local!(static BUFFERS: RefCell<Buffers> = RefCell::default());
    let tape = BUFFERS.with_borrow_mut(|buffers| simd_json::to_tape_with_buffers(json, buffers).ok())?;
    let (mut ends, mut depth) = ([0; DEPTH_MAX], 0);
    for (at, node) in tape.0.iter().enumerate() {
        if let Node::Array { count, .. } | Node::Object { count, .. } = node {
            depth = ends[..depth].iter().take_while(|&&end| at <= end).count() + 1;
            *ends.get_mut(depth - 1)? = at + count;
        }
    }
    Some(tape)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn only_texts_that_are_short_shallow_and_without_escapes_are_read() {
        let nested = |depth| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        let wide = format!("[{}]", [r#"{"a":[1,{}],"é":18446744073709551615}"#; 100].join(","));
        for json in [nested(DEPTH_MAX), wide] {
            assert_eq!(read::<Value>(json.as_bytes()), Some(serde_json::from_str(&json).expect("JSON")));
        }
        let long = format!("\"{}\"", "x".repeat(BYTES_MAX));
        for json in [&*nested(DEPTH_MAX + 1), &nested(BYTES_MAX / 2), &long, r#""\ud800""#, "1e999", "{}x", ""] {
            assert_eq!(read::<Value>(json.as_bytes()), None);
        }
    }
}
