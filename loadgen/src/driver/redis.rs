//! Redis lists. Each partition of a queue is a list: pushes add to its left end, pops take from its right end.
//!
//! A pop of one message is a BRPOP over all lists of the queue; a pop of several is a BLMPOP (Redis 7). Lists have no
//! consumer groups. Lists without consumers are trimmed to their newest messages from time to time, in the same write
//! as a push.

use std::collections::VecDeque;

use memchr::memchr;

use super::{
    AnswerCount, Batch, Destination, Driver, Event, LOGIN_REFUSED, OverflowPolicy, ProtocolError, Reason, Source,
    append_number, missing_right, parse_number,
};
use crate::access::Credentials;

/// How many messages a list without consumers keeps.
const KEPT_LENGTH: u64 = 10_000;

/// After this many pushed messages, a connection trims the list that it pushes to next.
const TRIM_EVERY: u64 = 1_000;

/// The maximum depth of nested arrays in an answer. That of BLMPOP has one level.
const DEPTH_MAX: usize = 4;

/// The kind of a request. It determines how the answer is parsed.
#[derive(Clone, Copy, Debug)]
enum RequestKind {
    Plain,
    Push { messages: u64 },
    Trim,
    Pop,
}

/// The client side of one connection.
#[derive(Default)]
pub(super) struct Redis {
    pending: VecDeque<RequestKind>,
    /// Whether pushes trim the lists, because they have no consumers.
    trims: bool,
    pushed_since_trim: u64,
    /// The name of the last list that was used. This buffer is reused.
    key: Vec<u8>,
    credentials: Credentials,
    reasons: Vec<Reason>,
}

impl Redis {
    pub(super) fn new(overflow: OverflowPolicy) -> Self {
        Self { trims: overflow == OverflowPolicy::DropOldest, ..Self::default() }
    }

    pub(super) fn with_login(self, credentials: &Credentials) -> Self {
        Self { credentials: credentials.clone(), ..self }
    }

    fn render_key(&mut self, queue: &str, partition: Option<usize>) {
        self.key.clear();
        self.key.extend_from_slice(queue.as_bytes());
        if let Some(partition) = partition {
            self.key.push(b':');
            append_number(partition as u64, &mut self.key);
        }
    }

    fn append_keys(&mut self, queue: &str, partitions: usize, out: &mut Vec<u8>) {
        for partition in 0..partitions {
            self.render_key(queue, (partitions > 1).then_some(partition));
            append_bulk(&self.key, out);
        }
    }
}

fn append_head(words: usize, out: &mut Vec<u8>) {
    out.push(b'*');
    append_number(words as u64, out);
    out.extend_from_slice(b"\r\n");
}

