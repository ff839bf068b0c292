//! The members of a group, with the indexes and totals that spare a heartbeat from visiting all of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Index,
    sync::Arc,
};

use hashbrown::HashSet;
use queen_wire::kafka::ErrorCode;

use super::{
    AWAY, Assignor, JOINING, Subscription,
    partitions::{Partition, Partitions},
};
use crate::group::{
    MemberRef,
    members::MemberId,
    profile::{Profile, Supporters},
};

/// An estimate of what a member takes in the trees of [`Members`], without what it points to.
const MEMBER_OVERHEAD_BYTES: usize = 512;

/// The partitions that some member reads, or may still be reading.
pub type Held = HashSet<Partition>;

#[derive(Debug)]
pub struct Member {
    pub id: MemberId,
    pub declared: Declaration,
    pub progress: Progress,
}

impl Member {
    pub fn is_classic(&self) -> bool {
        self.declared.is_classic()
    }

    /// Whether it is static, and has said that it will be back.
    pub fn is_away(&self) -> bool {
        self.progress.epoch == AWAY
    }

    /// By when it has to do what it is told now.
    pub fn deadline_from(&self, now_ms: u64) -> u64 {
        now_ms + self.declared.profile.rebalance_timeout_ms
    }

    fn expiry(&self) -> (u64, MemberId) {
        let session_ends_ms = self.progress.heard_ms + self.declared.profile.session_timeout_ms;
        (session_ends_ms.min(self.progress.deadline_ms.unwrap_or(u64::MAX)), self.id.clone())
    }
}

/// What a member has said of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declaration {
    pub instance_id: Option<Arc<str>>,
    /// Only a classic member has protocols.
    pub profile: Profile,
    pub rack_id: Option<String>,
    pub assignor: Option<Assignor>,
    pub subscription: Arc<Subscription>,
}

impl Declaration {
    pub fn is_classic(&self) -> bool {
        !self.profile.protocols.is_empty()
    }

    /// The size of a member with this id, without its partitions and its subscription, which others may share.
    pub fn memory_bytes(&self, id: &str) -> usize {
        let texts = [Some(id), self.instance_id.as_deref(), self.rack_id.as_deref()];
        MEMBER_OVERHEAD_BYTES + texts.into_iter().flatten().map(str::len).sum::<usize>() + self.profile.memory_bytes()
    }
}

/// How far a member has come.
#[derive(Debug, Default)]
pub struct Progress {
    pub epoch: i32,
    /// The epoch before this one, and the one that the member sent then. They differ if it had missed a response.
    pub previous_epochs: [i32; 2],
    /// Whether it may have been given a later epoch, which a share group need not store.
    pub may_be_ahead: bool,
    /// What it is to read in the end, what it may read now, and what it has been told to give up.
    pub target: Partitions,
    pub assigned: Partitions,
    pub revoking: Partitions,
    /// If it had not listed those yet: from when on it is taken not to read them, unless it says so. One that has missed
    /// the response with them has nothing to confirm.
    pub unlisted_from_ms: Option<u64>,
    pub heard_ms: u64,
    /// By when it has to give up partitions. For a classic member: by when it has to join or sync.
    pub deadline_ms: Option<u64>,
}

impl Progress {
    pub fn new(now_ms: u64) -> Self {
        Self { epoch: JOINING, heard_ms: now_ms, ..Self::default() }
    }

    pub fn held(&self) -> impl Iterator<Item = &Partition> {
        self.assigned.iter().chain(self.revoking.iter())
    }

    pub fn has_reached_target(&self) -> bool {
        self.revoking.is_empty() && self.assigned == self.target
    }

    fn partitions(&self) -> usize {
        self.target.len() + self.assigned.len() + self.revoking.len()
    }
}

/// Deadlines and totals over the progress of all members.
#[derive(Debug, Default)]
struct ProgressIndex {
    expiries: BTreeSet<(u64, MemberId)>,
    /// How many members have reached their targets, by their epoch.
    settled: BTreeMap<i32, usize>,
    partitions: usize,
}

impl ProgressIndex {
    fn add(&mut self, member: &Member) {
        self.expiries.insert(member.expiry());
        self.partitions += member.progress.partitions();
        if member.progress.has_reached_target() {
            *self.settled.entry(member.progress.epoch).or_default() += 1;
        }
    }

    fn remove(&mut self, member: &Member) {
        self.expiries.remove(&member.expiry());
        self.partitions -= member.progress.partitions();
        if member.progress.has_reached_target() {
            let count = self.settled.get_mut(&member.progress.epoch).expect("the member was counted");
            *count -= 1;
            if *count == 0 {
                self.settled.remove(&member.progress.epoch);
            }
        }
    }
}

