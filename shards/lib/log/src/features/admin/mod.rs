//! Rare operations: reading, configuring and deleting queues, deleting messages, and changing groups.

pub(crate) mod groups;

use std::sync::Arc;

use queen_model::{
    kafka::transactions::TransactionOutcome,
    request::Answer,
    store::{Admin, AdminOutcome},
};

use self::groups::group_step_done;
use super::{Core, FeatureOp, Features};
use crate::{News, OpKey, QueueSlot, Resolution, StepResult};

impl Features {
    pub(crate) fn admin_done(&mut self, core: &mut Core, key: OpKey, done: AdminOutcome) {
        match done {
            AdminOutcome::Configured(row, groups) => {
                core.reports.add_created_or_deleted(row.id);
                core.reports.meters().configured(&row, core.mono_us);
                let queue = core.put_queue(&row, groups);
                // A new window buffer or delay changes when candidates become ready.
                core.evaluate_queue(queue);
                core.waitlists.wake_awaiting_creation(&mut core.ops);
                self.retention.queue_configured(&row, core.mono_us);
                core.tell(News::Configured { tenant: row.tenant, queue: Arc::clone(&row.name) });
                core.finish(key, Answer::Configured(row));
            }
            AdminOutcome::Outdated => core.finish(key, Answer::Topic(None)),
            AdminOutcome::TimersRemoved => {
                self.timers.changed(core.mono_us);
                core.continue_with_new_timeout(key);
            }
            AdminOutcome::Deleted(id) => {
                self.timers.changed(core.mono_us);
                if let Some(FeatureOp::Admin(Admin::Delete { tenant, name })) = core.ops.feature(key) {
                    core.reports.meters().deleted(&(*tenant, Arc::clone(name)));
                    let news = News::Deleted { tenant: *tenant, queue: Arc::clone(name) };
                    core.tell(news);
                }
                if let Some(id) = id {
                    core.reports.add_created_or_deleted(id);
                    core.reports.damaged_mut().forget_queue(id);
                }
                if let Some(queue) = id.and_then(|id| core.cache.queue_by_id(id)) {
                    core.forget_queue(queue);
                }
                core.finish(key, Answer::Deleted(id.is_some()));
            }
            AdminOutcome::Group(step) => group_step_done(core, key, step),
            AdminOutcome::KafkaGroups(outcome) => self.group_job_done(core, key, outcome),
            AdminOutcome::KafkaTransactions(TransactionOutcome::Page(page)) => {
                self.kafka_transactions.listed(core, key, page)
            }
            AdminOutcome::Traced => {
                if let Some(FeatureOp::Admin(Admin::Trace(new))) = core.ops.feature(key) {
                    let id = new.id;
                    core.finish(key, Answer::Traced(id));
                }
            }
            AdminOutcome::RecordsDeleted(queue, starts, jumps) => {
                core.measure_jumps(jumps, None);
                self.retention.records_deleted(core, key, &queue, starts);
            }
            AdminOutcome::Extended { .. }
            | AdminOutcome::Retained { .. }
            | AdminOutcome::Trimmed(_)
            | AdminOutcome::Reclaimed { .. }
            | AdminOutcome::Pruned { .. }
            | AdminOutcome::EpochsBegun(_)
            | AdminOutcome::KafkaTransactions(_)
            | AdminOutcome::QueueModeNoted => {
                panic!("a client's operation was answered with an outcome of other work")
            }
        }
    }
}

pub(crate) fn answer_with_row(queue: Resolution<QueueSlot>, core: &Core) -> StepResult {
    match queue {
        Resolution::Found(queue) => StepResult::Answer(Answer::Queue(Some(core.cache[queue].row.clone().into()))),
        Resolution::Pending => StepResult::Pending,
        Resolution::Absent => StepResult::Answer(Answer::Queue(None)),
    }
}
