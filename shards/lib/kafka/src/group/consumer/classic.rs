//! Classic consumers as members of such a group.
//!
//! Their heartbeat tells them to join again whenever there is a step for them. The join takes that step, by the partitions
//! that its metadata lists as owned, and the sync tells them the result. Both are answered at once, and nobody leads.
//! Their generation is their epoch.

use std::{collections::HashSet, sync::Arc};

use queen_wire::kafka::{
    ErrorCode,
    consumer_protocol::{self, Assignment, PROTOCOL_TYPE},
    join_group, sync_group,
};

use super::{
    ConsumerGroup, Found, Subscription,
    members::{Declaration, Member},
    partitions::{Partition, Partitions},
    reconcile::Reads,
};
use crate::group::{
    GroupConfig, Join, MemberRef, Reply, SyncRequest,
    join::{MEMBER_ID_REQUIRED_VERSION, member_id_for},
    members::MemberId,
    profile::Profile,
};

/// The subscription in a consumer's metadata, unless it is too large.
pub fn subscription_in(metadata: &consumer_protocol::Subscription<'_>) -> Option<Arc<Subscription>> {
    Some(Arc::new(Subscription { names: Subscription::sorted_names(&metadata.topics).ok()?, regex: None }))
}

/// The subscription of a join, if that is a consumer's.
pub fn subscription_of(join: &Join) -> Option<Arc<Subscription>> {
    subscription_in(&metadata_of(join)?)
}

fn metadata_of(join: &Join) -> Option<consumer_protocol::Subscription<'_>> {
    let (_, metadata) = join.protocols.first().filter(|_| join.protocol_type == PROTOCOL_TYPE)?;
    consumer_protocol::Subscription::decode(metadata).ok()
}

impl ConsumerGroup {
    pub(in crate::group) fn join(&mut self, config: GroupConfig, join: &Join, found: &Found, now_ms: u64) -> Reply {
        self.try_join(config, join, found, now_ms)
            .unwrap_or_else(|code| Reply::join_error(code, &join.member.member_id))
    }

    fn try_join(&mut self, config: GroupConfig, join: &Join, found: &Found, now_ms: u64) -> Result<Reply, ErrorCode> {
        let session_timeout_ms = config.check_session_timeout(join.session_timeout_ms);
        let profile = Profile::new(join, session_timeout_ms.map_err(|_| ErrorCode::INVALID_SESSION_TIMEOUT)?);
        let MemberRef { member_id, instance_id } = &join.member;
        let previous = match instance_id {
            Some(_) if !member_id.is_empty() => Some(self.members.identify(&join.member)?),
            Some(_) => self.members.get_static(instance_id.as_deref()),
            None => self.members.get(member_id),
        };
        let metadata = metadata_of(join).filter(|_| self.members.has_common_protocol(&profile, previous));
        let metadata = metadata.ok_or(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)?;
        let id = MemberId::from(if member_id.is_empty() { member_id_for(join) } else { member_id.clone() });
        if member_id.is_empty() && instance_id.is_none() && join.version >= MEMBER_ID_REQUIRED_VERSION {
            return Ok(Reply::join_error(ErrorCode::MEMBER_ID_REQUIRED, &id));
        }
        let declared = Declaration {
            instance_id: previous
                .map_or(instance_id.as_deref().map(Into::into), |member| member.declared.instance_id.clone()),
            profile,
            rack_id: metadata.rack_id.map(str::to_owned),
            assignor: None,
            subscription: subscription_in(&metadata).ok_or(ErrorCode::GROUP_MAX_SIZE_REACHED)?,
        };
        let previous_id = previous.map(|member| member.id.clone());
        self.enroll(&id, declared, previous_id.as_deref(), found, now_ms).map_err(|error| error.code)?;
        self.compute_targets(&id, now_ms);
        let (member, owned) = (&self.members[&id], self.owned(&id, &metadata));
        let (epoch, deadline_ms) = (member.progress.epoch, member.deadline_from(now_ms));
        self.reconcile(&id, epoch, Reads::Exactly(&owned), now_ms);
        self.members.update(&id, |progress, _| progress.deadline_ms = Some(deadline_ms));
        Ok(Reply::Join(join_group::Response {
            generation_id: self.members[&id].progress.epoch,
            protocol_type: Some(PROTOCOL_TYPE.into()),
            protocol_name: Some(join.protocols[0].0.clone().into()),
            member_id: id.to_string().into(),
            ..Default::default()
        }))
    }

