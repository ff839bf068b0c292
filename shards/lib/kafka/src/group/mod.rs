//! Groups. [`Group`] is the state machine of the classic protocol, [`consumer`] has that of KIP-848, and a coordinator
//! drives an [`AnyGroup`], which is the one that its members need.
//!
//! A classic rebalance has two phases. First all members join, which starts a new generation. Then they sync: the leader
//! sends the assignments, and each member receives its own.
//!
//! Joins and syncs may have to wait for other members, so each carries a token that comes back with exactly one reply.
//! After every change, the caller stores the [`Group::snapshot`] if its [`Group::revision`] is new, then sends what
//! [`Group::take_replies`] returns, and sets its timer to [`Group::due_ms`].

mod any;
pub mod consumer;
mod encoding;
mod join;
mod members;
mod messages;
mod profile;
mod rebalance;
pub mod roster;
mod snapshot;
mod sync;

use std::{
    collections::{BTreeMap, HashSet},
    mem,
};

pub use any::{AnyGroup, Description, Sender};
use members::{Member, MemberId, Members, Waiter};
pub use messages::{Join, MemberRef, Reply, SyncRequest};
use queen_wire::kafka::{ErrorCode, consumer_protocol, describe_groups};
use rebalance::Phase;

/// The most members of a group, including clients that have received an id and not yet joined with it.
pub const MEMBERS_MAX: usize = 5_000;

/// The most memory for the members of a group, with their metadata and assignments.
pub const GROUP_BYTES_MAX: usize = 16 << 20;

/// The broker's settings for groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// How long the first rebalance of an empty group waits for more members.
    pub join_delay_ms: u64,
    /// The shortest session timeout that a member may ask for.
    pub session_min_ms: u64,
    /// The longest session timeout that a member may ask for.
    pub session_max_ms: u64,
}

/// The limit of [`GroupConfig`] that a session timeout is beyond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionLimit {
    /// It is too short.
    Min,
    /// It is too long.
    Max,
}

impl GroupConfig {
    /// Checks the session timeout that a member asks for.
    ///
    /// # Errors
    /// The limit that it is beyond.
    pub fn check_session_timeout(self, timeout_ms: i32) -> Result<u64, SessionLimit> {
        match u64::try_from(timeout_ms) {
            Ok(timeout_ms) if timeout_ms > self.session_max_ms => Err(SessionLimit::Max),
            Ok(timeout_ms) if timeout_ms >= self.session_min_ms.max(1) => Ok(timeout_ms),
            _ => Err(SessionLimit::Min),
        }
    }
}

/// The state of a group, as clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// The group has no members.
    Empty,
    /// The group waits for its members to join.
    PreparingRebalance,
    /// The group waits for the leader's assignments.
    CompletingRebalance,
    /// Every member has an assignment.
    Stable,
}

impl GroupState {
    /// The name in DescribeGroups and ListGroups.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

/// One classic group. `T` is the token that tells the caller where to send a reply.
#[derive(Debug)]
pub struct Group<T> {
    config: GroupConfig,
    phase: Phase,
    generation: i32,
    protocol_type: String,
    /// The protocol of the current generation.
    protocol_name: String,
    /// The leader of the current generation. It may have left if a rebalance has begun since.
    leader: MemberId,
    members: Members<T>,
    /// The epochs that the members had when the group turned classic. Until the next generation they stand for this one.
    inherited_epochs: BTreeMap<MemberId, i32>,
    replies: Vec<(T, Reply)>,
    revision: u64,
}

impl<T: Copy> Group<T> {
    /// An empty group in generation 0.
    pub fn new(config: GroupConfig) -> Self {
        Self {
            config,
            phase: Phase::Empty,
            generation: 0,
            protocol_type: String::new(),
            protocol_name: String::new(),
            leader: MemberId::default(),
            members: Members::new(),
            inherited_epochs: BTreeMap::new(),
            replies: Vec::new(),
            revision: 0,
        }
    }

    /// Renews a member's session. The code tells the member whether it has to join again.
    pub fn heartbeat(&mut self, member: &MemberRef, generation: i32, now_ms: u64) -> ErrorCode {
        match self.check_in(member, generation, now_ms) {
            Ok(()) if self.state() == GroupState::PreparingRebalance => ErrorCode::REBALANCE_IN_PROGRESS,
            Ok(()) => ErrorCode::NONE,
            Err(code) => code,
        }
    }

