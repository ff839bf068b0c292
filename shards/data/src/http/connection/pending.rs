//! Responses that are still being made: by an operation on ephemeral queues, by the store, by a task of this shard, or
//! by an exchange. The connection waits for them, and then writes them.

use std::{
    future::poll_fn,
    rc::Rc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use queen_listener::slow::Cause;
use queen_runtime as rt;

use super::{
    Abort, Connection,
    exchange::{Exchange, ExchangeResult},
    out::{Frame, ResponseBuffer},
    timeout::Activity,
};
use crate::{
    http::{
        Edge,
        durable::{Answered, Stored},
        reply::{Reply, ReplyReceiver},
        routes::{Route, Surface},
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
    /// The queue of the pop, for the response. Empty if there is no pop.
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
pub(super) enum Wish {
    None,
    AtMost(Duration),
    /// The owner of an ephemeral queue ends the wait, and all of it counts as asked for.
    Unlimited,
}

impl PendingResponse {
    /// Call it before the wait has ended.
    pub(super) fn wish(&self) -> Wish {
        match (&self.waits, &self.work) {
            (WaitKind::ForMessages | WaitKind::ForReply, _) => Wish::Unlimited,
            (WaitKind::ForStore, Work::Stored(stored)) => Wish::AtMost(Duration::from_millis(stored.wait_ms())),
            (WaitKind::ForStore, _) if self.frame.route == Route::WaitingLock => Wish::Unlimited,
            _ => Wish::None,
        }
    }

    /// Whom the work has had to wait for.
    pub(super) fn cause(&self, edge: &Edge) -> Cause {
        let route = self.frame.route;
        match &self.work {
            Work::Operation(operation) if operation.needs_peer() => Cause::Peer,
            Work::Exchange(exchange) if exchange.has_needed_peer() => Cause::Peer,
            _ if route.surface() != Surface::Ephemeral || matches!(route, Route::Configure | Route::Delete) => {
                Cause::Store
            }
            Work::Task(..) if edge.mesh.members().as_ref().is_some_and(|all| all.members.len() > 1) => Cause::Peer,
            _ => Cause::Lane,
        }
    }

    /// What the work holds until the response is written, if it was made from a body of this size. Little counts as
    /// nothing.
    pub(super) fn memory_bytes(&self, body_bytes: usize) -> usize {
        let items = match &self.work {
            // The payload is in its queue by now, and counts there.
            Work::Operation(Operation::Waiting(_)) => return 0,
            Work::Operation(_) => 0,
            Work::Task(_, items) => *items,
            Work::Stored(stored) => stored.items() + stored.growth_bytes() / ITEM_BYTES,
            Work::Exchange(exchange) => exchange.items(),
        };
        let bytes = body_bytes + items * ITEM_BYTES;
        if bytes > UNCHARGED_BYTES { bytes } else { 0 }
    }

    /// Ends the wait, because the client has sent its last byte or the node is stopping. A pop gets nothing, and a
    /// request gets no reply. An exchange goes on with its other parts. A fetch returns what is there without waiting.
    fn end_wait(&mut self) {
        let nothing = match std::mem::replace(&mut self.waits, WaitKind::No) {
            WaitKind::No | WaitKind::Ended => return,
            WaitKind::ForMessages => Outcome::nothing(),
            WaitKind::ForReply => Outcome::Refused(ApiError::no_reply()),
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
                    Work::Operation(_) | Work::Exchange(_) => {}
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
    Stored(Box<Stored>),
    /// A task of this shard, and the number of items that it holds.
    Task(ReplyReceiver, usize),
    /// Several operations with one response.
    Exchange(Box<Exchange>),
}

impl From<Operation> for Work {
    fn from(operation: Operation) -> Self {
        Self::Operation(operation)
    }
}

impl Work {
    /// Whether the work may wait outside this node's engines. On shutdown the engines end only their own waits.
    fn is_elsewhere(&self) -> bool {
        match self {
            Self::Operation(operation) => operation.is_elsewhere(),
            Self::Exchange(_) => true,
            Self::Stored(_) | Self::Task(..) => false,
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Completion> {
        match self {
            Self::Operation(operation) => operation.poll(cx).map(Completion::Outcome),
            Self::Stored(stored) => stored.poll(cx).map(|answered| Completion::Stored(Box::new(answered))),
            Self::Task(receiver, _) => receiver.poll(cx).map(Completion::Reply),
            Self::Exchange(exchange) => exchange.poll(cx).map(|result| Completion::Exchange(Box::new(result))),
        }
    }
}

/// The result of the work. The connection writes it as a response.
enum Completion {
    Outcome(Outcome),
    Stored(Box<Answered>),
    Reply(Reply),
    Exchange(Box<ExchangeResult>),
}

impl Completion {
    /// About the [work](queen_coop) of writing it.
    fn units(&self) -> usize {
        1 + match self {
            Self::Outcome(outcome) => outcome.units(),
            Self::Stored(answered) => answered.units(),
            Self::Reply(reply) => reply.body.len() / queen_coop::UNIT_BYTES,
            Self::Exchange(result) => result.units(),
        }
    }

    /// Puts an error in place of what was read, once its messages are requeued. Those of a durable pop with autoAck cannot be,
    /// so they stay.
    fn refuse(&mut self, refusal: ApiError, route: Route) {
        match self {
            Self::Stored(answered) if answered.has_popped_messages() => {}
            Self::Exchange(result) => result.pop = result.pop.take().map(|_| Outcome::Refused(refusal)),
            Self::Outcome(reply @ Outcome::Replied(_)) => *reply = Outcome::Refused(refusal),
            _ if route.allows_late_error() => *self = Self::Outcome(Outcome::Refused(refusal)),
            _ => {}
        }
    }

    /// The messages for the pop, and the claim on them.
    fn popped_mut(&mut self) -> Option<(&mut Messages, &mut Option<DeliveryClaim>)> {
        match self {
            Self::Outcome(outcome) => outcome.popped_mut(),
            Self::Exchange(result) => result.pop.as_mut()?.popped_mut(),
            Self::Stored(_) | Self::Reply(_) => None,
        }
    }
}

impl Connection {
    /// Waits for a response and writes it. Reads ahead in the meantime, to notice if the client disconnects.
    pub(super) async fn await_response(&mut self, mut pending: Box<PendingResponse>) -> Result<(), Abort> {
        self.timer.disarm();
        if let Some(large) = poll_fn(|cx| self.poll_response(cx, &mut pending)).await? {
            let completed = Instant::now();
            Box::pin(self.in_slices(|this, out| this.respond(&pending, *large, completed, out))).await?;
        }
        self.timer.activity = Activity::Serving;
        self.copies.resize(0);
        Ok(())
    }

    /// Writes a small response at once, which spares it all moves. Returns a large one.
    fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
        pending: &mut PendingResponse,
    ) -> Poll<Result<Option<Box<Completion>>, Abort>> {
        loop {
            if let Poll::Ready(completion) = pending.work.poll(cx) {
                if completion.units() > rt::budget_units() {
                    return Poll::Ready(Ok(Some(Box::new(completion))));
                }
                self.with_out(cx, |this, out| this.respond(pending, completion, Instant::now(), out))?;
                return Poll::Ready(Ok(None));
            }
            match pending.waits {
                // The work is completed even if the client disconnects, so there is no need to read.
                WaitKind::No | WaitKind::Ended => return Poll::Pending,
                WaitKind::ForStore | WaitKind::ForMessages | WaitKind::ForReply => {
                    // On shutdown, this node's engines end the waits that are theirs. All others have to end here.
                    let is_own = !matches!(pending.waits, WaitKind::ForStore) && !pending.work.is_elsewhere();
                    let has_to_end = self.edge.node.refuses_clients() || (!is_own && self.edge.node.is_stopping());
                    let Some(due_ms) = self.client.may_wait_until(&self.edge).filter(|_| !has_to_end) else {
                        pending.end_wait();
                        continue;
                    };
                    self.timer.arm(due_ms, cx);
                }
                WaitKind::ForAutoAck => {}
            }
            ready!(self.poll_ahead(cx))?;
            pending.end_wait();
        }
    }

    /// Writes the response of a request that had to wait.
    fn respond(
        &mut self,
        pending: &PendingResponse,
        mut completion: Completion,
        completed: Instant,
        out: &mut ResponseBuffer,
    ) {
        let mut frame = pending.frame.clone();
        frame.keep_alive &= !self.edge.node.is_stopping();
        self.edge.metrics.observe_request(frame.route as usize, completed - frame.started);
        let edge = Rc::clone(&self.edge);
        let (guard, verdict) = self.client.take_pending(&edge).unzip();
        let is_withheld = verdict.as_ref().is_some_and(|verdict| *verdict != Ok(true));
        if let Some((messages, claimed @ Some(_))) = completion.popped_mut()
            && (is_withheld || (matches!(pending.waits, WaitKind::ForMessages) && !self.is_client_connected()))
        {
            // The client disconnected or lost its right before the messages arrived, so they go to another consumer.
            claimed.take().into_iter().for_each(|claimed| claimed.requeue(&edge));
            *messages = Messages::default();
        }
        if let Completion::Stored(answered) = &mut completion
            && answered.has_leased_messages()
            && (is_withheld
                || (matches!(pending.waits, WaitKind::ForStore | WaitKind::Ended) && !self.is_client_connected()))
        {
            answered.requeue(&edge);
        }
        if let Some(Err(refusal)) = verdict {
            completion.refuse(refusal, frame.route);
        }
        let mark = out.mark();
        match completion {
            Completion::Stored(answered) => answered.write(&edge, &frame, out),
            Completion::Outcome(Outcome::Popped(messages, claimed)) => {
                out.popped_later(&frame, &pending.queue, messages, claimed)
            }
            Completion::Outcome(Outcome::Pushed(messages)) => out.pushed(&frame, messages),
            Completion::Outcome(Outcome::Replied(payload)) => out.replied(&frame, &payload),
            Completion::Outcome(Outcome::Acked(results)) => out.acked(&frame, &results),
            Completion::Outcome(Outcome::Refused(error)) => out.reply(&frame, &error.into()),
            Completion::Reply(reply) => out.reply(&frame, &reply),
            Completion::Exchange(result) => out.exchanged(&frame, &pending.queue, *result),
        }
        out.charge_since(mark, &edge, &frame);
        if let Some(guard) = guard.filter(|_| frame.route != Route::Exchange || !pending.queue.is_empty()) {
            guard.count_response(frame.route, out.bytes_since(mark), &edge);
        }
        self.timing.responded(&edge, pending, completed, out.bytes().len());
        self.next = self.next_after_wait(frame.keep_alive);
    }
}
