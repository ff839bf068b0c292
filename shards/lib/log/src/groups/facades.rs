//! Lets an HTTP consumer go on where a facade's group has stopped, and keeps it away while that has members.
//!
//! A facade commits to [keys](queen_model::kafka::facade_keys), and a pop needs cursors. So a pop waits until its group has
//! adopted the keys. What a facade writes through this broker counts at once, through another one within two seconds.

use std::{mem, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    bundle::{KeyChange, KeyWrite},
    groups::ChangedGroup,
    kafka::{
        facade_keys::{Live, NAMESPACE, Offset, split_offset_key},
        groups::{FacadeUse, GroupId, GroupJob},
    },
    request::{Answer, FacadeRule, Failure},
    store::{Admin, JobId, Load, Work},
};

use super::members::{REFRESH_US, STALE_US};
use crate::{Core, Feature, Job, OpKey, StepResult, Wait, meter::HashMap};

/// What facades have done with the groups that pops and seeks have named.
#[derive(Debug, Default)]
pub(crate) struct Facades(HashMap<GroupId, Known>);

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
    fn known(&mut self, group: &GroupId, groups_max: usize) -> Known {
        if let Some(known) = self.0.get(group) {
            return *known;
        }
        if self.0.len() >= groups_max {
            self.0.clear();
        }
        *self.0.entry(group.clone()).or_default()
    }

    /// Whether a group had members when it was last read or written.
    pub(crate) fn has_members(&self, tenant: TenantId, name: &Arc<str>) -> bool {
        self.0.get(&GroupId { tenant, name: Arc::clone(name) }).is_some_and(|known| known.used.has_members)
    }
}

impl<F: Feature> Core<F> {
    /// Notes what the store has said of a group.
    pub(crate) fn facade_use_read(&mut self, group: &GroupId, used: FacadeUse) {
        let Some(known) = self.kafka_members.facades().0.get_mut(group) else { return };
        let had_members = mem::replace(&mut known.used, used).has_members;
        (known.read_by, known.read_us) = (self.jobs.current(), self.mono_us);
        if used.has_members && !had_members {
            self.wake_pops_of(group);
        }
    }

    /// Notes the groups whose offsets or members are among some keys that were written.
    pub(crate) fn keys_written(&mut self, keys: &[KeyWrite]) {
        // A commit has many keys of one group, and one of them is enough.
        let mut noted = None;
        for KeyWrite { tenant, name, change, .. } in keys.iter().filter(|key| &*key.name.namespace == NAMESPACE) {
            let prefix = split_offset_key(&name.key).map(|parts| parts.group_prefix);
            let written = match change {
                KeyChange::Put { value, .. } if prefix.is_none() => {
                    Live::read(&name.key, value).map(|live| (live.name, live.presence.members > 0))
                }
                KeyChange::Put { value, .. } if prefix != noted => {
                    Offset::read(&name.key, value).map(|offset| (offset.group, false))
                }
                _ => None,
            };
            let Some((name, has_members)) = written else { continue };
            noted = prefix;
            let group = GroupId { tenant: *tenant, name };
            let Some(known) = self.kafka_members.facades().0.get_mut(&group) else { continue };
            known.outdated_by = self.jobs.last();
            if has_members && !mem::replace(&mut known.used.has_members, true) {
                self.wake_pops_of(&group);
            }
        }
    }

    /// Applies a rule to a group. Returns what becomes of the operation if it cannot go on.
    pub(crate) fn follow_facades(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        group: &Arc<str>,
        rule: FacadeRule,
    ) -> Option<StepResult> {
        let group = GroupId { tenant, name: Arc::clone(group) };
        let (groups_max, came_after) = (self.groups_max(), self.ops[key].last_job_before);
        let known = self.kafka_members.facades().known(&group, groups_max);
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
    pub(crate) fn adopted(&mut self, group: GroupId, committed_us: i64, changed: &[ChangedGroup]) {
        for changed in changed {
            self.group_changed(changed);
        }
        if let Some(known) = self.kafka_members.facades().0.get_mut(&group) {
            (known.adopted_us, known.adopted_by) = (Some(committed_us), self.jobs.current());
        }
        self.ops.wake(&Wait::Adoption(group));
    }
}
