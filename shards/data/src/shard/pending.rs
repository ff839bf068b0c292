//! Operations on ephemeral queues whose result is still to come: from this shard's engine, from another shard, or from
//! another node.

use std::{
    future::poll_fn,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use futures_channel::oneshot;
use futures_util::future::LocalBoxFuture;
use queen_coop::UNIT_BYTES;
use queen_ephemeral::WaiterId;
use queen_fabric::port::Reply as AnswerOf;
use queen_ids::TenantId;
use queen_listener::net::tenant::TenantPermit;
use queen_runtime as rt;

use crate::shard::{
    Shard,
    claim::DeliveryClaim,
    error::{ApiError, Code},
    gate::Charge,
    owners::OwnerReply,
    protocol::{AckResults, Answer, DataProtocol, Tell},
    reply::{Messages, PopResult},
    waiters::{AbandonedWaiter, WaitResult},
};

/// An operation on ephemeral queues that is in progress. Dropping it cancels what can be cancelled: a parked pop leaves
/// its queue, and a request closes its inbox.
pub(crate) enum Operation {
    /// A pop or a request that waits in this shard's engine.
    Waiting(EngineWait),
    /// An operation that another shard performs.
    Asked(OwnerReply),
    /// A pop or a request that may wait in another shard's engine.
    AskedParked { asked: OwnerReply, _permit: ParkedPermit },
    /// The partition belongs to another node, or may move to one before the operation ends.
    Remote(Box<dyn Pending>),
    /// A sequence of operations. It never waits for messages.
    Steps { outcome: LocalBoxFuture<'static, Outcome>, needs_peer: bool },
    /// The operation has ended with this result.
    Ended(Option<Outcome>),
    /// A write that is refunded if it is refused. With one of these codes it may have been stored, and is not.
    Charged(Box<Operation>, Charge, &'static [Code]),
}

/// A result that is still to come.
pub(crate) trait Pending {
    /// Returns the result once it is there. Do not call it again after that.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome>;

    /// Whether its last attempt has stayed on this node.
    fn is_local(&self) -> bool {
        false
    }

    /// It will not be polled for a while, and others must not wait for it meanwhile.
    fn step_aside(&mut self) {}
}

/// The result of an operation.
pub(crate) enum Outcome {
    /// Messages for a pop, or none, and the claim on them.
    Popped(Messages, Option<DeliveryClaim>),
    Pushed(u32),
    /// The payload of a reply.
    Replied(Vec<u8>),
    Acked(AckResults),
    Refused(ApiError),
}

impl Outcome {
    /// The result of an operation, or the error that has kept it from starting.
    pub(crate) async fn of(started: Result<Operation, ApiError>) -> Self {
        match started {
            Ok(operation) => operation.outcome().await,
            Err(error) => Self::Refused(error),
        }
    }

    /// The result of a pop that found no messages.
    pub(crate) fn nothing() -> Self {
        Self::Popped(Messages::default(), None)
    }

    /// The result of a pop whose messages are not charged to the budget for unsent responses yet. If that has no room,
    /// the messages are requeued and the pop is refused.
    pub(crate) fn popped(json: Vec<u8>, claimed: Option<DeliveryClaim>, shard: &Shard) -> Self {
        match Messages::charged(json, &shard.node.unsent) {
            Some(messages) => Self::Popped(messages, claimed),
            None => {
                claimed.into_iter().for_each(|claimed| claimed.requeue(shard));
                Self::Refused(ApiError::unsent())
            }
        }
    }

    /// The result of a pop in this shard's engine.
    pub(crate) fn popped_here(PopResult { messages, claim }: PopResult, shard: &Shard) -> Self {
        if let Some(messages) = messages {
            return Self::Popped(messages, claim.map(DeliveryClaim::ThisShard));
        }
        claim.into_iter().for_each(|claim| shard.requeue_here(claim));
        Self::Refused(ApiError::unsent())
    }

    /// About the [work](queen_coop) of rendering it.
    pub(crate) fn units(&self) -> usize {
        match self {
            Self::Popped(messages, _) => messages.bytes().div_ceil(UNIT_BYTES),
            Self::Replied(payload) => payload.len().div_ceil(UNIT_BYTES),
            Self::Acked(results) => results.len() / 2,
            Self::Refused(error) => 1 + error.worker_bytes() / UNIT_BYTES,
            Self::Pushed(_) => 1,
        }
    }

    /// Whether it is how a call has ended that was not refused.
    pub(crate) fn ends_call(&self) -> bool {
        matches!(self, Self::Replied(_)) || matches!(self, Self::Refused(error) if error.ends_call())
    }

    /// The messages and the claim on them, if this is the result of a pop.
    pub(crate) fn popped_mut(&mut self) -> Option<(&mut Messages, &mut Option<DeliveryClaim>)> {
        match self {
            Self::Popped(messages, claimed) => Some((messages, claimed)),
            _ => None,
        }
    }
}

impl Operation {
    /// One that a task completes, whether it is polled or not.
    pub(crate) fn detached(work: impl Future<Output = Outcome> + 'static, needs_peer: bool) -> Self {
        let (respond, response) = oneshot::channel();
        rt::spawn_local(async { drop(respond.send(work.await)) }).detach();
        Self::Steps { outcome: Box::pin(async { response.await.expect("the task runs to its end") }), needs_peer }
    }

    /// The operation without its charge.
    pub(crate) fn uncharged(&self) -> &Self {
        if let Self::Charged(operation, ..) = self { operation } else { self }
    }

    /// Whether the operation may wait at another node. When this node stops, its engines end their own waits, but not
    /// that one.
    pub(crate) fn is_elsewhere(&self) -> bool {
        matches!(self.uncharged(), Self::Remote(_))
    }

    /// Whether it waits for another node, or has done so last.
    pub(crate) fn needs_peer(&self) -> bool {
        matches!(self.uncharged(), Self::Remote(pending) if !pending.is_local())
            || matches!(self.uncharged(), Self::Steps { needs_peer: true, .. })
    }

    pub(crate) async fn outcome(mut self) -> Outcome {
        poll_fn(|cx| self.poll(cx)).await
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        match self {
            Self::Waiting(waiting) => waiting.poll(cx).map(|given| match given {
                WaitResult::Popped(popped) => Outcome::popped_here(popped, &waiting.permit.shard),
                WaitResult::Replied(payload) => Outcome::Replied(payload),
                WaitResult::Refused(error) => Outcome::Refused(error),
            }),
            Self::Charged(operation, charge, uncertain) => {
                let outcome = ready!(operation.poll(cx));
                charge.settle(|| matches!(&outcome, Outcome::Refused(error) if error.is_not_sent || !uncertain.contains(&error.code)));
                Poll::Ready(outcome)
            }
            Self::Ended(outcome) => Poll::Ready(outcome.take().expect("an operation is not polled after its result")),
            Self::Remote(pending) => pending.poll(cx),
            Self::Steps { outcome, .. } => outcome.as_mut().poll(cx),
            Self::Asked(asked) | Self::AskedParked { asked, .. } => {
                let reply = ready!(Pin::new(asked).poll(cx));
                Poll::Ready(reply.into())
            }
        }
    }
}

impl From<AnswerOf<DataProtocol>> for Outcome {
    fn from(reply: AnswerOf<DataProtocol>) -> Self {
        match reply.answer {
            Answer::Popped(popped) => match *popped {
                PopResult { messages: Some(messages), claim } => {
                    Self::Popped(messages, claim.map(|claim| DeliveryClaim::OtherShard(claim, reply.follow)))
                }
                PopResult { messages: None, claim } => {
                    if let Some(claim) = claim {
                        reply.follow.tell(Tell::Requeue(claim));
                    }
                    Self::Refused(ApiError::unsent())
                }
            },
            Answer::Pushed(messages) => Self::Pushed(messages),
            Answer::Replied(payload) => Self::Replied(payload),
            Answer::Acked(results) => Self::Acked(results),
            Answer::Refused(error) => Self::Refused(*error),
            Answer::Moved(_) => Self::Refused(ApiError::owner_moved()),
            Answer::Adopted
            | Answer::Looked { .. }
            | Answer::Elsewhere
            | Answer::Dropped { .. }
            | Answer::Declared { .. }
            | Answer::Configured(_)
            | Answer::Deleted(_)
            | Answer::Depth(_)
            | Answer::Coming
            | Answer::Empty
            | Answer::Piece(_)
            | Answer::Observed(_)
            | Answer::Reported(_)
            | Answer::Meters(_)
            | Answer::Rates(_)
            | Answer::Slowest(_)
            | Answer::SlowCalls(_)
            | Answer::Waited(_)
            | Answer::Edited(_)
            | Answer::KafkaGroup(_)
            | Answer::Taken => {
                unreachable!("only tasks receive these answers, not operations")
            }
        }
    }
}

impl Shard {
    /// Takes a permit for a pop or request that may wait. An error means that the node or the tenant is at its limit.
    pub(crate) fn park_permit(self: &Rc<Self>, tenant: TenantId) -> Result<ParkedPermit, ApiError> {
        let of_tenant = self.count_waiting_pop(tenant)?;
        let has_room = self.parked.try_take(&self.node.parked, 1);
        has_room.then(|| ParkedPermit { shard: Rc::clone(self), _of_tenant: of_tenant }).ok_or_else(|| {
            let most = self.node.config.ephemeral_max_parked;
            ApiError::new(
                Code::ParkedLimit,
                format!("The node is at its limit of {most} waiting pops and requests (QUEEN_EPHEMERAL_MAX_PARKED)"),
            )
        })
    }
}

/// Permission for one pop or request to wait. It counts towards the node's limit until it is dropped.
pub(crate) struct ParkedPermit {
    shard: Rc<Shard>,
    _of_tenant: Option<TenantPermit>,
}

impl Drop for ParkedPermit {
    fn drop(&mut self) {
        self.shard.parked.give(&self.shard.node.parked, 1);
    }
}

/// A pop or a request that waits in this shard's engine, or whose result is ready in the table of waiters.
pub(crate) struct EngineWait {
    /// `None` once the result was taken.
    waiter: Option<WaiterId>,
    permit: ParkedPermit,
}

impl EngineWait {
    pub(crate) fn new(waiter: WaiterId, permit: ParkedPermit) -> Self {
        Self { waiter: Some(waiter), permit }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<WaitResult> {
        let waiter = self.waiter.expect("a waiter is not polled after its result");
        let given = ready!(self.permit.shard.outlet.waiters().borrow_mut().poll(waiter, cx));
        self.waiter = None;
        Poll::Ready(given)
    }
}

impl Drop for EngineWait {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter else { return };
        let shard = &self.permit.shard;
        let abandoned = shard.outlet.waiters().borrow_mut().abandon(waiter);
        match abandoned {
            AbandonedWaiter::Waiting(place) => shard.cancel_here(place),
            AbandonedWaiter::Answered(WaitResult::Popped(popped)) => {
                popped.claim.into_iter().for_each(|claim| shard.requeue_here(claim));
            }
            AbandonedWaiter::Answered(WaitResult::Replied(_) | WaitResult::Refused(_)) => {}
        }
    }
}
