//! Applies the starts of logs that retention or a client has moved.

use std::sync::Arc;

use queen_model::{
    request::Answer,
    retention::{QueueName, RecordDeletion, StartChange},
    store::Admin,
};

use super::Retention;
use crate::{
    News, OpKey, StepResult,
    features::{Core, FeatureOp, op::start_admin},
};

impl Retention {
    /// Applies the starts that a job of this broker has moved, tells the other brokers, and has the space freed.
    pub(super) fn starts_moved(&mut self, core: &mut Core, queue: &QueueName, changes: &[StartChange]) {
        let messages: u64 = changes.iter().map(|change| change.after - change.before).sum();
        if messages > 0 {
            core.counters.retained += messages;
            if let Some(cached) = core.cache.queue(queue.tenant, &queue.name) {
                core.reports.add_changed(core.cache[cached].row.id);
            }
            self.reclaim.is_wanted = true;
            core.tell(News::Configured { tenant: queue.tenant, queue: Arc::clone(&queue.name) });
        }
        core.starts_changed(queue.id, changes);
    }

    /// Processes the outcome of such a step. The cache is updated even if the request has timed out.
    pub(crate) fn records_deleted(&mut self, core: &mut Core, key: OpKey, queue: &QueueName, starts: Vec<StartChange>) {
        self.starts_moved(core, queue, &starts);
        let Some(FeatureOp::DeleteRecords(left, done)) = core.ops.feature(key) else { return };
        done.extend(starts);
        if !left.starts.is_empty() {
            return core.continue_with_new_timeout(key);
        }
        let answer = Answer::RecordsDeleted(std::mem::take(done));
        core.finish(key, answer);
    }
}

/// Has the store move the next starts of a request to delete messages.
pub(crate) fn step_delete_records(core: &mut Core, key: OpKey, left: &mut RecordDeletion) -> StepResult {
    let starts = left.starts.drain(..left.starts.len().min(core.pacing.step_rows(core.mono_us) as usize)).collect();
    start_admin(core, key, Admin::DeleteRecords(Arc::new(RecordDeletion { queue: left.queue.clone(), starts })))
}
