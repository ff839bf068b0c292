//! Responses that are still being made: by an operation on ephemeral queues, by the store, by a task of this shard, or
//! by an exchange. The connection waits for them, and then writes them.

use std::{
    task::{Context, Poll},
    time::Duration,
};

use queen_ids::NoReplyReason;
use queen_listener::slow::Cause;

use super::out::{Frame, ResponseBuffer};
use crate::{
    http::{
        Edge,
        exchange::{Exchange, ExchangeResult},
        reply::{Reply, ReplyReceiver},
        routes::{Route, Surface, Tag},
    },
    shard::{
        claim::DeliveryClaim,
        error::ApiError,
        pending::{Operation, Outcome},
        reply::Messages,
    },
};

/// What an item of a request takes besides its bytes: its place in the work, its result, and that as JSON.
const ITEM_BYTES: usize = 256;

/// Work of at most this size is not charged to the node's budget.
const UNCHARGED_BYTES: usize = 4 * 1024;

/// A response that the connection waits for.
pub(crate) struct PendingResponse {
    pub(crate) work: Work,
    pub(crate) frame: Frame,
    pub(crate) waits: WaitKind,
    /// The queue name that a pop's response shows. Empty for other requests.
    pub(crate) queue: Box<str>,
}

/// What the client waits for. If it closes its side of the connection, that ends the wait.
pub(crate) enum WaitKind {
    /// For nothing but the work itself. A push or an ack is completed even if the client disconnects.
    No,
    /// For messages.
    ForMessages,
    /// For the reply to a request.
    ForReply,
    /// For the messages of a durable pop or fetch, or for a long task. The connection also ends this wait on shutdown;
    /// the waits for ephemeral messages are ended by their engine.
    ForStore,
    /// For the messages of a durable pop with autoAck that does not wait. They must not be used up for a client that is gone.
    ForAutoAck,
    /// The wait has ended, but the store may still answer with messages, and the task with what it has done.
    Ended,
}

/// For how long a client has asked to wait.
#[derive(Clone, Copy)]
pub(crate) enum Wish {
    None,
    AtMost(Duration),
    /// The owner of an ephemeral queue ends the wait, and all of it counts as asked for.
    Unlimited,
}

impl PendingResponse {
    /// Call it before the wait has ended.
    pub(crate) fn wish(&self) -> Wish {
        match (&self.waits, &self.work) {
            (WaitKind::ForMessages | WaitKind::ForReply, _) => Wish::Unlimited,
            (WaitKind::ForStore, Work::Stored(stored)) => Wish::AtMost(Duration::from_millis(stored.wait_ms())),
            (WaitKind::ForStore, _) if self.frame.route == Route::WaitingLock => Wish::Unlimited,
            _ => Wish::None,
        }
    }

    /// Whom the work has had to wait for.
    pub(crate) fn cause(&self, edge: &Edge) -> Cause {
        let route = self.frame.route;
        match &self.work {
            Work::Operation(operation) if operation.needs_peer() => Cause::Peer,
            Work::Exchange(exchange) if exchange.has_needed_peer() => Cause::Peer,
            _ if route.surface() != Surface::Ephemeral || route.has(Tag::Declares) => Cause::Store,
            Work::Task(..) if edge.mesh.members().as_ref().is_some_and(|all| all.members.len() > 1) => Cause::Peer,
            _ => Cause::Lane,
        }
    }

    /// What the work holds until the response is written, if it was made from a body of this size. Little counts as
    /// nothing.
    pub(crate) fn memory_bytes(&self, body_bytes: usize) -> usize {
        let items = match &self.work {
            // The payload is in its queue by now, and counts there.
            Work::Operation(operation) if matches!(operation.uncharged(), Operation::Waiting(_)) => return 0,
            Work::Calls { .. } => return 0,
            Work::Operation(_) | Work::Feed => 0,
            Work::Task(_, items) => *items,
            Work::Stored(stored) => stored.items() + stored.growth_bytes() / ITEM_BYTES,
            Work::Exchange(exchange) => exchange.items(),
        };
        let bytes = body_bytes + items * ITEM_BYTES;
        if bytes > UNCHARGED_BYTES { bytes } else { 0 }
    }

    /// Ends the wait, because the client has sent its last byte or the node is stopping. A pop gets nothing, and a
    /// request gets no reply. An exchange goes on with its other parts. A fetch returns what is there without waiting.
    pub(crate) fn end_wait(&mut self, reason: NoReplyReason) {
        let nothing = match std::mem::replace(&mut self.waits, WaitKind::No) {
            WaitKind::No | WaitKind::Ended => return,
            WaitKind::ForMessages => Outcome::nothing(),
            WaitKind::ForReply => Outcome::Refused(ApiError::no_reply(reason)),
            WaitKind::ForStore | WaitKind::ForAutoAck => {
                match &mut self.work {
                    Work::Stored(stored) => match stored.end_wait() {
                        Some(work) => self.work = work,
                        None => self.waits = WaitKind::Ended,
                    },
                    Work::Task(receiver, _) => {
                        receiver.ask_to_stop();
                        self.waits = WaitKind::Ended;
                    }
                    Work::Operation(_) | Work::Exchange(_) | Work::Calls { .. } | Work::Feed => {}
                }
                return;
            }
        };
        match &mut self.work {
            Work::Exchange(exchange) => exchange.end_pop(nothing),
            work => *work = Operation::Ended(Some(nothing)).into(),
        }
    }
}

