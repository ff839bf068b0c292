//! The work that the store is asked to do, from when it is requested until its outcome arrives.
//!
//! Jobs are numbered in the order in which they start. So their numbers tell whether a read may have missed a write.

use std::{collections::VecDeque, mem, sync::Arc};

use queen_coop as coop;
use queen_model::{
    id::{PartitionId, QueueId},
    kafka::{epochs::SuspectedLoss, groups::GroupId},
    store::{Admin, Create, JobId, Load, Work},
};

use super::{OpKey, Wait};
use crate::{
    meter::{HashMap, HashSet},
    reads::BucketOutage,
    rows::shrink,
    writes::{Class, Plan},
};

/// Maximum number of rows that one piece of work creates.
const CREATES_MAX: usize = 1000;

/// The lanes of loads that take turns at the store, and how many rows each may have there. The rows of pages must not pile
/// up, and a store needs some KiB for each lookup that it runs.
const PAGES: usize = 0;
const LOOKUPS: usize = 1;
const LANE_ROWS_MAX: [u32; 2] = [4000, 256];

/// A page of queues counts with this many rows, because most have far fewer than they may.
const QUEUE_PAGE_ROWS: u32 = 250;

/// What a job is for.
pub(crate) enum Job {
    Load(Load),
    /// Reads a page for a group of a queue.
    Candidates(QueueId, Arc<str>),
    Convert(PartitionId, Wait),
    Create(Vec<(Wait, Create)>),
    Commit(Box<Plan>),
    /// Reads something for one operation.
    Own(OpKey, Load),
    Extend(OpKey),
    /// Reads a queue, to tell an operation with markers whether this topic is deleted.
    Topic(OpKey, QueueId),
    Epochs(QueueId, Vec<SuspectedLoss>),
    /// A group adopts its keys, which a facade has last written at this time.
    Adoption(GroupId, i64),
    NoteQueueMode(Vec<QueueId>),
    Horizon,
    Clock,
    Refresh,
    Feature,
}

/// A job in flight.
struct RunningJob {
    job: Job,
    started_us: u64,
    /// If it brings rows of queues, partitions, groups or cursors: the last job that had started when the store got it.
    reads_after: Option<JobId>,
    /// Its lane and its rows, if it has to take its turn.
    lane: Option<(usize, u32)>,
}

/// The loads that wait for their turn, and the rows of those that the store has got.
#[derive(Default)]
struct Lane {
    waiting: VecDeque<(JobId, Work)>,
    rows: u32,
}

fn brings_rows(work: &Work) -> bool {
    match work {
        Work::Load(load) => matches!(
            load,
            Load::Queue { .. }
                | Load::Discover { .. }
                | Load::Group { .. }
                | Load::Partition { .. }
                | Load::PartitionById(_)
                | Load::CatchUp(_)
                | Load::Partitions { .. }
                | Load::Candidates { .. }
                | Load::Cursor { .. }
                | Load::Lease { .. }
        ),
        Work::Admin(admin) => matches!(admin, Admin::Configure { .. } | Admin::Extend { .. } | Admin::BeginEpochs(..)),
        work => matches!(work, Work::Create(_)),
    }
}

fn lane_of(work: &Work) -> Option<(usize, u32)> {
    let Work::Load(load) = work else { return None };
    match load {
        Load::Partitions { limit, .. } | Load::Candidates { limit, .. } | Load::Pending { limit, .. } => {
            Some((PAGES, *limit))
        }
        Load::Discover { .. } => Some((PAGES, QUEUE_PAGE_ROWS)),
        Load::Queue { .. }
        | Load::Group { .. }
        | Load::Partition { .. }
        | Load::PartitionById(_)
        | Load::CatchUp(_)
        | Load::Cursor { .. }
        | Load::Indexes { .. }
        | Load::Tails { .. }
        | Load::OffsetAt { .. } => Some((LOOKUPS, 1)),
        _ => None,
    }
}

/// The jobs in flight.
#[derive(Default)]
pub(crate) struct Jobs {
    running: HashMap<JobId, RunningJob>,
    last: JobId,
    current: JobId,
    current_started_us: u64,
    /// The work of new jobs, until the caller takes it.
    work: Vec<(JobId, Work)>,
    lanes: [Lane; 2],
    /// Rows to create at the end of the turn, each with the wait that this ends.
    creates: Vec<(Wait, Create)>,
    /// Those of wide requests, which are created in steps, and the job of the last step.
    wide_creates: VecDeque<(Wait, Create)>,
    create_step: JobId,
    bucket_outage: BucketOutage,
}

impl Jobs {
    pub(crate) fn start(&mut self, job: Job, work: Work, mono_us: u64) -> JobId {
        self.last += 1;
        let lane = lane_of(&work);
        let reads_after = (lane.is_none() && brings_rows(&work)).then_some(self.last);
        self.running.insert(self.last, RunningJob { job, started_us: mono_us, reads_after, lane });
        if let Some((lane, _)) = lane {
            self.lanes[lane].waiting.push_back((self.last, work));
            self.send_waiting();
        } else {
            self.work.push((self.last, work));
        }
        self.last
    }