fn append_bulk(word: &[u8], out: &mut Vec<u8>) {
    out.push(b'$');
    append_number(word.len() as u64, out);
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

fn append_bulk_number(number: u64, out: &mut Vec<u8>) {
    let mut digits = Vec::with_capacity(20);
    append_number(number, &mut digits);
    append_bulk(&digits, out);
}

/// Appends a timeout in seconds with a fraction, which Redis 6 and later accept.
fn append_timeout(wait_ms: u64, out: &mut Vec<u8>) {
    append_bulk(format!("{}.{:03}", wait_ms / 1_000, wait_ms % 1_000).as_bytes(), out);
}

impl Driver for Redis {
    /// A ping, if there is no login: only an answer shows that the server has room for this connection.
    fn handshake(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        let Credentials { user, password: Some(password), .. } = &self.credentials else { return self.probe(out) };
        append_head(3, out);
        for word in ["AUTH", user.as_deref().unwrap_or("default"), password.reveal()] {
            append_bulk(word.as_bytes(), out);
        }
        self.pending.push_back(RequestKind::Plain);
        AnswerCount::One
    }

    fn probe(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        out.extend_from_slice(b"*1\r\n$4\r\nPING\r\n");
        self.pending.push_back(RequestKind::Plain);
        AnswerCount::One
    }

    fn remove(&mut self, queue: &str, partitions: usize, out: &mut Vec<u8>) -> AnswerCount {
        append_head(1 + partitions, out);
        append_bulk(b"DEL", out);
        self.append_keys(queue, partitions, out);
        self.pending.push_back(RequestKind::Plain);
        AnswerCount::One
    }

    fn push(&mut self, to: Destination<'_>, messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        self.render_key(to.queue, to.partition);
        self.pushed_since_trim += messages.len() as u64;
        if self.trims && self.pushed_since_trim >= TRIM_EVERY {
            self.pushed_since_trim = 0;
            append_head(4, out);
            append_bulk(b"LTRIM", out);
            append_bulk(&self.key, out);
            append_bulk(b"0", out);
            append_bulk_number(KEPT_LENGTH - 1, out);
            self.pending.push_back(RequestKind::Trim);
        }
        append_head(2 + messages.len(), out);
        append_bulk(b"LPUSH", out);
        append_bulk(&self.key, out);
        messages.iter().for_each(|payload| append_bulk(payload, out));
        self.pending.push_back(RequestKind::Push { messages: messages.len() as u64 });
        AnswerCount::One
    }

    fn pop(&mut self, from: Source<'_>, max: usize, wait_ms: u64, out: &mut Vec<u8>) -> AnswerCount {
        if max == 1 {
            append_head(2 + from.partitions, out);
            append_bulk(b"BRPOP", out);
            self.append_keys(from.queue, from.partitions, out);
            append_timeout(wait_ms, out);
        } else {
            append_head(6 + from.partitions, out);
            append_bulk(b"BLMPOP", out);
            append_timeout(wait_ms, out);
            append_bulk_number(from.partitions as u64, out);
            self.append_keys(from.queue, from.partitions, out);
            append_bulk(b"RIGHT", out);
            append_bulk(b"COUNT", out);
            append_bulk_number(max as u64, out);
        }
        self.pending.push_back(RequestKind::Pop);
        AnswerCount::One
    }

    fn take_reasons(&mut self) -> Vec<Reason> {
        std::mem::take(&mut self.reasons)
    }

    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError> {
        let mut taken = 0;
        while taken < input.len() {
            let Some(bytes) = answer_bytes(&input[taken..], 0)? else { break };
            let answer = &input[taken..taken + bytes];
            taken += bytes;
            let kind = self.pending.pop_front().ok_or(ProtocolError)?;
            if let Some(text) = answer.strip_prefix(b"-") {
                let text = String::from_utf8_lossy(text.trim_ascii_end());
                let (code, why) = text.split_once(' ').unwrap_or((&text, ""));
                // The arguments of an unknown command follow, cut short. They may be a part of the password.
                self.reasons.push(Reason::new(code, why.split(", with args").next().unwrap_or_default()));
                match (code, kind) {
                    ("NOAUTH" | "WRONGPASS", _) => on(Event::Refused { code: LOGIN_REFUSED }),
                    ("NOPERM", _) => on(Event::Refused { code: &missing_right(&text) }),
                    (_, RequestKind::Trim) => on(Event::PartRefused { code }),
                    _ => on(Event::Refused { code }),
                }
                continue;
            }
            match kind {
                RequestKind::Plain => on(Event::Answered { pushed: 0 }),
                RequestKind::Push { messages } => on(Event::Answered { pushed: messages }),
                RequestKind::Trim => {}
                RequestKind::Pop => {
                    on_messages(answer, on)?;
                    on(Event::Answered { pushed: 0 });
                }
            }
        }
        Ok(taken)
    }
}

/// The size of the answer at the start of `input`; `None` while it is incomplete.
fn answer_bytes(input: &[u8], depth: usize) -> Result<Option<usize>, ProtocolError> {
    if depth > DEPTH_MAX {
        return Err(ProtocolError);
    }
    let Some((kind, line, rest)) = line(input)? else { return Ok(None) };
    let head_bytes = input.len() - rest.len();
    match kind {
        b'+' | b'-' | b':' => Ok(Some(head_bytes)),
        b'$' | b'*' if line == b"-1" => Ok(Some(head_bytes)),
        b'$' => {
            let end = length(line)?.checked_add(head_bytes + 2).ok_or(ProtocolError)?;
            Ok((end <= input.len()).then_some(end))
        }
        b'*' => {
            let mut at = head_bytes;
            for _ in 0..length(line)? {
                let Some(bytes) = answer_bytes(&input[at..], depth + 1)? else { return Ok(None) };
                at += bytes;
            }
            Ok(Some(at))
        }
        _ => Err(ProtocolError),
    }
}

/// The first line of an answer or of one of its elements: its type byte, the rest of the line, and the bytes after it.
type Line<'a> = (u8, &'a [u8], &'a [u8]);

fn line(input: &[u8]) -> Result<Option<Line<'_>>, ProtocolError> {
    let Some(&kind) = input.first() else { return Ok(None) };
    if !matches!(kind, b'+' | b'-' | b':' | b'$' | b'*') {
        return Err(ProtocolError);
    }
    let Some(end) = memchr(b'\n', input) else { return Ok(None) };
    let line = input[1..end].strip_suffix(b"\r").ok_or(ProtocolError)?;
    Ok(Some((kind, line, &input[end + 1..])))
}

