//! Decides when partitions with a size limit are trimmed.
//!
//! Appends drive it, so it keeps up with any writer and never looks at an idle partition. A partition that has grown by a
//! [part](GROWTH_PARTS) of its limit is trimmed after a [moment](GATHER_US), and one that has grown less in the next
//! round. Only a limit that is new to this broker has all partitions of its queue trimmed, once: that is a sweep.
//!
//! A running total in each segment would save measuring, but every append would pay for it, and older brokers would not
//! write it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use queen_coop as coop;
use queen_model::{
    id::{PartitionId, QueueId},
    retention::{QueueName, Trim},
    row::{PartitionRow, QueueRow},
    store::{Admin, Load, Work},
};

use super::RetentionJob;
use crate::{groups::PAGE_ROWS, rows::shrink};

/// A partition is due once it has grown by its limit divided by this.
const GROWTH_PARTS: u64 = 32;

/// How long a queue waits for more of its partitions to become due. It bounds the rate of steps.
const GATHER_US: u64 = 250_000;

/// Maximum number of partitions in a step, and of the segments that they share for each row that it may write.
const STEP_PARTITIONS: usize = 250;
const SEGMENTS_PER_ROW: usize = 4;

/// Maximum number of grown partitions that are remembered of a queue. Beyond it, the next round sweeps the queue.
const GROWN_MAX: usize = 20_000;

/// Maximum number of queues that are remembered while they are idle. Others are only trimmed when they are written to or
/// configured here, and as many of those may wait for that.
const QUEUES_MAX: usize = 20_000;

/// The queues that have a size limit.
#[derive(Debug, Default)]
pub(super) struct SizeLimits {
    queues: BTreeMap<QueueId, LimitedQueue>,
    /// Those that wait for a job, by the time at which it is due.
    schedule: BTreeSet<(u64, QueueId)>,
    in_flight: bool,
}

#[derive(Debug)]
struct LimitedQueue {
    name: QueueName,
    limit_bytes: u64,
    /// Its time in the schedule.
    due_us: Option<u64>,
    /// During a sweep, the number of the last partition that it has read.
    sweep_after: Option<u64>,
    /// Whether partitions have grown that are not among `grown`.
    needs_sweep: bool,
    /// The partitions that have grown since their last step.
    grown: BTreeMap<PartitionId, Growth>,
    /// Those of them that are due, in the order in which they became so.
    due: VecDeque<PartitionId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Growth {
    Bytes(u64),
    Due,
}

impl LimitedQueue {
    fn make_due(&mut self, partition: PartitionId) {
        coop::spend_bytes(coop::UNIT_BYTES / 8);
        if self.grown.insert(partition, Growth::Due) != Some(Growth::Due) {
            self.due.push_back(partition);
        }
    }

    /// A sweep reads its next page when the partitions that are due fit into a step.
    fn next_job(&mut self, rows: usize) -> (RetentionJob, Work) {
        let queue = self.name.id;
        if let Some(after) = self.sweep_after.filter(|_| self.due.len() < STEP_PARTITIONS) {
            return (
                RetentionJob::Sweep { queue, after },
                Work::Load(Load::Partitions { queue, after, limit: PAGE_ROWS }),
            );
        }
        let mut partitions: Vec<_> = self.due.drain(..self.due.len().min(STEP_PARTITIONS).min(rows)).collect();
        shrink::queue(&mut self.due);
        partitions.sort_unstable();
        for partition in &partitions {
            self.grown.remove(partition);
        }
        let step = Trim { queue, limit: (SEGMENTS_PER_ROW * rows / partitions.len().max(1)) as u32, partitions };
        (RetentionJob::Trim(self.name.clone(), step.clone()), Work::Admin(Admin::Trim(step)))
    }
}

impl SizeLimits {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn due_us(&self) -> Option<u64> {
        self.schedule.first().filter(|_| !self.in_flight).map(|&(due_us, _)| due_us)
    }

    /// Notes the limit of a queue that a round has found, if there is room for it.
    pub(super) fn found_limit(&mut self, row: &QueueRow, mono_us: u64) {
        if self.queues.len() < QUEUES_MAX || self.queues.contains_key(&row.id) {
            self.set_limit(row, mono_us);
        }
    }

    /// Notes a queue's limit, or that it has none. A new one begins a sweep.
    pub(super) fn set_limit(&mut self, row: &QueueRow, mono_us: u64) {
        let Some(limit_bytes) = row.options.size_limit_bytes() else { return self.remove(row.id) };
        if self.queues.len() >= 2 * QUEUES_MAX && !self.queues.contains_key(&row.id) {
            return;
        }
        let queue = self.queues.entry(row.id).or_insert_with(|| LimitedQueue {
            name: row.into(),
            limit_bytes: 0,
            due_us: None,
            sweep_after: None,
            needs_sweep: false,
            grown: BTreeMap::new(),
            due: VecDeque::new(),
        });
        if queue.limit_bytes != limit_bytes {
            (queue.limit_bytes, queue.sweep_after) = (limit_bytes, Some(0));
            self.schedule_by(row.id, mono_us);
        }
    }

