//! [Kafka's transactions](queen_model::kafka::transactions): serves the coordinator's requests, and ends what is decided or
//! has timed out.
//!
//! - [`rows`] caches the rows of transactional ids, and gathers their reads and writes into few jobs.
//! - [`admission`] finds the transaction that a batch belongs to.
//! - [`finisher`] stores the markers and offsets of decided transactions.
//! - [`prefetch`] reads what other brokers have written while an earlier step is still in flight.
//! - [`expiry_scan`] knows which transactions are unfinished, and finds those that need a broker's help.
//!
//! Whatever an operation needs of an id, it waits for [`Wait::TransactionalId`], and looks at the row again afterwards.
//! The log's own work runs as operations too, without a client. If one fails, the next expiry scan starts another.

mod admission;
mod expiry_scan;
mod finisher;
mod prefetch;
mod rows;

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    kafka::{
        producers::Producers,
        request::TopicPartition,
        transactions::{
            ListedTransaction, RowWrite, TransactionAnswer, TransactionJob, TransactionOutcome, TransactionRequest,
            TransactionRow, TransactionState, TransactionalId,
        },
    },
    request::Answer,
    store::{Admin, StoreFailure, Work},
};

use self::{
    expiry_scan::{ExpiryScan, Suspect},
    finisher::Finishers,
    prefetch::prefetch_for_markers,
    rows::{Access, Rows},
};
use super::{Core, FeatureJob, FeatureOp, op::start_admin};
use crate::{OpKey, Operations, Resolution, StepResult, Wait};

/// Maximum number of ids in one job, and of jobs of one kind at the same time. What arrives meanwhile shares the next.
const IDS_PER_JOB: usize = 256;
const JOBS_MAX: usize = 2;

/// The log's part for Kafka's transactions.
#[derive(Debug, Default)]
pub(crate) struct KafkaTransactions {
    rows: Rows,
    finishers: Finishers,
    expiry_scan: ExpiryScan,
}

/// What an operation has left to do.
#[derive(Debug)]
pub(crate) enum Task {
    Request(TransactionRequest),
    /// It has stored this decision, and waits for the finisher.
    AwaitEnd(TransactionalId, TransactionRow),
    /// Aborts or finishes a transaction that was due at this time of the store.
    Settle(TransactionalId, i64),
    /// Aborts a partition's oldest open transaction if no row has it.
    Sweep(Suspect),
}

/// Items of one kind that wait for a job, and the number of their jobs in flight.
#[derive(Debug)]
struct Gathered<I> {
    waiting: Vec<I>,
    jobs: usize,
}

impl<I> Default for Gathered<I> {
    fn default() -> Self {
        Self { waiting: Vec::new(), jobs: 0 }
    }
}

impl<I> Gathered<I> {
    /// Takes the items of the next job, if there are any and one may start.
    fn take(&mut self) -> Option<Vec<I>> {
        let count = self.waiting.len().min(IDS_PER_JOB);
        (count > 0 && self.jobs < JOBS_MAX).then(|| self.waiting.drain(..count).collect())
    }
}

impl KafkaTransactions {
    /// When the next expiry scan is due. It is the first thing that needs the store's time.
    pub(crate) fn expiry_scan_due_us(&self) -> Option<u64> {
        self.expiry_scan.due_us()
    }

    /// When anything is due.
    pub(crate) fn due_us(&self) -> Option<u64> {
        self.expiry_scan.due_us().into_iter().chain(self.rows.due_us()).min()
    }

    /// Notes that there may be an unfinished transaction.
    pub(crate) fn expect_unfinished(&mut self) {
        self.expiry_scan.hurry();
    }

    /// Notes that the store's time could not be read.
    pub(crate) fn clock_failed(&mut self, mono_us: u64) {
        self.expiry_scan.postpone(mono_us);
    }

    /// The number of jobs in flight of the same kind as this one, if those are counted.
    fn jobs_like(&mut self, job: &TransactionJob) -> Option<&mut usize> {
        match job {
            TransactionJob::Read(_) => Some(&mut self.rows.reads.jobs),
            TransactionJob::Write(_) => Some(&mut self.rows.writes.jobs),
            TransactionJob::EndOffsets(_) => Some(&mut self.finishers.offsets.jobs),
            TransactionJob::Unfinished | TransactionJob::List(..) => None,
        }
    }

