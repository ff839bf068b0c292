//! The appends of a partition that are in progress: one segment that is being built, and one or two in commit.
//!
//! The second segment is planned as if the first were written, and sent right behind it, without waiting. It names the
//! segment that it follows, so that the store skips it if the first was skipped, even if another broker has written
//! just as many messages meanwhile. After that, what was to follow the first segment is planned again.

use queen_model::{kafka::transactions::Visibility, record::Records, store::JobId};

use crate::{Core, Feature, OpKey, PartitionSlot, Wait, writes::Route};

/// The appends of a partition that are being built or in commit.
#[derive(Debug, Default)]
pub(crate) struct InflightAppends {
    count: u32,
    /// The route that they all take.
    route: Route,
    /// The last one that was sent, while it is in commit and may be followed. `None` once one before it was skipped.
    last: Option<InflightAppend>,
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

    /// Their route, if there are any.
    pub(crate) fn route(&self) -> Option<Route> {
        self.any().then_some(self.route)
    }

    /// The commit that a new one would follow.
    pub(crate) fn last_job(&self) -> Option<JobId> {
        self.last.map(|sent| sent.job)
    }

    /// Counts an append that is being built. Returns the one that it follows.
    pub(crate) fn begin(&mut self, route: Route) -> Option<InflightAppend> {
        debug_assert!(self.route().is_none_or(|taken| taken == route), "no append follows one on another route");
        self.route = route;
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
}

impl<F: Feature> Core<F> {
    /// Whether a new segment of a partition can follow the one in commit. At most two segments are chained, and none
    /// follows one that may move.
    pub(crate) fn can_follow(&self, key: PartitionSlot) -> bool {
        let partition = &self.cache[key];
        let Some(sent) = partition.inflight.last else { return false };
        let is_reserved = partition.inflight.reserved_by.is_some_and(|op| self.ops.get(op).is_some());
        !is_reserved
            && !partition.stale
            && self.commits.open_append(key).is_none()
            && self.commits.can_follow(sent.job, self.mono_us)
    }

    /// Makes an operation wait for a partition's appends in progress.
    pub(crate) fn await_appends(&mut self, op: OpKey, key: PartitionSlot) {
        if self.cache[key].inflight.route() == Some(Route::Direct) {
            self.commits.direct_mut().wait(op);
        } else {
            self.ops.wait(op, Wait::Append(key));
        }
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
}

#[cfg(feature = "invariants")]
impl InflightAppends {
    /// Checks it against the number of the partition's appends in batches and bundles.
    pub(crate) fn check(&self, appends: usize, is_in_commit: impl Fn(JobId) -> bool) {
        assert_eq!(self.count as usize, appends, "a partition counts its appends");
        assert!(appends <= 2, "at most one append follows another");
        assert!(self.last.is_none_or(|last| is_in_commit(last.job)), "only an append in commit can be followed");
    }
}
