//! The members of a group, with the indexes and totals that spare a request from visiting all of them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Index,
    sync::Arc,
};

use queen_wire::kafka::ErrorCode;

use super::{
    MemberRef,
    profile::{Profile, Supporters},
};

/// Estimates of what an entry takes in the trees of [`Members`], without the strings that it points to.
const MEMBER_OVERHEAD_BYTES: usize = 384;
const PENDING_ID_OVERHEAD_BYTES: usize = 96;

pub type MemberId = Arc<str>;

/// The token of a request that waits for other members.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Waiter<T> {
    Join(T),
    Sync(T),
}

#[derive(Debug)]
pub struct Member<T> {
    pub id: MemberId,
    pub instance_id: Option<Arc<str>>,
    pub profile: Profile,
    pub session: Session<T>,
}

impl<T> Member<T> {
    pub fn new(id: MemberId, instance_id: Option<Arc<str>>, profile: Profile) -> Self {
        let session =
            Session { waiter: None, expires_ms: None, knows_id: false, owes_sync: false, assignment: Vec::new() };
        Self { id, instance_id, profile, session }
    }

    /// Whether its client could name it on a new connection.
    pub fn can_return(&self) -> bool {
        self.session.knows_id || self.instance_id.is_some()
    }

    /// The member's size without its assignment.
    pub fn base_bytes(&self) -> usize {
        MEMBER_OVERHEAD_BYTES
            + self.id.len()
            + self.instance_id.as_deref().map_or(0, str::len)
            + self.profile.memory_bytes()
    }
}

/// The part of a member that changes between its joins.
#[derive(Debug)]
pub struct Session<T> {
    pub waiter: Option<Waiter<T>>,
    /// `None` while the member waits for others, unless it is new.
    pub expires_ms: Option<u64>,
    /// Whether the member's id has been sent to the client.
    pub knows_id: bool,
    /// Whether the member has joined this generation and not yet asked for its assignment.
    pub owes_sync: bool,
    pub assignment: Vec<u8>,
}

impl<T> Session<T> {
    pub fn is_joining(&self) -> bool {
        matches!(self.waiter, Some(Waiter::Join(_)))
    }
}

/// Deadlines and totals over all sessions.
#[derive(Debug, Default)]
struct SessionIndex {
    /// Includes the pending ids.
    expiries: BTreeSet<(u64, MemberId)>,
    joining: usize,
    assignment_bytes: usize,
}

impl SessionIndex {
    fn add<T>(&mut self, Member { id, session, .. }: &Member<T>) {
        self.joining += usize::from(session.is_joining());
        self.assignment_bytes += session.assignment.len();
        if let Some(expires_ms) = session.expires_ms {
            self.expiries.insert((expires_ms, id.clone()));
        }
    }

    fn remove<T>(&mut self, Member { id, session, .. }: &Member<T>) {
        self.joining -= usize::from(session.is_joining());
        self.assignment_bytes -= session.assignment.len();
        if let Some(expires_ms) = session.expires_ms {
            self.expiries.remove(&(expires_ms, id.clone()));
        }
    }
}

#[derive(Debug)]
pub struct Members<T> {
    by_id: BTreeMap<MemberId, Member<T>>,
    /// The ids that clients have been told to join with, and when each expires.
    pending_ids: BTreeMap<MemberId, u64>,
    /// The member that holds each instance id.
    instances: BTreeMap<Arc<str>, MemberId>,
    supporters: Supporters,
    sessions: SessionIndex,
    base_bytes: usize,
}