    pub(crate) fn step(&mut self, core: &mut Core, key: OpKey, task: &Task) -> StepResult {
        let answered = match task {
            Task::Request(TransactionRequest::Read(id)) => self.read_row(core, key, id),
            Task::Request(TransactionRequest::Peek(id)) => self.peek_row(core, key, id),
            Task::Request(TransactionRequest::Finish(id)) => self.read_finished_row(core, key, id),
            Task::Request(TransactionRequest::Write(write)) => self.write_for_client(core, key, write),
            Task::Request(TransactionRequest::List(tenant, after)) => {
                let job = TransactionJob::List(*tenant, after.clone());
                return start_admin(core, key, Admin::KafkaTransactions(Arc::new(job)));
            }
            Task::Request(TransactionRequest::Producers(tenant, of)) => list_producers(core, key, *tenant, of),
            Task::AwaitEnd(id, decided) => self.await_end(core, key, id, decided),
            Task::Settle(id, now_us) => return self.settle_transaction(core, key, id, *now_us),
            Task::Sweep(suspect) => return self.sweep(core, key, suspect),
        };
        answered.map_or(StepResult::Pending, |answered| StepResult::Answer(answer(answered)))
    }

    /// This and the next ones return `None` while the operation waits.
    fn read_row(&mut self, core: &mut Core, key: OpKey, id: &TransactionalId) -> Option<TransactionAnswer> {
        let is_known = !self.await_row(core, key, id, Access::Read);
        is_known.then(|| TransactionAnswer::Row(self.rows.get(id).cloned()))
    }

    fn peek_row(&mut self, core: &mut Core, key: OpKey, id: &TransactionalId) -> Option<TransactionAnswer> {
        match self.rows.probably_current(id) {
            Some(row) if !self.is_row_fresh(core, key, id) => Some(TransactionAnswer::Cached(row.clone())),
            _ => self.read_row(core, key, id),
        }
    }

    fn read_finished_row(&mut self, core: &mut Core, key: OpKey, id: &TransactionalId) -> Option<TransactionAnswer> {
        self.read_row(core, key, id).filter(|_| !self.await_finisher(core, key, id))
    }

    fn write_for_client(&mut self, core: &mut Core, key: OpKey, write: &RowWrite) -> Option<TransactionAnswer> {
        let RowWrite { id, expect, row } = write;
        // The store checks the version, so a cached row that has it need not be read again.
        let is_expected = |rows: &Rows| rows.get(id).map(|stored| stored.version) == *expect;
        let rows = &self.rows;
        if !(rows.is_free(id) && is_expected(rows)) && self.await_row(core, key, id, Access::Write) {
            return None;
        }
        // If the client has seen this version as ended, the store may have lost markers since.
        let rows = &self.rows;
        let is_ending = rows.get(id).is_some_and(|stored| matches!(stored.state, TransactionState::Ending(_)));
        if is_ending || !is_expected(rows) {
            return Some(TransactionAnswer::Conflict);
        }
        if self.exceeds_open_max(core, id, row) {
            return Some(TransactionAnswer::TooManyOpen);
        }
        self.write_row(core, id, row.clone(), Some(key));
        prefetch_for_markers(core, key, row);
        core.ops.wait(key, Wait::TransactionalId(id.clone()));
        None
    }

    fn await_end(
        &mut self,
        core: &mut Core,
        key: OpKey,
        id: &TransactionalId,
        decided: &TransactionRow,
    ) -> Option<TransactionAnswer> {
        if self.await_row(core, key, id, Access::Read) {
            return None;
        }
        let mut ended = decided.clone();
        ended.finish();
        let Some(stored) = self.rows.get(id) else { return Some(TransactionAnswer::Conflict) };
        let agrees = [decided.state, ended.state, TransactionState::Empty].contains(&stored.state);
        if stored.serial < decided.serial || stored.serial == decided.serial && !agrees {
            // The store has lost the decision.
            return Some(TransactionAnswer::Conflict);
        }
        if (stored.serial, stored.producer) == (decided.serial, decided.producer) {
            return self.read_finished_row(core, key, id);
        }
        // The row belongs to another producer or transaction by now, which this one must not hear of.
        Some(TransactionAnswer::Row(Some(ended)))
    }

