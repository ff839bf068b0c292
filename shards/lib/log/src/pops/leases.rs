//! Where leases are. A store has no index of them, because that would cost every pop and every ack a write. So without
//! this, it has to look at all cursors to extend a lease or to check one.
//!
//! A lease gets all its cursors in one commit, and then only loses some. So a list that was complete once stays so, and any
//! list may be dropped as a whole.
//!
//! It also knows who has taken each lease. The oldest entries are those of hung workers, so age is no reason to forget one.
//! Instead a sweep asks the store which leases have expired, or have ended at another broker.

use std::{
    collections::BTreeMap,
    ops::{Bound, RangeInclusive},
    sync::Arc,
};

use queen_coop as coop;
use queen_model::{
    id::{LeaseId, PartitionId, Uuid},
    leases::Holder,
    store::CursorName,
};

/// The most entries. Beyond it, [`EVICTED_LEASES`] of medium age are forgotten: the newest are about to be used.
const CURSORS_MAX: usize = 32_768;
const EVICTED_LEASES: usize = 1024;

/// A sweep begins after a growth by this many entries, and asks about a page of them at a time.
const SWEEP_GROWTH: usize = CURSORS_MAX / 4;
const SWEEP_PAGE: usize = 1000;

type Key = (LeaseId, PartitionId);

/// The cursors of the leases that this broker has granted or looked up.
#[derive(Debug, Default)]
pub struct Leases {
    entries: BTreeMap<Key, Entry>,
    /// The entries that were added since the last sweep began, less those that have ended here.
    growth: usize,
    /// Where the running sweep continues.
    sweep_from: Option<Bound<Key>>,
    is_page_in_flight: bool,
}

#[derive(Debug)]
struct Entry {
    group: Arc<str>,
    holder: Option<Arc<Holder>>,
}

fn keys_of(lease: LeaseId) -> RangeInclusive<Key> {
    (lease, Uuid([0; 16]))..=(lease, Uuid([u8::MAX; 16]))
}

impl Leases {
    /// Notes all cursors that have a lease. Those that are known keep their holder.
    pub(crate) fn add(
        &mut self,
        lease: LeaseId,
        holder: Option<&Arc<Holder>>,
        cursors: impl Iterator<Item = CursorName>,
    ) {
        let before = self.entries.len();
        for (partition, group) in cursors {
            self.entries.entry((lease, partition)).or_insert_with(|| Entry { group, holder: holder.cloned() });
        }
        self.growth += self.entries.len() - before;
        while self.entries.len() > CURSORS_MAX {
            let middle = self.entries.keys().skip(CURSORS_MAX / 2).take(EVICTED_LEASES);
            for lease in middle.map(|&(lease, _)| lease).collect::<Vec<_>>() {
                self.entries.extract_if(keys_of(lease), |_, _| true).for_each(|_| coop::spend(1));
            }
        }
    }

    /// Who has taken a lease at this broker.
    #[must_use]
    pub fn holder(&self, lease: LeaseId) -> Option<Arc<Holder>> {
        coop::spend(1);
        self.entries.range(keys_of(lease)).next()?.1.holder.clone()
    }

    /// The leases to ask the store about, if a sweep is due. The caller reports the outcome to [`swept`](Self::swept).
    pub fn next_sweep_page(&mut self) -> Option<Vec<(LeaseId, PartitionId)>> {
        if self.sweep_from.is_none() && self.growth >= SWEEP_GROWTH {
            (self.sweep_from, self.growth) = (Some(Bound::Unbounded), 0);
        }
        let from = self.sweep_from.filter(|_| !self.is_page_in_flight)?;
        let page: Vec<_> = self.entries.range((from, Bound::Unbounded)).take(SWEEP_PAGE).map(|(key, _)| *key).collect();
        (self.sweep_from, self.is_page_in_flight) = (page.get(SWEEP_PAGE - 1).copied().map(Bound::Excluded), true);
        Some(page)
    }

    /// Forgets those of a page that have ended. If the store has failed, the next sweep finds them.
    pub fn swept(&mut self, ended: &[(LeaseId, PartitionId)]) {
        self.is_page_in_flight = false;
        for key in ended {
            coop::spend(1);
            self.entries.remove(key);
        }
    }

    /// Notes that a cursor no longer has a lease.
    pub(crate) fn remove(&mut self, lease: LeaseId, partition: PartitionId) {
        if self.entries.remove(&(lease, partition)).is_some() {
            self.growth = self.growth.saturating_sub(1);
        }
    }

    /// Whether the cursors of a lease are known.
    pub(crate) fn knows(&self, lease: LeaseId) -> bool {
        self.entries.range(keys_of(lease)).next().is_some()
    }

    /// The cursors that may have a lease, sorted. Empty if they are unknown.
    pub(crate) fn cursors(&self, lease: LeaseId) -> Vec<CursorName> {
        self.entries
            .range(keys_of(lease))
            .map(|(&(_, partition), entry)| (partition, Arc::clone(&entry.group)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POPS: u64 = 3 * CURSORS_MAX as u64;

    fn pop(leases: &mut Leases, at_ms: u64) {
        let holder = Holder::new("http", Some(at_ms), None, None);
        leases.add(Uuid::v7(at_ms, 0), Some(&holder), [(Uuid::v7(at_ms, 1), "g".into())].into_iter());
    }

    #[test]
    fn a_hung_holder_outlasts_any_number_of_leases_that_end_at_other_brokers() {
        let (mut leases, hung) = (Leases::default(), Uuid::v7(POPS / 2, 0));
        for at_ms in 0..POPS {
            pop(&mut leases, at_ms);
            if let Some(mut page) = leases.next_sweep_page() {
                page.retain(|(lease, _)| *lease != hung);
                leases.swept(&page);
            }
        }
        assert!(leases.holder(hung).is_some() && leases.entries.len() < 2 * SWEEP_GROWTH);
    }

    #[test]
    fn leases_that_end_here_cause_no_sweep() {
        let mut leases = Leases::default();
        for at_ms in 0..POPS {
            pop(&mut leases, at_ms);
            leases.remove(Uuid::v7(at_ms, 0), Uuid::v7(at_ms, 1));
        }
        assert_eq!(leases.next_sweep_page(), None);
    }

    #[test]
    fn of_too_many_live_leases_the_oldest_and_the_newest_are_kept() {
        let mut leases = Leases::default();
        (0..POPS).for_each(|at_ms| pop(&mut leases, at_ms));
        assert_eq!([0, POPS / 2, POPS - 1].map(|at_ms| leases.knows(Uuid::v7(at_ms, 0))), [true, false, true]);
        assert!(leases.entries.len() <= CURSORS_MAX);
    }
}
