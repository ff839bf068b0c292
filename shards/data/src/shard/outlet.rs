//! The sink of the engine: it encodes the messages that a pop receives, and sends them where the pop came from.
//!
//! Pops and requests of this shard's connections find their result in the table of [`Waiters`]. Those of other shards
//! are answered over their lane. A pop that does not wait takes its messages from here, right after the engine call.

use std::{cell::RefCell, sync::Arc};

use queen_contracts::observation::{Latencies, TimeHistogram};
use queen_ephemeral::{Claim, Delivery, Sink, WaiterId, WokenPops};
use queen_fabric::port::Port;
use queen_ids::NoReplyReason;
use queen_runtime as rt;
use queen_sla::CallEnd;

use crate::shard::{
    call_meters::CallMeters,
    error::ApiError,
    node::Node,
    protocol::{Answer, DataProtocol},
    reply::{Messages, PopResult, UNCHARGED_MAX_BYTES, encode, encoded_bytes},
    waiters::{Destination, IMMEDIATE, WaitResult, Waiters},
};

/// The sink of every engine call of a shard.
pub(crate) struct ResponseSink {
    /// `e:<epoch>:`, with which every message id of this incarnation begins.
    id_prefix: Arc<str>,
    waiters: RefCell<Waiters>,
    calls: CallMeters,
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
    /// In place of both, if there are many.
    pub(crate) large: Option<PopResult>,
}

impl ResponseSink {
    pub(crate) fn new(node: &Arc<Node>, port: Port<DataProtocol>) -> Self {
        Self {
            id_prefix: format!("e:{:016x}:", node.boot_epoch).into(),
            waiters: RefCell::default(),
            calls: CallMeters::new(node),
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

    pub(crate) fn calls(&self) -> &CallMeters {
        &self.calls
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
        self.calls
            .end(waiter, || if let WaitResult::Refused(error) = &given { error.call_end() } else { CallEnd::Replied });
        let (destination, given) = self.waiters.borrow_mut().answer(waiter, given, &self.node.unsent);
        match (destination, given) {
            (Destination::Shard(ticket), Some(given)) => self.port.answer(ticket, given.into()),
            (Destination::Connection(Some(waker)), _) => rt::wake_within_budget(waker),
            (Destination::Connection(None), _) | (Destination::Shard(_), None) => {}
        }
    }

    /// Records how long the messages have waited, and returns about their size as JSON.
    fn measure(&self, delivery: &Delivery<'_>) -> usize {
        let (delivery_times, delivery_latencies) = &mut *self.delivery_times.borrow_mut();
        for (waited_us, messages) in delivery.first_waits() {
            delivery_times.record(waited_us, messages);
            delivery_latencies.record(waited_us, messages);
        }
        encoded_bytes(delivery)
    }

    fn render(&self, delivery: &Delivery<'_>, out: &mut Vec<u8>) {
        encode(delivery.messages(), &self.id_prefix, &mut self.quoted.borrow_mut(), out);
    }
}

impl Sink for &ResponseSink {
    fn deliver(&mut self, waiter: WaiterId, mut delivery: Delivery<'_>) {
        let bytes = self.measure(&delivery);
        if bytes > UNCHARGED_MAX_BYTES {
            let messages = Messages::detached(&delivery, bytes, &self.id_prefix, &self.node.unsent);
            let popped = PopResult { messages, claim: delivery.take_claim() };
            if waiter != IMMEDIATE {
                return self.give(waiter, WaitResult::Popped(popped));
            }
            self.immediate.borrow_mut().large = Some(popped);
            return;
        }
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
        let mut messages = Vec::with_capacity(bytes);
        self.render(&delivery, &mut messages);
        let messages = Messages::charged(messages, &self.node.unsent).map(|it| it.counted(delivery.messages().len()));
        self.give(waiter, WaitResult::Popped(PopResult { messages, claim: delivery.take_claim() }));
    }

    fn wake(&mut self, waiter: WaiterId, pushed_us: i64, woken: Option<WokenPops>) {
        let ticket = self.waiters.borrow_mut().remove(waiter).expect("looks come over a lane");
        self.port.answer(ticket, Answer::Looked { pushed_us: Some(pushed_us), woken });
    }

    fn reply(&mut self, waiter: WaiterId, reply: Option<&[u8]>) {
        let given = match reply {
            Some(payload) => WaitResult::Replied(payload.to_vec()),
            None => WaitResult::Refused(self.release_error.borrow().clone().unwrap_or_else(|| self.timeout_of(waiter))),
        };
        self.give(waiter, given);
    }
}

impl ResponseSink {
    /// The error for a call whose time is over.
    fn timeout_of(&self, waiter: WaiterId) -> ApiError {
        let mut error = ApiError::no_reply(NoReplyReason::Timeout);
        if self.node.cluster.is_some() && self.calls().names_partition(waiter) {
            let hint = "The call names a partition, so in a cluster its worker has to name that too";
            error.message = format!("{}. {hint}", error.message);
        }
        error
    }
}

/// The sink for an error or a large reply, which it has already and need not copy.
pub(crate) struct OwnedReply<'a>(pub(crate) &'a ResponseSink, pub(crate) Option<WaitResult>);

impl Sink for OwnedReply<'_> {
    fn deliver(&mut self, waiter: WaiterId, delivery: Delivery<'_>) {
        self.0.deliver(waiter, delivery);
    }

    fn reply(&mut self, waiter: WaiterId, _: Option<&[u8]>) {
        self.0.give(waiter, self.1.take().expect("an inbox takes one reply"));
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
