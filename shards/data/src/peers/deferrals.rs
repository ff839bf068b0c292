//! Deferred requests: their partition belongs to this node now, but a previous owner may still hold messages of it.
//!
//! [`Gate`] decides how long a request is deferred and which previous owner is asked. Requests for the same partition
//! continue in the order in which they arrived. The number of deferred requests is limited. Above the limit a request
//! is refused, and has had no effect.
//!
//! The [`Barrier`] of a request is awaited by [`request`](super::request) for this node's clients, and by
//! [`serve`](mod@super::serve) for other nodes.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use queen_cluster::{Gate, InquiryAnswer, Next, PREVIOUS_OWNERS_MS, PreviousOwners, Reached, Refusal, SILENT_MAX_MS};
use queen_ephemeral::Millis;
use queen_fabric::members::{Member, Members};
use queen_ids::{PartitionKey, TenantId};
use queen_runtime::{self as rt, Deadline};
use queen_wire::peer::{Answer, Ask as PeerAsk};

use super::{
    convert,
    link::OutstandingRequest,
    wait_lists::{Turn, WaitLists},
};
use crate::{
    peers::Peers,
    shard::error::{ApiError, Code},
};

/// The maximum number of requests that a shard defers at a time.
const DEFERRED_MAX: usize = 1_024;

/// How long a previous owner may be silent, and how long it is remembered.
const SILENT_MAX: Duration = Duration::from_millis(SILENT_MAX_MS);
const PREVIOUS_OWNERS_TTL: Duration = Duration::from_millis(PREVIOUS_OWNERS_MS);

/// The deferred requests of a shard, and the previous owners that they wait for.
#[derive(Default)]
pub(crate) struct Deferrals {
    pub(super) previous_owners: RefCell<PreviousOwners>,
    /// The number of deferred requests.
    deferred: Cell<usize>,
    wait_lists: WaitLists,
}

/// Defers one request. Ready once this node may serve its partition, or knows that another node owns it.
pub(super) struct Barrier {
    peers: Rc<Peers>,
    gate: Gate,
    turn: Turn,
    /// The question to the previous owner, until it is answered.
    asked: Option<OutstandingRequest>,
    deadline: Deadline,
}

impl Barrier {
    /// Defers a request for a partition.
    pub(super) fn new(peers: &Rc<Peers>, tenant: TenantId, queue: &str, partition: &str) -> Result<Self, ApiError> {
        let Deferrals { deferred, wait_lists, .. } = &peers.deferrals;
        if deferred.get() >= DEFERRED_MAX {
            return Err(peers.cannot_defer());
        }
        deferred.set(deferred.get() + 1);
        let key = PartitionKey { tenant, queue: queue.to_owned(), partition: partition.to_owned() };
        let turn = wait_lists.join(&key);
        let gate = Gate::new(peers.now_ms(), key);
        Ok(Self { peers: Rc::clone(peers), gate, turn, asked: None, deadline: Deadline::default() })
    }

