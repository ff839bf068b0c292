//! The sink of the engine: it encodes the messages that a pop receives, and sends them where the pop came from.
//!
//! Pops and requests of this shard's connections find their result in the table of [`Waiters`]. Those of other shards
//! are answered over their lane. A pop that does not wait takes its messages from here, right after the engine call.

use std::{cell::RefCell, sync::Arc};

use queen_contracts::observation::{Latencies, TimeHistogram};
use queen_ephemeral::{Claim, Delivery, Sink, WaiterId};
use queen_fabric::port::Port;
use queen_wire::json::write::{append_string, append_u64};

use crate::shard::{
    error::ApiError,
    node::Node,
    protocol::{Answer, DataProtocol},
    reply::{Messages, PopResult},
    waiters::{Destination, IMMEDIATE, WaitResult, Waiters},
};

/// Bytes to reserve for an encoded message besides its payload and twice its partition's name: for braces, keys, epoch,
/// sequence and attempts.
const MESSAGE_OVERHEAD_BYTES: usize = 96;

const REPLY_TO: &[u8] = b",\"replyTo\":";

/// The sink of every engine call of a shard.
pub(crate) struct ResponseSink {
    /// `e:<epoch>:`, with which every message id of this incarnation begins.
    id_prefix: String,
    waiters: RefCell<Waiters>,
    /// The messages of a pop that does not wait.
    immediate: RefCell<ImmediateDelivery>,
    /// The escaped name of a partition. Kept to reuse its memory.
    quoted: RefCell<Vec<u8>>,
    /// The error for waiters that are released now. `None` answers pops with an empty list.
    release_error: RefCell<Option<ApiError>>,
    /// In the buckets of the metrics, and in those of the live report.
    delivery_times: RefCell<(TimeHistogram, Latencies)>,
    port: Port<DataProtocol>,
    node: Arc<Node>,
}

/// The messages of a pop that does not wait, and the claim on them. Every such pop uses the same buffer.
#[derive(Default)]
pub(crate) struct ImmediateDelivery {
    pub(crate) messages: Vec<u8>,
    pub(crate) claim: Option<Claim>,
}

impl ResponseSink {
    pub(crate) fn new(node: &Arc<Node>, port: Port<DataProtocol>) -> Self {
        Self {
            id_prefix: format!("e:{:016x}:", node.boot_epoch),
            waiters: RefCell::default(),
            immediate: RefCell::default(),
            quoted: RefCell::default(),
            release_error: RefCell::default(),
            delivery_times: RefCell::default(),
            port,
            node: Arc::clone(node),
        }
    }

    pub(crate) fn waiters(&self) -> &RefCell<Waiters> {
        &self.waiters
    }

    pub(crate) fn immediate(&self) -> &RefCell<ImmediateDelivery> {
        &self.immediate
    }

    /// Sets the error for waiters that are released from now on. With `None`, they get an empty result again.
    pub(crate) fn set_release_error(&self, release_error: Option<ApiError>) {
        self.release_error.replace(release_error);
    }

    /// How long messages had waited in this shard's queues when they were first delivered to each group.
    pub(crate) fn delivery_times(&self) -> TimeHistogram {
        self.delivery_times.borrow().0
    }

    /// The same times in finer buckets.
    pub(crate) fn delivery_latencies(&self) -> Latencies {
        self.delivery_times.borrow().1.clone()
    }

    /// Gives a waiter its result.
    pub(crate) fn give(&self, waiter: WaiterId, given: WaitResult) {
        let (destination, given) = self.waiters.borrow_mut().answer(waiter, given);
        match (destination, given) {
            (Destination::Shard(ticket), Some(given)) => self.port.answer(ticket, given.into()),
            (Destination::Connection(Some(waker)), _) => waker.wake(),
            (Destination::Connection(None), _) | (Destination::Shard(_), None) => {}
        }
    }

    /// Appends messages as JSON objects with commas between them. Payloads are copied as they were pushed. Measures how
    /// long the messages have waited.
    fn render(&self, delivery: &Delivery<'_>, out: &mut Vec<u8>) {
        // Successive messages of the same partition share its escaped name.
        let mut quoted = self.quoted.borrow_mut();
        let mut quoted_from: Option<&str> = None;
        let (delivery_times, delivery_latencies) = &mut *self.delivery_times.borrow_mut();
        for (index, message) in delivery.messages().enumerate() {
            if !quoted_from.is_some_and(|name| std::ptr::eq(name, message.partition)) {
                quoted.clear();
                append_string(&mut quoted, message.partition);
                quoted_from = Some(message.partition);
            }
            if message.attempts == 1 {
                delivery_times.record(message.waited_us, 1);
                delivery_latencies.record(message.waited_us, 1);
            }
            let reply_to_bytes = message.reply_to.map_or(0, |inbox| REPLY_TO.len() + inbox.len());
            out.reserve(MESSAGE_OVERHEAD_BYTES + 2 * quoted.len() + message.payload.len() + reply_to_bytes);
            if index > 0 {
                out.push(b',');
            }
            out.extend_from_slice(b"{\"id\":\"");
            out.extend_from_slice(self.id_prefix.as_bytes());
            out.extend_from_slice(&quoted[1..quoted.len() - 1]);
            out.push(b':');
            append_u64(out, message.sequence);
            if message.attempts > 1 {
                out.push(b'.');
                append_u64(out, u64::from(message.attempts));
            }
            out.extend_from_slice(b"\",\"partition\":");
            out.extend_from_slice(&quoted);
            out.extend_from_slice(b",\"attempts\":");
            append_u64(out, u64::from(message.attempts));
            out.extend_from_slice(b",\"payload\":");
            out.extend_from_slice(message.payload);
            if let Some(inbox) = message.reply_to {
                out.extend_from_slice(REPLY_TO);
                append_string(out, inbox);
            }
            out.push(b'}');
        }
    }
}

impl Sink for &ResponseSink {
    fn deliver(&mut self, waiter: WaiterId, mut delivery: Delivery<'_>) {
        if waiter == IMMEDIATE {
            let mut immediate = self.immediate.borrow_mut();
            immediate.messages.clear();
            self.render(&delivery, &mut immediate.messages);
            immediate.claim = delivery.take_claim();
            return;
        }
        if delivery.messages().len() == 0
            && let Some(refusal) = self.release_error.borrow().clone()
        {
            return self.give(waiter, WaitResult::Refused(refusal));
        }
        let mut messages = Vec::new();
        self.render(&delivery, &mut messages);
        let messages = Messages::charged(messages, &self.node.unsent);
        self.give(waiter, WaitResult::Popped(PopResult { messages, claim: delivery.take_claim() }));
    }

    fn reply(&mut self, waiter: WaiterId, reply: Option<&[u8]>) {
        let given = match reply {
            Some(payload) => WaitResult::Replied(payload.to_vec()),
            None => WaitResult::Refused(self.release_error.borrow().clone().unwrap_or_else(ApiError::no_reply)),
        };
        self.give(waiter, given);
    }
}

impl From<WaitResult> for Answer {
    fn from(given: WaitResult) -> Self {
        match given {
            WaitResult::Popped(popped) => Self::Popped(Box::new(popped)),
            WaitResult::Replied(payload) => Self::Replied(payload),
            WaitResult::Refused(error) => Self::Refused(Box::new(error)),
        }
    }
}