    /// Those of a member's partitions that its metadata lists.
    fn owned(&self, id: &str, metadata: &consumer_protocol::Subscription<'_>) -> Partitions {
        let listed = metadata.owned.iter().flat_map(|(name, indexes)| indexes.iter().map(|index| (*name, *index)));
        let listed = HashSet::<_>::from_iter(listed);
        let is_listed =
            |partition: &Partition| listed.contains(&(&*self.topic_names[&partition.topic], partition.index));
        self.members[id].progress.held().copied().filter(is_listed).collect()
    }

    pub(in crate::group) fn sync(&mut self, request: &SyncRequest, now_ms: u64) -> Reply {
        self.try_sync(request, now_ms).map_or_else(Reply::sync_error, Reply::Sync)
    }

    fn try_sync(&mut self, request: &SyncRequest, now_ms: u64) -> Result<sync_group::Response<'static>, ErrorCode> {
        let id = self.check_in_classic(&request.member, request.generation, now_ms)?;
        let member = &self.members[&id];
        let protocol = &member.declared.profile.protocols[0];
        if request.protocol_type.as_ref().is_some_and(|expected| expected != PROTOCOL_TYPE)
            || request.protocol_name.as_ref().is_some_and(|expected| *expected != protocol.name)
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        // One that has to give up partitions learns which from this response, so it gets one in any case.
        if member.progress.epoch != self.assignment_epoch && member.progress.revoking.is_empty() {
            return Err(self.recall(&id, now_ms));
        }
        let version = protocol.metadata.first_chunk().map_or(0, |bytes| i16::from_be_bytes(*bytes));
        let partitions =
            member.progress.assigned.by_topic().map(|(topic, indexes)| (&*self.topic_names[&topic], indexes));
        let response = sync_group::Response {
            protocol_type: Some(PROTOCOL_TYPE.into()),
            protocol_name: Some(protocol.name.clone().into()),
            assignment: Assignment { partitions: partitions.collect(), user_data: None }.encode(version).into(),
            ..Default::default()
        };
        self.members.update(&id, |progress, _| progress.deadline_ms = None);
        Ok(response)
    }

    pub(in crate::group) fn classic_heartbeat(
        &mut self,
        sender: &MemberRef,
        generation: i32,
        now_ms: u64,
    ) -> ErrorCode {
        match self.check_in_classic(sender, generation, now_ms) {
            Ok(id) if self.has_step_for(&self.members[&id]) => self.recall(&id, now_ms),
            Ok(_) => ErrorCode::NONE,
            Err(code) => code,
        }
    }

    /// Whether a join would take the member further. One that waits for partitions is only called when all are free,
    /// because it may stop reading to join.
    fn has_step_for(&self, Member { progress, .. }: &Member) -> bool {
        let mut missing = progress.target.iter().filter(|partition| !progress.assigned.has(partition));
        progress.epoch != self.epoch
            || !progress.revoking.is_empty()
            || !progress.has_reached_target() && !missing.any(|partition| self.members.is_held(partition))
    }

    /// Tells a member to join again, within its rebalance timeout from the first time that it is told.
    fn recall(&mut self, id: &str, now_ms: u64) -> ErrorCode {
        let deadline_ms = self.members[id].deadline_from(now_ms);
        self.members.update(id, |progress, _| progress.deadline_ms = progress.deadline_ms.or(Some(deadline_ms)));
        ErrorCode::REBALANCE_IN_PROGRESS
    }

    /// Removes a member of either type. The instance id alone is enough to name a static one.
    pub(in crate::group) fn classic_leave(&mut self, member: &MemberRef) -> ErrorCode {
        let found = match self.members.get_static(member.instance_id.as_deref()) {
            Some(holder) if member.member_id.is_empty() => Ok(holder),
            _ => self.members.identify(member),
        };
        found.map(|member| member.id.clone()).map(|id| self.evict(&id)).err().unwrap_or_default()
    }

    /// Checks that the sender is a classic member with this generation, and renews its session.
    fn check_in_classic(&mut self, sender: &MemberRef, generation: i32, now_ms: u64) -> Result<MemberId, ErrorCode> {
        let member = self.members.identify(sender)?;
        let id = member.is_classic().then(|| member.id.clone()).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        self.check_epoch(sender, generation)?;
        self.members.renew(&id, now_ms);
        Ok(id)
    }
}
