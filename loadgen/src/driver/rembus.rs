//! Rembus: calls, and publications to a topic.
//!
//! A worker has a method with the queue's name, and subscribes to the topic of that name, as it opens. A pong shows that
//! the broker has read everything before. Each push is a publication and followed by a ping; that is the most that a
//! publisher can learn without acks.

use std::{
    collections::VecDeque,
    hash::{BuildHasher, RandomState},
};

use memchr::memmem;
use queen_component::{Event as Incoming, Session};
use queen_rembus::{
    cbor::{Major, Reader, append_bytes, append_head, append_text},
    frame::{self, Flags, Frame, FrameId, Publication, Status},
};

use super::{
    AnswerCount, Batch, Destination, Driver, Event, ProtocolError, Reason, Replies, Source, Subscription,
    http::Responses,
    missing_right,
    scan::{code_of, reason_of},
};

/// The client side of one connection.
pub(super) struct Rembus {
    /// What follows `Host: `, see [`Target::headers`](crate::plan::Target::headers).
    headers: String,
    subscription: Subscription,
    session: Session,
    /// For each unanswered ping, how many messages were pushed before it.
    pings: VecDeque<u64>,
    last_id: u64,
    /// Answers to the broker's own commands and pings.
    due: Vec<u8>,
    is_closed: bool,
    reasons: Vec<Reason>,
}

impl Rembus {
    pub(super) fn new(headers: &str, subscription: Subscription) -> Self {
        let (session, headers) = (Session::default(), headers.to_owned());
        // Brokers take a command with an id that they have seen, from any component, for a loop.
        let last_id = RandomState::new().hash_one(()) >> 1;
        Self {
            headers,
            subscription,
            session,
            pings: VecDeque::new(),
            last_id,
            due: Vec::new(),
            is_closed: false,
            reasons: Vec::new(),
        }
    }

    fn new_id(&mut self) -> FrameId {
        self.last_id += 1;
        FrameId(self.last_id.to_le_bytes())
    }

    fn ping(&mut self, pushed: u64, out: &mut Vec<u8>) -> AnswerCount {
        self.session.ping(out);
        self.pings.push_back(pushed);
        AnswerCount::One
    }

    fn command(&mut self, topic: &str, command: &str, member: Option<(&str, &[u8])>, out: &mut Vec<u8>) {
        let mut word = Vec::new();
        append_text(command, &mut word);
        let members: Vec<_> = [("cmd", &word[..])].into_iter().chain(member).collect();
        let id = self.new_id();
        self.session.send(&frame::command(id, topic, &members), out);
    }
}

/// A payload as the only argument.
fn args(payload: &[u8]) -> Vec<u8> {
    let mut args = Vec::with_capacity(payload.len() + 10);
    append_head(Major::Array, 1, &mut args);
    append_bytes(payload, &mut args);
    args
}

/// The payload in the arguments of a call or a publication.
fn payload(args: &[u8]) -> Result<&[u8], ProtocolError> {
    let mut args = Reader::new(args);
    args.array().and_then(|_| args.bytes()).map_err(|_| ProtocolError)
}

impl Driver for Rembus {
    fn handshake(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.session.open(&self.headers, out);
        if let Subscription::Queue { queue, .. } = self.subscription.clone() {
            self.command(&queue, "expose", None, out);
            self.command(&queue, "subscribe", Some(("msg_from", &[0xfb, 0, 0, 0, 0, 0, 0, 0, 0])), out);
            self.command("__config__", "reactive", Some(("status", &[0xf5])), out);
        }
        self.ping(0, out)
    }

    fn respond(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.due);
    }

    fn probe(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.ping(0, out)
    }

    fn push(&mut self, to: Destination<'_>, messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        for message in messages.iter() {
            let (flags, args) = (Flags::default(), args(message));
            let publication = Publication { id: None, flags, topic: to.queue, args: &args };
            self.session.send(&frame::publication(&publication), out);
        }
        self.ping(messages.len() as u64, out)
    }

    fn pop(&mut self, _from: Source<'_>, _max: usize, _wait_ms: u64, _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    fn request(&mut self, queue: &str, payload: &[u8], _timeout_ms: u64, out: &mut Vec<u8>) -> AnswerCount {
        let id = self.new_id();
        self.session.send(&frame::call(id, queue, &args(payload)), out);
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
        for (id, payload) in replies.iter() {
            let id = FrameId(id.try_into().expect("the id of a call"));
            let mut data = Vec::with_capacity(payload.len() + 9);
            append_bytes(payload, &mut data);
            self.session.send(&frame::response(id, Status::OK, &data), out);
        }
        AnswerCount::None
    }

    fn is_closed(&self) -> bool {
        self.is_closed
    }

    fn take_reasons(&mut self) -> Vec<Reason> {
        std::mem::take(&mut self.reasons)
    }

    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError> {
        let (pings, mut outcome, mut pongs) = (&mut self.pings, Ok(()), Vec::new());
        let received = self.session.receive(input, &mut |event| {
            let taken = match event {
                Incoming::Frame(frame) => take(frame, &mut self.reasons, on),
                Incoming::Pong => pings.pop_front().map(|pushed| on(Event::Answered { pushed })).ok_or(ProtocolError),
                Incoming::Ping(payload) => {
                    pongs.push(payload.to_vec());
                    Ok(())
                }
                Incoming::Closed => {
                    self.is_closed = true;
                    Err(ProtocolError)
                }
            };
            outcome = outcome.and(taken);
        });
        for payload in pongs {
            self.session.pong(&payload, &mut self.due);
        }
        if received.is_err() {
            self.reasons.extend(report_refusal(input, on));
            return Err(ProtocolError);
        }
        outcome?;
        Ok(input.len())
    }
}