    /// Answers a request for a list. Transactions that were finished here may not have that in their rows yet.
    pub(crate) fn listed(&mut self, core: &mut Core, key: OpKey, mut page: Vec<ListedTransaction>) {
        let Some(&mut Task::Request(TransactionRequest::List(tenant, _))) = task(&mut core.ops, key) else { return };
        for listed in &mut page {
            if let TransactionState::Ending(decision) = listed.state
                && self.rows.is_ended(&TransactionalId { tenant, name: Arc::clone(&listed.name) })
            {
                listed.state = TransactionState::Ended(decision);
            }
        }
        core.finish(key, answer(TransactionAnswer::Page(page)));
    }

    /// Starts the jobs that are due.
    pub(crate) fn emit(&mut self, core: &mut Core) {
        self.tend_rows(core);
        while let Some(ids) = self.rows.reads.take() {
            self.start_job(core, TransactionJob::Read(ids));
        }
        while let Some(mut writes) = self.rows.writes.take() {
            writes.sort_unstable_by(|a, b| a.id.cmp(&b.id));
            self.start_job(core, TransactionJob::Write(writes));
        }
        while let Some(ends) = self.finishers.offsets.take() {
            self.start_job(core, TransactionJob::EndOffsets(ends));
        }
        if self.expiry_scan.begin(core.mono_us) {
            self.start_job(core, TransactionJob::Unfinished);
        }
    }

    fn start_job(&mut self, core: &mut Core, job: TransactionJob) {
        if let Some(jobs) = self.jobs_like(&job) {
            *jobs += 1;
        }
        let job = Arc::new(job);
        let work = Work::Admin(Admin::KafkaTransactions(Arc::clone(&job)));
        core.start_feature_job(FeatureJob::KafkaTransactions(job), work);
    }

    /// Processes the outcome of a job.
    pub(crate) fn job_done(
        &mut self,
        core: &mut Core,
        job: Arc<TransactionJob>,
        outcome: Result<TransactionOutcome, StoreFailure>,
    ) {
        if let Some(jobs) = self.jobs_like(&job) {
            *jobs -= 1;
        }
        // The store may refuse only one id, and the others must not fail with it.
        if let Err(StoreFailure::Refused(_)) = outcome
            && let Some(jobs) = split(&job)
        {
            return jobs.into_iter().for_each(|job| self.start_job(core, job));
        }
        match (Arc::unwrap_or_clone(job), outcome) {
            (TransactionJob::Read(ids), Ok(TransactionOutcome::Rows(rows))) => {
                ids.iter().zip(rows).for_each(|(id, row)| self.row_read(core, id, row));
            }
            (TransactionJob::Read(ids), Err(failure)) => ids.iter().for_each(|id| self.row_failed(core, id, &failure)),
            (TransactionJob::Write(writes), Ok(TransactionOutcome::Written(stored))) => {
                writes.into_iter().zip(stored).for_each(|(write, is_stored)| self.row_written(core, write, is_stored));
            }
            (TransactionJob::Write(writes), Err(failure)) => {
                writes.iter().for_each(|write| self.row_failed(core, &write.id, &failure));
            }
            (TransactionJob::EndOffsets(ends), Ok(TransactionOutcome::OffsetsEnded(changed))) => {
                for changed in &changed {
                    core.group_changed(changed);
                }
                ends.iter().for_each(|(id, ..)| self.finisher_step_done(core, id, None));
            }
            (TransactionJob::EndOffsets(ends), Err(failure)) => {
                ends.iter().for_each(|(id, ..)| self.finisher_step_done(core, id, Some(failure.clone())));
            }
            (
                TransactionJob::Unfinished,
                Ok(TransactionOutcome::Unfinished { now_us, counts, oldest_started_us, first_due }),
            ) => {
                core.read_clock(now_us);
                self.expiry_scan_done(core, now_us, counts, oldest_started_us, &first_due);
            }
            (TransactionJob::Unfinished, Err(_)) => self.expiry_scan.failed(),
            (job, outcome) => panic!("{job:?} was answered with {outcome:?}"),
        }
    }

