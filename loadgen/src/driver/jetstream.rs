//! JetStream. A queue is a stream in files, a partition is one of its subjects, and a group is a durable pull consumer.
//!
//! Each operation has a reply subject with its number. Replies come in any order, and operations are answered in theirs.

use std::{collections::VecDeque, time::Duration};

use memchr::memmem;
use serde_json::{Value, json};

use super::{
    AnswerCount, Batch, Destination, Driver, Event, OverflowPolicy, ProtocolError, Reason, Source, append_number,
    nats_session::{Incoming, Message, Session, append_payload},
    nonce, parse_number,
};
use crate::{Plan, payload};

/// A pull that waits asks for at least this many messages, as NATS's clients do. They arrive one by one.
pub const PREFETCH: usize = 500;

/// A pull is lost with its server, so it has to expire well within the timeout of an answer.
const PULL_WAIT_MAX_MS: u64 = 1_000;

/// The status for a pull that asks for more than the server's `max_request_batch`. That limit follows.
const BATCH_TOO_LARGE: &[u8] = b"409 Exceeded MaxRequestBatch of ";

const ID_HEADER: &[u8] = b"NATS/1.0\r\nNats-Msg-Id: ";
const END_OF_HEADERS: &[u8] = b"\r\n\r\n";

/// The client side of one connection.
pub(super) struct JetStream {
    session: Session,
    operations: Operations,
    replicas: usize,
    has_ids: bool,
    lease: Option<Duration>,
    last_pull: Pull,
}

/// The parameters of a pull, except for its size.
#[derive(Default)]
struct Pull {
    subject: String,
    expires_ns: u64,
    no_wait: bool,
}

/// The operations that are not answered yet.
#[derive(Default)]
struct Operations {
    /// What their reply subjects begin with.
    inbox: String,
    pending: VecDeque<Operation>,
    /// The number of the oldest.
    first: u64,
    /// The most messages that a pull may ask for, once the server has said so.
    batch_max: Option<usize>,
    /// The number of a pull that has asked for more, and has to be sent again.
    too_large: Option<u64>,
    reasons: Vec<Reason>,
}

struct Operation {
    is_pull: bool,
    /// How many replies or messages it has asked for, and how many are still to come.
    count: usize,
    missing: usize,
    /// Why it has failed, and whether a later attempt may succeed.
    failure: Option<(String, bool)>,
}

impl JetStream {
    pub(super) fn new(session: Session, plan: &Plan) -> Self {
        let operations = Operations { inbox: format!("_INBOX.{}.", nonce()), ..Operations::default() };
        Self {
            session,
            operations,
            replicas: plan.replicas(),
            has_ids: plan.has_ids(),
            lease: plan.lease(),
            last_pull: Pull::default(),
        }
    }

    /// Appends a request of the operation with this number.
    fn append_request(&self, number: u64, subject: &[u8], body: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(b"PUB ");
        out.extend_from_slice(subject);
        self.operations.append_reply_subject(number, out);
        append_payload(body, out);
    }

    fn append_pull(&self, number: u64, batch: usize, out: &mut Vec<u8>) {
        let Pull { subject, expires_ns, no_wait } = &self.last_pull;
        let body = format!(r#"{{"batch":{batch},"expires":{expires_ns},"no_wait":{no_wait}}}"#);
        self.append_request(number, subject.as_bytes(), body.as_bytes(), out);
    }

    fn call(&mut self, api: &str, body: &str, out: &mut Vec<u8>) -> AnswerCount {
        self.append_request(self.operations.next(), format!("$JS.API.{api}").as_bytes(), body.as_bytes(), out);
        self.operations.sent(false, 1)
    }
}

impl Operations {
    /// The number of the next operation.
    fn next(&self) -> u64 {
        self.first + self.pending.len() as u64
    }

    fn append_reply_subject(&self, number: u64, out: &mut Vec<u8>) {
        out.push(b' ');
        out.extend_from_slice(self.inbox.as_bytes());
        append_number(number, out);
    }

    fn sent(&mut self, is_pull: bool, count: usize) -> AnswerCount {
        self.pending.push_back(Operation { is_pull, count, missing: count, failure: None });
        AnswerCount::One
    }

