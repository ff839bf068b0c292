//! Changes consumer groups for operators, in steps, and for Kafka's coordinators.

use std::{mem, sync::Arc};

use queen_model::{
    groups::{GroupAction, GroupChange, GroupChanged, GroupStep},
    kafka::groups::{GroupJob, GroupOutcome},
    request::{Answer, FacadeRule},
    store::Admin,
};

use crate::{
    Log, News, StepResult,
    ops::{kind::Kind, operations::OpKey},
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
}

impl<T: Copy> Log<T> {
    pub(crate) fn step_change(&mut self, key: OpKey, op: &ChangeOp) -> StepResult {
        if let GroupAction::Seek { .. } = op.change.action
            && let Some(step) = self
                .yield_to_kafka(key, op.change.tenant, &op.change.group)
                .or_else(|| self.follow_facades(key, op.change.tenant, &op.change.group, FacadeRule::Yield))
        {
            return step;
        }
        self.start_admin(
            key,
            Admin::Group(GroupStep {
                change: op.change.clone(),
                after: op.after.clone(),
                limit: STEP_QUEUES.min(self.pacing.step_rows(self.mono_us)),
            }),
        )
    }

    /// Processes the outcome of a step. The cache is updated even if the operation has timed out.
    pub(crate) fn group_step_done(&mut self, key: OpKey, step: GroupChanged) {
        self.measure_jumps(step.jumps, step.groups.first());
        self.waitlists.first_pops().forget();
        for changed in &step.groups {
            self.group_changed(changed);
            let tenant = match self.ops.get(key).map(|op| &op.kind) {
                Some(Kind::ChangeGroup(op)) => op.change.tenant,
                _ => continue,
            };
            self.tell(News::Configured { tenant, queue: Arc::clone(&changed.queue_name) });
        }
        let Some(Kind::ChangeGroup(op)) = self.ops.get_mut(key).map(|op| &mut op.kind) else { return };
        op.done.cursors += step.cursors;
        op.done.registrations += step.registrations;
        op.after = step.next;
        if op.after.is_some() {
            self.ops.make_ready(key);
        } else {
            let done = mem::take(&mut op.done);
            self.finish(key, Answer::GroupChanged(done));
        }
    }

    pub(crate) fn group_job_done(&mut self, key: OpKey, outcome: GroupOutcome) {
        if let GroupOutcome::Written { changed, .. } | GroupOutcome::Adopted { changed, .. } = &outcome {
            for changed in changed {
                self.note_committed_offsets(key, changed);
                self.group_changed(changed);
            }
        }
        if matches!(&outcome, GroupOutcome::Unstable(staged) if !staged.is_empty()) {
            self.kafka_transactions.expect_unfinished();
        }
        if let Some(Kind::Admin(Admin::KafkaGroups(job))) = self.ops.get(key).map(|op| &op.kind)
            && let (GroupJob::Write(write), GroupOutcome::Written { .. }) = (&**job, &outcome)
        {
            let (group, has_members) = (write.group.clone(), write.presence.members > 0);
            self.note_members(group, has_members, self.jobs.last());
        }
        self.finish(key, Answer::KafkaGroups(outcome));
    }
}
