//! A group of any type. It is of the type `consumer` while it has a member with that protocol, and classic while it
//! has only classic ones. Without members it stays as it was.
//!
//! Only a group that has never had members can become a share group, and then it stays one.

use std::{collections::HashSet, mem};

use queen_model::kafka::groups::{GroupType, Presence};
use queen_wire::kafka::{
    ErrorCode, consumer_group_describe, consumer_group_heartbeat, consumer_protocol::PROTOCOL_TYPE, describe_groups,
};

use super::{
    Group, GroupConfig, Join, MemberRef, Reply, SyncRequest,
    consumer::{ConsumerConfig, ConsumerGroup, Found, Heartbeat, Lookup, unknown_member},
};
use crate::KafkaError;

/// A request that may need to know of topics.
#[derive(Clone, Copy, Debug)]
pub enum Sender<'a> {
    /// ConsumerGroupHeartbeat
    Consumer(&'a Heartbeat),
    /// JoinGroup
    Join(&'a Join),
    /// The classic Heartbeat
    Classic(&'a MemberRef),
}

/// A group with members, as the request for its type describes it. It lacks the group id and the operations.
#[derive(Debug, PartialEq, Eq)]
pub enum Description {
    /// For DescribeGroups.
    Classic(describe_groups::Group<'static>),
    /// For ConsumerGroupDescribe.
    Consumer(consumer_group_describe::Group<'static>),
    /// For ShareGroupDescribe, which has a part of these fields.
    Share(consumer_group_describe::Group<'static>),
}

#[derive(Debug)]
enum Kind<T> {
    Classic(Box<Group<T>>),
    Consumer(Box<ConsumerGroup>),
}

/// Evaluates an expression that reads the same for both kinds.
macro_rules! either {
    ($kind:expr, $group:ident => $expression:expr) => {
        match $kind {
            Kind::Classic($group) => $expression,
            Kind::Consumer($group) => $expression,
        }
    };
}

/// One group. It is driven as a [`Group`] is, and the methods with the same names do the same.
///
/// In addition the caller asks for the [`lookups`](Self::lookups) of a join or a heartbeat first. If there are any, it
/// finds those topics, lets the group [`learn`](Self::learn) them, and only then hands the request over.
#[derive(Debug)]
pub struct AnyGroup<T> {
    classic_config: GroupConfig,
    consumer_config: ConsumerConfig,
    kind: Kind<T>,
    /// Those that no classic group holds.
    replies: Vec<(T, Reply)>,
}

impl<T: Copy> AnyGroup<T> {
    /// An empty group that goes on after this generation.
    pub fn new(classic_config: GroupConfig, consumer_config: ConsumerConfig, generation: i32) -> Self {
        let kind = Kind::Classic(Box::new(Group { generation, ..Group::new(classic_config) }));
        Self { classic_config, consumer_config, kind, replies: Vec::new() }
    }

    /// The same for a share group. The caller keeps the requests of classic members and offset commits away from it.
    pub fn new_share(classic_config: GroupConfig, consumer_config: ConsumerConfig, epoch: i32) -> Self {
        let kind = Kind::Consumer(Box::new(ConsumerGroup::new_share(consumer_config, epoch, 0)));
        Self { classic_config, consumer_config, kind, replies: Vec::new() }
    }

    /// Makes it a share group, unless it is one.
    ///
    /// # Errors
    /// It has had members of another type.
    pub fn make_share(&mut self) -> Result<(), KafkaError> {
        match &mut self.kind {
            Kind::Consumer(group) if group.is_share() => {}
            Kind::Classic(classic) if classic.is_vacant() && classic.generation == 0 => {
                self.replies.append(&mut classic.replies);
                let group = ConsumerGroup::new_share(self.consumer_config, 0, classic.revision + 1);
                self.kind = Kind::Consumer(Box::new(group));
            }
            _ => return Err(self.is_not(GroupType::Share)),
        }
        Ok(())
    }

    /// Its type.
    pub fn group_type(&self) -> GroupType {
        match &self.kind {
            Kind::Classic(_) => GroupType::Classic,
            Kind::Consumer(group) if group.is_share() => GroupType::Share,
            Kind::Consumer(_) => GroupType::Consumer,
        }
    }

    fn is_not(&self, wanted: GroupType) -> KafkaError {
        let (found, wanted) = (self.group_type().name(), wanted.name());
        let message = format_args!("This is a {found} group, not a {wanted} group: use another group.id, or delete it");
        KafkaError::new(ErrorCode::GROUP_ID_NOT_FOUND, message)
    }

    /// The group of a snapshot of any type.
    pub fn restore(
        classic_config: GroupConfig,
        consumer_config: ConsumerConfig,
        snapshot: &[u8],
        now_ms: u64,
    ) -> Option<Self> {
        let kind = match Group::restore(classic_config, snapshot, now_ms) {
            Some(group) => Kind::Classic(Box::new(group)),
            None => Kind::Consumer(Box::new(ConsumerGroup::restore(consumer_config, snapshot, now_ms)?)),
        };
        Some(Self { classic_config, consumer_config, kind, replies: Vec::new() })
    }

    /// The subscriptions whose topics have to be found before a request is handed over. If there are any, the sender's
    /// session is renewed.
    pub fn lookups(&mut self, sender: Sender<'_>, now_ms: u64) -> Vec<Lookup> {
        match (&mut self.kind, sender) {
            (Kind::Consumer(group), _) => Vec::from_iter(group.lookup(sender, now_ms)),
            (Kind::Classic(group), Sender::Consumer(heartbeat)) if heartbeat.is_join() => {
                ConsumerGroup::upgrade_lookups(group, heartbeat).unwrap_or_default()
            }
            (Kind::Classic(_), _) => Vec::new(),
        }
    }

    /// Takes note of new, grown and deleted topics.
    ///
    /// # Errors
    /// The group would be too large with those of some subscription, which keeps the ones that it had.
    pub fn learn(&mut self, found: &Found) -> Result<(), KafkaError> {
        match &mut self.kind {
            Kind::Classic(_) => Ok(()),
            Kind::Consumer(group) => group.learn(found),
        }
    }

    /// Handles a heartbeat of a `consumer` or share group. The caller sends the outcome once the current revision is stored.
    ///
    /// # Errors
    /// Those of the protocol.
    pub fn consumer_heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        found: &Found,
        now_ms: u64,
    ) -> Result<consumer_group_heartbeat::Response<'static>, KafkaError> {
        match (heartbeat.group_type, self.group_type()) {
            (GroupType::Share, GroupType::Classic) if !heartbeat.is_join() => return Err(unknown_member()),
            (GroupType::Share, _) => self.make_share()?,
            (wanted, GroupType::Share) => return Err(self.is_not(wanted)),
            _ => {}
        }
        let response = match &mut self.kind {
            Kind::Consumer(group) => group.heartbeat(heartbeat, found, now_ms)?,
            Kind::Classic(classic) if heartbeat.is_join() => {
                let mut group = ConsumerGroup::upgrade(self.consumer_config, classic, found, now_ms)?;
                let response = group.heartbeat(heartbeat, found, now_ms)?;
                self.replies.append(&mut classic.replies);
                self.kind = Kind::Consumer(Box::new(group));
                response
            }
            Kind::Classic(_) => return Err(unknown_member()),
        };
        self.downgrade_if_classic(now_ms);
        Ok(response)
    }

    /// Handles a JoinGroup request.
    pub fn join(&mut self, token: T, join: Join, found: &Found, now_ms: u64) {
        match &mut self.kind {
            Kind::Classic(group) => group.join(token, join, now_ms),
            Kind::Consumer(group) if group.members() == 0 => {
                let mut classic = group.downgrade(self.classic_config, now_ms);
                classic.join(token, join, now_ms);
                if classic.is_vacant() {
                    self.replies.append(&mut classic.replies);
                } else {
                    self.kind = Kind::Classic(Box::new(classic));
                }
            }
            Kind::Consumer(group) => {
                self.replies.push((token, group.join(self.classic_config, &join, found, now_ms)));
                self.downgrade_if_classic(now_ms);
            }
        }
    }

    /// Handles a SyncGroup request.
    pub fn sync(&mut self, token: T, request: SyncRequest, now_ms: u64) {
        match &mut self.kind {
            Kind::Classic(group) => group.sync(token, request, now_ms),
            Kind::Consumer(group) => self.replies.push((token, group.sync(&request, now_ms))),
        }
    }

    /// Handles a classic Heartbeat.
    pub fn heartbeat(&mut self, member: &MemberRef, generation: i32, now_ms: u64) -> ErrorCode {
        match &mut self.kind {
            Kind::Classic(group) => group.heartbeat(member, generation, now_ms),
            Kind::Consumer(group) => group.classic_heartbeat(member, generation, now_ms),
        }
    }

    /// Handles a member of a LeaveGroup request. An administrator may remove members of either type by it.
    pub fn leave(&mut self, member: &MemberRef, now_ms: u64) -> ErrorCode {
        let code = match &mut self.kind {
            Kind::Classic(group) => group.leave(member, now_ms),
            Kind::Consumer(group) => group.classic_leave(member),
        };
        self.downgrade_if_classic(now_ms);
        code
    }

    /// Checks whether a client may commit offsets.
    ///
    /// # Errors
    /// It is no member, or has another generation or epoch.
    pub fn check_commit(&mut self, member: &MemberRef, generation: i32, now_ms: u64) -> Result<(), ErrorCode> {
        either!(&mut self.kind, group => group.check_commit(member, generation, now_ms))
    }

    /// The same for offsets that are part of a transaction.
    ///
    /// # Errors
    /// It names a member that is not there, or has another generation or epoch.
    pub fn check_transactional_commit(
        &mut self,
        member: &MemberRef,
        generation: i32,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        either!(&mut self.kind, group => group.check_transactional_commit(member, generation, now_ms))
    }

    /// Checks the member that an OffsetFetch names. A classic group does not care.
    ///
    /// # Errors
    /// It is no member, or has another epoch.
    pub fn check_fetch(&self, member: &MemberRef, epoch: i32) -> Result<(), ErrorCode> {
        match &self.kind {
            Kind::Classic(_) => Ok(()),
            Kind::Consumer(group) => group.check_epoch(member, epoch),
        }
    }

    /// Answers a waiting request whose connection has closed.
    pub fn cancel(&mut self, token: T, now_ms: u64)
    where
        T: PartialEq,
    {
        if let Kind::Classic(group) = &mut self.kind {
            group.cancel(token, now_ms);
        }
    }

    /// Handles the timeouts that have passed.
    pub fn tick(&mut self, now_ms: u64) {
        either!(&mut self.kind, group => group.tick(now_ms));
        self.downgrade_if_classic(now_ms);
    }

    /// When the first member is removed, unless it is heard from.
    pub fn session_ends_ms(&self) -> Option<u64> {
        match &self.kind {
            Kind::Classic(group) => group.session_ends_ms(),
            Kind::Consumer(group) => group.due_ms(),
        }
    }

    /// Gives every member its whole session timeout again.
    pub fn renew_sessions(&mut self, now_ms: u64) {
        either!(&mut self.kind, group => group.renew_sessions(now_ms));
    }

    /// When to call [`Self::tick`] next.
    pub fn due_ms(&self) -> Option<u64> {
        either!(&self.kind, group => group.due_ms())
    }

    /// The replies to joins and syncs that are ready.
    pub fn take_replies(&mut self) -> Vec<(T, Reply)> {
        if let Kind::Classic(group) = &mut self.kind {
            self.replies.append(&mut group.replies);
        }
        mem::take(&mut self.replies)
    }

    /// The name of its state.
    pub fn state(&self) -> &'static str {
        either!(&self.kind, group => group.state().name())
    }

    /// Its generation, or its epoch. One goes on from the other.
    pub fn generation(&self) -> i32 {
        match &self.kind {
            Kind::Classic(group) => group.generation(),
            Kind::Consumer(group) => group.epoch(),
        }
    }

    /// The number of members.
    pub fn members(&self) -> usize {
        either!(&self.kind, group => group.members())
    }

    /// Whether the group has neither members nor pending ids.
    pub fn is_vacant(&self) -> bool {
        match &self.kind {
            Kind::Classic(group) => group.is_vacant(),
            Kind::Consumer(group) => group.members() == 0,
        }
    }

    /// The protocol type of the members.
    pub fn protocol_type(&self) -> &str {
        match &self.kind {
            Kind::Classic(group) => group.protocol_type(),
            Kind::Consumer(group) if group.is_share() => GroupType::Share.name(),
            Kind::Consumer(_) => PROTOCOL_TYPE,
        }
    }

    /// What is stored of it beside the snapshot.
    pub fn presence(&self) -> Presence {
        Presence {
            state: self.state().into(),
            members: self.members() as u32,
            generation: self.generation(),
            protocol_type: self.protocol_type().into(),
            group_type: self.group_type(),
        }
    }

    /// An estimate of the group's size in memory, computed in constant time.
    pub fn memory_bytes(&self) -> usize {
        either!(&self.kind, group => group.memory_bytes())
    }

    /// Its description, if it has members.
    pub fn describe(&self) -> Option<Description> {
        (self.members() > 0).then(|| match &self.kind {
            Kind::Classic(group) => Description::Classic(group.describe()),
            Kind::Consumer(group) if group.is_share() => Description::Share(group.describe_share()),
            Kind::Consumer(group) => Description::Consumer(group.describe()),
        })
    }

    /// The topics that the members subscribe to. `None` stands for all.
    pub fn subscribed_topics(&self) -> Option<HashSet<&str>> {
        match &self.kind {
            Kind::Classic(group) => group.subscribed_topics(),
            Kind::Consumer(group) => Some(group.subscribed_topics()),
        }
    }

    /// A number that changes when the snapshot has to be stored again.
    pub fn revision(&self) -> u64 {
        either!(&self.kind, group => group.revision())
    }

    /// The group's snapshot, or nothing if no member could come back.
    pub fn snapshot(&self) -> Vec<u8> {
        either!(&self.kind, group => group.snapshot())
    }

    /// Lets a share group store changes of its snapshot. An older broker would miss them.
    pub fn allow_changes(&mut self) {
        if let Kind::Consumer(group) = &mut self.kind {
            group.allow_changes();
        }
    }

    /// What brings the stored snapshot up to date: a new one, or a change to append to it. The caller has to store that, or
    /// else to call [`forget_stored`](Self::forget_stored).
    pub fn take_unstored(&mut self) -> Vec<u8> {
        match &mut self.kind {
            Kind::Classic(group) => group.snapshot(),
            Kind::Consumer(group) => group.take_unstored(),
        }
    }

    /// Notes that the store has no snapshot.
    pub fn forget_stored(&mut self) {
        if let Kind::Consumer(group) = &mut self.kind {
            group.forget_stored();
        }
    }

    fn downgrade_if_classic(&mut self, now_ms: u64) {
        if let Kind::Consumer(group) = &self.kind
            && group.has_only_classic_members()
        {
            self.kind = Kind::Classic(Box::new(group.downgrade(self.classic_config, now_ms)));
        }
    }
}