    fn on_message(&mut self, message: &Message<'_>, on: &mut dyn FnMut(Event<'_>)) {
        if let Some(number) = message.subject.strip_prefix(self.inbox.as_bytes()).and_then(parse_number) {
            let Some(operation) = self.pending.get_mut(number.wrapping_sub(self.first) as usize) else { return };
            let limit = message.status.strip_prefix(BATCH_TOO_LARGE).and_then(parse_number).map(|limit| limit as usize);
            if let Some(limit) = limit.filter(|limit| operation.is_pull && (1..operation.count).contains(limit)) {
                (operation.count, operation.missing) = (limit, limit);
                (self.batch_max, self.too_large) = (Some(limit), Some(number));
                self.reasons.push(Reason::new("max_request_batch", format!("pulls keep to {limit} messages")));
                return;
            }
            operation.missing = if operation.is_pull { 0 } else { operation.missing.saturating_sub(1) };
            operation.failure = operation.failure.take().or_else(|| failure(message));
        } else {
            // A stored message keeps its own subject. A connection has one pull at a time.
            on(Event::Message { payload: message.payload, reply_to: message.reply_to });
            let Some(pull) = self.pending.front_mut().filter(|operation| operation.is_pull) else { return };
            pull.missing -= 1;
        }
        while let Some(operation) = self.pending.pop_front_if(|operation| operation.missing == 0) {
            self.first += 1;
            on(match &operation.failure {
                None => Event::Answered { pushed: operation.count as u64 },
                Some((code, true)) => Event::Unavailable { code },
                Some((code, false)) => Event::Refused { code },
            });
        }
    }
}

/// See [`Operation::failure`].
fn failure(reply: &Message<'_>) -> Option<(String, bool)> {
    match reply.status.get(..3) {
        // A pull has found no more messages.
        Some(b"404" | b"408") => None,
        Some(b"503") => Some(("no_responders".into(), true)),
        Some(code) => Some((String::from_utf8_lossy(reply.status).into(), code == b"409")),
        None => {
            memmem::find(reply.payload, b"\"error\":")?;
            let error = &serde_json::from_slice::<Value>(reply.payload).unwrap_or_default()["error"];
            Some((error["description"].as_str().unwrap_or("error").into(), error["code"] == 503))
        }
    }
}

fn consumer(source: Source<'_>) -> String {
    source.group.map_or("shared".into(), |group| format!("g{group}"))
}

impl Driver for JetStream {
    fn handshake(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.session.connect(true, out);
        out.extend_from_slice(format!("SUB {}* 1\r\n", self.operations.inbox).as_bytes());
        self.session.ping(0, out)
    }

    fn respond(&mut self, out: &mut Vec<u8>) {
        self.session.pong(out);
        if let (Some(number), Some(batch)) = (self.operations.too_large.take(), self.operations.batch_max) {
            self.append_pull(number, batch, out);
        }
    }

    fn probe(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.call("INFO", "", out)
    }

    fn declare(&mut self, queue: &str, _partitions: usize, _: OverflowPolicy, out: &mut Vec<u8>) -> AnswerCount {
        let subjects = [format!("{queue}.*")];
        let config = json!({"name": queue, "subjects": subjects, "storage": "file", "num_replicas": self.replicas});
        self.call(&format!("STREAM.CREATE.{queue}"), &config.to_string(), out)
    }

    fn create_group(&mut self, source: Source<'_>, out: &mut Vec<u8>) -> AnswerCount {
        let (queue, name) = (source.queue, consumer(source));
        let mut config = json!({"durable_name": name, "ack_policy": "none", "max_waiting": 100_000});
        if let Some(lease) = self.lease {
            config["ack_policy"] = "explicit".into();
            config["ack_wait"] = (lease.as_nanos() as u64).into();
            config["max_ack_pending"] = (-1).into();
        }
        let body = json!({"stream_name": queue, "config": config});
        self.call(&format!("CONSUMER.CREATE.{queue}.{name}"), &body.to_string(), out)
    }

    fn remove(&mut self, queue: &str, _partitions: usize, out: &mut Vec<u8>) -> AnswerCount {
        self.call(&format!("STREAM.DELETE.{queue}"), "", out)
    }

    fn push(&mut self, to: Destination<'_>, messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        self.push_across(to.queue, &[to.partition.unwrap_or(0)], messages, out)
    }

