//! The group protocol of KIP-848, `group.protocol=consumer`: the state machine of one group.
//!
//! Nobody waits for anybody. When the members, their subscriptions or their topics change, the group's epoch rises, and
//! the next heartbeat computes a target for each member. Members then reach their targets one by one. A member first
//! gives up the partitions that are not in its target. Once it has said so, it gets the group's epoch, and each partition
//! of its target as soon as nobody else holds that.
//!
//! Classic consumers may be members too, so that a running group can change its protocol. [`AnyGroup`](super::AnyGroup)
//! is the way in.
//!
//! A share group is the same machine without targets: see `share.rs`.

mod assignors;
mod classic;
mod describe;
mod heartbeat;
mod members;
mod migration;
mod partitions;
mod pattern;
mod reconcile;
mod request;
mod share;
mod snapshot;
mod subscriptions;

use std::{
    collections::{BTreeMap, HashSet},
    fmt,
    sync::Arc,
};

pub use assignors::Assignor;
use members::{Declaration, Member, Members, Progress};
pub use pattern::Pattern;
use queen_wire::kafka::{ErrorCode, Uuid};
pub use request::Heartbeat;
pub use share::SHARE_ASSIGNOR;
use subscriptions::Subscriptions;
pub use subscriptions::{Found, Lookup, PARTITIONS_MAX, Subscription, TOPICS_MAX, TopicShape};

use super::{GROUP_BYTES_MAX, MEMBERS_MAX, MemberRef, Sender, members::MemberId};
use crate::KafkaError;

/// The epochs by which a member joins, leaves, and leaves but keeps its static place.
const JOINING: i32 = 0;
const LEAVING: i32 = -1;
const AWAY: i32 = -2;

/// The broker's settings for such groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// How often members are told to send a heartbeat.
    pub heartbeat_interval_ms: u64,
    /// How long a member may be silent.
    pub session_timeout_ms: u64,
}

/// The state of a group, as clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConsumerState {
    Empty,
    /// The targets are older than the group's epoch.
    Assigning,
    /// Some member has not reached its target.
    Reconciling,
    Stable,
}

impl ConsumerState {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }
}

#[derive(Debug)]
pub(super) struct ConsumerGroup {
    config: ConsumerConfig,
    epoch: i32,
    /// The epoch for which the targets were computed, and by what.
    assignment_epoch: i32,
    assignor: Assignor,
    members: Members,
    subscriptions: Subscriptions,
    /// The name of each topic of which a member holds a partition or is to get one. It may be deleted by now.
    topic_names: BTreeMap<Uuid, Arc<str>>,
    revision: u64,
    /// Only if it is a share group whose store takes changes.
    changes: Option<snapshot::Changes>,
}

/// Also the error for an unknown group. Apache Kafka's `GROUP_ID_NOT_FOUND` is fatal in clients, and a facade forgets
/// its members when it restarts.
pub(super) fn unknown_member() -> KafkaError {
    KafkaError::new(ErrorCode::UNKNOWN_MEMBER_ID, "The group has no such member; it has left, or its session has ended")
}

fn too_large(what: impl fmt::Display) -> KafkaError {
    KafkaError::new(ErrorCode::GROUP_MAX_SIZE_REACHED, format_args!("A group may have at most {what}"))
}

impl ConsumerGroup {
    fn new(config: ConsumerConfig, epoch: i32) -> Self {
        Self {
            config,
            epoch,
            assignment_epoch: epoch,
            assignor: Assignor::default(),
            members: Members::default(),
            subscriptions: Subscriptions::default(),
            topic_names: BTreeMap::new(),
            revision: 0,
            changes: None,
        }
    }

    /// The sender's subscription, if its topics are unknown or due to be looked up again.
    pub(super) fn lookup(&mut self, sender: Sender<'_>, now_ms: u64) -> Option<Lookup> {
        let member = match sender {
            Sender::Consumer(heartbeat) => &heartbeat.member,
            Sender::Join(join) => &join.member,
            Sender::Classic(member) => member,
        };
        let known = self.members.identify(member).ok();
        let subscription = match sender {
            Sender::Consumer(heartbeat) if heartbeat.is_join() => heartbeat.subscription(None),
            Sender::Consumer(heartbeat) if heartbeat.epoch < JOINING => return None,
            Sender::Consumer(heartbeat) => heartbeat.subscription(Some(&known?.declared.subscription)),
            Sender::Join(_) if self.members.is_empty() => return None,
            Sender::Join(join) => classic::subscription_of(join)?,
            Sender::Classic(_) => Arc::clone(&known?.declared.subscription),
        };
        let lookup = self.subscriptions.lookup(subscription, self.config.heartbeat_interval_ms, now_ms)?;
        if let Some(id) = known.map(|member| member.id.clone()) {
            self.members.renew(&id, now_ms);
        }
        Some(lookup)
    }

    pub(super) fn learn(&mut self, found: &Found) -> Result<(), KafkaError> {
        let outcomes =
            Vec::from_iter(found.iter().map(|(subscription, topics)| self.subscriptions.update(subscription, topics)));
        if outcomes.contains(&Ok(true)) {
            self.forget_stored();
            self.raise_epoch();
        }
        outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
    }

    pub(super) fn check_commit(&mut self, sender: &MemberRef, epoch: i32, now_ms: u64) -> Result<(), ErrorCode> {
        if epoch < 0 && self.members.is_empty() {
            return Ok(());
        }
        self.check_epoch(sender, epoch)?;
        if self.members[&sender.member_id].is_classic() {
            self.members.renew(&sender.member_id, now_ms);
        }
        Ok(())
    }

