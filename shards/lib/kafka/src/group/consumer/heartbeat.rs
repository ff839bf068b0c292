//! ConsumerGroupHeartbeat: who is admitted, who is fenced, and what a member is told.

use std::mem;

use queen_wire::kafka::{
    ErrorCode,
    consumer_group_heartbeat::{Assignment, Response, TopicPartitions},
};

use super::{
    AWAY, ConsumerGroup, Found, Heartbeat, JOINING, LEAVING,
    members::{Declaration, Member},
    reconcile::{Reads, release},
    unknown_member,
};
use crate::{
    KafkaError,
    group::{
        members::MemberId,
        profile::{Profile, rebalance_timeout_ms},
    },
};

impl ConsumerGroup {
    pub(in crate::group) fn heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        found: &Found,
        now_ms: u64,
    ) -> Result<Response<'static>, KafkaError> {
        let previous = match heartbeat.epoch {
            LEAVING | AWAY => return self.leave(heartbeat, now_ms),
            JOINING => self.predecessor(heartbeat)?,
            _ => Some(self.check_in(heartbeat)?),
        };
        let may_have_missed_it =
            heartbeat.is_full() || previous.is_some_and(|member| member.progress.epoch != heartbeat.epoch);
        let declared = self.declaration(heartbeat, previous.filter(|_| !heartbeat.is_join()));
        let (id, previous_id) =
            (MemberId::from(&*heartbeat.member.member_id), previous.map(|member| member.id.clone()));
        self.enroll(&id, declared, previous_id.as_deref(), found, now_ms)?;
        if self.is_share() {
            return Ok(self.answer_share_member(heartbeat, now_ms));
        }
        self.compute_targets(&id, now_ms);
        let reads = match &heartbeat.owned {
            Some(owned) if heartbeat.is_join() => Reads::Exactly(owned),
            Some(owned) => Reads::SoFar(owned),
            None => Reads::Unchanged,
        };
        let has_changed = self.reconcile(&id, heartbeat.epoch, reads, now_ms);

        let progress = &self.members[&id].progress;
        let topics =
            progress.assigned.by_topic().map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions });
        Ok(Response {
            member_id: Some(id.to_string().into()),
            member_epoch: progress.epoch,
            heartbeat_interval_ms: self.config.heartbeat_interval_ms as i32,
            assignment: (has_changed || may_have_missed_it).then(|| Assignment { topic_partitions: topics.collect() }),
            ..Response::default()
        })
    }

    /// The entry that a join replaces: the sender's own, or that of an earlier process with its instance id.
    fn predecessor(&self, Heartbeat { member: sender, .. }: &Heartbeat) -> Result<Option<&Member>, KafkaError> {
        match self.members.get_static(sender.instance_id.as_deref()) {
            // A classic member does not say when it stops.
            Some(holder) if *holder.id == sender.member_id || holder.is_away() || holder.is_classic() => {
                Ok(Some(holder))
            }
            Some(_) => Err(KafkaError::new(
                ErrorCode::UNRELEASED_INSTANCE_ID,
                "Another member has this group.instance.id, until it leaves or its session ends",
            )),
            None => Ok(self.members.get(&sender.member_id)),
        }
    }

    /// Finds the sender, unless it is fenced. With its previous epoch it has only missed a response, as long as it reads
    /// nothing that is not its own.
    fn check_in(&self, heartbeat: &Heartbeat) -> Result<&Member, KafkaError> {
        let member = self.sender(heartbeat)?;
        let (progress, sent) = (&member.progress, heartbeat.epoch);
        let is_own = |partition| progress.assigned.has(partition) || progress.revoking.has(partition);
        let has_missed_response = progress.previous_epochs.contains(&sent)
            && !member.is_away()
            && heartbeat.owned.as_ref().is_some_and(|owned| owned.iter().all(is_own));
        let is_ahead = progress.may_be_ahead && (progress.epoch..=self.epoch).contains(&sent);
        if sent == progress.epoch || has_missed_response || is_ahead {
            return Ok(member);
        }
        let epoch = progress.epoch;
        Err(KafkaError::new(
            ErrorCode::FENCED_MEMBER_EPOCH,
            format_args!("The member's epoch is {epoch}, not {sent}; it has to give up its partitions and join again"),
        ))
    }

    fn sender(&self, heartbeat: &Heartbeat) -> Result<&Member, KafkaError> {
        match self.members.identify(&heartbeat.member) {
            Ok(member) if !member.is_classic() => Ok(member),
            Err(code @ ErrorCode::FENCED_INSTANCE_ID) => {
                Err(KafkaError::new(code, "Another member has taken this group.instance.id"))
            }
            _ => Err(unknown_member()),
        }
    }

    /// What the sender says of itself, together with what it has said before.
    fn declaration(&self, heartbeat: &Heartbeat, member: Option<&Member>) -> Declaration {
        let (before, session_timeout_ms) = (member.map(|member| &member.declared), self.config.session_timeout_ms);
        let instance_id = heartbeat.member.instance_id.as_deref().map(Into::into);
        let asked_ms =
            heartbeat.rebalance_timeout_ms.map(|asked_ms| rebalance_timeout_ms(asked_ms, session_timeout_ms));
        Declaration {
            instance_id: before.map_or(instance_id, |before| before.instance_id.clone()),
            profile: Profile {
                client_id: heartbeat.client_id.clone(),
                client_host: heartbeat.client_host.clone(),
                session_timeout_ms,
                rebalance_timeout_ms: asked_ms
                    .or(before.map(|before| before.profile.rebalance_timeout_ms))
                    .unwrap_or(session_timeout_ms),
                protocols: Vec::new(),
            },
            rack_id: heartbeat.rack_id.clone().or_else(|| before?.rack_id.clone()),
            assignor: heartbeat.assignor.or_else(|| before?.assignor),
            subscription: heartbeat.subscription(before.map(|before| &before.subscription)),
        }
    }

    /// Removes the sender. If it will be back, it keeps its place and its target until its session ends.
    fn leave(&mut self, heartbeat: &Heartbeat, now_ms: u64) -> Result<Response<'static>, KafkaError> {
        let id = self.sender(heartbeat)?.id.clone();
        if heartbeat.epoch == AWAY {
            self.revision += 1;
            self.members.update(&id, |progress, held| {
                release(held, &mem::take(&mut progress.revoking));
                progress.keep_only_target(held);
                (progress.epoch, progress.heard_ms, progress.deadline_ms) = (AWAY, now_ms, None);
            });
        } else {
            self.evict(&id);
        }
        Ok(Response { member_id: Some(id.to_string().into()), member_epoch: heartbeat.epoch, ..Response::default() })
    }
}
