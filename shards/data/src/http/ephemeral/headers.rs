//! The headers of ephemeral messages, calls and replies.
//!
//! They are stored as the rest of their payload: `42,"headers":{"a":"b"}`. Responses have a payload as the value of a member, so the
//! headers become the next member. Thus they count towards every limit, pass every broker, and cost other messages nothing.

use std::borrow::Cow;

use queen_coop as coop;
use queen_wire::{body::Span, headers::Headers};

const MEMBER: &[u8] = b",\"headers\":";

fn append(out: &mut Vec<u8>, payload: &[u8], headers: Headers<'_>) {
    coop::append(out, payload);
    if !headers.is_empty() {
        out.extend_from_slice(MEMBER);
        coop::append(out, headers.json().as_bytes());
    }
}

/// One payload as it is stored.
pub(super) fn with_headers<'p>(payload: &'p [u8], headers: Headers<'_>) -> Cow<'p, [u8]> {
    if headers.is_empty() {
        return payload.into();
    }
    let mut stored = Vec::with_capacity(payload.len() + MEMBER.len() + headers.json_bytes());
    coop::pausable(|| append(&mut stored, payload, headers));
    stored.into()
}

/// The same for the payloads at `spans`. `headers` has the indexes of the messages that have any, in order.
pub(super) fn all_with_headers(body: &[u8], spans: &[Span], headers: &[(usize, Headers<'_>)]) -> (Vec<u8>, Vec<Span>) {
    let (mut stored, mut headers) = (Vec::new(), headers.iter().peekable());
    let add = |(index, span): (usize, &Span)| {
        let (start, own) = (stored.len(), headers.next_if(|(of, _)| *of == index).map(|(_, own)| *own));
        coop::pausable(|| append(&mut stored, &body[std::ops::Range::from(*span)], own.unwrap_or_default()));
        Span::from(start..stored.len())
    };
    let spans = spans.iter().enumerate().map(add).collect();
    (stored, spans)
}