    fn push_across(&mut self, queue: &str, partitions: &[usize], messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        for (payload, &partition) in messages.iter().zip(partitions.iter().cycle()) {
            out.extend_from_slice(if self.has_ids { b"HPUB " } else { b"PUB " });
            out.extend_from_slice(queue.as_bytes());
            out.push(b'.');
            append_number(partition as u64, out);
            self.operations.append_reply_subject(self.operations.next(), out);
            if self.has_ids {
                append_payload_with_id(payload, out);
            } else {
                append_payload(payload, out);
            }
        }
        self.operations.sent(false, messages.len())
    }

    fn pop(&mut self, from: Source<'_>, max: usize, wait_ms: u64, out: &mut Vec<u8>) -> AnswerCount {
        // With both `no_wait` and `expires`, a pull waits only for its first message.
        let no_wait = wait_ms == 0 || self.lease.is_some();
        let batch = if no_wait { max } else { max.max(PREFETCH) };
        let batch = batch.min(self.operations.batch_max.unwrap_or(usize::MAX));
        let expires_ns = wait_ms.min(PULL_WAIT_MAX_MS) * 1_000_000;
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{}", from.queue, consumer(from));
        self.last_pull = Pull { subject, expires_ns, no_wait };
        self.append_pull(self.operations.next(), batch, out);
        self.operations.sent(true, batch)
    }

    fn ack(&mut self, receipts: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        receipts.iter().for_each(|subject| self.append_request(self.operations.next(), subject, b"+ACK", out));
        self.operations.sent(false, receipts.len())
    }

    fn take_reasons(&mut self) -> Vec<Reason> {
        std::mem::take(&mut self.operations.reasons)
    }

    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError> {
        self.session.decode(input, |incoming| match incoming {
            Incoming::Message(message) => self.operations.on_message(&message, on),
            Incoming::Event(event) => on(event),
        })
    }
}

fn append_payload_with_id(payload: &[u8], out: &mut Vec<u8>) {
    let id = payload::id(payload);
    let header_bytes = ID_HEADER.len() + id.len() + END_OF_HEADERS.len();
    for bytes in [header_bytes, header_bytes + payload.len()] {
        out.push(b' ');
        append_number(bytes as u64, out);
    }
    for piece in [b"\r\n", ID_HEADER, id, END_OF_HEADERS, payload, b"\r\n"] {
        out.extend_from_slice(piece);
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{OwnedEvent, assert_decodes},
        *,
    };

    /// A driver that has sent pulls and other operations, which wait for these numbers of messages.
    fn having_sent(sent: &[(bool, usize)]) -> JetStream {
        let mut operations = Operations { inbox: "in.".into(), ..Operations::default() };
        for &(is_pull, count) in sent {
            operations.sent(is_pull, count);
        }
        JetStream {
            session: Session::default(),
            operations,
            replicas: 1,
            has_ids: false,
            lease: None,
            last_pull: Pull::default(),
        }
    }

    #[test]
    fn pushes_are_answered_in_their_order_and_fail_if_any_message_does() {
        let reply = |number, body: &str| format!("MSG in.{number} 1 {}\r\n{body}\r\n", body.len());
        let input = [
            "HMSG in.2 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\n".into(),
            reply(1, r#"{"error":{"code":400,"description":"too large"}}"#),
            reply(0, "{}"),
            reply(1, "{}"),
            reply(0, "{}"),
        ];
        let expected = [
            OwnedEvent::Answered(2),
            OwnedEvent::Refused("too large".into()),
            OwnedEvent::Unavailable("no_responders".into()),
        ];
        assert_decodes(|| having_sent(&[(false, 2), (false, 2), (false, 1)]), input.concat().as_bytes(), &expected);
    }

    #[test]
    fn a_pull_ends_once_with_its_last_message_or_a_status() {
        let input = b"HMSG q.0 1 ack 12 14\r\nNATS/1.0\r\n\r\nhi\r\nHMSG in.0 1 16 16\r\nNATS/1.0 408\r\n\r\n\r\n";
        for batch in [1, 9] {
            let expected = [OwnedEvent::Message("hi".into(), Some("ack".into())), OwnedEvent::Answered(batch as u64)];
            assert_decodes(|| having_sent(&[(true, batch)]), input, &expected);
        }
    }
}
