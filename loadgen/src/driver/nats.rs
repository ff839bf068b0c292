//! Core NATS: subjects without acknowledgement and without storage.
//!
//! A connection subscribes as it opens and sends a PING after that: the PONG shows that the subscription is active.
//! Each push is followed by a PING as well. Its PONG shows that the server has read the push, which is the most that a
//! publisher can learn. Each consumer group is a plain subscription; consumers that share messages use a queue
//! subscription. A request names the requester's inbox, with a new subject under it each time.

use std::collections::VecDeque;

use memchr::memchr;

use super::{
    AnswerCount, Batch, Destination, Driver, Event, OverflowPolicy, ProtocolError, Replies, Source, Subscription,
    append_number, parse_number,
};

/// The longest line that is accepted. Only the INFO of a large cluster can exceed it.
const LINE_BYTES_MAX: usize = 64 * 1024;

const PONG: &[u8] = b"PONG\r\n";

/// The client side of one connection.
pub(super) struct Nats {
    subscription: Subscription,
    /// For each unanswered PING, how many messages were pushed before it.
    pings: VecDeque<u64>,
    /// How many requests were sent. The number names the inbox of the next one.
    requests: u64,
    /// Unanswered PINGs of the server. The next output answers them.
    pongs_due: usize,
}

impl Nats {
    pub(super) fn new(subscription: Subscription) -> Self {
        Self { subscription, pings: VecDeque::new(), requests: 0, pongs_due: 0 }
    }

    fn ping(&mut self, pushed: u64, out: &mut Vec<u8>) -> AnswerCount {
        out.extend_from_slice(b"PING\r\n");
        self.pings.push_back(pushed);
        AnswerCount::One
    }

    /// Answers the server's PINGs. The server sends one every few minutes, and closes connections that do not answer.
    fn pong(&mut self, out: &mut Vec<u8>) {
        for _ in 0..std::mem::take(&mut self.pongs_due) {
            out.extend_from_slice(PONG);
        }
    }
}

fn append_subject(to: Destination<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(to.queue.as_bytes());
    if let Some(partition) = to.partition {
        out.push(b'.');
        append_number(partition as u64, out);
    }
}

fn append_message(payload: &[u8], out: &mut Vec<u8>) {
    out.push(b' ');
    append_number(payload.len() as u64, out);
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(payload);
    out.extend_from_slice(b"\r\n");
}

impl Driver for Nats {
    fn handshake(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.pings.clear();
        self.pongs_due = 0;
        out.extend_from_slice(b"CONNECT {\"verbose\":false,\"pedantic\":false,\"name\":\"loadgen\",\"lang\":\"rust\",\"version\":\"1\"}\r\n");
        match &self.subscription {
            Subscription::None => {}
            Subscription::Inbox(name) => out.extend_from_slice(format!("SUB {name}.* 1\r\n").as_bytes()),
            Subscription::Queue { queue, partitions, group } => {
                let subject = if *partitions > 1 { format!("{queue}.*") } else { queue.clone() };
                let sharing = if group.is_none() { " shared" } else { "" };
                out.extend_from_slice(format!("SUB {subject}{sharing} 1\r\n").as_bytes());
            }
        }
        self.ping(0, out)
    }

    fn probe(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.ping(0, out)
    }

    fn declare(
        &mut self,
        _queue: &str,
        _partitions: usize,
        _overflow: OverflowPolicy,
        _out: &mut Vec<u8>,
    ) -> AnswerCount {
        AnswerCount::None
    }

