//! The work that the store is asked to do, from when it is requested until its outcome arrives.
//!
//! Jobs are numbered in the order in which they start. So their numbers tell whether a read may have missed a write.

use std::mem;

use hashbrown::HashMap;

use super::{
    batch::Plan,
    bucket_outage::BucketOutage,
    bundles::BundlePlan,
    kafka_transactions::TransactionsJob,
    operations::{OpKey, Wait},
    read::LargeReads,
    retention::RetentionJob,
};
use crate::{
    id::{PartitionId, QueueId},
    kafka::{epochs::SuspectedLoss, groups::GroupId},
    key::KeyName,
    store::{Create, JobId, Load, Work},
};

/// Maximum number of rows that one piece of work creates.
const CREATES_MAX: usize = 1000;

/// What a job is for.
pub(super) enum Job {
    Load(Load),
    Convert(PartitionId, Wait),
    Create(Vec<(Wait, Create)>),
    Commit(Box<Plan>),
    Bundles(Vec<BundlePlan>),
    /// Reads keys for several operations.
    Keys(Vec<(OpKey, Vec<KeyName>)>),
    /// Reads something for one operation.
    Own(OpKey, Load),
    Admin(OpKey),
    Read(OpKey),
    Epochs(QueueId, Vec<SuspectedLoss>),
    /// A group adopts its keys, which a facade has last written at this time.
    Adoption(GroupId, i64),
    NoteQueueMode(Vec<QueueId>),
    Horizon,
    Clock,
    Refresh,
    /// Looks for timers that are due.
    Timers,
    Retention(RetentionJob),
    KafkaTransactions(TransactionsJob),
}

/// A job in flight.
struct RunningJob {
    job: Job,
    started_us: u64,
}

/// The jobs in flight.
#[derive(Default)]
pub(super) struct Jobs {
    running: HashMap<JobId, RunningJob>,
    last: JobId,
    current: JobId,
    current_started_us: u64,
    /// The work of new jobs, until the caller takes it.
    work: Vec<(JobId, Work)>,
    /// Rows to create at the end of the turn, each with the wait that this ends.
    creates: Vec<(Wait, Create)>,
    large_reads: LargeReads,
    bucket_outage: BucketOutage,
}

impl Jobs {
    pub(super) fn start(&mut self, job: Job, work: Work, mono_us: u64) -> JobId {
        self.last += 1;
        self.running.insert(self.last, RunningJob { job, started_us: mono_us });
        self.work.push((self.last, work));
        self.last
    }

    pub(super) fn take_work(&mut self) -> Vec<(JobId, Work)> {
        mem::take(&mut self.work)
    }

    /// Removes a job whose outcome has arrived. It is the [current](Self::current) one from now on.
    pub(super) fn end(&mut self, id: JobId) -> Job {
        let RunningJob { job, started_us } = self.running.remove(&id).expect("each job ends once");
        (self.current, self.current_started_us) = (id, started_us);
        job
    }

    /// The job that started last.
    pub(super) fn last(&self) -> JobId {
        self.last
    }

    /// The first of the jobs in flight that are of some kind.
    pub(super) fn oldest(&self, is_meant: impl Fn(&Job) -> bool) -> Option<JobId> {
        self.running.iter().filter(|(_, running)| is_meant(&running.job)).map(|(&id, _)| id).min()
    }

    /// The job whose outcome is being processed.
    pub(super) fn current(&self) -> JobId {
        self.current
    }

    /// When that job was started.
    pub(super) fn current_started_us(&self) -> u64 {
        self.current_started_us
    }

    /// The reads that run one at a time.
    pub(super) fn large_reads_mut(&mut self) -> &mut LargeReads {
        &mut self.large_reads
    }

    /// The loads that have failed because their bucket is away.
    pub(super) fn bucket_outage(&self) -> &BucketOutage {
        &self.bucket_outage
    }

    /// Remembers that the current job has failed for that reason. Returns `false` if too many are remembered already.
    pub(super) fn note_bucket_outage(&mut self, load: &Load, reason: &str, mono_us: u64) -> bool {
        self.bucket_outage.note(load, self.current, reason, mono_us)
    }

    /// What a commit in flight writes.
    pub(super) fn plan_of(&self, commit: JobId) -> &Plan {
        let Job::Commit(plan) = &self.running[&commit].job else { unreachable!("the job is a commit") };
        plan
    }

    /// Has a row created together with the others that this turn needs.
    pub(super) fn queue_create(&mut self, wait: Wait, create: Create) {
        self.creates.push((wait, create));
    }

    /// Starts to create the queued rows, in as few pieces of work as the limit allows.
    pub(super) fn emit_creates(&mut self, mono_us: u64) {
        let mut creates = mem::take(&mut self.creates);
        while !creates.is_empty() {
            let rest = creates.split_off(creates.len().min(CREATES_MAX));
            self.start_create(creates, mono_us);
            creates = rest;
        }
    }

    /// Creates rows in one piece of work.
    pub(super) fn start_create(&mut self, creates: Vec<(Wait, Create)>, mono_us: u64) {
        let work = creates.iter().map(|(_, create)| create.clone()).collect();
        self.start(Job::Create(creates), Work::Create(work), mono_us);
    }
}

#[cfg(feature = "invariants")]
impl Jobs {
    pub(super) fn large_reads(&self) -> &LargeReads {
        &self.large_reads
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Job> {
        self.running.values().map(|running| &running.job)
    }
}