    fn send_waiting(&mut self) {
        for (lane, rows_max) in self.lanes.iter_mut().zip(LANE_ROWS_MAX) {
            while lane.rows < rows_max
                && let Some((id, work)) = lane.waiting.pop_front()
            {
                let running = self.running.get_mut(&id).expect("a load only ends after it was sent");
                running.reads_after = brings_rows(&work).then_some(self.last);
                lane.rows += running.lane.map_or(0, |(_, rows)| rows);
                self.work.push((id, work));
            }
        }
    }

    pub(crate) fn take_work(&mut self) -> Vec<(JobId, Work)> {
        self.send_waiting();
        mem::take(&mut self.work)
    }

    /// What the store is reading: the job since which rows may be on their way, and the partitions whose contents are.
    pub(crate) fn reads(&self) -> (JobId, HashSet<PartitionId>) {
        let oldest = self.running.values().filter_map(|running| running.reads_after).min();
        let partitions = self.running.values().filter_map(|running| match running.job {
            Job::Convert(partition, _)
            | Job::Load(
                Load::Segments { partition, .. }
                | Load::Indexes { partition, .. }
                | Load::Tails { partition, .. }
                | Load::Aborted { partition, .. }
                | Load::OffsetAt { partition, .. }
                | Load::Cursor { partition, .. },
            ) => Some(partition),
            Job::Load(Load::CatchUp(ref asked)) => Some(asked.partition),
            _ => None,
        });
        (oldest.unwrap_or(JobId::MAX), partitions.collect())
    }

    /// Removes a job whose outcome has arrived. It is the [current](Self::current) one from now on.
    pub(crate) fn end(&mut self, id: JobId) -> Job {
        let RunningJob { job, started_us, lane, .. } = self.running.remove(&id).expect("each job ends once");
        if let Some((lane, rows)) = lane {
            self.lanes[lane].rows -= rows;
        }
        (self.current, self.current_started_us) = (id, started_us);
        job
    }

    pub(crate) fn is_running(&self, id: JobId) -> bool {
        self.running.contains_key(&id)
    }

    /// The job that started last.
    pub(crate) fn last(&self) -> JobId {
        self.last
    }

    /// The first of the jobs in flight that are of some kind.
    pub(crate) fn oldest(&self, is_meant: impl Fn(&Job) -> bool) -> Option<JobId> {
        self.running.iter().filter(|(_, running)| is_meant(&running.job)).map(|(&id, _)| id).min()
    }

    /// The job whose outcome is being processed.
    pub(crate) fn current(&self) -> JobId {
        self.current
    }

    /// When that job was started.
    pub(crate) fn current_started_us(&self) -> u64 {
        self.current_started_us
    }

    /// The loads that have failed because their bucket is away.
    pub(crate) fn bucket_outage(&self) -> &BucketOutage {
        &self.bucket_outage
    }

    /// Remembers that the current job has failed for that reason. Returns `false` if too many are remembered already.
    pub(crate) fn note_bucket_outage(&mut self, load: &Load, reason: &str, mono_us: u64) -> bool {
        self.bucket_outage.note(load, self.current, reason, mono_us)
    }

    /// What a commit in flight writes.
    pub(crate) fn plan_of(&self, commit: JobId) -> &Plan {
        let Job::Commit(plan) = &self.running[&commit].job else { unreachable!("the job is a commit") };
        plan
    }

    /// Has a row created together with the others that this turn needs, or in a later step.
    pub(crate) fn queue_create(&mut self, class: Class, wait: Wait, create: Create) {
        match class {
            Class::Wide { .. } => self.wide_creates.push_back((wait, create)),
            Class::Small | Class::Ordinary => self.creates.push((wait, create)),
        }
    }

    /// Starts to create the queued rows, in as few pieces of work as the limit allows, and the next step.
    pub(crate) fn emit_creates(&mut self, step_rows: usize, mono_us: u64) {
        let mut creates = mem::take(&mut self.creates).into_iter();
        while creates.len() > 0 {
            self.start_create(creates.by_ref().take(CREATES_MAX).collect(), mono_us);
        }
        if !self.wide_creates.is_empty() && !self.running.contains_key(&self.create_step) {
            let step = self.wide_creates.drain(..step_rows.min(self.wide_creates.len())).collect();
            shrink::queue(&mut self.wide_creates);
            self.start_create(step, mono_us);
            self.create_step = self.last;
        }
    }

    /// Creates rows in one piece of work.
    pub(crate) fn start_create(&mut self, creates: Vec<(Wait, Create)>, mono_us: u64) {
        coop::spend(creates.len() / 4);
        let work = creates.iter().map(|(_, create)| create.clone()).collect();
        self.start(Job::Create(creates), Work::Create(work), mono_us);
    }
}

#[cfg(feature = "invariants")]
impl Jobs {
    /// Whether a later step creates the row that this waits for.
    pub(crate) fn will_create(&self, wait: &Wait) -> bool {
        self.running.contains_key(&self.create_step) && self.wide_creates.iter().any(|(of, _)| of == wait)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Job> {
        self.running.values().map(|running| &running.job)
    }
}
