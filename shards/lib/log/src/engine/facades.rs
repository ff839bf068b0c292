//! Lets an HTTP consumer go on where a facade's group has stopped, and keeps it away while that has members.
//!
//! A facade commits to [keys](crate::kafka::facade_keys), and a pop needs cursors. So a pop waits until its group has
//! adopted the keys. What a facade writes through this broker counts at once, through another one within two seconds.

use std::sync::Arc;

use hashbrown::HashMap;
use queen_ids::TenantId;

use super::{
    Log, StepResult,
    jobs::Job,
    members::{GROUPS_MAX, REFRESH_US, STALE_US},
    operations::{OpKey, Wait},
};
use crate::{
    bundle::{KeyChange, KeyWrite},
    groups::ChangedGroup,
    kafka::{
        facade_keys::{Live, NAMESPACE, Offset, split_offset_key},
        groups::{FacadeUse, GroupId, GroupJob},
    },
    request::{Answer, FacadeRule, Failure},
    store::{Admin, JobId, Load, Work},
};

/// What facades have done with the groups that pops and seeks have named.
#[derive(Debug, Default)]
pub(super) struct Facades(HashMap<GroupId, Known>);

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// What the store has said last, with the job that asked it, or 0, and the time of the answer.
    used: FacadeUse,
    read_by: JobId,
    read_us: u64,
    /// The last job that started before a facade wrote through this broker.
    outdated_by: JobId,
    /// The commit up to which the keys are adopted, and the job that did it.
    adopted_us: Option<i64>,
    adopted_by: JobId,
}

impl Facades {
    /// A group is known before it is read, so that a write in the meantime is noted.
    fn known(&mut self, group: &GroupId) -> Known {
        if let Some(known) = self.0.get(group) {
            return *known;
        }
        if self.0.len() >= GROUPS_MAX {
            self.0.clear();
        }
        *self.0.entry(group.clone()).or_default()
    }

    /// Notes what a job has read of a group.
    pub(super) fn note_read(&mut self, group: &GroupId, used: FacadeUse, job: JobId, mono_us: u64) {
        if let Some(known) = self.0.get_mut(group) {
            (known.used, known.read_by, known.read_us) = (used, job, mono_us);
        }
    }

    /// Notes keys that were written when `job` was the last one.
    pub(super) fn note_written(&mut self, keys: &[KeyWrite], job: JobId) {
        // A commit has many keys of one group, and one of them is enough.
        let mut noted = None;
        for KeyWrite { tenant, name, change, .. } in keys.iter().filter(|key| &*key.name.namespace == NAMESPACE) {
            let prefix = split_offset_key(&name.key).map(|parts| parts.group_prefix);
            let group = match change {
                KeyChange::Put { value, .. } if prefix.is_none() => Live::read(&name.key, value).map(|live| live.name),
                KeyChange::Put { value, .. } if prefix != noted => Offset::read(&name.key, value).map(|of| of.group),
                _ => None,
            };
            let Some(name) = group else { continue };
            noted = prefix;
            if let Some(known) = self.0.get_mut(&GroupId { tenant: *tenant, name }) {
                known.outdated_by = job;
            }
        }
    }
}

impl<T: Copy> Log<T> {
    /// Applies a rule to a group. Returns what becomes of the operation if it cannot go on.
    pub(super) fn follow_facades(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        group: &Arc<str>,
        rule: FacadeRule,
    ) -> Option<StepResult> {
        if rule == FacadeRule::Ignore {
            return None;
        }
        let group = GroupId { tenant, name: Arc::clone(group) };
        let (known, came_after) = (self.kafka_members.facades().known(&group), self.ops[key].last_job_before);
        // Without other brokers, every write comes by here.
        let age_us = self.config.refresh_intervals_us.map_or(0, |_| self.mono_us - known.read_us);
        let is_refused = known.used.has_members && rule == FacadeRule::Yield;
        // A refusal has to rest on something newer than the operation, because the members may have just left.
        if known.read_by <= came_after && (is_refused || known.read_by <= known.outdated_by || age_us >= STALE_US) {
            self.need(key, Load::FacadeUse(group));
            return Some(StepResult::Pending);
        }
        if is_refused {
            return Some(StepResult::Answer(Answer::Failed(Failure::KafkaMembers)));
        }
        if let Some(committed_us) = known.used.committed_us
            && known.adopted_us != Some(committed_us)
            && known.adopted_by <= came_after
        {
            if self.ops.wait(key, Wait::Adoption(group.clone())) {
                let work = Work::Admin(Admin::KafkaGroups(Arc::new(GroupJob::Adopt(group.clone()))));
                self.start(Job::Adoption(group, committed_us), work);
            }
            return Some(StepResult::Pending);
        }
        if age_us >= REFRESH_US {
            self.read(Load::FacadeUse(group));
        }
        None
    }

    /// Lets the operations go on that have waited for a group to adopt its keys, up to a commit.
    pub(super) fn adopted(&mut self, group: GroupId, committed_us: i64, changed: &[ChangedGroup]) {
        for changed in changed {
            self.group_changed(changed);
        }
        if let Some(known) = self.kafka_members.facades().0.get_mut(&group) {
            (known.adopted_us, known.adopted_by) = (Some(committed_us), self.jobs.current());
        }
        self.ops.wake(&Wait::Adoption(group));
    }
}