/// The work that produces a response.
pub(crate) enum Work {
    /// An operation on ephemeral queues.
    Operation(Operation),
    /// A request to the store.
    Stored(Box<dyn StoreWork>),
    /// A task of this shard, and the number of items that it holds.
    Task(ReplyReceiver, usize),
    /// Several operations with one response.
    Exchange(Box<Exchange>),
    /// The connection's open calls. If their batch is pipelined, the next request ends the response.
    Calls { is_pipelined: bool },
    /// The connection's [`Feed`](crate::http::exchange::Feed).
    Feed,
}

/// A request that the store role has not answered yet. Dropping it cancels the request.
pub(crate) trait StoreWork {
    /// How many items the request lists.
    fn items(&self) -> usize;
    /// By how much its results outgrow a binary body.
    fn growth_bytes(&self) -> usize;
    /// How long the client has asked to wait.
    fn wait_ms(&self) -> u64;
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Box<dyn StoreResult>>;
    /// Ends the wait. A fetch or a watch is replaced by one that does not wait, which is returned. A pop is cancelled. The
    /// store role then answers it without messages, unless it is claiming some for the pop: those arrive once the claim is
    /// committed.
    fn end_wait(&mut self) -> Option<Work>;
}

/// The store role's answer, with what its handler needs for the response.
pub(crate) trait StoreResult {
    /// About the [work](queen_coop) of its response.
    fn units(&self) -> usize;
    /// Whether it has popped messages, leased or not.
    fn has_popped_messages(&self) -> bool;
    /// Whether it has leased messages, which can be requeued.
    fn has_leased_messages(&self) -> bool;
    /// Requeues the messages of a client that is gone, and leaves an answer without messages.
    fn requeue(&mut self, edge: &Edge);
    /// Renders the response.
    fn write(self: Box<Self>, edge: &Edge, frame: &Frame, out: &mut ResponseBuffer);
}

impl From<Operation> for Work {
    fn from(operation: Operation) -> Self {
        Self::Operation(operation)
    }
}

impl Work {
    /// Whether the work may wait outside this node's engines. On shutdown the engines end only their own waits.
    pub(crate) fn is_elsewhere(&self) -> bool {
        match self {
            Self::Operation(operation) => operation.is_elsewhere(),
            Self::Exchange(_) | Self::Feed => true,
            Self::Stored(_) | Self::Task(..) | Self::Calls { .. } => false,
        }
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Completion> {
        match self {
            Self::Operation(operation) => operation.poll(cx).map(Completion::Outcome),
            Self::Stored(stored) => stored.poll(cx).map(Completion::Stored),
            Self::Task(receiver, _) => receiver.poll(cx).map(Completion::Reply),
            Self::Exchange(exchange) => exchange.poll(cx).map(|result| Completion::Exchange(Box::new(result))),
            Self::Calls { .. } | Self::Feed => unreachable!("the connection streams their results"),
        }
    }
}

/// The result of the work. The connection writes it as a response.
pub(crate) enum Completion {
    Outcome(Outcome),
    Stored(Box<dyn StoreResult>),
    Reply(Reply),
    Exchange(Box<ExchangeResult>),
}

impl Completion {
    /// About the [work](queen_coop) of writing it.
    pub(crate) fn units(&self) -> usize {
        1 + match self {
            Self::Outcome(outcome) => outcome.units(),
            Self::Stored(answered) => answered.units(),
            Self::Reply(reply) => reply.body.len() / queen_coop::UNIT_BYTES,
            Self::Exchange(result) => result.units(),
        }
    }

    /// Puts an error in place of what was read, once its messages are requeued. Those of a durable pop with autoAck cannot be,
    /// so they stay.
    pub(crate) fn refuse(&mut self, refusal: ApiError, route: Route) {
        match self {
            Self::Stored(answered) if answered.has_popped_messages() => {}
            Self::Exchange(result) => result.pop = result.pop.take().map(|_| Outcome::Refused(refusal)),
            Self::Outcome(outcome) if outcome.ends_call() => {
                *self = Self::Outcome(Outcome::Refused(refusal.for_queued_call()));
            }
            _ if route.allows_late_error() => *self = Self::Outcome(Outcome::Refused(refusal)),
            _ => {}
        }
    }

    /// Writes it as a response. `queue` is that of its pop.
    #[inline]
    pub(crate) fn write(self, edge: &Edge, frame: &Frame, queue: &str, out: &mut ResponseBuffer) {
        match self {
            Self::Stored(answered) => answered.write(edge, frame, out),
            Self::Outcome(Outcome::Popped(messages, claimed)) => out.popped_later(frame, queue, messages, claimed),
            Self::Outcome(Outcome::Pushed(messages)) => out.pushed(frame, messages),
            Self::Outcome(Outcome::Replied(payload)) => out.replied(frame, &payload),
            Self::Outcome(Outcome::Acked(results)) => out.acked(frame, &results),
            Self::Outcome(Outcome::Refused(error)) => out.reply(frame, &error.into()),
            Self::Reply(reply) => out.reply(frame, &reply),
            Self::Exchange(result) => out.exchanged(frame, queue, *result),
        }
    }

    /// The messages for the pop, and the claim on them.
    pub(crate) fn popped_mut(&mut self) -> Option<(&mut Messages, &mut Option<DeliveryClaim>)> {
        match self {
            Self::Outcome(outcome) => outcome.popped_mut(),
            Self::Exchange(result) => result.pop.as_mut()?.popped_mut(),
            Self::Stored(_) | Self::Reply(_) => None,
        }
    }
}
