//! Decodes pipelined requests without parsing a head twice.
//!
//! The heads of a pipeline mostly differ only in the value of `Content-Length`. Comparing one with its predecessor costs a
//! fraction of parsing it. Any other head, and every error, is left to the [`Decoder`].

use std::ops::Range;

use super::{
    Decoded, Decoder, Limits, Progress, Request, State,
    head::{Head, length},
};

/// The latest heads in one buffer, each with the caller's notes on it.
#[derive(Debug, Default)]
pub struct Pipeline<'i, Notes> {
    /// One for GET and one for the other methods, because pops and pushes may alternate.
    heads: [Option<(KnownHead<'i>, Notes)>; 2],
}

impl<'i, Notes: Default> Pipeline<'i, Notes> {
    /// As [`Decoder::decode`]. A pipelined request may come with notes, which it shares with those that differ from it only in
    /// their bodies.
    #[inline]
    pub fn decode<'a>(
        &'a mut self,
        decoder: &'a mut Decoder,
        input: &'i [u8],
        limits: &Limits,
    ) -> (Decoded<'a>, Option<&'a Notes>) {
        let slot = &mut self.heads[usize::from(input.first() == Some(&b'G'))];
        let known = slot.as_ref().filter(|_| decoder.is_fresh());
        let body = match known.and_then(|(head, _)| head.body_of_repeat(input, limits)) {
            Some(body) => body,
            None => match decoder.advance(input, limits) {
                Ok(Progress::InPlace { head, consumed }) if consumed < input.len() && can_repeat(&head, input) => {
                    *slot = Some((KnownHead::new(&head, input), Notes::default()));
                    head.end as usize..consumed
                }
                progress => return (decoder.finish(progress, input), None),
            },
        };
        let (head, notes) = slot.as_ref().expect("the head was known, or is now");
        (Decoded::Request { consumed: body.end, request: Request { body: &input[body], ..head.request } }, Some(notes))
    }
}

impl Decoder {
    /// Whether it has seen nothing of the next request, and keeps nothing of the last.
    #[inline]
    fn is_fresh(&self) -> bool {
        self.blank_lines == 0 && matches!(self.state, State::Head(scan) if scan.is_empty())
    }
}

/// Empty lines before a head are no part of it, and the lines of its conditions may include that of its length.
fn can_repeat(head: &Head, input: &[u8]) -> bool {
    input[0] != b'\r' && head.conditions.is_none()
}

/// A valid head without chunks.
#[derive(Debug)]
struct KnownHead<'i> {
    /// Its text before the value of `Content-Length`, or all of it if it has none.
    start: &'i [u8],
    /// Its text after that value.
    end: Option<&'i [u8]>,
    /// Without a body.
    request: Request<'i>,
}

impl<'i> KnownHead<'i> {
    fn new(head: &Head, input: &'i [u8]) -> Self {
        let text = &input[..head.end as usize];
        let (start, rest) = text.split_at(head.length_at.map_or(text.len(), |at| at.get() as usize));
        Self { start, end: head.length_at.map(|_| split_digits(rest).1), request: head.request(input, &[]) }
    }

    /// Where the body is, if `input` begins with a complete request that has this head and is within the limits.
    fn body_of_repeat(&self, input: &[u8], limits: &Limits) -> Option<Range<usize>> {
        let rest = input.strip_prefix(self.start)?;
        let Some(end) = self.end else { return Some(self.start.len()..self.start.len()) };
        let (digits, rest) = split_digits(rest);
        let (body_bytes, rest) = (length(digits).ok()?, rest.strip_prefix(end)?);
        let head_bytes = input.len() - rest.len();
        let fits = head_bytes <= limits.head_bytes_max && body_bytes as u64 <= limits.body_bytes_max;
        (fits && body_bytes <= rest.len()).then(|| head_bytes..head_bytes + body_bytes)
    }
}

/// The digits at the start of a text, and the rest.
fn split_digits(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const LIMITS: Limits = Limits { head_bytes_max: 61, headers_max: 8, body_bytes_max: 12 };
    const GET: &str = "GET /a?b HTTP/1.1\r\nhost: h\r\n\r\n";

    fn post(length: &str, body: &str) -> String {
        format!("POST /a HTTP/1.1\r\nhost: h\r\ncontent-length: {length}\r\norigin: o\r\n\r\n{body}")
    }

    /// Checks each result against a plain decoder's. Returns for each request how many have had its notes before.
    fn repeats(mut input: &[u8]) -> Vec<Option<u32>> {
        let (mut pipeline, mut decoder, mut plain) = (Pipeline::<Cell<u32>>::default(), Decoder::new(), Decoder::new());
        let mut repeats = Vec::new();
        loop {
            let (decoded, notes) = pipeline.decode(&mut decoder, input, &LIMITS);
            assert_eq!(decoded, plain.decode(input, &LIMITS), "{}", input.escape_ascii());
            let Decoded::Request { consumed, .. } = decoded else { return repeats };
            repeats.push(notes.map(|count| count.replace(count.get() + 1)));
            input = &input[consumed..];
        }
    }

    #[test]
    fn requests_share_notes_if_only_their_bodies_differ() {
        let input = [&post("1", "x"), GET, &post("10", "0123456789"), GET, &GET.replace('b', "c"), &post("0", "")];
        assert_eq!(repeats(input.concat().as_bytes()), [0, 0, 1, 1, 0, 2].map(Some));
        assert_eq!(repeats(GET.as_bytes()), [None]);
    }

    #[test]
    fn a_repeated_head_is_refused_for_its_length_like_any_other() {
        for length in ["", "13", "0001", "+1", "1,1", "99999999999999999999999"] {
            let input = post("1", "x") + &post(length, "0123456789abcdef");
            assert_eq!(repeats(input.as_bytes()).len(), 1, "{length}");
        }
    }

    #[test]
    fn no_changed_or_missing_byte_goes_unnoticed() {
        let input = [&post("2", "xy"), GET].concat().repeat(2).into_bytes();
        for at in 0..input.len() {
            repeats(&input[..at]);
            for other in ["", "0", "1", "z", " ", "\n", "\r\n"] {
                repeats(&[&input[..at], other.as_bytes(), &input[at + 1..]].concat());
                repeats(&[&input[..at], other.as_bytes(), &input[at..]].concat());
            }
        }
    }
}
