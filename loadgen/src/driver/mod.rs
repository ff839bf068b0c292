//! The protocols of the brokers. Drivers encode operations and decode answers. They have no socket and no clock.
//!
//! A [`Driver`] is the client side of a protocol on one connection. It appends the operations of a role to an output
//! buffer, and decodes the answers from an input buffer, no matter how they are split. The connection handles sockets,
//! timeouts and retries (`run::connection`); the role decides what to do next (`run::role`). To add a protocol,
//! implement the trait here and add a variant to [`DriverKind`].

mod calls;
mod durable;
mod exchange;
mod http;
mod jetstream;
mod kafka;
mod nats;
mod nats_session;
mod queen;
mod redis;
mod rembus;
mod sasl;
mod scan;
mod scram;
mod serve;

use std::{cell::RefCell, rc::Rc};

use ring::rand::{self, SystemRandom};

pub use self::jetstream::PREFETCH;
use crate::{
    leaders::Metadata,
    plan::{DriverKind, Plan, Style},
};

/// The code for a password that is wrong or missing.
pub const LOGIN_REFUSED: &str = "login_refused";

/// The code for a proxy that forwards one request at a time.
pub const NO_PIPELINING: &str = "no_pipelining";

/// How the code of a refusal begins that goes on to name a missing right.
pub const MISSING_RIGHT: &str = "forbidden: ";

