//! A client's request on its way to the owner of its partition. [`placement`](super::placement) starts it.
//!
//! The owner can change in the meantime. Nodes learn of that at different moments, so the request may reach a node that
//! does not own the partition any more, or not yet. [`Redirects`] then decides whether it is sent again. A planned move
//! costs clients time, but no errors.

use std::{
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use queen_cluster::{Redirect, Redirects, Rejection};
use queen_ephemeral::{Millis, inbox::GeneratedName};
use queen_fabric::members::Member;
use queen_ids::{NoReplyReason, TenantId};
use queen_listener::net::semaphore::{Permit, Semaphore};
use queen_runtime::Deadline;
use queen_wire::peer::{Answer, Ask, Pop, Purpose, Push, Request};

use super::{
    AckOwner, DEFAULT_PARTITION, Owner, convert,
    deferrals::Barrier,
    detours::{self, SecondPop},
    link::{ConnectionLost, Link, OutstandingRequest},
    local_watch::{HeldMessages, LocalWatch},
};
use crate::{
    peers::Peers,
    shard::{
        claim::DeliveryClaim,
        error::{ApiError, Code},
        owners::OwnerReply,
        pending::{Operation, Outcome, ParkedPermit, Pending},
        protocol,
    },
};

/// How long a call pauses if it has its turn, but other requests have all credit, as the inquiries of a handover may.
const CREDIT_PAUSE_MS: Millis = 5;

/// The request and its current stage. If it is dropped, the answer is discarded.
pub(super) struct RoutedRequest {
    peers: Rc<Peers>,
    request: Request,
    redirects: Redirects,
    /// When the wait for messages or for a reply ends.
    wait_ends_ms: Millis,
    /// Counts the request as parked for as long as it may wait.
    _permit: Option<ParkedPermit>,
    stage: Stage,
    /// Present while a pop without a partition waits for another node.
    watch: Option<LocalWatch>,
    /// Present while a pop waits for an owner that is quiet.
    second: Option<SecondPop>,
    /// Whether it goes to a stand-in if its owner is quiet, and whether its last attempt has.
    may_divert: bool,
    is_diverted: bool,
    /// One batch may have more calls than a link has credit. So they take turns, and leave credit to other clients.
    is_of_call: bool,
    turn: Option<Permit<Rc<Semaphore>>>,
}

enum Stage {
    /// This node owns the partition but may not serve it yet.
    Deferred(Barrier),
    /// A shard of this node serves the request.
    Local(Operation),
    /// A pop from any partition of a queue, and the owner of the queue's default partition. This node is asked first,
    /// because it may own other partitions of the queue.
    LocalFirst(OwnerReply, Member),
    /// The request waits for its turn on a link, and is then routed again.
    Queued,
    /// Another node serves the request.
    Remote(OutstandingRequest),
    /// The request is routed again after a pause.
    Paused(Deadline),
    /// A pop that only waits at the stand-in. Each call that it gets there would leave a cancelled pop on the owner's link.
    HeldBack(Deadline),
}

/// An attempt that failed.
struct Failure {
    /// `None` if another attempt would fail too.
    rejection: Option<Rejection>,
    /// What the client is told unless the request is sent again.
    error: ApiError,
}

impl From<ApiError> for Failure {
    fn from(mut error: ApiError) -> Self {
        error.is_not_sent = error.code == Code::EphemeralForwardFailed;
        let rejection = match error.code {
            Code::OwnerMoved => Some(Rejection::Moved { names_owner: false }),
            Code::EphemeralForwardFailed => Some(Rejection::NotConnected { is_connecting: false }),
            _ => None,
        };
        Self { rejection, error }
    }
}

impl RoutedRequest {
    /// Starts a request. One that may wait needs a permit.
    pub(super) fn start(
        peers: &Rc<Peers>,
        tenant: TenantId,
        ask: Ask,
        permit: Option<ParkedPermit>,
    ) -> Result<Operation, ApiError> {
        Self::new(peers, tenant, ask, permit).into_operation()
    }

    /// The same for a push.
    pub(super) fn start_push(peers: &Rc<Peers>, push: protocol::PushAsk) -> Result<Operation, ApiError> {
        let (tenant, is_of_call) = (push.key.tenant, push.is_of_call());
        let may_divert = detours::has_deadline(&push.partition, push.purpose);
        Self { is_of_call, may_divert, ..Self::new(peers, tenant, convert::peer_push(push)?, None) }.into_operation()
    }

    /// The same for a call or a reply that was in a [batch](super::batches) since `began_ms`. It has an answer unless it was not sent.
    pub(super) fn resume(
        peers: &Rc<Peers>,
        tenant: TenantId,
        push: Push,
        began_ms: Millis,
        answer: Option<Result<Answer, ConnectionLost>>,
    ) -> Result<Operation, ApiError> {
        let may_divert = detours::has_deadline(&push.partition, push.purpose);
        let mut request = Self { is_of_call: true, may_divert, ..Self::new(peers, tenant, Ask::Push(push), None) };
        request.wait_ends_ms = began_ms + request.request.ask.wait_ms().unwrap_or(0);
        match answer {
            Some(answer) => request.try_again(answer)?,
            None => request.route()?,
        }
        Ok(Operation::Remote(Box::new(request)))
    }

    /// The same for a [`SecondPop`].
    pub(super) fn start_second(peers: &Rc<Peers>, tenant: TenantId, pop: Pop) -> Result<Operation, ApiError> {
        Self { may_divert: true, ..Self::new(peers, tenant, Ask::Pop(pop), None) }.into_operation()
    }

    fn new(peers: &Rc<Peers>, tenant: TenantId, ask: Ask, permit: Option<ParkedPermit>) -> Self {
        let now_ms = peers.now_ms();
        let waits_for_messages = matches!(&ask, Ask::Pop(pop) if pop.wait_ms > 0);
        let wait_ends_ms = now_ms + ask.wait_ms().unwrap_or(0);
        Self {
            peers: Rc::clone(peers),
            request: convert::request(tenant, ask),
            redirects: Redirects::new(now_ms, waits_for_messages.then_some(wait_ends_ms)),
            wait_ends_ms,
            _permit: permit,
            stage: Stage::Paused(Deadline::default()),
            watch: None,
            second: None,
            may_divert: false,
            is_diverted: false,
            is_of_call: false,
            turn: None,
        }
    }

    fn into_operation(mut self) -> Result<Operation, ApiError> {
        self.route()?;
        Ok(Operation::Remote(Box::new(self)))
    }

    /// Sends the request to the owner of its partition, as this node knows the members now.
    fn route(&mut self) -> Result<(), ApiError> {
        let now_ms = self.peers.now_ms();
        self.redirects.route(now_ms);
        self.shorten_wait(now_ms);
        if let Ask::Push(Push { purpose: Purpose::Call(terms), .. }) = self.request.ask
            && terms.has_deadline
            && (terms.wait_ms == 0 || self.has_call_ended())
        {
            return Err(ApiError::no_reply(NoReplyReason::Timeout));
        }
        let sent = if matches!(self.request.ask, Ask::Ack(_)) { self.route_acks() } else { self.route_to_owner() };
        self.proceed(sent)
    }

    fn route_to_owner(&mut self) -> Result<Stage, Failure> {
        let tenant = self.request.tenant;
        let (queue, partition) = convert::routing_key(&self.request.ask).expect("routed requests name a queue");
        let stand_in = if self.may_divert { self.peers.stand_in(tenant, queue) } else { None };
        self.is_diverted = stand_in.is_some();
        match stand_in.unwrap_or_else(|| self.peers.owner_of(tenant, queue, partition.unwrap_or(DEFAULT_PARTITION))) {
            Owner::Local => self.ask_shard(),
            Owner::Pending => self.defer(queue, partition.unwrap_or(DEFAULT_PARTITION)),
            Owner::Remote(member) if partition.is_some() => self.send(&member),
            Owner::Remote(member) => {
                let mut ask = self.local_ask();
                if let protocol::Ask::Pop(pop) = &mut ask {
                    pop.unless_empty = true;
                }
                Ok(Stage::LocalFirst(self.peers.ask_owner(ask)?, member))
            }
        }
    }

    fn route_acks(&mut self) -> Result<Stage, Failure> {
        let protocol::Ask::Ack(acks) = self.local_ask() else { unreachable!("only acks are routed here") };
        match self.peers.owner_of_acks(&acks) {
            AckOwner::Local => self.ask_shard(),
            AckOwner::Pending => {
                self.defer(&acks.key.queue, self.peers.pending_partition(&acks).unwrap_or(DEFAULT_PARTITION))
            }
            AckOwner::Remote(owners) => match &owners[0] {
                Owner::Remote(member) if owners.iter().all(|owner| *owner == owners[0]) => self.send(member),
                _ => Ok(Stage::Local(self.peers.split_acks(*acks, &owners))),
            },
        }
    }

    /// Asks the shard of this node that owns the queue.
    fn ask_shard(&self) -> Result<Stage, Failure> {
        Ok(Stage::Local(Operation::Asked(self.peers.ask_owner(self.local_ask())?)))
    }

    fn local_ask(&self) -> protocol::Ask {
        let tenant = self.request.tenant;
        convert::local_ask(tenant, self.request.ask.clone()).expect("routed requests come from clients")
    }

    fn defer(&self, queue: &str, partition: &str) -> Result<Stage, Failure> {
        let barrier = Barrier::new(&self.peers, self.request.tenant, queue, partition);
        // It fails if too many requests are deferred. Only pops that wait anyway try again.
        let rejection = Some(Rejection::NotConnected { is_connecting: false });
        barrier.map(Stage::Deferred).map_err(|error| Failure { rejection, error })
    }

    /// Sends the request to another node.
    fn send(&mut self, to: &Member) -> Result<Stage, Failure> {
        if self.second_stand_in().is_some() {
            return Ok(Stage::HeldBack(Deadline::until(self.peers.clock.instant(self.wait_ends_ms))));
        }
        self.send_over(&self.peers.links.to(to)?)
    }

    fn send_over(&mut self, link: &Rc<Link>) -> Result<Stage, Failure> {
        if self.is_of_call {
            self.turn.take_if(|turn| !turn.is_from(&link.calls));
            if !self.turn.get_or_insert_with(|| Permit::request(Rc::clone(&link.calls))).is_granted() {
                return Ok(Stage::Queued);
            }
            if link.lacks_credit() {
                return Ok(self.pause_until(self.peers.now_ms() + CREDIT_PAUSE_MS));
            }
        }
        match link.ask(&self.request) {
            Ok(sent) => {
                self.peers.metrics.counters_mut().forwarded += 1;
                Ok(Stage::Remote(sent))
            }
            Err(error) => {
                let mut failure = Failure::from(error);
                if let Some(Rejection::NotConnected { is_connecting }) = &mut failure.rejection {
                    *is_connecting = link.is_connecting() || link.was_just_lost();
                }
                Err(failure)
            }
        }
    }

    /// Takes the next stage, or tries again after a pause where that helps.
    fn proceed(&mut self, next: Result<Stage, Failure>) -> Result<(), ApiError> {
        self.stage = match next {
            Ok(stage) => stage,
            Err(Failure { rejection: None, error }) => return Err(error),
            Err(Failure { rejection: Some(mut rejection), error }) => {
                if self.is_diverted && matches!(rejection, Rejection::Moved { .. }) {
                    // It may wait until its deadline, and the stand-in's other queues need the turn.
                    (rejection, self.turn) = (Rejection::NoStandIn, None);
                }
                match self.redirects.reject(self.peers.now_ms(), rejection) {
                    Redirect::Retry { at_ms } => self.pause_until(at_ms),
                    Redirect::Follow | Redirect::Fail => return Err(error),
                }
            }
        };
        if matches!(self.stage, Stage::Local(_) | Stage::Deferred(_)) {
            self.watch = None;
        }
        Ok(())
    }

    /// Goes on after another node has not served the request.
    fn try_again(&mut self, answer: Result<Answer, ConnectionLost>) -> Result<(), ApiError> {
        match answer {
            Ok(Answer::Moved { .. }) if self.is_diverted => self.proceed(Err(ApiError::owner_moved().into())),
            Ok(Answer::Moved { owner }) => self.follow(&owner),
            Ok(Answer::Refused(refusal)) => match convert::local_error(refusal) {
                error if error.code == Code::OwnerMoved => self.proceed(Err(error.into())),
                error => Err(error),
            },
            Ok(_) => Err(ApiError::forward_failed("The owner sent an unexpected answer")),
            Err(ConnectionLost) => {
                let lost = "The connection to the owner was lost before it answered; the request may have been done";
                let error = ApiError::forward_failed(lost);
                self.proceed(Err(Failure { rejection: Some(Rejection::ConnectionLost), error }))
            }
        }
    }

    /// The node that was asked does not own the partition. It may know who does.
    fn follow(&mut self, owner: &str) -> Result<(), ApiError> {
        // The link to a former member is closed as soon as that is known to have restarted.
        let is_member =
            self.peers.mesh.members().iter().flat_map(|members| &members.members).any(|one| &*one.id == owner);
        let (now_ms, link) =
            (self.peers.now_ms(), self.peers.links.get(owner).filter(|link| link.is_up() && is_member));
        match (self.redirects.reject(now_ms, Rejection::Moved { names_owner: link.is_some() }), link) {
            (Redirect::Follow, Some(link)) => {
                self.shorten_wait(now_ms);
                let sent = self.send_over(&link);
                self.proceed(sent)
            }
            (Redirect::Retry { at_ms }, _) => {
                self.stage = self.pause_until(at_ms);
                Ok(())
            }
            (Redirect::Follow | Redirect::Fail, _) => Err(ApiError::owner_moved()),
        }
    }

    fn pause_until(&self, at_ms: Millis) -> Stage {
        Stage::Paused(Deadline::until(self.peers.clock.instant(at_ms)))
    }

    /// Lets the request wait only for what is left of its time. On a node that stops, pops do not wait.
    fn shorten_wait(&mut self, now_ms: Millis) {
        let must_end = matches!(self.request.ask, Ask::Pop(_)) && self.peers.node.is_stopping();
        self.request.ask.shorten_wait(if must_end { 0 } else { self.wait_ends_ms.saturating_sub(now_ms) });
    }

    /// Whether it is a request whose generated inbox, which is on this shard, has been closed.
    fn has_call_ended(&self) -> bool {
        let Ask::Push(push) = &self.request.ask else { return false };
        let name = push.reply_to.as_deref().and_then(GeneratedName::parse);
        name.is_some_and(|name| !self.peers.engine.borrow().is_inbox_open(name.inbox))
    }

    fn local_pop(&self) -> protocol::PopAsk {
        let protocol::Ask::Pop(pop) = self.local_ask() else { unreachable!("only pops lack a partition") };
        *pop
    }

    /// Where a pop has to wait as well, because its owner is quiet.
    fn second_stand_in(&self) -> Option<Owner> {
        let Ask::Pop(pop) = &self.request.ask else { return None };
        self.peers
            .stand_in(self.request.tenant, &pop.queue)
            .filter(|_| !self.may_divert && detours::may_be_workers(pop))
    }

    /// Ready with messages only.
    fn poll_second(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        let stand_in = self.second_stand_in().filter(|_| matches!(self.stage, Stage::Remote(_) | Stage::HeldBack(_)));
        self.second.take_if(|second| Some(&second.stand_in) != stand_in.as_ref());
        let (Some(stand_in), Ask::Pop(pop)) = (stand_in, &self.request.ask) else { return Poll::Pending };
        self.second.get_or_insert_with(|| SecondPop::new(&self.peers, stand_in, self.request.tenant, pop)).poll(cx)
    }

    fn poll_stages(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        loop {
            if matches!(self.stage, Stage::HeldBack(_)) && self.second_stand_in().is_none() {
                self.stage = self.pause_until(0);
            }
            let proceeds = match &mut self.stage {
                Stage::Deferred(barrier) => match ready!(barrier.poll(cx)) {
                    Ok(()) => self.route(),
                    Err(error) => self.proceed(Err(error.into())),
                },
                Stage::Local(operation) => match ready!(operation.poll(cx)) {
                    Outcome::Refused(error) if error.code == Code::OwnerMoved => self.proceed(Err(error.into())),
                    outcome => return Poll::Ready(outcome),
                },
                Stage::LocalFirst(asked, member) => {
                    let reply = ready!(Pin::new(asked).poll(cx));
                    match reply.answer {
                        protocol::Answer::Elsewhere => {
                            let member = member.clone();
                            if self.watch.is_none() && self.request.ask.waits() {
                                self.watch = Some(LocalWatch::new(&self.peers, self.local_pop(), self.wait_ends_ms));
                            }
                            let sent = self.send(&member);
                            self.proceed(sent)
                        }
                        protocol::Answer::Refused(error) if error.code == Code::OwnerMoved => {
                            self.proceed(Err((*error).into()))
                        }
                        protocol::Answer::Moved(_) => self.proceed(Err(ApiError::owner_moved().into())),
                        _ => return Poll::Ready(reply.into()),
                    }
                }
                Stage::Queued => {
                    ready!(self.turn.as_ref().expect("it waits for one").poll_granted(cx));
                    if self.has_call_ended() { Err(ApiError::no_reply(NoReplyReason::Timeout)) } else { self.route() }
                }
                Stage::Remote(sent) => match ready!(sent.poll(cx)) {
                    Ok(Answer::Pushed(messages)) => return Poll::Ready(Outcome::Pushed(messages)),
                    Ok(Answer::Popped { messages, has_claim }) => {
                        let claimed = has_claim.then(|| DeliveryClaim::Elsewhere(Box::new(sent.claim())));
                        return Poll::Ready(Outcome::popped(messages, claimed, &self.peers));
                    }
                    Ok(Answer::Replied(payload)) => return Poll::Ready(Outcome::Replied(payload)),
                    Ok(Answer::Acked(results)) => return Poll::Ready(Outcome::Acked(convert::local_results(results))),
                    rejected => self.try_again(rejected),
                },
                Stage::Paused(pause) | Stage::HeldBack(pause) => {
                    ready!(pause.poll(cx));
                    if self.redirects.is_wait_over(self.peers.now_ms(), self.peers.node.is_stopping()) {
                        return Poll::Ready(Outcome::nothing());
                    }
                    self.route()
                }
            };
            if let Err(error) = proceeds {
                return Poll::Ready(Outcome::Refused(error));
            }
        }
    }
}

impl Pending for RoutedRequest {
    fn is_local(&self) -> bool {
        matches!(self.stage, Stage::LocalFirst(..))
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        loop {
            let was_taking = self.watch.as_ref().is_some_and(LocalWatch::is_taking);
            if !was_taking && let Poll::Ready(outcome) = self.poll_stages(cx) {
                (self.watch, self.second) = (None, None);
                return Poll::Ready(outcome);
            }
            if !was_taking && let Poll::Ready(outcome) = self.poll_second(cx) {
                // This cancels the pop at the owner.
                (self.watch, self.second, self.stage) = (None, None, Stage::Paused(Deadline::default()));
                return Poll::Ready(outcome);
            }
            let (Some(watch), Stage::Remote(_) | Stage::Paused(_) | Stage::HeldBack(_)) =
                (&mut self.watch, &self.stage)
            else {
                return Poll::Pending;
            };
            match watch.poll(cx) {
                Poll::Pending if was_taking && !watch.is_taking() => {}
                Poll::Pending => return Poll::Pending,
                Poll::Ready(outcome) => {
                    (self.watch, self.second) = (None, None);
                    let Stage::Remote(sent) = &self.stage else { return Poll::Ready(outcome) };
                    let held = HeldMessages::new(&self.peers, outcome, sent.link(), self.local_pop().key);
                    // This cancels the pop at the other node.
                    self.stage = Stage::Local(Operation::Remote(Box::new(held)));
                }
            }
        }
    }
}

impl ApiError {
    /// The owner of a partition changed while a request was on its way. The request has had no effect.
    pub(crate) fn owner_moved() -> Self {
        Self::new(Code::OwnerMoved, "The partition's owner has just changed; nothing was done, try again")
    }

    /// A request could not be sent to another node, or was not answered.
    pub(crate) fn forward_failed(what: &str) -> Self {
        Self::new(Code::EphemeralForwardFailed, format!("{what}; try again"))
    }

    /// A piece of a partition was rejected. An earlier attempt may still have succeeded.
    pub(crate) fn piece_failed(what: &str) -> Self {
        Self::new(Code::EphemeralForwardFailed, format!("A piece of the partition was rejected: {what}"))
    }

    /// The other node runs an older version that does not know a request.
    pub(crate) fn unsupported() -> Self {
        Self::new(Code::EphemeralForwardFailed, "The other node does not support this request; upgrade it")
    }
}
