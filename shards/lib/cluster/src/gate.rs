//! Holds a request for a partition of this node while a previous owner may still have messages of it.
//!
//! If the request were served at once, a pop would miss messages, and a push would get ahead of older ones. So the
//! request is held. While this node starts, it is held until the members are known. After a change of the members, it
//! is held until the previous owner has nothing left to hand over. A previous owner that does not answer for a while is
//! passed over: if it has crashed, it holds nothing.

use std::sync::Arc;

use queen_ephemeral::Millis;
use queen_fabric::members::Members;
use queen_ids::PartitionKey;

use crate::{Owner, PreviousOwners, SILENT_MAX_MS, owner_of};

/// How long a request is held for a partition that is still to be handed over.
const HANDOVER_MAX_MS: Millis = 1_000;

/// How long a request is held while the node starts. This is well above the starting window, which ends by itself.
const STARTING_MAX_MS: Millis = 5_000;

/// How long after a change of the members a previous owner may take to learn of it.
const MEMBERS_LAG_MAX_MS: Millis = 800;

/// The least time that a previous owner has to answer.
const ANSWER_MIN_MS: Millis = 250;

/// The pause before the gate checks again.
const PAUSE_MS: Millis = 5;

/// A request that is held.
#[derive(Debug)]
pub struct Gate {
    key: PartitionKey,
    since_ms: Millis,
    /// When the request began to wait for the hand-over. The time while the node starts does not count.
    handover_since_ms: Millis,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Checking,
    /// The previous owner was asked whether it will hand over the partition.
    Asking {
        member: Arc<str>,
        /// When it ceased to be the owner.
        changed_ms: Millis,
        /// When to stop waiting for its answer.
        end_ms: Millis,
    },
    Pausing {
        end_ms: Millis,
    },
}

/// What to do next with a held request.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// Serve it, on this node or on another one.
    Open,
    /// Ask this member whether it will hand over the partition. Report to [`Gate::reached`] whether it could be asked.
    Ask(Arc<str>),
    /// Wait until this time, or until the member answers. Report its answer to [`Gate::answered`].
    Wait(Millis),
    /// Refuse it. The request has had no effect.
    Refuse(Refusal),
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The node does not know all members yet.
    Starting,
    /// The partition was not handed over in time.
    Moved,
}

/// Whether a member could be asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reached {
    /// It was asked.
    Yes,
    /// Not now: too many requests to it are under way.
    Full,
    /// There is no link to it.
    No,
}

/// A member's answer to the question whether it will hand over a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InquiryAnswer {
    /// It holds messages of the partition and will hand them over.
    Coming,
    /// It has nothing of the partition.
    Empty,
    /// As far as it knows, it still owns the partition.
    StillOwner,
    /// The link broke before it answered.
    Lost,
}

impl InquiryAnswer {
    /// The answer of a node that is asked about a partition. `owner` is the partition's owner as this node sees it.
    /// `holds` is whether this node has messages of the partition, in its engine or on their way to another node.
    #[must_use]
    pub fn new(owner: &Owner, holds: bool) -> Self {
        match owner {
            Owner::Remote(_) if holds => Self::Coming,
            Owner::Remote(_) => Self::Empty,
            // The asking node knows of a change of the members that this node has not learned of. The partition is
            // still served here.
            Owner::Local | Owner::Pending => Self::StillOwner,
        }
    }
}

impl Gate {
    /// Starts to hold a request for a partition.
    #[must_use]
    pub const fn new(now_ms: Millis, key: PartitionKey) -> Self {
        Self { key, since_ms: now_ms, handover_since_ms: now_ms, stage: Stage::Checking }
    }

    /// The partition.
    #[must_use]
    pub const fn key(&self) -> &PartitionKey {
        &self.key
    }

    /// For how long the request has been held.
    #[must_use]
    pub const fn held_for_ms(&self, now_ms: Millis) -> Millis {
        now_ms.saturating_sub(self.since_ms)
    }