/// The client side of a protocol on one connection.
pub trait Driver {
    /// Appends the protocol's handshake, if it has one.
    fn handshake(&mut self, _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    /// Appends what the decoded input asks for, such as a pong or the next message of a login.
    fn respond(&mut self, _out: &mut Vec<u8>) {}

    /// Appends a request that any broker of this protocol answers. It shows whether the target speaks the protocol.
    fn probe(&mut self, out: &mut Vec<u8>) -> AnswerCount;

    /// Whether the answer to the probe has shown that pops get all messages only if they name their partitions.
    fn needs_named_partitions(&self) -> bool {
        false
    }

    /// Has its pops name this partition from now on. Only for drivers that [need that](Self::needs_named_partitions).
    fn name_partition(&mut self, _partition: usize) {}

    /// Appends a request for the brokers of the cluster and the leaders of these queues, if the protocol has leaders.
    fn describe(&mut self, _queues: &[&str], _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    /// The answer to [`describe`](Self::describe).
    fn take_metadata(&mut self) -> Metadata {
        Metadata::default()
    }

    /// Appends the request that creates a queue, if the protocol has one.
    fn declare(&mut self, _queue: &str, _partitions: usize, _: OverflowPolicy, _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    /// Appends the request that creates a consumer group, if it has to exist beforehand.
    fn create_group(&mut self, _source: Source<'_>, _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    /// Appends a request that is refused until a declared queue can be used, if that takes time in the protocol.
    fn check_ready(&mut self, _queue: &str, _partitions: usize, _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    /// Appends the request that deletes a queue of `partitions` partitions, if the protocol has one.
    fn remove(&mut self, _queue: &str, _partitions: usize, _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    /// Appends the request that has retention remove all messages of a queue, for a client that may not delete it.
    fn expire(&mut self, _queue: &str, _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    /// Whether the broker has said that it would close the connection by now, because the token ends.
    fn has_session_expired(&self) -> bool {
        false
    }

    /// Whether the broker has closed the connection in its protocol's own way.
    fn is_closed(&self) -> bool {
        false
    }

    /// What the broker has said about its refusals since the last call, beyond their codes.
    fn take_reasons(&mut self) -> Vec<Reason> {
        Vec::new()
    }

    /// Appends a push of all messages of a batch to one destination.
    fn push(&mut self, to: Destination<'_>, messages: &Batch, out: &mut Vec<u8>) -> AnswerCount;

    /// Appends a push that spreads its messages over these partitions of a queue, round-robin. Only for
    /// [queues on disk](DriverKind::is_on_disk).
    fn push_across(
        &mut self,
        _queue: &str,
        _partitions: &[usize],
        _messages: &Batch,
        _out: &mut Vec<u8>,
    ) -> AnswerCount {
        unreachable!("plans that push across partitions are rejected for this driver")
    }

    /// Appends a pop of up to `max` messages. It waits up to `wait_ms` for the first one.
    fn pop(&mut self, from: Source<'_>, max: usize, wait_ms: u64, out: &mut Vec<u8>) -> AnswerCount;

    /// Appends an ack of leased messages, each by the `reply_to` that it came with.
    fn ack(&mut self, _receipts: &Batch, _out: &mut Vec<u8>) -> AnswerCount {
        unreachable!("plans with jobs are rejected for this driver")
    }

    /// Appends a request that is answered with its reply. Only for drivers whose [`round_trip`] takes one step.
    fn request(&mut self, _queue: &str, _payload: &[u8], _timeout_ms: u64, _out: &mut Vec<u8>) -> AnswerCount {
        unreachable!("round trips take two steps with this driver")
    }

    /// False once the broker has said that it stops. The connection is given up when its open calls have ended.
    fn takes_calls(&self) -> bool {
        true
    }

    /// Starts one of many calls in flight, whose ids are consecutive. It may wait for [`Self::flush_calls`].
    fn call(&mut self, _id: u64, queue: &str, payload: &[u8], out: &mut Vec<u8>) {
        self.request(queue, payload, 0, out);
    }

    /// Appends the calls that wait for their batch.
    fn flush_calls(&mut self, _out: &mut Vec<u8>) {}

    /// How many more requests the broker may deliver, if [`Self::exchange`] adds to that and need not wait for answers.
    fn credit(&self) -> Option<usize> {
        None
    }

    /// Appends replies, each to the name that came with its request, and a wait for up to `max` more requests. Only for
    /// drivers whose [`round_trip`] takes one step.
    fn exchange(&mut self, _: &Replies, _: Source<'_>, _max: usize, _wait_ms: u64, _out: &mut Vec<u8>) -> AnswerCount {
        unreachable!("round trips take two steps with this driver")
    }

    /// Decodes everything complete in `input`, passes each event to `on`, and returns how many bytes it consumed. The
    /// caller passes the rest again, followed by more bytes.
    ///
    /// # Errors
    ///
    /// [`ProtocolError`]: the connection can no longer be used.
    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError>;
}

/// How many answers an operation gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerCount {
    /// One [`Event::Answered`], [`Event::Refused`] or [`Event::Unavailable`], in the order of the operations.
    One,
    /// None. Either nothing arrives, or messages arrive on their own.
    None,
}

/// What a driver decodes from its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A message. The messages of a pop or a request precede its answer.
    Message {
        /// Its payload, as it was pushed.
        payload: &'a [u8],
        /// Where to send the reply or the ack, if the protocol has such a field.
        reply_to: Option<&'a [u8]>,
    },
    /// A [call](Driver::call) has ended, in a protocol that has ids for them.
    CallEnded {
        /// Its id.
        id: u64,
        /// The payload of its reply, or the reason or code of its failure.
        result: Result<&'a [u8], &'a str>,
    },
    /// A part of the oldest operation failed. Its answer is still to come.
    PartRefused {
        /// The broker's error code.
        code: &'a str,
    },
    /// The oldest operation is a push that went to the broker's spool. Its answer is still to come.
    Buffered,
    /// The oldest operation succeeded.
    Answered {
        /// For a push: how many messages the broker accepted.
        pushed: u64,
    },
    /// The oldest operation failed, but may succeed later or at another broker. It may have had its effect.
    Unavailable {
        /// The broker's error code.
        code: &'a str,
    },
    /// The oldest operation failed.
    Refused {
        /// The broker's error code.
        code: &'a str,
    },
}

/// The broker's own words about a refusal. They may quote a request, and so a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// The code of the refusal.
    pub code: String,
    /// The words.
    pub text: String,
}

impl Reason {
    fn new(code: &str, text: impl Into<String>) -> Self {
        Self { code: code.to_owned(), text: text.into() }
    }
}

/// The other side violated the protocol, or speaks another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtocolError;

/// Where messages are pushed to.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    /// The queue's name.
    pub queue: &'a str,
    /// One of its partitions; `None` if it has only one.
    pub partition: Option<usize>,
}

/// Where messages are popped from.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The queue's name.
    pub queue: &'a str,
    /// How many partitions it has. Pops read from all of them.
    pub partitions: usize,
    /// The maximum number of partitions that one pop may take messages from, in protocols that have such a limit.
    pub partitions_max: usize,
    /// The consumer group; `None` shares the messages among all consumers.
    pub group: Option<usize>,
}

/// What a full queue does with a push.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OverflowPolicy {
    /// It drops its oldest messages. For queues without consumers.
    DropOldest,
    /// It refuses the push. Its limits are as high as the broker allows.
    #[default]
    Reject,
}

/// What a connection subscribes to, for protocols that need a subscription before any message arrives.
#[derive(Clone, Debug, Default)]
pub enum Subscription {
    /// Nothing.
    #[default]
    None,
    /// A queue, alone or together with the other consumers of its group.
    Queue {
        /// Its name.
        queue: String,
        /// How many partitions it has.
        partitions: usize,
        /// The consumer group; `None` shares the messages among all consumers.
        group: Option<usize>,
    },
    /// The replies to its own requests. They are addressed to this name.
    Inbox(String),
}

/// How many steps a round trip takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundTrip {
    /// Push and pop on both sides.
    PushPop,
    /// [`Driver::request`] and [`Driver::exchange`].
    OneStep,
}

/// How many steps a round trip of this style takes with a driver.
#[must_use]
pub fn round_trip(kind: DriverKind, style: Style) -> RoundTrip {
    match (kind, style) {
        (DriverKind::Nats | DriverKind::Rembus, _) | (DriverKind::Queen, Style::Verbs | Style::Pipelined) => {
            RoundTrip::OneStep
        }
        _ => RoundTrip::PushPop,
    }
}

/// What a client keeps from one socket to the next, and shares among its sockets.
#[derive(Debug, Default)]
pub struct Client {
    /// What it subscribes to.
    pub subscription: Subscription,
    /// The policy of the queues that it pushes to.
    pub overflow: OverflowPolicy,
    /// For Kafka: the next offset to fetch from each partition.
    pub offsets: Rc<RefCell<Vec<i64>>>,
}

/// Creates the driver for a new socket to one of the [plan's brokers](Plan::brokers).
#[must_use]
pub fn new(plan: &Plan, broker: usize, client: &Client) -> Box<dyn Driver> {
    let target = &plan.brokers()[broker];
    let headers = || target.headers(&plan.credentials);
    let session = || nats_session::Session::new(&plan.credentials, target.tls.is_some());
    match plan.driver {
        DriverKind::Queen
            if plan.style == Style::Pipelined && matches!(client.subscription, Subscription::Inbox(_)) =>
        {
            Box::new(calls::Calls::new(&headers(), plan.reply_timeout().as_millis(), plan.deadline.is_some()))
        }
        DriverKind::Queen
            if plan.style == Style::Pipelined && matches!(client.subscription, Subscription::Queue { .. }) =>
        {
            Box::new(serve::Serve::new(&headers()))
        }
        DriverKind::Queen => Box::new(queen::Queen::new(&headers()).sharded(plan.is_sharded)),
        DriverKind::Durable => Box::new(durable::Durable::new(&headers()).with_options_of(plan)),
        DriverKind::Kafka => Box::new(kafka::Kafka::new(plan, broker, client)),
        DriverKind::Nats => Box::new(nats::Nats::new(session(), client.subscription.clone())),
        DriverKind::JetStream => Box::new(jetstream::JetStream::new(session(), plan)),
        DriverKind::Redis => Box::new(redis::Redis::new(client.overflow).with_login(&plan.credentials)),
        DriverKind::Rembus => Box::new(rembus::Rembus::new(&headers(), client.subscription.clone())),
    }
}

/// The code of a refusal, from the broker's words for what is missing.
fn missing_right(text: &str) -> String {
    MISSING_RIGHT.chars().chain(text.chars().filter(|letter| !letter.is_control()).take(300)).collect()
}

/// Random digits that no other connection has.
fn nonce() -> String {
    let bytes = rand::generate(&SystemRandom::new()).expect("the kernel has random numbers").expose();
    format!("{:016x}", u64::from_le_bytes(bytes))
}

/// A list of byte strings in one reusable buffer.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Batch {
    /// Removes all entries and keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    /// Adds the bytes that `append` appends as one entry.
    pub fn add(&mut self, append: impl FnOnce(&mut Vec<u8>)) {
        append(&mut self.bytes);
        self.ends.push(self.bytes.len());
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The size of all entries together.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The entries in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut begin = 0;
        self.ends.iter().map(move |&end| {
            let piece = &self.bytes[begin..end];
            begin = end;
            piece
        })
    }
}

/// Replies and their destinations.
#[derive(Clone, Debug, Default)]
pub struct Replies {
    names: Batch,
    payloads: Batch,
}

impl Replies {
    /// Removes all entries and keeps the memory.
    pub fn clear(&mut self) {
        self.names.clear();
        self.payloads.clear();
    }

