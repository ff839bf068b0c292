//! A group's candidates that something holds back for a time, ordered by when that ends.
//!
//! Another broker may end it early, so their cursors are [read again](crate::peers::refresh) while a pop waits. That
//! happens to most leases, but to few delays, of which there may be very many. So the two are kept apart.

use std::{collections::BTreeSet, ops::Bound};

use crate::{PartitionSlot, meter::tick};

/// One refresh reads this many of a group's delayed cursors again.
const DELAYED_PER_REFRESH: usize = 8;

/// When a partition becomes ready, on the store's clock.
type Entry = (i64, PartitionSlot);

#[derive(Debug, Default)]
pub(crate) struct Timed {
    /// Those that wait for a retry.
    delayed: BTreeSet<Entry>,
    others: BTreeSet<Entry>,
    /// The last of the delayed ones that was read again.
    reread: Option<Entry>,
}

impl Timed {
    pub(crate) fn insert(&mut self, entry: Entry, is_delayed: bool) {
        if is_delayed { &mut self.delayed } else { &mut self.others }.insert(entry);
    }

    pub(crate) fn remove(&mut self, entry: Entry) {
        if !self.others.remove(&entry) {
            self.delayed.remove(&entry);
        }
    }

    pub(crate) fn first(&self) -> Option<Entry> {
        self.delayed.first().into_iter().chain(self.others.first()).min().copied()
    }

    pub(crate) fn partitions(&self) -> Vec<PartitionSlot> {
        self.others.iter().chain(&self.delayed).inspect(|_| tick()).map(|&(_, partition)| partition).collect()
    }

    /// How many wait for a retry.
    pub(crate) fn delayed(&self) -> usize {
        self.delayed.len()
    }

    /// The partitions whose cursors a refresh reads again, at most `limit`. The delayed ones take turns.
    pub(crate) fn take_rereads(&mut self, limit: usize) -> Vec<PartitionSlot> {
        let mut entries: Vec<_> = self.others.iter().take(limit).copied().collect();
        let count = (limit - entries.len()).min(DELAYED_PER_REFRESH).min(self.delayed.len());
        let behind = self.delayed.range((self.reread.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        for &entry in behind.chain(&self.delayed).take(count) {
            self.reread = Some(entry);
            entries.push(entry);
        }
        entries.into_iter().map(|(_, partition)| partition).collect()
    }
}

#[cfg(feature = "invariants")]
impl Timed {
    pub(crate) fn contains(&self, entry: Entry) -> bool {
        self.delayed.contains(&entry) || self.others.contains(&entry)
    }

    pub(crate) fn len(&self) -> usize {
        self.delayed.len() + self.others.len()
    }
}
