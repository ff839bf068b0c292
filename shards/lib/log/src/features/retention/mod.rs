//! Retention: decides when the store runs the [jobs that remove messages](queen_model::retention), and applies their outcomes.
//!
//! Three parts take turns at the store, each with at most one job in flight, so that none waits for another's backlog:
//!
//! - [`rounds`] go over all queues at an interval, for retention by age.
//! - [`sizes`] trims the partitions that have grown.
//! - [`Reclaim`] frees the space below the starts, whatever has moved them.

mod rounds;
mod sizes;

use std::sync::Arc;

use queen_model::{
    id::{PartitionId, QueueId},
    request::Answer,
    retention::{QueueName, RecordDeletion, StartChange, Trim},
    row::QueueRow,
    store::{Admin, AdminOutcome, Done, Loaded, StoreFailure, Work},
};

use self::{rounds::Rounds, sizes::SizeLimits};
use super::{Core, FeatureJob, FeatureOp, op::start_admin};
use crate::{News, OpKey, StepResult};

/// What a job of retention is for.
pub(crate) enum RetentionJob {
    /// A step of the round.
    Round,
    /// Reads a page of a queue's partitions, all of which have to be trimmed.
    Sweep {
        queue: QueueId,
        after: u64,
    },
    Trim(QueueName, Trim),
    Reclaim,
}

/// The state of retention.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    rounds: Rounds,
    sizes: SizeLimits,
    reclaim: Reclaim,
}

/// The schedule of freeing space.
#[derive(Debug, Default)]
struct Reclaim {
    is_wanted: bool,
    in_flight: bool,
}

impl Retention {
    /// When the next round is due. It needs the store's time.
    pub(crate) fn round_due_us(&self) -> Option<u64> {
        self.rounds.due_us()
    }

    pub(crate) fn is_round_due(&self, mono_us: u64) -> bool {
        self.round_due_us().is_some_and(|due_us| due_us <= mono_us)
    }

    /// When the next job is due.
    pub(crate) fn due_us(&self) -> Option<u64> {
        self.rounds.due_us().into_iter().chain(self.sizes.due_us()).min()
    }

    /// Notes the present options of a queue.
    pub(crate) fn queue_configured(&mut self, row: &QueueRow, mono_us: u64) {
        self.sizes.set_limit(row, mono_us);
    }

    /// Notes that this broker has appended a segment of this size.
    pub(crate) fn appended(&mut self, queue: &QueueRow, partition: PartitionId, bytes: usize, mono_us: u64) {
        if queue.options.size_limit_bytes().is_some() {
            self.sizes.set_limit(queue, mono_us);
            self.sizes.grew(queue.id, partition, bytes as u64, mono_us);
        }
    }

    /// Notes that some broker has appended to a partition. That one trims it, unless it is an older release or stops
    /// first. So this one does too, in its next round.
    pub(crate) fn append_reported(&mut self, queue: QueueId, partition: PartitionId, mono_us: u64) {
        self.sizes.grew(queue, partition, 0, mono_us);
    }

    /// Whether it needs the appends of queues that may not be cached.
    pub(crate) fn follows_appends(&self) -> bool {
        !self.sizes.is_empty()
    }

    /// Starts the jobs that are due.
    pub(crate) fn emit(&mut self, core: &mut Core) {
        if self.is_round_due(core.mono_us) {
            self.start_round(core);
        }
        let limit = core.pacing.step_rows(core.mono_us);
        if let Some((job, work)) = self.sizes.take_job(limit as usize, core.mono_us) {
            core.start_feature_job(FeatureJob::Retention(job), work);
        }
        let reclaim = &mut self.reclaim;
        if reclaim.is_wanted && !reclaim.in_flight {
            *reclaim = Reclaim { is_wanted: false, in_flight: true };
            core.start_feature_job(FeatureJob::Retention(RetentionJob::Reclaim), Work::Admin(Admin::Reclaim { limit }));
        }
    }

    /// Processes the outcome of a job. What has failed is tried again in the next round.
    pub(crate) fn job_done(&mut self, core: &mut Core, job: RetentionJob, outcome: Result<Done, StoreFailure>) {
        let (retention, mono_us) = (&mut *self, core.mono_us);
        match (job, outcome) {
            (RetentionJob::Round, Ok(done)) => self.round_step_done(core, done),
            (RetentionJob::Round, Err(_)) => self.end_round(core),
            (RetentionJob::Sweep { queue, after }, Ok(Done::Loaded(Loaded::Partitions(page)))) => {
                retention.sizes.swept(queue, after, &page, mono_us);
            }
            (RetentionJob::Sweep { queue, .. }, Err(_)) => retention.sizes.failed(queue, &[]),
            (RetentionJob::Trim(queue, _), Ok(Done::Admin(AdminOutcome::Trimmed(None)))) => {
                retention.sizes.found_unlimited(queue.id);
            }
            (RetentionJob::Trim(queue, _), Ok(Done::Admin(AdminOutcome::Trimmed(Some(trimmed))))) => {
                retention.sizes.trimmed(queue.id, &trimmed.unfinished, mono_us);
                core.measure_jumps(trimmed.jumps, None);
                self.starts_moved(core, &queue, &trimmed.starts);
            }
            (RetentionJob::Trim(queue, step), Err(_)) => retention.sizes.failed(queue.id, &step.partitions),
            (RetentionJob::Reclaim, Ok(Done::Admin(AdminOutcome::Reclaimed { more }))) => {
                retention.reclaim = Reclaim { is_wanted: retention.reclaim.is_wanted || more, in_flight: false };
            }
            (RetentionJob::Reclaim, Err(_)) => retention.reclaim = Reclaim::default(),
            (_, Ok(done)) => panic!("retention was answered with {done:?}"),
        }
    }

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

#[cfg(feature = "invariants")]
impl Retention {
    /// Checks it against the jobs in flight.
    pub(crate) fn check(&self, jobs: &[&FeatureJob]) {
        let count = |is_meant: fn(&RetentionJob) -> bool| {
            jobs.iter().filter(|job| matches!(job, FeatureJob::Retention(job) if is_meant(job))).count()
        };
        self.rounds.check(count(|job| matches!(job, RetentionJob::Round)));
        self.sizes.check(count(|job| matches!(job, RetentionJob::Sweep { .. } | RetentionJob::Trim(..))));
        let reclaims = count(|job| matches!(job, RetentionJob::Reclaim));
        assert_eq!(usize::from(self.reclaim.in_flight), reclaims, "steps of reclaiming in flight");
    }
}
