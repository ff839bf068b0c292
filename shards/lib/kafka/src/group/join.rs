//! JoinGroup: who is admitted, and whether a join needs a rebalance.

use queen_wire::kafka::{ErrorCode, join_group};

use super::{
    Group, GroupState, Join, MEMBERS_MAX, MemberRef, Reply,
    members::{Member, MemberId, Waiter},
    profile::Profile,
    rebalance::Phase,
};

/// From this version on, a dynamic member first fetches an id and then joins with it.
pub const MEMBER_ID_REQUIRED_VERSION: i16 = 4;

/// From this version on, a leader can be told to keep the current assignments.
const SKIP_ASSIGNMENT_VERSION: i16 = 9;

/// How long a new member may wait for its first generation. Kafka has the same limit.
const NEW_MEMBER_TIMEOUT_MS: u64 = 5 * 60_000;

/// How much of a client id or instance id goes into a member id, which has to fit in a string of the protocol.
const ID_PREFIX_BYTES_MAX: usize = 255;

/// An id for the sender of a join: its instance id or client id, followed by a UUID.
pub fn member_id_for(join: &Join) -> String {
    let name = join.member.instance_id.as_ref().unwrap_or(&join.client_id);
    let prefix = &name[..name.floor_char_boundary(ID_PREFIX_BYTES_MAX)];
    let hex = format!("{:032x}", join.entropy);
    [prefix, &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

impl<T: Copy> Group<T> {
    /// Handles a JoinGroup request. The token gets one [`Reply::Join`], now or when the join phase ends.
    pub fn join(&mut self, token: T, join: Join, now_ms: u64) {
        if let Err(code) = self.try_join(token, &join, now_ms) {
            self.replies.push((token, Reply::join_error(code, &join.member.member_id)));
        }
    }

    fn try_join(&mut self, token: T, join: &Join, now_ms: u64) -> Result<(), ErrorCode> {
        let session_timeout_ms = self.config.check_session_timeout(join.session_timeout_ms);
        let profile = Profile::new(join, session_timeout_ms.map_err(|_| ErrorCode::INVALID_SESSION_TIMEOUT)?);
        let previous = self.previous_entry(&join.member)?;
        let has_id = !join.member.member_id.is_empty();
        let id = if has_id { join.member.member_id.as_str().into() } else { self.new_member_id(join)? };
        let instance_id = match previous {
            Some(previous) => previous.instance_id.clone(),
            None => join.member.instance_id.as_deref().map(Into::into),
        };
        let mut member = Member::new(id, instance_id, profile);
        member.session.knows_id = has_id;
        self.check_admission(&member, previous, &join.protocol_type)?;

        match previous.map(|previous| previous.id.clone()) {
            Some(_) if has_id => self.rejoin(token, member, now_ms),
            Some(old_id) => self.replace_static_member(token, &old_id, member, join.version, now_ms),
            None if !has_id && member.instance_id.is_none() && join.version >= MEMBER_ID_REQUIRED_VERSION => {
                self.replies.push((token, Reply::join_error(ErrorCode::MEMBER_ID_REQUIRED, &member.id)));
                self.members.insert_pending(member.id, now_ms + member.profile.session_timeout_ms);
            }
            None => self.add_member(token, member, &join.protocol_type, now_ms),
        }
        Ok(())
    }

    /// The entry that a join replaces: the sender's own, or that of an earlier process with its instance id.
    fn previous_entry(&self, sender: &MemberRef) -> Result<Option<&Member<T>>, ErrorCode> {
        match &sender.instance_id {
            None if sender.member_id.is_empty() || self.members.is_pending(&sender.member_id) => Ok(None),
            Some(instance_id) if sender.member_id.is_empty() => Ok(self.members.get_static(instance_id)),
            _ => self.members.identify(sender).map(Some),
        }
    }

    /// If the id is taken, the error makes the client try again.
    fn new_member_id(&self, join: &Join) -> Result<MemberId, ErrorCode> {
        let id = member_id_for(join);
        if self.members.get(&id).is_some() || self.members.is_pending(&id) {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        Ok(id.into())
    }

    fn check_admission(
        &self,
        member: &Member<T>,
        previous: Option<&Member<T>>,
        protocol_type: &str,
    ) -> Result<(), ErrorCode> {
        let type_fits =
            if self.members.is_empty() { !protocol_type.is_empty() } else { protocol_type == self.protocol_type };
        if !type_fits || !self.members.has_common_protocol(&member.profile, previous) {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        let is_counted = previous.is_some() || self.members.is_pending(&member.id);
        if !is_counted && self.members.ids_in_use() >= MEMBERS_MAX {
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        }
        self.check_memory(member.base_bytes(), previous.map_or(0, Member::base_bytes))
    }

    fn add_member(&mut self, token: T, mut member: Member<T>, protocol_type: &str, now_ms: u64) {
        match &mut self.phase {
            Phase::Empty => {
                self.protocol_type = protocol_type.to_owned();
                self.leader = member.id.clone();
            }
            Phase::JoinDelay { has_grown, .. } => *has_grown = true,
            _ => {}
        }
        member.session.expires_ms = Some(now_ms + NEW_MEMBER_TIMEOUT_MS);
        self.await_next_generation(token, member, now_ms);
    }

    /// A member that repeats its join has probably lost the response. The leader of a stable group is the exception:
    /// it joins because it wants to assign again.
    fn rejoin(&mut self, token: T, mut member: Member<T>, now_ms: u64) {
        self.fail_waiter(&member.id, ErrorCode::REBALANCE_IN_PROGRESS);
        let previous = self.members.remove(&member.id);
        let may_be_retry = match self.state() {
            GroupState::CompletingRebalance => true,
            GroupState::Stable => member.id != self.leader,
            GroupState::Empty | GroupState::PreparingRebalance => false,
        };
        if !may_be_retry || member.profile.protocols != previous.profile.protocols {
            return self.await_next_generation(token, member, now_ms);
        }
        self.revision += u64::from(member.profile != previous.profile);
        member.session = previous.session;
        let response = self.resume_generation(member, now_ms);
        self.replies.push((token, Reply::Join(response)));
    }

    /// Gives a static member's place to a new process. Only a stable group can do so without a rebalance: before that,
    /// the leader may be assigning to the old id.
    fn replace_static_member(&mut self, token: T, old_id: &str, mut member: Member<T>, version: i16, now_ms: u64) {
        self.fail_waiter(old_id, ErrorCode::FENCED_INSTANCE_ID);
        let previous = self.members.remove(old_id);
        self.revision += 1;
        let is_leader = previous.id == self.leader;
        if is_leader {
            self.leader = member.id.clone();
        }
        // The metadata is not compared as bytes: it lists the owned partitions, which a restart loses.
        let is_unchanged = member.profile.protocol_names().eq(previous.profile.protocol_names())
            && (!self.is_consumer_group() || member.profile.has_same_topics(&previous.profile));
        if self.state() != GroupState::Stable || !is_unchanged {
            return self.await_next_generation(token, member, now_ms);
        }
        member.session.assignment = previous.session.assignment;
        let mut response = self.resume_generation(member, now_ms);
        if version >= SKIP_ASSIGNMENT_VERSION {
            response.skip_assignment = is_leader;
        } else if is_leader {
            // An older client skips the assignment only if it takes itself for a follower.
            response.leader = old_id.to_owned().into();
            response.members.clear();
        }
        self.replies.push((token, Reply::Join(response)));
    }

    fn await_next_generation(&mut self, token: T, mut member: Member<T>, now_ms: u64) {
        member.session.waiter = Some(Waiter::Join(token));
        self.members.insert(member);
        self.start_rebalance(now_ms);
        self.complete_join_if_ready(now_ms);
    }

    fn resume_generation(&mut self, mut member: Member<T>, now_ms: u64) -> join_group::Response<'static> {
        let id = member.id.clone();
        member.session.knows_id = true;
        self.members.insert(member);
        self.members.renew(&id, now_ms);
        self.join_response(&id)
    }

    pub(super) fn join_response(&self, id: &MemberId) -> join_group::Response<'static> {
        let entry = |member: &Member<T>| join_group::Member {
            member_id: member.id.to_string().into(),
            group_instance_id: member.instance_id.as_ref().map(|id| id.to_string().into()),
            metadata: queen_coop::copy(member.profile.metadata(&self.protocol_name)).into(),
        };
        join_group::Response {
            generation_id: self.generation,
            protocol_type: Some(self.protocol_type.clone().into()),
            protocol_name: Some(self.protocol_name.clone().into()),
            leader: self.leader.to_string().into(),
            member_id: id.to_string().into(),
            members: if *id == self.leader { self.members.iter().map(entry).collect() } else { Vec::new() },
            ..Default::default()
        }
    }
}