    /// Removes a member or a pending id. The instance id alone is enough to name a static member.
    pub fn leave(&mut self, member: &MemberRef, now_ms: u64) -> ErrorCode {
        let id = match &member.instance_id {
            None if self.members.is_pending(&member.member_id) => Ok(member.member_id.as_str().into()),
            Some(instance_id) if member.member_id.is_empty() => {
                self.members.get_static(instance_id).map(|member| member.id.clone()).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)
            }
            _ => self.members.identify(member).map(|member| member.id.clone()),
        };
        match id {
            Ok(id) => {
                self.evict(&id, now_ms);
                ErrorCode::NONE
            }
            Err(code) => code,
        }
    }

    /// Checks whether a client may commit offsets. A member's commit also counts as a heartbeat.
    ///
    /// # Errors
    /// The client is not in the current generation, or that has no assignments yet. As an exception, anybody may commit
    /// to an empty group with a negative generation.
    pub fn check_commit(&mut self, member: &MemberRef, generation: i32, now_ms: u64) -> Result<(), ErrorCode> {
        if generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        self.check_in(member, generation, now_ms)?;
        match self.state() {
            GroupState::CompletingRebalance => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            _ => Ok(()),
        }
    }

    /// The same for offsets that are part of a transaction. A producer need not name the member that it commits for, and
    /// does not have to wait for assignments.
    ///
    /// # Errors
    /// It names a member that is not in the current generation.
    pub fn check_transactional_commit(
        &mut self,
        member: &MemberRef,
        generation: i32,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        if generation < 0 && (self.members.is_empty() || *member == MemberRef::default()) {
            return Ok(());
        }
        self.check_in(member, generation, now_ms)
    }

    /// Answers a waiting request whose connection has closed. A token that does not wait is ignored.
    ///
    /// The member has its session timeout to come back. A dynamic member that never learnt its id is removed.
    pub fn cancel(&mut self, token: T, now_ms: u64)
    where
        T: PartialEq,
    {
        let waiters = [Some(Waiter::Join(token)), Some(Waiter::Sync(token))];
        let Some(member) = self.members.iter().find(|member| waiters.contains(&member.session.waiter)) else { return };
        let (id, can_return) = (member.id.clone(), member.can_return());
        self.fail_waiter(&id, ErrorCode::COORDINATOR_NOT_AVAILABLE);
        if can_return {
            self.members.renew(&id, now_ms);
        } else {
            self.evict(&id, now_ms);
        }
    }

    /// Handles the timeouts that have passed, oldest first.
    pub fn tick(&mut self, now_ms: u64) {
        while let Some(due_ms) = self.due_ms().filter(|due_ms| *due_ms <= now_ms) {
            if self.phase.due_ms() == Some(due_ms) {
                self.handle_phase_timeout(now_ms);
            } else if let Some((_, id)) = self.members.next_expiry().cloned() {
                self.evict(&id, now_ms);
            }
        }
    }

    /// When the first session ends, unless it is renewed.
    pub fn session_ends_ms(&self) -> Option<u64> {
        self.members.next_expiry().map(|(expires_ms, _)| *expires_ms)
    }

    /// Gives every member its whole session timeout again, after a time in which heartbeats could not arrive.
    pub fn renew_sessions(&mut self, now_ms: u64) {
        for id in Vec::from_iter(self.members.iter().map(|member| member.id.clone())) {
            self.members.renew(&id, now_ms);
        }
    }

    /// When to call [`Self::tick`] next. Only a vacant group has no deadline.
    pub fn due_ms(&self) -> Option<u64> {
        self.session_ends_ms().into_iter().chain(self.phase.due_ms()).min()
    }

    /// The replies that are ready, each with the token of its request.
    pub fn take_replies(&mut self) -> Vec<(T, Reply)> {
        mem::take(&mut self.replies)
    }

    /// The current state.
    pub fn state(&self) -> GroupState {
        match self.phase {
            Phase::Empty => GroupState::Empty,
            Phase::JoinDelay { .. } | Phase::Joining { .. } => GroupState::PreparingRebalance,
            Phase::Syncing { .. } => GroupState::CompletingRebalance,
            Phase::Stable { .. } => GroupState::Stable,
        }
    }