    /// For how long the request has been deferred.
    pub(super) fn held_for_ms(&self) -> Millis {
        self.gate.held_for_ms(self.peers.now_ms())
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ApiError>> {
        ready!(self.peers.deferrals.wait_lists.poll_turn(self.gate.key(), &self.turn, cx));
        loop {
            if let Some(sent) = &mut self.asked
                && let Poll::Ready(answer) = sent.poll(cx)
            {
                self.asked = None;
                let answer = match answer {
                    Ok(Answer::Coming) => InquiryAnswer::Coming,
                    Ok(Answer::Moved { .. }) => InquiryAnswer::StillOwner,
                    // An older node does not know this question. It still hands the partition over, but newer messages
                    // may get ahead of older ones.
                    Ok(_) => InquiryAnswer::Empty,
                    Err(_) => InquiryAnswer::Lost,
                };
                self.gate.answered(self.peers.now_ms(), answer, &mut self.peers.deferrals.previous_owners.borrow_mut());
            }
            let (now_ms, peers) = (self.peers.now_ms(), &self.peers);
            let may_come_back = peers.handover.may_come_back(self.gate.key());
            let next = {
                let (members, mut previous) = (peers.mesh.members(), peers.deferrals.previous_owners.borrow_mut());
                self.gate.next(now_ms, members.as_deref(), &mut previous, may_come_back)
            };
            match next {
                Next::Open => return Poll::Ready(Ok(())),
                Next::Refuse(Refusal::Starting) => return Poll::Ready(Err(peers.cannot_defer())),
                Next::Refuse(Refusal::Moved) => return Poll::Ready(Err(ApiError::owner_moved())),
                Next::Wait(end_ms) => {
                    self.deadline.set(Some(peers.clock.instant(end_ms)));
                    ready!(self.deadline.poll(cx));
                }
                Next::Ask(member) => {
                    let asked = self.ask(&member);
                    let reached = match &asked {
                        Ok(_) => Reached::Yes,
                        Err(error) if error.code == Code::Overloaded => Reached::Full,
                        Err(_) => Reached::No,
                    };
                    // This cancels the question to the member that was asked before.
                    self.asked = asked.ok();
                    let (members, mut previous) =
                        (self.peers.mesh.members(), self.peers.deferrals.previous_owners.borrow_mut());
                    if reached == Reached::No && self.peers.has_exited(&member) {
                        previous.pass_over(&member);
                    }
                    self.gate.reached(now_ms, reached, members.as_deref(), &mut previous);
                }
            }
        }
    }

    fn ask(&self, member: &str) -> Result<OutstandingRequest, ApiError> {
        let PartitionKey { tenant, queue, partition } = self.gate.key().clone();
        let link = self.peers.links.get(member).ok_or_else(ApiError::owner_moved)?;
        link.ask(&convert::request(tenant, PeerAsk::Inquire { queue, partition }))
    }
}

impl Drop for Barrier {
    fn drop(&mut self) {
        let Deferrals { deferred, wait_lists, .. } = &self.peers.deferrals;
        deferred.set(deferred.get() - 1);
        wait_lists.leave(self.gate.key(), &self.turn);
    }
}

impl Peers {
    /// Records who owned the partitions before a change of the members, and checks those that have gone without leaving.
    pub(crate) fn note_previous_owners(&self, before: Option<&Members>, now: &Members) {
        self.deferrals.previous_owners.borrow_mut().changed(self.now_ms(), before, now);
        let Some(before) = before else { return };
        for former in before.members.iter().filter(|former| !now.is_there(&former.id)) {
            let Some(link) = self.links.get(&former.id) else { continue };
            if before.is_quiet(&former.id) {
                // It has missed many heartbeats, and calls would have to wait for the check.
                self.deferrals.previous_owners.borrow_mut().pass_over(&former.id);
            } else {
                link.note_expired();
            }
        }
    }

    /// The other nodes that were members until recently and may still hold messages of this node's partitions.
    pub(super) fn previous_owners(&self) -> Vec<Member> {
        self.deferrals.previous_owners.borrow().members(self.now_ms())
    }

    /// Whether this node does not know all members yet.
    pub(super) fn is_starting(&self) -> bool {
        self.mesh.members().as_ref().is_none_or(|members| members.is_starting)
    }

    /// Runs after each change of the members. Passes over previous owners that do not answer, and later forgets them
    /// all and closes their links.
    pub(crate) async fn forget_previous_owners(self: Rc<Self>) {
        rt::sleep(SILENT_MAX).await;
        // A node that has left and is silent will hand nothing over: it has crashed or hangs. No request waits for it.
        for former in self.previous_owners() {
            let is_silent = || self.links.get(&former.id).is_some_and(|link| link.is_silent_for(SILENT_MAX));
            if !self.is_member(&former) && is_silent() {
                self.deferrals.previous_owners.borrow_mut().pass_over(&former.id);
            }
        }
        self.update_links();
        rt::sleep(PREVIOUS_OWNERS_TTL - SILENT_MAX).await;
        // A previous owner is remembered for longer if it has more to hand over.
        while !self.forget_expired_owners() {
            rt::sleep(SILENT_MAX).await;
        }
        self.update_links();
        while self.links.may_have_older_calls(&self)
            && self.links.all().iter().any(|link| !self.is_member(link.member()))
        {
            rt::sleep(SILENT_MAX).await;
            self.update_links();
        }
    }

    /// Returns whether no previous owner is left.
    fn forget_expired_owners(&self) -> bool {
        let mut previous = self.deferrals.previous_owners.borrow_mut();
        previous.forget(self.now_ms());
        previous.is_empty()
    }

    fn update_links(self: &Rc<Self>) {
        let members = self.mesh.members().clone();
        if let Some(members) = members {
            self.links.update(self, &members);
        }
    }

    /// Whether a node has left the members and closed its link. It keeps that open until it has handed everything over.
    fn has_exited(&self, id: &str) -> bool {
        self.links.get(id).is_some_and(|link| !self.is_member(link.member()) && !link.is_up() && !link.is_connecting())
    }

    fn is_member(&self, member: &Member) -> bool {
        self.mesh.members().as_ref().is_some_and(|members| members.members.iter().any(|one| one.id == member.id))
    }

    /// The error for a request that cannot be deferred, or not any longer.
    fn cannot_defer(&self) -> ApiError {
        if !self.is_starting() {
            return ApiError::owner_moved();
        }
        ApiError::new(
            Code::EphemeralUnavailable,
            "The node is starting and does not know all members yet; nothing was done, try again",
        )
    }
}
