//! Cached commits. A crash loses the newest ones.

use std::mem;

use queen_model::{
    kafka::epochs::Restart,
    row::{PartitionRow, QueueRow},
    store::Work,
};

use super::Store;

/// The store syncs by itself when it has this many cached commits.
const UNSYNCED_MAX: usize = 8;

#[derive(Clone, Default)]
pub struct WriteCache {
    /// The store as it was before each commit that is not synced.
    unsynced: Vec<Store>,
    pub restart: Restart,
    pub lost_commits: usize,
}

impl WriteCache {
    /// Checks that a partition may be appended to.
    pub(super) fn check_epoch(&self, partition: &PartitionRow, queue: &QueueRow) {
        let may_have_lost = partition.number <= self.restart.last_partition && queue.options.may_have_cached_writes();
        assert!(!may_have_lost || partition.epochs.restart_us() == self.restart.at_us, "an epoch has begun");
    }
}

impl Store {
    /// Called before each piece of work. Any write that is not cached makes all earlier ones durable.
    pub(super) fn cache_or_sync(&mut self, work: &Work) {
        match work {
            Work::Load(_) | Work::Convert(_) => {}
            Work::Commit(batch) if batch.may_be_cached && self.cache.unsynced.len() < UNSYNCED_MAX => {
                let mut unsynced = mem::take(&mut self.cache.unsynced);
                unsynced.push(self.clone());
                self.cache.unsynced = unsynced;
            }
            _ => self.cache.unsynced.clear(),
        }
    }

    /// Loses up to this many of the newest commits, as far as they are not synced.
    pub fn crash(&mut self, commits: usize, now_us: i64) {
        let mut unsynced = mem::take(&mut self.cache.unsynced);
        let lost = commits.min(unsynced.len());
        if let Some(before) = unsynced.drain(unsynced.len() - lost..).next() {
            *self = before;
        }
        self.has_lost = true;
        self.cache.lost_commits += lost;
        self.cache.restart = Restart { at_us: now_us, last_partition: self.numbers };
    }
}