    /// Returns what to do now. Call it again after [`reached`](Self::reached), after [`answered`](Self::answered), and when
    /// the wait is over. `may_come_back` is whether the partition was taken out here and [may be put
    /// back](crate::OutgoingTransfers::may_come_back).
    pub fn next(
        &mut self,
        now_ms: Millis,
        members: Option<&Members>,
        previous: &mut PreviousOwners,
        may_come_back: bool,
    ) -> Next {
        loop {
            match &self.stage {
                Stage::Pausing { end_ms } | Stage::Asking { end_ms, .. } if now_ms < *end_ms => {
                    return Next::Wait(*end_ms);
                }
                Stage::Pausing { .. } => self.stage = Stage::Checking,
                Stage::Asking { member, .. } => {
                    previous.pass_over(member);
                    self.stage = Stage::Checking;
                }
                Stage::Checking => {}
            }
            let PartitionKey { tenant, queue, partition } = &self.key;
            let owner = owner_of(members, previous, now_ms, (*tenant, queue, partition));
            let holder = match owner {
                Owner::Pending => previous.holder_of(now_ms, *tenant, queue, partition),
                Owner::Local if may_come_back => None,
                Owner::Local | Owner::Remote(_) => return Next::Open,
            };
            if owner == Owner::Pending && holder.is_none() {
                // This node is still starting.
                self.handover_since_ms = now_ms;
                if now_ms >= self.since_ms + STARTING_MAX_MS {
                    return Next::Refuse(Refusal::Starting);
                }
            } else if now_ms >= self.handover_since_ms + HANDOVER_MAX_MS {
                return Next::Refuse(Refusal::Moved);
            }
            let Some((holder, changed_ms)) = holder else {
                self.pause(now_ms);
                continue;
            };
            let end_ms = (changed_ms + SILENT_MAX_MS).max(now_ms + ANSWER_MIN_MS);
            self.stage = Stage::Asking { member: Arc::clone(&holder.id), changed_ms, end_ms };
            return Next::Ask(holder.id);
        }
    }

    /// Takes the outcome of [`Next::Ask`]: whether the member could be asked.
    pub fn reached(
        &mut self,
        now_ms: Millis,
        reached: Reached,
        members: Option<&Members>,
        previous: &mut PreviousOwners,
    ) {
        let Stage::Asking { member, changed_ms, .. } = &self.stage else { return };
        let is_there = || members.is_some_and(|members| members.is_there(member));
        match reached {
            Reached::Yes => {}
            Reached::Full => self.pause(now_ms),
            // If the node is there, its link may still be made. If it is gone, it had a link and has lost it.
            Reached::No if now_ms < changed_ms + SILENT_MAX_MS && is_there() => self.pause(now_ms),
            Reached::No => {
                previous.pass_over(member);
                self.stage = Stage::Checking;
            }
        }
    }

    /// Takes the answer of the member that was asked.
    pub fn answered(&mut self, now_ms: Millis, answer: InquiryAnswer, previous: &mut PreviousOwners) {
        let Stage::Asking { member, changed_ms, .. } = &self.stage else { return };
        match answer {
            // If it never learns of the change, both nodes own the partition.
            InquiryAnswer::StillOwner if now_ms >= changed_ms + MEMBERS_LAG_MAX_MS => {
                previous.pass_over(member);
                self.stage = Stage::Checking;
            }
            InquiryAnswer::Coming => {
                previous.mark_pending(now_ms, member);
                self.pause(now_ms);
            }
            InquiryAnswer::StillOwner | InquiryAnswer::Lost => self.pause(now_ms),
            InquiryAnswer::Empty => {
                previous.mark_empty(member, &self.key);
                self.stage = Stage::Checking;
            }
        }
    }

    fn pause(&mut self, now_ms: Millis) {
        self.stage = Stage::Pausing { end_ms: now_ms + PAUSE_MS };
    }
}