#[derive(Debug, Default)]
pub struct Members {
    by_id: BTreeMap<MemberId, Member>,
    /// The member that holds each instance id.
    instances: BTreeMap<Arc<str>, MemberId>,
    held: Held,
    progress: ProgressIndex,
    /// The number of classic members, and their protocols.
    classic: usize,
    supporters: Supporters,
    declared_bytes: usize,
}

impl Members {
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn classic(&self) -> usize {
        self.classic
    }

    pub fn settled_at(&self, epoch: i32) -> usize {
        self.progress.settled.get(&epoch).copied().unwrap_or(0)
    }

    pub fn declared_bytes(&self) -> usize {
        self.declared_bytes
    }

    pub fn partition_bytes(&self) -> usize {
        (self.progress.partitions + self.held.capacity()) * size_of::<Partition>()
    }

    pub fn next_expiry(&self) -> Option<&(u64, MemberId)> {
        self.progress.expiries.first()
    }

    pub fn is_held(&self, partition: &Partition) -> bool {
        self.held.contains(partition)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.by_id.values()
    }

    pub fn ids(&self) -> Vec<MemberId> {
        self.by_id.keys().cloned().collect()
    }

    pub fn get(&self, id: &str) -> Option<&Member> {
        self.by_id.get(id)
    }

    /// The member that holds an instance id, if there is an id and a holder.
    pub fn get_static(&self, instance_id: Option<&str>) -> Option<&Member> {
        self.get(self.instances.get(instance_id?)?)
    }

    /// Finds the sender of a request. A sender whose instance id has passed to another member is fenced.
    pub fn identify(&self, sender: &MemberRef) -> Result<&Member, ErrorCode> {
        let member = match sender.instance_id.as_deref() {
            None => self.get(&sender.member_id),
            instance_id => self.get_static(instance_id),
        };
        match member {
            Some(member) if *member.id == sender.member_id => Ok(member),
            Some(_) => Err(ErrorCode::FENCED_INSTANCE_ID),
            None => Err(ErrorCode::UNKNOWN_MEMBER_ID),
        }
    }

    /// Adds a member. No other one may hold any of its partitions.
    pub fn insert(&mut self, member: Member) {
        for partition in member.progress.held() {
            assert!(self.held.insert(*partition), "a partition has one holder");
        }
        self.progress.add(&member);
        self.classic += usize::from(member.is_classic());
        self.supporters.add(&member.declared.profile);
        self.declared_bytes += member.declared.memory_bytes(&member.id);
        if let Some(instance_id) = &member.declared.instance_id {
            self.instances.insert(instance_id.clone(), member.id.clone());
        }
        self.by_id.insert(member.id.clone(), member);
    }

    pub fn remove(&mut self, id: &str) -> Member {
        let member = self.by_id.remove(id).expect("the id is a member's");
        for partition in member.progress.held() {
            self.held.remove(partition);
        }
        self.progress.remove(&member);
        self.classic -= usize::from(member.is_classic());
        self.supporters.remove(&member.declared.profile);
        self.declared_bytes -= member.declared.memory_bytes(id);
        if let Some(instance_id) = &member.declared.instance_id {
            self.instances.remove(instance_id);
        }
        member
    }

    /// Changes a member's progress. `change` keeps what is held in step with it.
    pub fn update<R>(&mut self, id: &str, change: impl FnOnce(&mut Progress, &mut Held) -> R) -> R {
        let member = self.by_id.get_mut(id).expect("the id is a member's");
        self.progress.remove(member);
        let result = change(&mut member.progress, &mut self.held);
        self.progress.add(member);
        result
    }

    /// Restarts the member's session timeout.
    pub fn renew(&mut self, id: &str, now_ms: u64) {
        self.update(id, |progress, _| progress.heard_ms = now_ms);
    }

    /// Whether the profile has a protocol that all classic members support, apart from the one that it replaces. They
    /// need one when the group turns classic again.
    pub fn has_common_protocol(&self, profile: &Profile, previous: Option<&Member>) -> bool {
        let previous = previous.filter(|member| member.is_classic()).map(|member| &member.declared.profile);
        self.supporters.agree_with(profile, self.classic, previous)
    }

    /// The assignor that most members ask for. The default wins a tie.
    pub fn elect_assignor(&self) -> Assignor {
        let votes = |assignor| self.iter().filter(|member| member.declared.assignor == Some(assignor)).count();
        if votes(Assignor::Range) > votes(Assignor::Uniform) { Assignor::Range } else { Assignor::Uniform }
    }
}

impl Index<&str> for Members {
    type Output = Member;

    fn index(&self, id: &str) -> &Member {
        &self.by_id[id]
    }
}
