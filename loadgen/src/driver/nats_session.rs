//! What core NATS and JetStream share: the login, pings, and the frames of the protocol.

use std::collections::VecDeque;

use memchr::{memchr, memmem};
use serde_json::json;

use super::{AnswerCount, Event, LOGIN_REFUSED, ProtocolError, append_number, missing_right, parse_number};
use crate::access::Credentials;

/// The longest line that is accepted. Only the INFO of a large cluster can exceed it.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// The state of one connection.
#[derive(Default)]
pub(super) struct Session {
    credentials: Credentials,
    has_tls: bool,
    /// For each unanswered PING, how many messages were pushed before it.
    pings: VecDeque<u64>,
    /// Unanswered PINGs of the server.
    pongs_due: usize,
    /// Whether the server has answered a PING, and so has accepted the connection.
    is_accepted: bool,
}

/// What the server has sent.
pub(super) enum Incoming<'a> {
    Message(Message<'a>),
    /// The answer to a ping, or an error.
    Event(Event<'a>),
}

/// A MSG or an HMSG.
pub(super) struct Message<'a> {
    pub(super) subject: &'a [u8],
    pub(super) reply_to: Option<&'a [u8]>,
    /// Such as `408 Request Timeout`. Empty unless the server itself has made the message.
    pub(super) status: &'a [u8],
    pub(super) payload: &'a [u8],
}

impl Session {
    pub(super) fn new(credentials: &Credentials, has_tls: bool) -> Self {
        Self { credentials: credentials.clone(), has_tls, ..Self::default() }
    }

    /// Appends the login. `wants_status` has the server say so if nobody gets a request.
    pub(super) fn connect(&self, wants_status: bool, out: &mut Vec<u8>) {
        let mut options = json!({
            "verbose": false, "pedantic": false, "name": "loadgen", "lang": "rust", "version": "1",
            "headers": wants_status, "no_responders": wants_status,
        });
        if let Some(user) = &self.credentials.user {
            options["user"] = user.as_str().into();
        }
        if let Some(password) = &self.credentials.password {
            options[if self.credentials.user.is_some() { "pass" } else { "auth_token" }] = password.reveal().into();
        }
        out.extend_from_slice(format!("CONNECT {options}\r\n").as_bytes());
    }

    pub(super) fn ping(&mut self, pushed: u64, out: &mut Vec<u8>) -> AnswerCount {
        out.extend_from_slice(b"PING\r\n");
        self.pings.push_back(pushed);
        AnswerCount::One
    }

    /// Answers the server's PINGs. It closes connections that do not.
    pub(super) fn pong(&mut self, out: &mut Vec<u8>) {
        for _ in 0..std::mem::take(&mut self.pongs_due) {
            out.extend_from_slice(b"PONG\r\n");
        }
    }

    /// As [`Driver::decode`](super::Driver::decode).
    pub(super) fn decode(&mut self, input: &[u8], mut on: impl FnMut(Incoming<'_>)) -> Result<usize, ProtocolError> {
        let mut taken = 0;
        loop {
            let rest = &input[taken..];
            let Some(length) = memchr(b'\n', rest) else {
                return if rest.len() > LINE_BYTES_MAX { Err(ProtocolError) } else { Ok(taken) };
            };
            let line = rest[..length].strip_suffix(b"\r").ok_or(ProtocolError)?;
            if line.starts_with(b"MSG ") || line.starts_with(b"HMSG ") {
                let Some((message, bytes)) = message(line, &rest[length + 1..])? else { return Ok(taken) };
                on(Incoming::Message(message));
                taken += bytes;
            } else {
                self.on_line(line, |event| on(Incoming::Event(event)))?;
            }
            taken += length + 1;
        }
    }

    fn on_line(&mut self, line: &[u8], mut on: impl FnMut(Event<'_>)) -> Result<(), ProtocolError> {
        match line {
            b"PONG" => {
                self.is_accepted = true;
                on(Event::Answered { pushed: self.pings.pop_front().ok_or(ProtocolError)? });
            }
            b"PING" => self.pongs_due += 1,
            b"+OK" => {}
            _ if line.starts_with(b"INFO ") => {
                if !self.has_tls && memmem::find(line, b"\"tls_required\":true").is_some() {
                    on(Event::Refused { code: "tls_required" });
                }
            }
            _ => match String::from_utf8_lossy(line.strip_prefix(b"-ERR ").ok_or(ProtocolError)?).trim_matches('\'') {
                "Authorization Violation" => on(Event::Refused { code: LOGIN_REFUSED }),
                text if text.starts_with("Permissions Violation") => on(Event::Refused { code: &missing_right(text) }),
                code if !self.is_accepted => on(Event::Refused { code }),
                // After most errors the server closes the connection, which ends all requests in flight.
                code => on(Event::PartRefused { code }),
            },
        }
        Ok(())
    }
}

/// Reads `[H]MSG subject sid [reply-to] [header-bytes] bytes`, and the content at the start of `rest`. Also returns the
/// size of that. `None` while it is incomplete.
fn message<'a>(line: &'a [u8], rest: &'a [u8]) -> Result<Option<(Message<'a>, usize)>, ProtocolError> {
    let mut words = line.split(|&byte| byte == b' ').filter(|word| !word.is_empty());
    let mut size = || words.next_back().and_then(parse_number).and_then(|size| u32::try_from(size).ok());
    let bytes = size().ok_or(ProtocolError)? as usize;
    let header_bytes = if line.starts_with(b"H") { size().ok_or(ProtocolError)? as usize } else { 0 };
    let (Some(subject), Some(_sid)) = (words.nth(1), words.next()) else { return Err(ProtocolError) };
    let Some(content) = rest.get(..bytes + 2) else { return Ok(None) };
    let content = content.strip_suffix(b"\r\n").ok_or(ProtocolError)?;
    let (headers, payload) = content.split_at_checked(header_bytes).ok_or(ProtocolError)?;
    let status = headers.strip_prefix(b"NATS/1.0 ").and_then(|rest| rest.split(|&byte| byte == b'\r').next());
    Ok(Some((Message { subject, reply_to: words.next(), status: status.unwrap_or_default(), payload }, bytes + 2)))
}

/// Ends a PUB whose subjects are written.
pub(super) fn append_payload(payload: &[u8], out: &mut Vec<u8>) {
    out.push(b' ');
    append_number(payload.len() as u64, out);
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(payload);
    out.extend_from_slice(b"\r\n");
}