    pub(super) fn check_transactional_commit(
        &mut self,
        sender: &MemberRef,
        epoch: i32,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        if epoch < 0 && *sender == MemberRef::default() {
            return Ok(());
        }
        match self.check_commit(sender, epoch, now_ms) {
            // Producers only know the classic code.
            Err(ErrorCode::STALE_MEMBER_EPOCH) => Err(ErrorCode::ILLEGAL_GENERATION),
            checked => checked,
        }
    }

    /// Checks that the sender is a member with exactly this epoch.
    pub(super) fn check_epoch(&self, sender: &MemberRef, epoch: i32) -> Result<(), ErrorCode> {
        match self.members.identify(sender)? {
            member if member.progress.epoch == epoch && !member.is_away() => Ok(()),
            member if member.is_classic() => Err(ErrorCode::ILLEGAL_GENERATION),
            _ => Err(ErrorCode::STALE_MEMBER_EPOCH),
        }
    }

    /// Removes the members that have been silent for too long, or have not done in time what they were told.
    pub(super) fn tick(&mut self, now_ms: u64) {
        while let Some((_, id)) = self.members.next_expiry().filter(|(due_ms, _)| *due_ms <= now_ms).cloned() {
            self.evict(&id);
        }
    }

    pub(super) fn renew_sessions(&mut self, now_ms: u64) {
        for id in self.members.ids() {
            let deadline_ms = self.members[&id].deadline_from(now_ms);
            self.members.update(&id, |progress, _| {
                progress.heard_ms = now_ms;
                progress.deadline_ms = progress.deadline_ms.map(|_| deadline_ms);
            });
        }
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        self.members.next_expiry().map(|(due_ms, _)| *due_ms)
    }

    pub(super) fn state(&self) -> ConsumerState {
        if self.members.is_empty() {
            ConsumerState::Empty
        } else if self.is_share() {
            ConsumerState::Stable
        } else if self.assignment_epoch != self.epoch {
            ConsumerState::Assigning
        } else if self.members.settled_at(self.epoch) < self.members.len() {
            ConsumerState::Reconciling
        } else {
            ConsumerState::Stable
        }
    }

    pub(super) fn epoch(&self) -> i32 {
        self.epoch
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn members(&self) -> usize {
        self.members.len()
    }

    pub(super) fn has_only_classic_members(&self) -> bool {
        !self.members.is_empty() && self.members.classic() == self.members.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.declared_bytes() + self.members.partition_bytes() + self.subscriptions.assigned_bytes()
    }

    pub(super) fn subscribed_topics(&self) -> HashSet<&str> {
        self.subscriptions.topic_names().collect()
    }

    fn declared_bytes(&self) -> usize {
        self.members.declared_bytes() + self.subscriptions.memory_bytes()
    }

    /// Adds a member, or lets it take the place of an entry: its own, or that of an earlier process with its instance id.
    fn enroll(
        &mut self,
        id: &MemberId,
        mut declared: Declaration,
        previous_id: Option<&str>,
        found: &Found,
        now_ms: u64,
    ) -> Result<(), KafkaError> {
        let previous = previous_id.map(|id| &self.members[id]);
        if previous.is_some_and(|previous| previous.id == *id && previous.declared == declared) {
            return Ok(());
        }
        self.check_admission(id, &declared, previous)?;
        declared.subscription = self.subscriptions.acquire(&declared.subscription, found)?;
        let (mut progress, mut needs_targets) = (Progress::new(now_ms), true);
        if let Some(previous) = previous_id.map(|id| self.remove(id)) {
            needs_targets = previous.declared.subscription != declared.subscription
                || previous.is_classic() != declared.is_classic();
            progress = previous.progress;
        }
        self.members.insert(Member { id: id.clone(), declared, progress });
        self.note_change_of(id);
        self.revision += 1;
        if needs_targets || self.members.elect_assignor() != self.assignor && self.assignment_epoch == self.epoch {
            self.raise_epoch();
        }
        Ok(())
    }

    fn check_admission(&self, id: &str, declared: &Declaration, previous: Option<&Member>) -> Result<(), KafkaError> {
        if self.members.get(id).is_some() && previous.is_none_or(|previous| *previous.id != *id) {
            return Err(KafkaError::new(ErrorCode::FENCED_INSTANCE_ID, "Another member has this member id"));
        }
        if previous.is_none() && self.members.len() >= MEMBERS_MAX {
            return Err(too_large(format_args!("{MEMBERS_MAX} members")));
        }
        let added_bytes = declared.memory_bytes(id) + self.subscriptions.added_bytes(&declared.subscription);
        let freed_bytes = previous.map_or(0, |previous| previous.declared.memory_bytes(&previous.id));
        if added_bytes > freed_bytes && self.declared_bytes() + added_bytes - freed_bytes > GROUP_BYTES_MAX {
            return Err(too_large(format_args!("{} MiB of members and subscriptions", GROUP_BYTES_MAX >> 20)));
        }
        Ok(())
    }

    /// Removes a member, whose partitions are free at once.
    fn evict(&mut self, id: &str) {
        self.remove(id);
        self.raise_epoch();
    }

    fn remove(&mut self, id: &str) -> Member {
        let member = self.members.remove(id);
        self.subscriptions.release(&member.declared.subscription);
        self.note_change_of(&member.id);
        member
    }

    fn raise_epoch(&mut self) {
        // The epochs up to 0 have other meanings.
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.revision += 1;
    }
}