    /// Drops what is known of transactions, because the store may have lost writes.
    pub(crate) fn forget_all(&mut self, core: &mut Core) {
        self.rows.forget_all(core.jobs.last());
        // Each may replace a decision whose markers are lost.
        for write in std::mem::take(&mut self.rows.writes.waiting) {
            self.row_failed(core, &write.id, &StoreFailure::Unavailable("the store may have lost writes".into()));
        }
        self.expiry_scan.hurry();
    }
}

/// A job for each id of this one, if it has several.
fn split(job: &TransactionJob) -> Option<Vec<TransactionJob>> {
    fn each<I: Clone>(items: &[I], job: fn(Vec<I>) -> TransactionJob) -> Option<Vec<TransactionJob>> {
        (items.len() > 1).then(|| items.iter().map(|item| job(vec![item.clone()])).collect())
    }
    match job {
        TransactionJob::Read(ids) => each(ids, TransactionJob::Read),
        TransactionJob::Write(writes) => each(writes, TransactionJob::Write),
        TransactionJob::EndOffsets(ends) => each(ends, TransactionJob::EndOffsets),
        TransactionJob::Unfinished | TransactionJob::List(..) => None,
    }
}

/// What an operation has left to do, unless it has ended.
fn task(ops: &mut Operations<FeatureOp>, key: OpKey) -> Option<&mut Task> {
    if let FeatureOp::KafkaTransaction(task) = ops.feature(key)? { Some(task) } else { None }
}

fn answer(answer: TransactionAnswer) -> Answer {
    Answer::KafkaTransaction(Box::new(answer))
}

/// The end of an operation that has no client.
fn done() -> StepResult {
    StepResult::Answer(answer(TransactionAnswer::Row(None)))
}

fn list_producers(core: &mut Core, key: OpKey, tenant: TenantId, of: &TopicPartition) -> Option<TransactionAnswer> {
    let queue = match core.resolve_topic(key, tenant, of) {
        Resolution::Found(queue) => queue,
        Resolution::Pending => return None,
        Resolution::Absent => return Some(TransactionAnswer::Producers(None)),
    };
    let producers = match core.resolve_index(key, queue, of.key.index, false) {
        Resolution::Found(slot) if !core.confirm_partition(key, slot) || core.read_log_end(key, slot) => return None,
        Resolution::Found(slot) => core.cache[slot].producers.known().map(Producers::list).unwrap_or_default(),
        Resolution::Pending => return None,
        Resolution::Absent => Vec::new(),
    };
    Some(TransactionAnswer::Producers(Some(producers)))
}

#[cfg(feature = "invariants")]
impl KafkaTransactions {
    /// Checks it against the jobs in flight, and the ids whose markers operations are appending.
    pub(crate) fn check(&self, jobs: &[&FeatureJob], marking: &[&TransactionalId]) {
        let own = jobs
            .iter()
            .filter_map(|job| if let FeatureJob::KafkaTransactions(job) = job { Some(&**job) } else { None });
        let jobs = Vec::from_iter(own);
        let count = |is_meant: fn(&TransactionJob) -> bool| jobs.iter().filter(|job| is_meant(job)).count();
        self.rows.reads.check(count(|job| matches!(job, TransactionJob::Read(_))));
        self.rows.writes.check(count(|job| matches!(job, TransactionJob::Write(_))));
        self.finishers.offsets.check(count(|job| matches!(job, TransactionJob::EndOffsets(_))));
        self.rows.check(&jobs);
        self.finishers.check(&jobs, marking);
        self.expiry_scan.check(count(|job| matches!(job, TransactionJob::Unfinished)));
    }

    /// Whether something is under way that wakes the operations that wait for an id.
    pub(crate) fn will_wake(&self, id: &TransactionalId) -> bool {
        self.rows.is_busy(id) || self.finishers.has(id)
    }
}

#[cfg(feature = "invariants")]
impl<I> Gathered<I> {
    fn check(&self, jobs: usize) {
        assert_eq!(self.jobs, jobs, "jobs for transactions in flight");
        assert!(self.waiting.is_empty() || jobs >= JOBS_MAX, "ids only wait while no job may start");
    }
}