fn length(digits: &[u8]) -> Result<usize, ProtocolError> {
    parse_number(digits).and_then(|length| usize::try_from(length).ok()).ok_or(ProtocolError)
}

/// Reports the messages of a complete answer to a pop: `[list, message]` from BRPOP, `[list, [messages]]` from BLMPOP,
/// or nil.
fn on_messages(answer: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<(), ProtocolError> {
    let Some((b'*', b"2", rest)) = line(answer)? else { return Ok(()) };
    let key_bytes = answer_bytes(rest, 1)?.ok_or(ProtocolError)?;
    let mut messages = &rest[key_bytes..];
    while let Some((kind, head, rest)) = line(messages)? {
        messages = rest;
        if kind == b'$' {
            let bytes = length(head)?;
            on(Event::Message { payload: &rest[..bytes], reply_to: None });
            messages = &rest[bytes + 2..];
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{OwnedEvent, assert_decodes},
        *,
    };

    const SOURCE: Source<'_> = Source { queue: "q", partitions: 1, partitions_max: 1, group: None };

    fn batch() -> Batch {
        let mut batch = Batch::default();
        batch.add(|out| out.extend_from_slice(b"\"a\""));
        batch
    }

    /// A client that has sent a push and this many pops.
    fn with_requests(pops: usize) -> Redis {
        let mut redis = Redis::new(OverflowPolicy::Reject);
        redis.push(Destination { queue: "q", partition: None }, &batch(), &mut Vec::new());
        (0..pops).for_each(|_| {
            redis.pop(SOURCE, 1, 1_000, &mut Vec::new());
        });
        redis
    }

    #[test]
    fn answers_are_decoded_however_the_bytes_are_split() {
        let input = b":12\r\n*2\r\n$1\r\nq\r\n$4\r\n\r\n\r\n\r\n*-1\r\n*2\r\n$1\r\nq\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n-OOM command not allowed\r\n";
        let message = |text: &str| OwnedEvent::Message(text.into(), None);
        let expected = [
            OwnedEvent::Answered(1),
            message("\r\n\r\n"),
            OwnedEvent::Answered(0),
            OwnedEvent::Answered(0),
            message("a"),
            message("b"),
            OwnedEvent::Answered(0),
            OwnedEvent::Refused("OOM".into()),
        ];
        assert_decodes(|| with_requests(4), input, &expected);
    }

    #[test]
    fn commands_are_arrays_of_bulk_strings() {
        let mut out = Vec::new();
        let mut redis = Redis::new(OverflowPolicy::Reject);
        redis.push(Destination { queue: "q", partition: Some(2) }, &batch(), &mut out);
        assert_eq!(out, b"*3\r\n$5\r\nLPUSH\r\n$3\r\nq:2\r\n$3\r\n\"a\"\r\n");
        out.clear();
        redis.pop(Source { partitions: 2, ..SOURCE }, 1, 1_500, &mut out);
        assert_eq!(out, b"*4\r\n$5\r\nBRPOP\r\n$3\r\nq:0\r\n$3\r\nq:1\r\n$5\r\n1.500\r\n");
        out.clear();
        redis.pop(SOURCE, 10, 1_000, &mut out);
        let expected =
            b"*7\r\n$6\r\nBLMPOP\r\n$5\r\n1.000\r\n$1\r\n1\r\n$1\r\nq\r\n$5\r\nRIGHT\r\n$5\r\nCOUNT\r\n$2\r\n10\r\n";
        assert_eq!(out, expected);
    }

    #[test]
    fn a_list_without_consumers_is_trimmed_and_trims_do_not_count_as_pushes() {
        let mut redis = Redis::new(OverflowPolicy::DropOldest);
        let mut out = Vec::new();
        (0..TRIM_EVERY).for_each(|_| {
            redis.push(Destination { queue: "q", partition: None }, &batch(), &mut out);
        });
        assert_eq!(memchr::memmem::find_iter(&out, b"LTRIM").count(), 1);
        let input = [b":1\r\n".repeat(TRIM_EVERY as usize - 1), b"+OK\r\n:1\r\n".to_vec()].concat();
        let mut pushes = 0;
        redis.decode(&input, &mut |_| pushes += 1).unwrap();
        assert_eq!(pushes, TRIM_EVERY);
    }

    #[test]
    fn input_that_is_not_redis_is_a_protocol_error() {
        for input in ["HTTP/1.1 400 Bad Request\r\n", "INFO {}\r\n", ":1\n", "$x\r\n"] {
            assert_eq!(with_requests(0).decode(input.as_bytes(), &mut |_| {}), Err(ProtocolError), "{input:?}");
        }
    }
}
