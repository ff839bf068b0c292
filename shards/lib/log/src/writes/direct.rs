//! The batches of queues with direct writes, whose bodies the store uploads to a bucket before it commits their rows.
//!
//! An upload takes far longer than a commit, so these batches share nothing with the [plain ones](super::commits). Each has
//! the segments of one queue, because it becomes one object, and no cursors. It gathers writes for a while, because each
//! object costs a request.
//!
//! A partition's appends in progress all have the same [`Route`]. So Kafka's markers, which take the plain one, wait for the
//! records before them, and no plain batch ever follows an upload.

use std::{collections::BTreeMap, mem};

use queen_model::{id::QueueId, store::JobId};

use super::{AppendPlan, Plan};
use crate::{Core, Feature, OpKey, PartitionSlot, meter::HashMap};

/// A batch is due at this age or size.
pub(crate) const GATHER_US: u64 = 10_000;
const BATCH_BYTES: usize = 4 * 1024 * 1024;

/// The bodies of a smaller batch cost less in the database than in an object.
const UPLOAD_BYTES_MIN: usize = 256 * 1024;

/// When other brokers have beaten this many of a partition's appends in a row, the next takes the plain route, which is
/// quick enough to fit between their commits. That is three attempts with a follower each.
const LOSSES_MAX: u8 = 6;

/// Which kind of batch a segment joins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Route {
    #[default]
    Plain,
    Direct,
}

/// Names a batch that is being built. A queue has one that needs a lane, and one to follow each of its commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchKey {
    pub(crate) queue: QueueId,
    pub(crate) behind: Option<JobId>,
}

/// The direct batches that are being built or in commit, and the operations that wait for them.
#[derive(Debug, Default)]
pub(crate) struct DirectBatches {
    /// Maximum number of commits in flight, not counting followers. 0 if the store has no direct writes.
    lanes_max: usize,
    upload_bytes_min: usize,
    open: BTreeMap<BatchKey, OpenBatch>,
    /// The segments of those batches, and their total size.
    appends: HashMap<PartitionSlot, (BatchKey, AppendPlan)>,
    open_bytes: usize,
    in_flight: Vec<Commit>,
    /// By their serial numbers. Unlike an operation with a `Wait`, these still run for their other partitions, where requests
    /// to plain queues may stand behind them.
    waiting: BTreeMap<u64, OpKey>,
}

#[derive(Debug)]
struct OpenBatch {
    partitions: Vec<PartitionSlot>,
    bytes: usize,
    began_us: u64,
}

#[derive(Debug)]
struct Commit {
    job: JobId,
    queue: QueueId,
    /// The commit that it follows, until that is done.
    behind: Option<JobId>,
    takes_follower: bool,
}

impl OpenBatch {
    fn new(began_us: u64) -> Self {
        Self { partitions: Vec::new(), bytes: 0, began_us }
    }

    fn due_us(&self) -> u64 {
        self.began_us + if self.bytes < BATCH_BYTES { GATHER_US } else { 0 }
    }
}

impl DirectBatches {
    pub(crate) fn enable(&mut self, commits_max: usize) {
        (self.lanes_max, self.upload_bytes_min) = ((commits_max / 2).max(1), UPLOAD_BYTES_MIN);
    }

    pub(crate) fn set_upload_bytes_min(&mut self, bytes: usize) {
        self.upload_bytes_min = bytes;
    }

    /// Whether a batch takes more writes. All batches together hold no more than the next round of commits can take.
    pub(super) fn has_room(&self, key: BatchKey, rows_max: usize) -> bool {
        self.open_bytes < 2 * self.lanes_max * BATCH_BYTES
            && self.open.get(&key).is_none_or(|batch| batch.bytes < BATCH_BYTES && batch.partitions.len() < rows_max)
    }

    pub(super) fn can_follow(&self, job: JobId) -> bool {
        self.lanes().any(|commit| commit.job == job && commit.takes_follower)
    }

