//! Applies the starts of logs that retention or a client has moved.

use std::sync::Arc;

use queen_model::{
    request::Answer,
    retention::{QueueName, RecordDeletion, StartChange},
    store::Admin,
};

use crate::{
    Log, News, StepResult,
    ops::{kind::Kind, operations::OpKey},
};

impl<T: Copy> Log<T> {
    /// Applies the starts that a job of this broker has moved, tells the other brokers, and has the space freed.
    pub(super) fn starts_moved(&mut self, queue: &QueueName, changes: &[StartChange]) {
        let messages: u64 = changes.iter().map(|change| change.after - change.before).sum();
        if messages > 0 {
            self.counters.retained += messages;
            if let Some(cached) = self.cache.queue(queue.tenant, &queue.name) {
                self.reports.add_changed(self.cache[cached].row.id);
            }
            self.retention.reclaim.is_wanted = true;
            self.tell(News::Configured { tenant: queue.tenant, queue: Arc::clone(&queue.name) });
        }
        self.starts_changed(queue.id, changes);
    }

    /// Has the store move the next starts of a request to delete messages.
    pub(crate) fn step_delete_records(&mut self, key: OpKey, left: &mut RecordDeletion) -> StepResult {
        let starts = left.starts.drain(..left.starts.len().min(self.pacing.step_rows(self.mono_us) as usize)).collect();
        self.start_admin(key, Admin::DeleteRecords(Arc::new(RecordDeletion { queue: left.queue.clone(), starts })))
    }

    /// Processes the outcome of such a step. The cache is updated even if the request has timed out.
    pub(crate) fn records_deleted(&mut self, key: OpKey, queue: &QueueName, starts: Vec<StartChange>) {
        self.starts_moved(queue, &starts);
        let Some(Kind::DeleteRecords(left, done)) = self.ops.get_mut(key).map(|op| &mut op.kind) else { return };
        done.extend(starts);
        if !left.starts.is_empty() {
            return self.go_on_deleting(key);
        }
        let answer = Answer::RecordsDeleted(std::mem::take(done));
        self.finish(key, answer);
    }
}