    /// Notes that a partition has grown, if its queue has a limit.
    pub(super) fn grew(&mut self, id: QueueId, partition: PartitionId, bytes: u64, mono_us: u64) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        if queue.grown.len() >= GROWN_MAX {
            (queue.grown, queue.due, queue.needs_sweep) = (BTreeMap::new(), VecDeque::new(), true);
        }
        if let Growth::Bytes(grown) = queue.grown.entry(partition).or_insert(Growth::Bytes(0)) {
            *grown += bytes;
            if *grown <= queue.limit_bytes / GROWTH_PARTS {
                return;
            }
        }
        queue.make_due(partition);
        self.schedule_by(id, mono_us + GATHER_US);
    }

    /// Makes every partition due that has grown at all. Each queue gets a step, which also tells if its limit is gone.
    pub(super) fn catch_up(&mut self, mono_us: u64) {
        for id in self.queues.keys().copied().collect::<Vec<_>>() {
            coop::spend(1);
            let queue = self.queues.get_mut(&id).expect("just listed");
            if queue.sweep_after.is_none() && std::mem::take(&mut queue.needs_sweep) {
                queue.sweep_after = Some(0);
            }
            let grown: Vec<_> = queue.grown.keys().copied().collect();
            self.continue_with(id, grown, mono_us);
        }
    }

    /// The next job, if one is due.
    pub(super) fn take_job(&mut self, rows: usize, mono_us: u64) -> Option<(RetentionJob, Work)> {
        self.due_us().filter(|&due_us| due_us <= mono_us)?;
        let (_, id) = self.schedule.pop_first()?;
        let queue = self.queues.get_mut(&id).expect("the schedule has only known queues");
        let job = queue.next_job(rows);
        (queue.due_us, self.in_flight) = (None, true);
        if !queue.due.is_empty() || queue.sweep_after.is_some() {
            self.schedule_by(id, mono_us);
        }
        Some(job)
    }

    /// Takes a page of a sweep, which was read behind the partition `after`.
    pub(super) fn swept(&mut self, id: QueueId, after: u64, page: &[PartitionRow], mono_us: u64) {
        self.in_flight = false;
        // Otherwise a new limit has begun the sweep again.
        if let Some(queue) = self.queues.get_mut(&id).filter(|queue| queue.sweep_after == Some(after)) {
            queue.sweep_after = page.get(PAGE_ROWS as usize - 1).map(|last| last.number);
            self.continue_with(id, page.iter().filter(|row| row.next > row.log_start).map(|row| row.id), mono_us);
        }
    }

    pub(super) fn trimmed(&mut self, id: QueueId, unfinished: &[PartitionId], mono_us: u64) {
        self.in_flight = false;
        if !unfinished.is_empty() {
            self.continue_with(id, unfinished.iter().copied(), mono_us);
        } else if self.queues.len() > QUEUES_MAX
            && self
                .queues
                .get(&id)
                .is_some_and(|queue| queue.due_us.is_none() && queue.grown.is_empty() && !queue.needs_sweep)
        {
            self.remove(id);
        }
    }

    /// Notes that a step has found its queue deleted, or without a limit.
    pub(super) fn found_unlimited(&mut self, id: QueueId) {
        self.in_flight = false;
        self.remove(id);
    }

    /// Notes that a job for these partitions has failed. Their queue waits until it grows, or for the next round.
    pub(super) fn failed(&mut self, id: QueueId, partitions: &[PartitionId]) {
        self.in_flight = false;
        let Some(queue) = self.queues.get_mut(&id) else { return };
        partitions.iter().for_each(|&partition| queue.make_due(partition));
        if let Some(due_us) = queue.due_us.take() {
            self.schedule.remove(&(due_us, id));
        }
    }

    fn continue_with(&mut self, id: QueueId, partitions: impl IntoIterator<Item = PartitionId>, mono_us: u64) {
        if let Some(queue) = self.queues.get_mut(&id) {
            partitions.into_iter().for_each(|partition| queue.make_due(partition));
            self.schedule_by(id, mono_us);
        }
    }

    /// Has a queue's next job start at this time, unless it is due earlier.
    fn schedule_by(&mut self, id: QueueId, due_us: u64) {
        let queue = self.queues.get_mut(&id).expect("the caller has found it");
        if queue.due_us.is_none_or(|before_us| due_us < before_us) {
            if let Some(before_us) = queue.due_us.replace(due_us) {
                self.schedule.remove(&(before_us, id));
            }
            self.schedule.insert((due_us, id));
        }
    }

    fn remove(&mut self, id: QueueId) {
        if let Some(due_us) = self.queues.remove(&id).and_then(|queue| queue.due_us) {
            self.schedule.remove(&(due_us, id));
        }
    }
}

#[cfg(feature = "invariants")]
impl SizeLimits {
    /// Checks it against the number of its jobs in flight.
    pub(super) fn check(&self, jobs: usize) {
        assert_eq!(usize::from(self.in_flight), jobs, "steps of trimming in flight");
        let due: BTreeSet<_> = self.queues.iter().filter_map(|(&id, queue)| Some((queue.due_us?, id))).collect();
        assert_eq!(self.schedule, due, "the schedule has the queues that are due");
        for queue in self.queues.values() {
            let mut listed = Vec::from(queue.due.clone());
            listed.sort_unstable();
            let marked = queue.grown.iter().filter(|(_, growth)| **growth == Growth::Due).map(|(&id, _)| id);
            assert!(marked.eq(listed), "a partition that is due is listed once");
        }
    }
}
