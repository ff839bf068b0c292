//! Changes consumer groups for operators, in steps, and for Kafka's coordinators.

use std::{mem, sync::Arc};

use queen_model::{
    groups::{GroupAction, GroupChange, GroupChanged, GroupStep},
    kafka::groups::{GroupJob, GroupOutcome},
    request::{Answer, FacadeRule},
    store::Admin,
};

use crate::{
    News, OpKey, StepResult,
    features::{Core, FeatureOp, Features, op::start_admin},
};

/// Maximum number of queues that one step changes.
const STEP_QUEUES: u32 = 100;

/// The state of an operator's change.
#[derive(Debug)]
pub(crate) struct ChangeOp {
    change: GroupChange,
    /// The last queue that was changed.
    after: Option<Arc<str>>,
    done: GroupChanged,
}

impl ChangeOp {
    pub(crate) fn new(change: GroupChange) -> Self {
        Self { change, after: None, done: GroupChanged::default() }
    }

    pub(crate) fn step(&self, core: &mut Core, key: OpKey) -> StepResult {
        if let GroupAction::Seek { .. } = self.change.action
            && let Some(step) = core
                .yield_to_kafka(key, self.change.tenant, &self.change.group)
                .or_else(|| core.follow_facades(key, self.change.tenant, &self.change.group, FacadeRule::Yield))
        {
            return step;
        }
        start_admin(
            core,
            key,
            Admin::Group(GroupStep {
                change: self.change.clone(),
                after: self.after.clone(),
                limit: STEP_QUEUES.min(core.pacing.step_rows(core.mono_us)),
            }),
        )
    }
}

impl Features {
    pub(crate) fn group_job_done(&mut self, core: &mut Core, key: OpKey, outcome: GroupOutcome) {
        if let GroupOutcome::Written { changed, .. } | GroupOutcome::Adopted { changed, .. } = &outcome {
            for changed in changed {
                self.bounds.note_committed_offsets(core, key, changed);
                core.group_changed(changed);
            }
        }
        if matches!(&outcome, GroupOutcome::Unstable(staged) if !staged.is_empty()) {
            self.kafka_transactions.expect_unfinished();
        }
        if let Some(FeatureOp::Admin(Admin::KafkaGroups(job))) = core.ops.feature(key)
            && let (GroupJob::Write(write), GroupOutcome::Written { .. }) = (&**job, &outcome)
        {
            let (group, has_members) = (write.group.clone(), write.presence.members > 0);
            core.note_members(group, has_members, core.jobs.last());
        }
        core.finish(key, Answer::KafkaGroups(outcome));
    }
}

/// Processes the outcome of a step. The cache is updated even if the operation has timed out.
pub(crate) fn group_step_done(core: &mut Core, key: OpKey, step: GroupChanged) {
    core.measure_jumps(step.jumps, step.groups.first());
    core.waitlists.first_pops().forget();
    for changed in &step.groups {
        core.group_changed(changed);
        let tenant = match core.ops.feature(key) {
            Some(FeatureOp::ChangeGroup(op)) => op.change.tenant,
            _ => continue,
        };
        core.tell(News::Configured { tenant, queue: Arc::clone(&changed.queue_name) });
    }
    let Some(FeatureOp::ChangeGroup(op)) = core.ops.feature(key) else { return };
    op.done.cursors += step.cursors;
    op.done.registrations += step.registrations;
    op.after = step.next;
    if op.after.is_some() {
        core.ops.make_ready(key);
    } else {
        let done = mem::take(&mut op.done);
        core.finish(key, Answer::GroupChanged(done));
    }
}
