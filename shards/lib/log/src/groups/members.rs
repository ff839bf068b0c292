//! Keeps pops and seeks away from a group while it has Kafka members, which would not see what they do to its cursors.
//!
//! A write of a coordinator on this broker counts at once, that of another broker within two seconds. While pops keep
//! coming, the store is asked in the background, so they do not wait for it. A pop that is already waiting may
//! still get messages if the coordinator is on another broker, until the members first commit.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    kafka::groups::GroupId,
    request::{Answer, Failure},
    store::{JobId, Load},
};

use super::facades::Facades;
use crate::{Core, Feature, OpKey, StepResult, meter::HashMap};

/// The age at which the store is asked again, and at which operations wait for its answer.
pub(crate) const REFRESH_US: u64 = 1_000_000;
pub(crate) const STALE_US: u64 = 2_000_000;

/// The number of groups that are remembered: as many as partitions fit into memory, within these limits.
const GROUPS_MIN: usize = 1000;
const GROUPS_MAX: usize = 100_000;

/// Whether groups have Kafka members.
#[derive(Debug, Default)]
pub(crate) struct KafkaMembers {
    on_listeners: HashMap<GroupId, MembersCheck>,
    facades: Facades,
}

impl KafkaMembers {
    pub(crate) fn facades(&mut self) -> &mut Facades {
        &mut self.facades
    }
}

#[derive(Clone, Copy, Debug)]
struct MembersCheck {
    has_members: bool,
    /// Reads that started after this job know better.
    job: JobId,
    at_us: u64,
}

impl<F: Feature> Core<F> {
    pub(crate) fn groups_max(&self) -> usize {
        self.room.partitions_max().clamp(GROUPS_MIN, GROUPS_MAX)
    }

    /// Checks that a group has no Kafka members. Returns what becomes of the operation if it cannot go on.
    pub(crate) fn yield_to_kafka(&mut self, key: OpKey, tenant: TenantId, group: &Arc<str>) -> Option<StepResult> {
        let group = GroupId { tenant, name: Arc::clone(group) };
        match self.kafka_members.on_listeners.get(&group).copied() {
            // A refusal has to rest on something newer than the operation, because the members may have just left.
            Some(seen) if seen.has_members && seen.job > self.ops[key].last_job_before => {
                Some(StepResult::Answer(Answer::Failed(Failure::KafkaMembers)))
            }
            Some(seen) if !seen.has_members && self.mono_us < seen.at_us + STALE_US => {
                if self.mono_us >= seen.at_us + REFRESH_US {
                    self.read(Load::KafkaMembers(group));
                }
                None
            }
            _ => {
                self.need(key, Load::KafkaMembers(group));
                Some(StepResult::Pending)
            }
        }
    }

    /// Notes whether a group has Kafka members, as of a job.
    pub(crate) fn note_members(&mut self, group: GroupId, has_members: bool, job: JobId) {
        let (groups_max, known) = (self.groups_max(), &mut self.kafka_members.on_listeners);
        if known.len() >= groups_max {
            known.clear();
        }
        let before = known.get(&group).copied();
        if has_members && before.is_some_and(|seen| !seen.has_members) {
            self.wake_pops_of(&group);
        }
        if before.is_none_or(|seen| seen.job < job || has_members) {
            self.kafka_members.on_listeners.insert(group, MembersCheck { has_members, job, at_us: self.mono_us });
        }
    }

    /// Wakes the waiting pops of a group in all queues, so that they are refused.
    pub(crate) fn wake_pops_of(&mut self, id: &GroupId) {
        let of_group = self
            .groups
            .iter()
            .filter(|(_, group)| group.name == id.name && self.cache[group.queue].row.tenant == id.tenant);
        for key in of_group.map(|(key, _)| key).collect::<Vec<_>>() {
            self.forget_cursors(key);
        }
    }
}
