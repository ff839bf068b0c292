//! The previous owners of partitions. They may still hold messages after a change of the members.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
};

use queen_ephemeral::{Millis, inbox};
use queen_fabric::members::{Member, Members};
use queen_ids::{PartitionKey, TenantId};

/// How long previous owners are asked whether they still hold messages. The time starts when the members change. It
/// starts again whenever a previous owner reports that it will hand over more.
pub const PREVIOUS_OWNERS_MS: Millis = 5_000;

/// The time within which a previous owner has to be reached and answer, counted from the change of the members.
pub const SILENT_MAX_MS: Millis = 1_000;

/// The maximum number of changes that are remembered. Beyond that the oldest is forgotten.
const CHANGES_MAX: usize = 8;

/// The maximum number of partitions that are remembered as empty. Beyond that all are forgotten, and their previous
/// owners are asked again.
const EMPTY_MAX: usize = 16_384;

/// The previous owners of this node's partitions, and what they have answered.
#[derive(Debug, Default)]
pub struct PreviousOwners {
    changes: VecDeque<Change>,
    /// The partitions of which a previous owner holds no messages, with that owner's id.
    empty: HashSet<(Arc<str>, PartitionKey)>,
    /// Previous owners that do not answer or are gone.
    passed_over: HashSet<Arc<str>>,
}

/// A change of the members.
#[derive(Debug)]
struct Change {
    /// The members before the change. If this node joined with this change, all other nodes.
    members: Members,
    /// Whether this node joined with this change. Then it does not know the previous owners, and any other node may
    /// hold messages.
    is_join: bool,
    changed_ms: Millis,
    /// When one of these members last reported that it will hand over more.
    pending_ms: Millis,
}

impl Change {
    fn is_over(&self, now_ms: Millis) -> bool {
        now_ms >= self.changed_ms.max(self.pending_ms) + PREVIOUS_OWNERS_MS
    }
}

impl PreviousOwners {
    /// Records a change of the members.
    pub fn changed(&mut self, now_ms: Millis, before: Option<&Members>, now: &Members) {
        if now.is_starting || now.members.is_empty() {
            return;
        }
        let (members, is_join) = match before {
            Some(before) if !before.is_starting => (before.clone(), false),
            // This node has just started. The previous owner of a partition was the owner among the other nodes. If
            // that node has just started too, it was the owner among the remaining ones, or a node that is leaving.
            _ => {
                let others = now.members.iter().chain(&now.leaving);
                let others = others.filter(|member| !now.is_me(member)).cloned().collect();
                (Members { members: others, ..now.clone() }, true)
            }
        };
        self.empty.clear();
        self.passed_over.clear();
        if self.changes.len() >= CHANGES_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back(Change { members, is_join, changed_ms: now_ms, pending_ms: now_ms });
    }

    /// Forgets the changes whose time is over, see [`PREVIOUS_OWNERS_MS`].
    pub fn forget(&mut self, now_ms: Millis) {
        self.changes.retain(|change| !change.is_over(now_ms));
        if self.changes.is_empty() {
            self.empty = HashSet::new();
            self.passed_over.clear();
        }
    }

    /// Whether there are no previous owners to ask.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The other nodes that were members until recently and may still hold messages. Of each node only the latest
    /// incarnation is returned.
    #[must_use]
    pub fn members(&self, now_ms: Millis) -> Vec<Member> {
        let mut found: Vec<Member> = Vec::new();
        for change in self.changes.iter().rev().filter(|change| !change.is_over(now_ms)) {
            for member in change.members.members.iter().filter(|member| !change.members.is_me(member)) {
                if !self.passed_over.contains(&member.id) && !found.iter().any(|other| other.id == member.id) {
                    found.push(member.clone());
                }
            }
        }
        found
    }

    /// The previous owner that may still hold messages of a partition of this node, and when it stopped being the
    /// owner.
    pub(crate) fn holder_of(
        &self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        partition: &str,
    ) -> Option<(Member, Millis)> {
        if self.changes.is_empty() || inbox::is_inbox(queue) {
            // Inboxes are never handed over.
            return None;
        }
        let key = || PartitionKey { tenant, queue: queue.to_owned(), partition: partition.to_owned() };
        self.changes.iter().rev().filter(|change| !change.is_over(now_ms)).find_map(|change| {
            let may_hold = |member: &Member| {
                !change.members.is_me(member)
                    && !self.passed_over.contains(&member.id)
                    && !self.empty.contains(&(Arc::clone(&member.id), key()))
            };
            let members = &change.members;
            let owner = members.owner_among(tenant, queue, partition, |one| !change.is_join || may_hold(one))?;
            may_hold(owner).then(|| (owner.clone(), change.changed_ms))
        })
    }

    /// Records that a member holds no messages of a partition.
    pub(crate) fn mark_empty(&mut self, member: &Arc<str>, key: &PartitionKey) {
        if self.empty.len() >= EMPTY_MAX {
            self.empty.clear();
        }
        self.empty.insert((Arc::clone(member), key.clone()));
    }

    /// Records that a member will hand over more. This extends the time for which it is asked.
    pub(crate) fn mark_pending(&mut self, now_ms: Millis, member: &Arc<str>) {
        for change in &mut self.changes {
            if change.members.members.iter().any(|one| one.id == *member) {
                change.pending_ms = now_ms;
            }
        }
    }

    /// Records that a member does not answer or is gone. No request waits for it any more.
    pub fn pass_over(&mut self, member: &Arc<str>) {
        self.passed_over.insert(Arc::clone(member));
    }
}