impl<T> Members<T> {
    pub fn new() -> Self {
        Self {
            by_id: BTreeMap::new(),
            pending_ids: BTreeMap::new(),
            instances: BTreeMap::new(),
            supporters: Supporters::default(),
            sessions: SessionIndex::default(),
            base_bytes: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The number of members and pending ids.
    pub fn ids_in_use(&self) -> usize {
        self.by_id.len() + self.pending_ids.len()
    }

    pub fn have_all_joined(&self) -> bool {
        self.sessions.joining == self.ids_in_use()
    }

    pub fn memory_bytes(&self) -> usize {
        self.base_bytes + self.sessions.assignment_bytes
    }

    pub fn next_expiry(&self) -> Option<&(u64, MemberId)> {
        self.sessions.expiries.first()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Member<T>> {
        self.by_id.values().inspect(|_| queen_coop::spend_bytes(queen_coop::UNIT_BYTES / 4))
    }

    pub fn ids_where(&self, predicate: impl Fn(&Member<T>) -> bool) -> Vec<MemberId> {
        self.iter().filter(|member| predicate(member)).map(|member| member.id.clone()).collect()
    }

    pub fn get(&self, id: &str) -> Option<&Member<T>> {
        self.by_id.get(id)
    }

    pub fn get_static(&self, instance_id: &str) -> Option<&Member<T>> {
        self.get(self.instances.get(instance_id)?)
    }

    /// Finds the sender of a request. A sender whose instance id has passed to another member is fenced.
    pub fn identify(&self, sender: &MemberRef) -> Result<&Member<T>, ErrorCode> {
        let member = match &sender.instance_id {
            Some(instance_id) => self.get_static(instance_id),
            None => self.get(&sender.member_id),
        };
        match member {
            Some(member) if *member.id == sender.member_id => Ok(member),
            Some(_) => Err(ErrorCode::FENCED_INSTANCE_ID),
            None => Err(ErrorCode::UNKNOWN_MEMBER_ID),
        }
    }

    pub fn insert(&mut self, member: Member<T>) {
        self.remove_pending(&member.id);
        self.base_bytes += member.base_bytes();
        self.sessions.add(&member);
        self.supporters.add(&member.profile);
        if let Some(instance_id) = &member.instance_id {
            self.instances.insert(instance_id.clone(), member.id.clone());
        }
        self.by_id.insert(member.id.clone(), member);
    }

    pub fn remove(&mut self, id: &str) -> Member<T> {
        let member = self.by_id.remove(id).expect("the id is a member's");
        self.base_bytes -= member.base_bytes();
        self.sessions.remove(&member);
        self.supporters.remove(&member.profile);
        if let Some(instance_id) = &member.instance_id {
            self.instances.remove(instance_id);
        }
        member
    }

    pub fn update<R>(&mut self, id: &str, change: impl FnOnce(&mut Session<T>) -> R) -> R {
        let member = self.by_id.get_mut(id).expect("the id is a member's");
        self.sessions.remove(member);
        let result = change(&mut member.session);
        self.sessions.add(member);
        result
    }

    /// Restarts the member's session timeout, unless it waits.
    pub fn renew(&mut self, id: &str, now_ms: u64) {
        let member = &self[id];
        if member.session.waiter.is_none() {
            let expires_ms = now_ms + member.profile.session_timeout_ms;
            self.update(id, |session| session.expires_ms = Some(expires_ms));
        }
    }

    pub fn is_pending(&self, id: &str) -> bool {
        self.pending_ids.contains_key(id)
    }

    pub fn insert_pending(&mut self, id: MemberId, expires_ms: u64) {
        self.base_bytes += PENDING_ID_OVERHEAD_BYTES + id.len();
        self.sessions.expiries.insert((expires_ms, id.clone()));
        self.pending_ids.insert(id, expires_ms);
    }

    /// Returns whether the id was pending.
    pub fn remove_pending(&mut self, id: &str) -> bool {
        let Some((id, expires_ms)) = self.pending_ids.remove_entry(id) else { return false };
        self.base_bytes -= PENDING_ID_OVERHEAD_BYTES + id.len();
        self.sessions.expiries.remove(&(expires_ms, id));
        true
    }

    /// Whether the profile has a protocol that all members support, apart from the one that it replaces.
    pub fn has_common_protocol(&self, profile: &Profile, previous: Option<&Member<T>>) -> bool {
        self.supporters.agree_with(profile, self.len(), previous.map(|member| &member.profile))
    }

    /// Each member votes for its favourite among the protocols that all support. The leader's order breaks a tie.
    pub fn elect_protocol(&self, leader: &str) -> &str {
        let is_common = |name: &&str| self.supporters.of(name) == self.len();
        let mut votes = BTreeMap::<_, usize>::new();
        for name in self.iter().filter_map(|member| member.profile.protocol_names().find(is_common)) {
            *votes.entry(name).or_default() += 1;
        }
        self[leader]
            .profile
            .protocol_names()
            .min_by_key(|name| Reverse(votes.get(name)))
            .expect("a member has a protocol")
    }
}

impl<T> Index<&str> for Members<T> {
    type Output = Member<T>;

    fn index(&self, id: &str) -> &Member<T> {
        &self.by_id[id]
    }
}