    /// Lets a new group go on from the last generation of its previous coordinator, so that no number is used twice.
    pub fn continue_after(&mut self, generation: i32) {
        self.generation = generation;
    }

    /// The current generation.
    pub fn generation(&self) -> i32 {
        self.generation
    }

    /// The number of members.
    pub fn members(&self) -> usize {
        self.members.len()
    }

    /// Whether the group has neither members nor pending ids.
    pub fn is_vacant(&self) -> bool {
        self.members.ids_in_use() == 0
    }

    /// The protocol type of the members. An empty group keeps the last one.
    pub fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// An estimate of the group's size in memory, computed in constant time.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.protocol_type.len() + self.protocol_name.len() + self.members.memory_bytes()
    }

    /// The entry for DescribeGroups, without group id and operations. Only a stable group shows its protocol, metadata
    /// and assignments.
    pub fn describe(&self) -> describe_groups::Group<'static> {
        let protocol = (self.state() == GroupState::Stable).then_some(self.protocol_name.as_str());
        let describe_member = |member: &Member<T>| describe_groups::Member {
            member_id: member.id.to_string().into(),
            group_instance_id: member.instance_id.as_ref().map(|id| id.to_string().into()),
            client_id: member.profile.client_id.clone().into(),
            client_host: member.profile.client_host.clone().into(),
            member_metadata: protocol.map(|name| member.profile.metadata(name)).unwrap_or_default().to_vec().into(),
            member_assignment: member.session.assignment.clone().into(),
        };
        describe_groups::Group {
            group_state: self.state().name().into(),
            protocol_type: self.protocol_type.clone().into(),
            protocol_data: protocol.unwrap_or_default().to_owned().into(),
            members: self.members.iter().map(describe_member).collect(),
            ..Default::default()
        }
    }

    /// The topics that the members subscribe to. `None` stands for all: some metadata is not a readable subscription.
    pub fn subscribed_topics(&self) -> Option<HashSet<&str>> {
        let mut all = HashSet::new();
        for topics in self.members.iter().flat_map(|member| member.profile.subscriptions()) {
            all.extend(topics.filter(|_| self.is_consumer_group())?);
        }
        Some(all)
    }

    fn is_consumer_group(&self) -> bool {
        self.protocol_type == consumer_protocol::PROTOCOL_TYPE
    }

    /// Checks that the sender is a member of the current generation, and renews its session.
    fn check_in(&mut self, sender: &MemberRef, generation: i32, now_ms: u64) -> Result<(), ErrorCode> {
        self.members.identify(sender)?;
        if generation != self.generation && self.inherited_epochs.get(&*sender.member_id) != Some(&generation) {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        self.members.renew(&sender.member_id, now_ms);
        Ok(())
    }

    fn check_memory(&self, added_bytes: usize, freed_bytes: usize) -> Result<(), ErrorCode> {
        if self.members.memory_bytes() + added_bytes - freed_bytes > GROUP_BYTES_MAX {
            return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
        }
        Ok(())
    }

    /// Answers the member's waiting request, if it has one, with an error.
    fn fail_waiter(&mut self, id: &str, code: ErrorCode) {
        match self.members.update(id, |session| session.waiter.take()) {
            // As in Kafka, a removed member does not get its id back.
            Some(Waiter::Join(token)) if code == ErrorCode::UNKNOWN_MEMBER_ID => {
                self.replies.push((token, Reply::join_error(code, "")))
            }
            Some(Waiter::Join(token)) => self.replies.push((token, Reply::join_error(code, id))),
            Some(Waiter::Sync(token)) => self.replies.push((token, Reply::sync_error(code))),
            None => {}
        }
    }

    /// Removes a pending id, or removes a member and rebalances the others.
    fn evict(&mut self, id: &str, now_ms: u64) {
        if !self.members.remove_pending(id) {
            self.fail_waiter(id, ErrorCode::UNKNOWN_MEMBER_ID);
            self.members.remove(id);
            self.revision += 1;
            self.start_rebalance(now_ms);
        }
        self.complete_join_if_ready(now_ms);
    }
}