    pub(crate) fn begin_append(&mut self, key: BatchKey, append: AppendPlan, mono_us: u64) {
        self.open.entry(key).or_insert_with(|| OpenBatch::new(mono_us)).partitions.push(append.partition);
        self.appends.insert(append.partition, (key, append));
    }

    pub(super) fn open_append(&self, partition: PartitionSlot) -> Option<&AppendPlan> {
        self.appends.get(&partition).map(|(_, append)| append)
    }

    pub(super) fn extend_append(&mut self, partition: PartitionSlot, add: impl FnOnce(&mut AppendPlan)) {
        let (key, append) = self.appends.get_mut(&partition).expect("the segment has begun");
        let bytes_before = append.bytes.len();
        add(append);
        let added_bytes = append.bytes.len() - bytes_before;
        self.open.get_mut(key).expect("a segment has a batch").bytes += added_bytes;
        self.open_bytes += added_bytes;
    }

    pub(super) fn remove_append(&mut self, partition: PartitionSlot) -> Option<AppendPlan> {
        let (key, append) = self.appends.remove(&partition)?;
        let batch = self.open.get_mut(&key).expect("a segment has a batch");
        batch.partitions.retain(|other| *other != partition);
        batch.bytes -= append.bytes.len();
        self.open_bytes -= append.bytes.len();
        if batch.partitions.is_empty() {
            self.open.remove(&key);
        }
        Some(append)
    }

    /// The batch to commit next and when, unless all have to wait for a commit. A follower that is too small for an upload
    /// does, and then joins its queue's next batch.
    pub(super) fn next_due(&self) -> Option<(u64, BatchKey)> {
        if self.open.is_empty() {
            return None;
        }
        let followers = self.lanes().filter_map(|commit| {
            let key = BatchKey { queue: commit.queue, behind: Some(commit.job) };
            self.open.get(&key).filter(|batch| batch.bytes >= self.upload_bytes_min).map(|batch| (batch.due_us(), key))
        });
        followers.chain(self.has_free_lane().then(|| self.next_for_lane()).flatten()).min()
    }

    fn next_for_lane(&self) -> Option<(u64, BatchKey)> {
        self.open.iter().filter(|(key, _)| key.behind.is_none()).map(|(key, batch)| (batch.due_us(), *key)).min()
    }

    /// Ends a batch. Returns its writes, and whether they are worth an upload.
    fn take(&mut self, key: BatchKey) -> (Plan, bool) {
        let OpenBatch { partitions, bytes, .. } = self.open.remove(&key).expect("the batch is open");
        self.open_bytes -= bytes;
        let take_append = |partition| self.appends.remove(partition).expect("a batch has its segments").1;
        let mut appends: Vec<_> = partitions.iter().map(take_append).collect();
        appends.sort_unstable_by_key(|append| append.id);
        (Plan { appends, ..Plan::default() }, bytes >= self.upload_bytes_min)
    }

    /// Ends any batch that is being built, and returns its writes.
    pub(crate) fn take_unsent(&mut self) -> Option<Plan> {
        let &key = self.open.keys().next()?;
        Some(self.take(key).0)
    }

    fn started(&mut self, job: JobId, BatchKey { queue, behind }: BatchKey) {
        if let Some(leader) = self.in_flight.iter_mut().find(|commit| Some(commit.job) == behind) {
            leader.takes_follower = false;
        }
        // An endless chain of followers would keep its lane from the batches that wait for one.
        let takes_follower = behind.is_none() || self.has_free_lane() || self.next_for_lane().is_none();
        self.in_flight.push(Commit { job, queue, behind, takes_follower });
    }

    /// Notes that a commit is done. Returns whether it was one of these.
    pub(super) fn ended(&mut self, job: JobId) -> bool {
        let Some(at) = self.in_flight.iter().position(|commit| commit.job == job) else { return false };
        let queue = self.in_flight.remove(at).queue;
        if let Some(follower) = self.in_flight.iter_mut().find(|commit| commit.behind == Some(job)) {
            follower.behind = None;
        }
        if let Some(unsent) = self.open.remove(&BatchKey { queue, behind: Some(job) }) {
            self.join(BatchKey { queue, behind: None }, unsent);
        }
        true
    }