    fn remove(&mut self, _queue: &str, _partitions: usize, _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    fn push(&mut self, to: Destination<'_>, messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        self.pong(out);
        for payload in messages.iter() {
            out.extend_from_slice(b"PUB ");
            append_subject(to, out);
            append_message(payload, out);
        }
        self.ping(messages.len() as u64, out)
    }

    fn pop(&mut self, _from: Source<'_>, _max: usize, _wait_ms: u64, _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    fn request(&mut self, queue: &str, payload: &[u8], _timeout_ms: u64, out: &mut Vec<u8>) -> AnswerCount {
        self.pong(out);
        out.extend_from_slice(b"PUB ");
        out.extend_from_slice(queue.as_bytes());
        out.push(b' ');
        if let Subscription::Inbox(name) = &self.subscription {
            out.extend_from_slice(name.as_bytes());
        }
        out.push(b'.');
        append_number(self.requests, out);
        self.requests += 1;
        append_message(payload, out);
        AnswerCount::None
    }

    fn exchange(
        &mut self,
        replies: &Replies,
        _from: Source<'_>,
        _max: usize,
        _wait_ms: u64,
        out: &mut Vec<u8>,
    ) -> AnswerCount {
        self.pong(out);
        for (name, payload) in replies.iter() {
            out.extend_from_slice(b"PUB ");
            out.extend_from_slice(name);
            append_message(payload, out);
        }
        AnswerCount::None
    }

    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError> {
        let mut taken = 0;
        loop {
            let rest = &input[taken..];
            let Some(length) = memchr(b'\n', rest) else {
                return if rest.len() > LINE_BYTES_MAX { Err(ProtocolError) } else { Ok(taken) };
            };
            let line = rest[..length].strip_suffix(b"\r").ok_or(ProtocolError)?;
            let mut line_bytes = length + 1;
            if let Some(arguments) = line.strip_prefix(b"MSG ") {
                let (reply_to, bytes) = message_head(arguments)?;
                let Some(end) = line_bytes.checked_add(bytes).filter(|end| end + 2 <= rest.len()) else {
                    return Ok(taken);
                };
                let payload = &rest[line_bytes..end];
                if &rest[end..end + 2] != b"\r\n" {
                    return Err(ProtocolError);
                }
                on(Event::Message { payload, reply_to });
                line_bytes = end + 2;
            } else if line == b"PONG" {
                let pushed = self.pings.pop_front().ok_or(ProtocolError)?;
                on(Event::Answered { pushed });
            } else if line == b"PING" {
                self.pongs_due += 1;
            } else if let Some(text) = line.strip_prefix(b"-ERR ") {
                // After most errors the server closes the connection, which ends all requests in flight.
                let text = std::str::from_utf8(text).map_err(|_| ProtocolError)?;
                on(Event::PartRefused { code: text.trim_matches('\'') });
            } else if !line.starts_with(b"INFO ") && line != b"+OK" {
                return Err(ProtocolError);
            }
            taken += line_bytes;
        }
    }
}

/// The reply subject and the length of a message from `subject sid [reply-to] bytes`.
fn message_head(arguments: &[u8]) -> Result<(Option<&[u8]>, usize), ProtocolError> {
    let mut words = arguments.split(|&byte| byte == b' ').filter(|word| !word.is_empty());
    let (_subject, _sid) = (words.next().ok_or(ProtocolError)?, words.next().ok_or(ProtocolError)?);
    let third = words.next().ok_or(ProtocolError)?;
    let (reply_to, bytes) = match words.next() {
        Some(bytes) => (Some(third), bytes),
        None => (None, third),
    };
    let bytes = parse_number(bytes).and_then(|bytes| usize::try_from(bytes).ok()).ok_or(ProtocolError)?;
    Ok((reply_to, bytes))
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{OwnedEvent, assert_decodes},
        *,
    };

    fn inbox() -> Nats {
        Nats::new(Subscription::Inbox("in".into()))
    }

    #[test]
    fn messages_and_pongs_are_decoded_however_the_bytes_are_split() {
        let input =
            b"INFO {\"max_payload\":1048576}\r\nPONG\r\nMSG in.0 1 2\r\nhi\r\nPING\r\nMSG q 1 back 4\r\n\r\n\r\n\r\n";
        let connected = || {
            let mut nats = inbox();
            assert_eq!(nats.handshake(&mut Vec::new()), AnswerCount::One);
            nats
        };
        let expected = [
            OwnedEvent::Answered(0),
            OwnedEvent::Message("hi".into(), None),
            OwnedEvent::Message("\r\n\r\n".into(), Some("back".into())),
        ];
        assert_decodes(connected, input, &expected);
    }

    #[test]
    fn a_push_is_answered_with_its_message_count() {
        let mut nats = inbox();
        let mut batch = Batch::default();
        batch.add(|out| out.extend_from_slice(b"\"a\""));
        batch.add(|out| out.extend_from_slice(b"\"bc\""));
        let mut out = Vec::new();
        nats.push(Destination { queue: "q", partition: Some(7) }, &batch, &mut out);
        assert_eq!(out, b"PUB q.7 3\r\n\"a\"\r\nPUB q.7 4\r\n\"bc\"\r\nPING\r\n");
        let mut pushes = 0;
        nats.decode(PONG, &mut |event| {
            assert_eq!(event, Event::Answered { pushed: 2 });
            pushes += 1;
        })
        .unwrap();
        assert_eq!(pushes, 1);
    }

    #[test]
    fn a_ping_of_the_server_is_answered_by_the_next_output() {
        let mut nats = inbox();
        nats.decode(b"PING\r\n", &mut |_| panic!("no event")).unwrap();
        let mut out = Vec::new();
        nats.request("q", b"\"x\"", 1, &mut out);
        nats.request("q", b"\"x\"", 1, &mut out);
        assert_eq!(out, b"PONG\r\nPUB q in.0 3\r\n\"x\"\r\nPUB q in.1 3\r\n\"x\"\r\n");
    }

    #[test]
    fn input_that_is_not_nats_is_a_protocol_error() {
        for input in ["HTTP/1.1 400 Bad Request\r\n", "PONG\r\n", "MSG q\r\n", "MSG q 1 1\r\nabc\r\n"] {
            assert_eq!(inbox().decode(input.as_bytes(), &mut |_| {}), Err(ProtocolError), "{input:?}");
        }
    }
}
