//! The appends of a partition that are in progress: one segment that is being built, and one or two in commit.
//!
//! The second segment is planned as if the first were written, and sent right behind it, without waiting. It names the
//! segment that it follows, so that the store skips it if the first was skipped, even if another broker has written
//! just as many messages meanwhile. After that, what was to follow the first segment is planned again.

use queen_model::{
    kafka::transactions::Visibility,
    record::Records,
    store::{ChangedPartition, JobId, Load},
};

use crate::{
    Log,
    ops::operations::{OpKey, Wait},
    rows::table::PartitionSlot,
    writes::batch::AppendPlan,
};

/// The appends of a partition that are being built or in commit.
#[derive(Debug, Default)]
pub(crate) struct InflightAppends {
    count: u32,
    /// The last one that was sent, while it is in commit and may be followed. `None` once one before it was skipped.
    last: Option<InflightAppend>,
    /// The highest end of the log that was reported meanwhile. Either one of these appends or another broker has caused
    /// it.
    deferred_end: Option<Box<ChangedPartition>>,
    /// An operation that waits for the partition. While it does, no append follows the one in commit.
    reserved_by: Option<OpKey>,
}

/// An append in commit, with what the next one needs to know.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InflightAppend {
    pub(crate) job: JobId,
    pub(crate) mark: i64,
    /// The offset after its last record.
    pub(crate) next: u64,
    pub(crate) ahead_us: i64,
    pub(crate) floor_us: i64,
    pub(crate) visibility: Visibility,
}

impl InflightAppends {
    /// Whether there are any.
    pub(crate) fn any(&self) -> bool {
        self.count > 0
    }

    /// Counts an append that is being built. Returns the one that it follows.
    pub(crate) fn begin(&mut self) -> Option<InflightAppend> {
        self.count += 1;
        self.last
    }

    /// Lets an operation have the partition before other appends.
    pub(crate) fn reserve(&mut self, op: OpKey) {
        self.reserved_by = Some(op);
    }

    /// Notes that the append is in commit.
    pub(crate) fn sent(&mut self, sent: InflightAppend) {
        self.last = Some(sent);
    }

    /// Notes that an append was written.
    pub(crate) fn written(&mut self, job: JobId) {
        self.last = self.last.filter(|sent| sent.job != job);
        self.count -= 1;
    }

    /// Notes that an append was not written. Those that follow it will not be written either, so the next one is
    /// planned when all are done.
    pub(crate) fn not_written(&mut self) {
        self.last = None;
        self.count -= 1;
    }

    /// Keeps a reported end of the log until it can be compared with what these appends have written.
    pub(crate) fn defer_log_end(&mut self, end: &ChangedPartition) {
        if self.deferred_end.as_ref().is_none_or(|known| (known.next, known.stamp_us) < (end.next, end.stamp_us)) {
            self.deferred_end = Some(Box::new(end.clone()));
        }
    }

    /// Takes the reported end of the log, once no append is in progress.
    fn take_deferred_end(&mut self) -> Option<Box<ChangedPartition>> {
        self.deferred_end.take_if(|_| self.count == 0)
    }
}

impl<T: Copy> Log<T> {
    /// Whether a new segment of a partition can follow the one in commit. At most two segments are chained.
    pub(crate) fn can_follow(&self, key: PartitionSlot) -> bool {
        let partition = &self.cache[key];
        let Some(sent) = partition.inflight.last else { return false };
        let is_reserved = partition.inflight.reserved_by.is_some_and(|op| self.ops.get(op).is_some());
        !is_reserved
            && !partition.stale
            && self.commits.open_append(key).is_none()
            && self.commits.can_follow(sent.job, self.mono_us)
    }

    /// Wakes the appends that can follow the next commit in the pipeline, now that the one before it is done.
    pub(crate) fn advance_pipeline(&mut self, done: JobId) {
        let Some(follower) = self.commits.large_follower(done) else { return };
        for append in &self.jobs.plan_of(follower).appends {
            self.ops.wake(&Wait::Append(append.partition));
        }
    }

    /// Whether one of these ids may be in the partition's segment in commit. Its position is only known once that is
    /// written.
    pub(crate) fn may_be_in_commit(&self, key: PartitionSlot, records: &Records) -> bool {
        let partition = &self.cache[key];
        let Some(sent) = partition.inflight.last else { return false };
        let plan = self.jobs.plan_of(sent.job);
        let at = plan.appends.binary_search_by_key(&partition.id, |append| append.id).expect("it is in that commit");
        let ids = &plan.appends[at].ids;
        !ids.is_empty() && records.hashes.iter().any(|hash| *hash != 0 && ids.contains_key(hash))
    }

    /// Processes the end of a partition's log as the store reports it. If another broker has written, the groups check
    /// the partition again. Returns whether that was news.
    pub(crate) fn observe_log_end(&mut self, key: PartitionSlot, end: &ChangedPartition) -> bool {
        let &ChangedPartition { next, stamp_us, visibility, .. } = end;
        let partition = &mut self.cache[key];
        if partition.inflight.any() {
            partition.inflight.defer_log_end(end);
            return false;
        }
        if next <= partition.next {
            // Its row will tell. If messages were lost, the operations that wait behind them have the row read.
            let (is_same, is_stale) = (stamp_us == partition.stamp_us, partition.stale);
            let (id, queue) = (partition.id, partition.queue);
            let has_lost = self.has_lost(key, next, is_same);
            if has_lost && self.has_kafka_clients(queue) {
                self.read_for_topic(queue, Load::PartitionById(id));
            }
            let is_news = !is_stale && has_lost;
            if is_news {
                self.cache[key].stale = true;
                self.evaluate_groups(key);
            }
            return is_news;
        }
        partition.stale = true;
        partition.known_by = self.jobs.last();
        self.cache.advance(key, next, stamp_us, visibility);
        self.confirm_for_kafka(key);
        self.note_stable_offset(key);
        self.update_groups(key, true);
        true
    }

    /// Ends an append. After the last one, processes the log end that was reported meanwhile.
    pub(crate) fn append_is_over(&mut self, key: PartitionSlot) {
        if let Some(end) = self.cache[key].inflight.take_deferred_end() {
            self.observe_log_end(key, &end);
        }
    }

    /// Handles an append that was not written. The pushes in it and in the segment that follows it are planned again,
    /// after the partition's row was read.
    pub(crate) fn append_failed(&mut self, append: AppendPlan) {
        let key = append.partition;
        let partition = &mut self.cache[key];
        partition.inflight.not_written();
        partition.stale = true;
        self.return_parts(append);
        if let Some(append) = self.commits.remove_chained(key) {
            self.cache[key].inflight.not_written();
            self.return_parts(append);
        }
        self.append_is_over(key);
    }
}

#[cfg(feature = "invariants")]
impl InflightAppends {
    /// Checks it against the number of the partition's appends in batches and bundles.
    pub(crate) fn check(&self, appends: usize, is_in_commit: impl Fn(JobId) -> bool) {
        assert_eq!(self.count as usize, appends, "a partition counts its appends");
        assert!(appends <= 2, "at most one append follows another");
        assert!(self.last.is_none_or(|last| is_in_commit(last.job)), "only an append in commit can be followed");
        assert!(self.deferred_end.is_none() || self.any(), "a log end is only deferred during an append");
    }
}