/// Passes on the broker's reason, if `input` is a response that refuses the upgrade for lack of TLS, a good token or room.
fn report_refusal(input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Option<Reason> {
    let mut responses = Responses::default();
    let response =
        responses.next(input).ok()?.filter(|response| matches!(response.status, 400 | 401 | 403 | 429 | 500..))?;
    let code = code_of(response.status, response.body, &memmem::Finder::new(b"\"code\":"));
    on(Event::Refused { code });
    Some(Reason::new(code, reason_of(response.status, response.body)))
}

/// Passes on a frame, if it has a message.
fn take(message: &[u8], reasons: &mut Vec<Reason>, on: &mut dyn FnMut(Event<'_>)) -> Result<(), ProtocolError> {
    match Frame::read(message).map_err(|_| ProtocolError)? {
        Frame::Call { id, args, .. } => on(Event::Message { payload: payload(args)?, reply_to: Some(&id.0) }),
        Frame::Publication(publication) => on(Event::Message { payload: payload(publication.args)?, reply_to: None }),
        Frame::Response { status: Status::OK, data: Some(data), .. } if Reader::new(data).bytes().is_ok() => {
            let payload = Reader::new(data).bytes().map_err(|_| ProtocolError)?;
            on(Event::Message { payload, reply_to: None });
        }
        Frame::Response { status: Status::OK, .. } => {}
        // The broker wants a key, since there was no token.
        Frame::Response { status: Status::CHALLENGE, .. } => on(Event::Refused { code: "auth_required" }),
        Frame::Response { status: Status::REFUSED, data: Some(why), .. }
            if why.ends_with(b"unauthorized") || memmem::find(why, b" needs ").is_some() =>
        {
            let right = memmem::find(why, b"User:").map(|at| missing_right(&String::from_utf8_lossy(&why[at..])));
            on(Event::Refused { code: right.as_deref().unwrap_or("forbidden") });
        }
        Frame::Response { status, data, .. } => {
            let code = &format!("status {}", status.0);
            reasons.extend(data.and_then(|data| Reader::new(data).text().ok()).map(|text| Reason::new(code, text)));
            on(Event::PartRefused { code });
        }
        // What others have. Nobody waits for the answers.
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{OwnedEvent, assert_decodes},
        *,
    };

    /// Bytes of a broker: the answer to the upgrade, and these frames.
    fn broker(frames: &[Vec<u8>]) -> Vec<u8> {
        let mut out = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n".to_vec();
        for frame in frames {
            out.extend_from_slice(&[0x82, frame.len() as u8]);
            out.extend_from_slice(frame);
        }
        out.extend_from_slice(&[0x8a, 0]);
        out
    }

    #[test]
    fn calls_responses_and_publications_are_messages() {
        let id = FrameId(*b"12345678");
        let frames = [
            frame::response(id, Status::OK, &[]),
            frame::call(id, "q", &args(b"1")),
            frame::response(id, Status::OK, b"\x412"),
            frame::publication(&Publication { id: None, flags: Flags::default(), topic: "q", args: &args(b"3") }),
            frame::text_response(id, Status::UNAVAILABLE, "q"),
        ];
        let opened = || {
            let mut rembus = Rembus::new("h", Subscription::None);
            assert_eq!(rembus.handshake(&mut Vec::new()), AnswerCount::One);
            rembus
        };
        let message =
            |payload: &str, reply_to: Option<&str>| OwnedEvent::Message(payload.into(), reply_to.map(Into::into));
        let expected = [
            message("1", Some("12345678")),
            message("2", None),
            message("3", None),
            OwnedEvent::PartRefused("status 43".into()),
            OwnedEvent::Answered(0),
        ];
        assert_decodes(opened, &broker(&frames), &expected);
    }

    #[test]
    fn another_protocol_is_an_error() {
        let mut rembus = Rembus::new("h", Subscription::None);
        rembus.handshake(&mut Vec::new());
        assert_eq!(rembus.decode(b"HTTP/1.1 404 Not Found\r\n\r\n", &mut |_| {}), Err(ProtocolError));
        assert!(!rembus.is_closed());
    }

    #[test]
    fn a_close_frame_is_told_from_an_error() {
        let mut rembus = Rembus::new("h", Subscription::None);
        rembus.handshake(&mut Vec::new());
        assert!(rembus.decode(&[&broker(&[])[..], &[0x88, 0]].concat(), &mut |_| {}).is_err());
        assert!(rembus.is_closed());
    }
}
