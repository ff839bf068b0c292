//! Rare operations: reading, configuring and deleting queues, and changing groups.

pub(crate) mod groups;

use std::sync::Arc;

use queen_model::{
    kafka::transactions::TransactionOutcome,
    request::Answer,
    store::{Admin, AdminOutcome, Work},
};

use crate::{
    Log, News, StepResult,
    ops::{jobs::Job, kind::Kind, operations::OpKey},
    rows::{resolve::Resolution, table::QueueSlot},
};

impl<T: Copy> Log<T> {
    pub(crate) fn start_admin(&mut self, key: OpKey, admin: Admin) -> StepResult {
        self.start(Job::Admin(key), Work::Admin(admin));
        StepResult::Pending
    }

    pub(crate) fn answer_with_row(&self, queue: Resolution<QueueSlot>) -> StepResult {
        match queue {
            Resolution::Found(queue) => StepResult::Answer(Answer::Queue(Some(self.cache[queue].row.clone().into()))),
            Resolution::Pending => StepResult::Pending,
            Resolution::Absent => StepResult::Answer(Answer::Queue(None)),
        }
    }

    pub(crate) fn admin_done(&mut self, key: OpKey, done: AdminOutcome) {
        match done {
            AdminOutcome::Configured(row, groups) => {
                self.reports.add_created_or_deleted(row.id);
                self.reports.meters().configured(&row, self.mono_us);
                let queue = self.put_queue(&row, groups);
                // A new window buffer or delay changes when candidates become ready.
                self.evaluate_queue(queue);
                self.waitlists.wake_awaiting_creation(&mut self.ops);
                self.retention.queue_configured(&row, self.mono_us);
                self.tell(News::Configured { tenant: row.tenant, queue: Arc::clone(&row.name) });
                self.finish(key, Answer::Configured(row));
            }
            AdminOutcome::Outdated => self.finish(key, Answer::Topic(None)),
            AdminOutcome::TimersRemoved => {
                self.timers.changed(self.mono_us);
                self.go_on_deleting(key);
            }
            AdminOutcome::Deleted(id) => {
                self.timers.changed(self.mono_us);
                if let Some(Kind::Admin(Admin::Delete { tenant, name })) = self.ops.get(key).map(|op| &op.kind) {
                    self.reports.meters().deleted(&(*tenant, Arc::clone(name)));
                    let news = News::Deleted { tenant: *tenant, queue: Arc::clone(name) };
                    self.tell(news);
                }
                if let Some(id) = id {
                    self.reports.add_created_or_deleted(id);
                    self.reports.damaged_mut().forget_queue(id);
                }
                if let Some(queue) = id.and_then(|id| self.cache.queue_by_id(id)) {
                    self.forget_queue(queue);
                }
                self.finish(key, Answer::Deleted(id.is_some()));
            }
            AdminOutcome::Extended { now_us, cursors } => self.runs_extended(key, now_us, cursors),
            AdminOutcome::Group(step) => self.group_step_done(key, step),
            AdminOutcome::KafkaGroups(outcome) => self.group_job_done(key, outcome),
            AdminOutcome::KafkaTransactions(TransactionOutcome::Page(page)) => self.transactions_listed(key, page),
            AdminOutcome::Traced => {
                if let Some(Kind::Admin(Admin::Trace(new))) = self.ops.get(key).map(|op| &op.kind) {
                    let id = new.id;
                    self.finish(key, Answer::Traced(id));
                }
            }
            AdminOutcome::RecordsDeleted(queue, starts, jumps) => {
                self.measure_jumps(jumps, None);
                self.records_deleted(key, &queue, starts);
            }
            AdminOutcome::Retained { .. }
            | AdminOutcome::Trimmed(_)
            | AdminOutcome::Reclaimed { .. }
            | AdminOutcome::Pruned { .. }
            | AdminOutcome::EpochsBegun(_)
            | AdminOutcome::KafkaTransactions(_)
            | AdminOutcome::QueueModeNoted => {
                panic!("a client's operation was answered with an outcome of the log's own work")
            }
        }
    }
}