    fn join(&mut self, key: BatchKey, other: OpenBatch) {
        for partition in &other.partitions {
            self.appends.get_mut(partition).expect("a batch has its segments").0 = key;
        }
        let batch = self.open.entry(key).or_insert_with(|| OpenBatch::new(other.began_us));
        batch.partitions.extend(other.partitions);
        batch.bytes += other.bytes;
        batch.began_us = batch.began_us.min(other.began_us);
    }

    /// Has an operation run again when the next batch is sent or done.
    pub(crate) fn wait(&mut self, op: OpKey) {
        self.waiting.insert(op.serial(), op);
    }

    pub(crate) fn cancel_wait(&mut self, op: OpKey) {
        self.waiting.remove(&op.serial());
    }

    pub(super) fn in_flight(&self) -> impl ExactSizeIterator<Item = JobId> {
        self.in_flight.iter().map(|commit| commit.job)
    }

    fn lanes(&self) -> impl Iterator<Item = &Commit> {
        self.in_flight.iter().filter(|commit| commit.behind.is_none())
    }

    fn has_free_lane(&self) -> bool {
        self.lanes().count() < self.lanes_max
    }
}

impl<F: Feature> Core<F> {
    /// The route of the messages that clients append to a partition.
    pub(crate) fn route_of(&self, partition: PartitionSlot) -> Route {
        let is_direct = self.commits.direct().lanes_max > 0
            && self.cache.queue_of(partition).row.options.direct_writes()
            && self.cache[partition].sharing.lost_appends < LOSSES_MAX;
        if is_direct { Route::Direct } else { Route::Plain }
    }

    /// The direct batch that a partition's next messages would join.
    pub(crate) fn direct_batch_of(&self, partition: PartitionSlot) -> BatchKey {
        BatchKey { queue: self.cache.queue_of(partition).row.id, behind: self.cache[partition].inflight.last_job() }
    }

    /// Commits the direct batches that are due.
    pub(crate) fn emit_direct(&mut self) {
        while let Some((_, key)) = self.commits.direct().next_due().filter(|(due_us, _)| *due_us <= self.mono_us) {
            let (plan, is_large) = self.commits.direct_mut().take(key);
            let job = self.start_commit(plan, key.behind, is_large);
            self.commits.direct_mut().started(job, key);
            self.wake_direct_writers();
        }
    }

    pub(crate) fn wake_direct_writers(&mut self) {
        mem::take(&mut self.commits.direct_mut().waiting).into_values().for_each(|op| self.ops.make_ready(op));
    }

    /// The next operation that can run. When none is left, the direct batches that are due leave, which makes room for more.
    pub(crate) fn next_ready(&mut self) -> Option<OpKey> {
        self.ops.pop_ready().or_else(|| {
            self.emit_direct();
            self.ops.pop_ready()
        })
    }
}

#[cfg(feature = "invariants")]
impl DirectBatches {
    pub(super) fn check(&self) {
        assert!(self.lanes().count() <= self.lanes_max, "direct commits stay within their lanes");
        for (key, batch) in &self.open {
            assert!(key.behind.is_none_or(|job| self.can_follow(job)), "a follower has a commit to follow");
            let appends = || batch.partitions.iter().map(|partition| &self.appends[partition]);
            assert!(appends().all(|(of, _)| of == key), "a segment knows its batch");
            let bytes: usize = appends().map(|(_, append)| append.bytes.len()).sum();
            assert_eq!(batch.bytes, bytes, "a direct batch counts its bytes");
        }
        let bytes: usize = self.open_appends().map(|append| append.bytes.len()).sum();
        assert_eq!(self.open_bytes, bytes, "the total of the direct batches");
    }

    pub(super) fn open_appends(&self) -> impl Iterator<Item = &AppendPlan> {
        self.appends.values().map(|(_, append)| append)
    }

    pub(crate) fn will_wake(&self, op: OpKey) -> bool {
        self.waiting.contains_key(&op.serial()) && !(self.open.is_empty() && self.in_flight.is_empty())
    }
}
