//! The Rust client's decoder of HTTP responses.

#[path = "../../clients/rust/src/response.rs"]
mod response;

use std::mem::take;

use response::{Decoder, Head};

/// The responses are the same however the bytes arrive.
pub fn client_response(data: &[u8]) {
    // The limit on a head only applies while it is incomplete.
    let data = &data[..data.len().min(64 << 10)];
    let whole = responses(data, usize::MAX);
    for piece_bytes in [1, 7] {
        assert_eq!(responses(data, piece_bytes), whole);
    }
}

/// The complete responses before the first fault.
fn responses(data: &[u8], piece_bytes: usize) -> Vec<(Head, Vec<u8>)> {
    let (mut decoder, mut responses, mut pieces) = (Decoder::default(), Vec::new(), data.chunks(piece_bytes));
    loop {
        match decoder.advance() {
            Ok(true) => responses.push((take(&mut decoder.head), decoder.body.split().to_vec())),
            Ok(false) if !decoder.has_ended => match pieces.next() {
                Some(piece) => decoder.input.extend_from_slice(piece),
                None => decoder.has_ended = true,
            },
            _ => return responses,
        }
    }
}
