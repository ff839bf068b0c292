//! Applies requests to a coordinator's group. Each is answered at once, after the next write, or when the group has a reply.

use futures_channel::oneshot::Sender;
use queen_kafka::group::consumer::{Found, Heartbeat, PARTITIONS_MAX};
use queen_model::kafka::groups::GroupType;
use queen_wire::kafka::{ErrorCode, consumer_protocol::PROTOCOL_TYPE};

use super::{Coordinator, USUAL_BYTES, partitions_of};
use crate::kafka::{
    Host,
    groups::{GroupAnswer, GroupRequest, GroupResult, UNAVAILABLE, mailbox::answer, messages::Returned},
    host::Millis,
};

/// About the memory of a partition once it is assigned.
const PARTITION_BYTES: usize = 64;

impl<H: Host> Coordinator<'_, H> {
    /// Applies a request, unless it has to be returned for a lookup of topics. That happens to it at most once.
    pub(super) fn receive(
        &mut self,
        request: GroupRequest,
        found: Option<Found>,
        sender: Sender<GroupResult>,
        now_ms: Millis,
    ) {
        if let (GroupType::Share, Some(code)) = (self.group.group_type(), request.refusal_by_share_group()) {
            return answer(sender, Err(code));
        }
        let has_memory = self.kafka.has_group_memory(self.id.tenant, self.usage);
        if let Some(mut found) = found {
            // New topics and subscriptions take memory too. Members keep those that they have.
            if !has_memory {
                found.clear();
            }
            // In advance, because other groups grow during the pauses of an assignment.
            let expected_bytes = PARTITIONS_MAX.min(partitions_of(&found) as usize) * PARTITION_BYTES;
            self.count(self.group.memory_bytes().max(expected_bytes), self.group.members());
            if let Err(error) = self.group.learn(&found) {
                let reason = format_args!("{:?}: {}", self.id.name, error.message.as_deref().unwrap_or_default());
                self.kafka.warn(None, "a Kafka group does not get its new partitions", reason);
            }
            return self.apply(request, &found, has_memory, sender, now_ms);
        }
        match request.sender().map(|from| self.group.lookups(from, now_ms)).filter(|lookups| !lookups.is_empty()) {
            Some(lookups) => answer(sender, Ok(GroupAnswer::Returned(Box::new(Returned { request, lookups })))),
            None => self.apply(request, &Found::new(), has_memory, sender, now_ms),
        }
    }

    fn apply(
        &mut self,
        request: GroupRequest,
        found: &Found,
        has_memory: bool,
        sender: Sender<GroupResult>,
        now_ms: Millis,
    ) {
        let group = &mut self.group;
        match request {
            _ if needs_memory(&request) && !has_memory => {
                self.kafka.warn(
                    None,
                    "refused a member of a Kafka group",
                    "the members of all groups take too much memory",
                );
                answer(sender, Err(UNAVAILABLE));
            }
            GroupRequest::Join(join, _) => {
                let token = self.park(sender);
                self.group.join(token, join, found, now_ms);
            }
            GroupRequest::Sync(sync, _) => {
                let token = self.park(sender);
                self.group.sync(token, sync, now_ms);
            }
            GroupRequest::Heartbeat { member, generation } => match group.heartbeat(&member, generation, now_ms) {
                ErrorCode::NONE => answer(sender, Ok(GroupAnswer::Done)),
                code => answer(sender, Err(code)),
            },
            GroupRequest::ConsumerHeartbeat(heartbeat) => self.apply_heartbeat(&heartbeat, found, sender, now_ms),
            GroupRequest::CheckFetch { member, epoch } => {
                answer(sender, group.check_fetch(&member, epoch).map(|()| GroupAnswer::Done))
            }
            GroupRequest::Leave(members) => {
                let codes = members.iter().map(|member| group.leave(member, now_ms)).collect();
                self.after_write.push((sender, GroupAnswer::Codes(codes)));
            }
            GroupRequest::Commit { member, generation, offsets } => {
                match group.check_commit(&member, generation, now_ms) {
                    Ok(()) => {
                        self.offsets.extend(offsets);
                        self.after_write.push((sender, GroupAnswer::Done));
                    }
                    Err(code) => answer(sender, Err(code)),
                }
            }
            GroupRequest::Stage { member, generation, stage } => {
                match group.check_transactional_commit(&member, generation, now_ms) {
                    Ok(()) if stage.offsets.is_empty() => answer(sender, Ok(GroupAnswer::Done)),
                    Ok(()) => self.stages.push((sender, stage)),
                    Err(code) => answer(sender, Err(code)),
                }
            }
            GroupRequest::DeleteOffsets(topics) if group.members() == 0 || group.protocol_type() == PROTOCOL_TYPE => {
                let subscribed = group.subscribed_topics();
                let codes = topics.into_iter().map(|(topic, offsets)| {
                    if subscribed.as_ref().is_none_or(|subscribed| subscribed.contains(&*topic)) {
                        return ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC;
                    }
                    self.offsets.extend(offsets);
                    ErrorCode::NONE
                });
                self.after_write.push((sender, GroupAnswer::Codes(codes.collect())));
            }
            GroupRequest::DeleteOffsets(_) | GroupRequest::Delete => answer(sender, Err(ErrorCode::NON_EMPTY_GROUP)),
            GroupRequest::AlterShareOffsets(offsets) => match group.make_share() {
                Ok(()) if group.members() == 0 => {
                    self.offsets.extend(offsets);
                    self.after_write.push((sender, GroupAnswer::Done));
                }
                Ok(()) => answer(sender, Err(ErrorCode::NON_EMPTY_GROUP)),
                Err(error) => answer(sender, Err(error.code)),
            },
            GroupRequest::Describe => answer(sender, Ok(GroupAnswer::Description(group.describe()))),
            GroupRequest::Load => answer(sender, Ok(GroupAnswer::Done)),
        }
    }

    fn park(&mut self, sender: Sender<GroupResult>) -> u64 {
        self.last_token += 1;
        self.waiting.insert(self.last_token, sender);
        self.last_token
    }

    /// A member only learns of what is stored, so that the next coordinator gives none of its partitions to another.
    fn apply_heartbeat(&mut self, heartbeat: &Heartbeat, found: &Found, sender: Sender<GroupResult>, now_ms: Millis) {
        let outcome = GroupAnswer::Heartbeat(self.group.consumer_heartbeat(heartbeat, found, now_ms));
        if self.has_changed() {
            self.after_write.push((sender, outcome));
        } else {
            answer(sender, Ok(outcome));
        }
    }
}

/// Whether a request is refused when the groups have used up their memory. A rebalance of the usual size may still end.
fn needs_memory(request: &GroupRequest) -> bool {
    match request {
        GroupRequest::Join(..) => true,
        GroupRequest::ConsumerHeartbeat(heartbeat) => heartbeat.is_join(),
        GroupRequest::Sync(sync, _) => {
            sync.assignments.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() > USUAL_BYTES
        }
        _ => false,
    }
}