    /// Adds a reply to the destination that `name` appends.
    pub fn add(&mut self, name: impl FnOnce(&mut Vec<u8>), payload: &[u8]) {
        self.names.add(name);
        self.payloads.add(|out| out.extend_from_slice(payload));
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Each name with its payload.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.names.iter().zip(self.payloads.iter())
    }
}

/// Appends a number in decimal.
fn append_number(number: u64, out: &mut Vec<u8>) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    let mut rest = number;
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[at..]);
}

/// How many digits a number has in decimal.
fn decimal_digits(number: u64) -> usize {
    number.checked_ilog10().unwrap_or(0) as usize + 1
}

/// Parses a decimal number. `None` unless all of it is digits and it fits.
fn parse_number(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0_u64, |number, &digit| {
        digit.is_ascii_digit().then_some(())?;
        number.checked_mul(10)?.checked_add(u64::from(digit - b'0'))
    })
}

#[cfg(test)]
mod testing {
    use super::{Driver, Event};

    /// An [`Event`] that owns its bytes.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(super) enum OwnedEvent {
        Message(String, Option<String>),
        CallEnded(u64, Result<String, String>),
        PartRefused(String),
        Buffered,
        Answered(u64),
        Refused(String),
        Unavailable(String),
    }

    fn owned(event: Event<'_>) -> OwnedEvent {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        match event {
            Event::Message { payload, reply_to } => OwnedEvent::Message(text(payload), reply_to.map(text)),
            Event::PartRefused { code } => OwnedEvent::PartRefused(code.into()),
            Event::CallEnded { id, result } => OwnedEvent::CallEnded(id, result.map(text).map_err(Into::into)),
            Event::Buffered => OwnedEvent::Buffered,
            Event::Answered { pushed } => OwnedEvent::Answered(pushed),
            Event::Unavailable { code } => OwnedEvent::Unavailable(code.into()),
            Event::Refused { code } => OwnedEvent::Refused(code.into()),
        }
    }

    /// The events that a driver decodes from `input` when it arrives in pieces of `piece_bytes`. Bytes that the driver
    /// does not consume are passed again with the next piece.
    pub(super) fn decode_in_pieces(driver: &mut dyn Driver, input: &[u8], piece_bytes: usize) -> Vec<OwnedEvent> {
        let (mut events, mut rest) = (Vec::new(), Vec::new());
        for piece in input.chunks(piece_bytes) {
            rest.extend_from_slice(piece);
            let taken = driver.decode(&rest, &mut |event| events.push(owned(event))).unwrap();
            rest.drain(..taken);
        }
        assert!(rest.is_empty(), "{} bytes were not consumed", rest.len());
        events
    }

    /// Asserts that a driver decodes `expected` however its input is split. `requested` creates a driver that has sent
    /// the requests.
    pub(super) fn assert_decodes<D: Driver>(requested: impl Fn() -> D, input: &[u8], expected: &[OwnedEvent]) {
        for piece_bytes in [1, 2, 3, 7, 64, input.len().max(1)] {
            assert_eq!(decode_in_pieces(&mut requested(), input, piece_bytes), expected, "in pieces of {piece_bytes}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_parsed_as_rendered_and_their_digits_are_counted() {
        for number in [0, 1, 9, 10, 99, 100, 12_345, u64::MAX] {
            let mut out = Vec::new();
            append_number(number, &mut out);
            assert_eq!(out, number.to_string().as_bytes());
            assert_eq!(out.len(), decimal_digits(number));
            assert_eq!(parse_number(&out), Some(number));
        }
    }

    #[test]
    fn text_that_is_not_a_number_is_none() {
        for text in ["", "-1", "1a", "99999999999999999999"] {
            assert_eq!(parse_number(text.as_bytes()), None, "{text:?}");
        }
    }
}
