//! Node-wide limits that every shard draws on: bytes, queues, parked pops, connections.
//!
//! The [`Pool`] is the one atomic that shards share. A shard takes units from it in chunks, and its hot path counts
//! against the units that it holds. So the node never exceeds a limit, but it may refuse early: a shard can be out of
//! units while others hold a few chunks that they do not use.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use crossbeam_utils::CachePadded;

/// A limit that shards share, and how much of it they have taken. Clones share the same pool.
#[derive(Clone, Debug)]
pub struct Pool {
    shared: Arc<Limit>,
}

#[derive(Debug)]
struct Limit {
    taken: CachePadded<AtomicU64>,
    total: AtomicU64,
}

// The counters order no other memory, so every access is relaxed.
impl Pool {
    /// A pool of `total` units, all free.
    #[must_use]
    pub fn new(total: u64) -> Self {
        let limit = Limit { taken: CachePadded::new(AtomicU64::new(0)), total: AtomicU64::new(total) };
        Self { shared: Arc::new(limit) }
    }

    /// The total number of units, taken or free.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.shared.total.load(Ordering::Relaxed)
    }

    /// Changes the total. Units that are taken stay taken: if there are more of them than the new total, none is free
    /// until enough have been returned.
    pub fn resize(&self, total: u64) {
        self.shared.total.store(total, Ordering::Relaxed);
    }

    /// How many of its `held` units a shard may use. Normally that is all of them. If a [`resize`](Self::resize) left
    /// more units taken than there are, it is the shard's proportional part of the total.
    #[must_use]
    pub fn usable(&self, held: u64) -> u64 {
        let (total, taken) = (self.total(), self.shared.taken.load(Ordering::Relaxed));
        if taken <= total {
            return held;
        }
        u64::try_from(u128::from(held) * u128::from(total) / u128::from(taken)).unwrap_or(held)
    }

    /// The number of units that no shard holds.
    #[must_use]
    pub fn free(&self) -> u64 {
        self.total().saturating_sub(self.shared.taken.load(Ordering::Relaxed))
    }

    /// The number of units that are taken beyond the total.
    #[must_use]
    pub fn overdrawn(&self) -> u64 {
        self.shared.taken.load(Ordering::Relaxed).saturating_sub(self.total())
    }

    /// Takes up to `wanted` units and returns how many it took: fewer than `wanted`, or none, when the pool runs out.
    #[must_use = "the units that were taken have to be returned"]
    pub fn take(&self, wanted: u64) -> u64 {
        let total = self.total();
        let share = |taken: u64| wanted.min(total.saturating_sub(taken));
        share(self.shared.taken.update(Ordering::Relaxed, Ordering::Relaxed, |taken| taken + share(taken)))
    }

    /// Takes units that are in use already, even if that exceeds the total. Then, as after a [`resize`](Self::resize),
    /// none is free until enough have been returned.
    pub fn charge(&self, units: u64) {
        self.shared.taken.fetch_add(units, Ordering::Relaxed);
    }

    /// Returns units to the pool.
    ///
    /// # Panics
    ///
    /// When more units are returned than were taken.
    pub fn give(&self, units: u64) {
        let before = self.shared.taken.fetch_sub(units, Ordering::Relaxed);
        assert!(before >= units, "more units returned than were taken");
    }
}

/// Units of a [`Pool`], mostly bytes of memory, which are returned when it is dropped. It may move to another shard with what
/// it stands for. The default has no pool, and never holds any.
#[derive(Debug, Default)]
#[must_use = "dropping it returns the units"]
pub struct PoolPermit {
    pool: Option<Pool>,
    units: u64,
}

impl PoolPermit {
    /// A permit that holds nothing yet.
    pub fn empty(pool: &Pool) -> Self {
        Self { pool: Some(pool.clone()), units: 0 }
    }

    /// Takes `wanted` units, or as many as are free.
    pub fn up_to(pool: &Pool, wanted: u64) -> Self {
        Self { pool: Some(pool.clone()), units: pool.take(wanted) }
    }

    /// Takes units, unless the pool lacks some of them. More than the pool has in all are granted while nothing else is.
    pub fn take(pool: &Pool, units: u64) -> Option<Self> {
        let mut permit = Self::empty(pool);
        permit.try_grow_to(units.min(pool.total())).then_some(permit)
    }

    /// Takes units, even if that overdraws the pool, but no more than it has in all.
    pub fn charge(pool: &Pool, units: u64) -> Self {
        let mut permit = Self::empty(pool);
        permit.resize(units.min(pool.total()));
        permit
    }

    /// How many units it holds.
    #[must_use]
    pub fn units(&self) -> u64 {
        self.units
    }

    /// Makes it hold at least this many units. If the pool lacks some of them, it stays as it is, and returns false.
    #[must_use]
    pub fn try_grow_to(&mut self, units: u64) -> bool {
        if let (Some(pool), missing @ 1..) = (&self.pool, units.saturating_sub(self.units)) {
            // All or nothing: taking a part and giving it back could get others refused meanwhile.
            let grown = |taken: u64| taken.checked_add(missing).filter(|grown| *grown <= pool.total());
            if pool.shared.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, grown).is_ok() {
                self.units = units;
            }
        }
        self.units >= units
    }

    /// Makes it hold exactly this many units, even if that overdraws the pool.
    #[inline]
    pub fn resize(&mut self, units: u64) {
        match &self.pool {
            Some(pool) if units > self.units => pool.charge(units - self.units),
            Some(pool) if units < self.units => pool.give(self.units - units),
            _ => return,
        }
        self.units = units;
    }
}

impl Drop for PoolPermit {
    #[inline]
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permit_grows_by_all_or_nothing_and_returns_what_it_holds() {
        let pool = Pool::new(10);
        let mut permit = PoolPermit::take(&pool, 4).unwrap();
        assert_eq!([11, u64::MAX, 7, 2].map(|units| permit.try_grow_to(units)), [false, false, true, true]);
        assert_eq!((permit.units(), PoolPermit::up_to(&pool, 5).units()), (7, 3));
        permit.resize(12);
        assert_eq!(pool.overdrawn(), 2);
        drop(permit);
        assert_eq!(pool.free(), 10);
    }

    #[test]
    fn a_permit_for_more_than_the_pool_is_granted_only_when_it_is_alone() {
        let pool = Pool::new(10);
        let other = PoolPermit::charge(&pool, 1);
        assert!(PoolPermit::take(&pool, 99).is_none());
        drop(other);
        assert_eq!(PoolPermit::take(&pool, 99).unwrap().units(), 10);
    }

    #[test]
    fn a_pool_hands_out_no_more_than_its_total() {
        let pool = Pool::new(10);
        assert_eq!((pool.take(7), pool.take(7), pool.take(1)), (7, 3, 0));
        pool.give(10);
        assert_eq!(pool.take(u64::MAX), 10);
    }

    #[test]
    #[should_panic(expected = "more units returned than were taken")]
    fn returning_more_than_was_taken_panics() {
        Pool::new(10).give(1);
    }

    #[test]
    fn a_pool_that_shrank_hands_out_nothing_until_enough_is_returned() {
        let pool = Pool::new(10);
        assert_eq!(pool.take(8), 8);
        pool.resize(5);
        assert_eq!((pool.free(), pool.take(1)), (0, 0));
        assert_eq!((pool.usable(8), pool.usable(4)), (5, 2));
        pool.give(4);
        assert_eq!((pool.free(), pool.usable(4), pool.take(9)), (1, 4, 1));
        pool.resize(7);
        assert_eq!(pool.take(9), 2);
    }

    #[test]
    fn charged_units_count_even_beyond_the_total() {
        let pool = Pool::new(10);
        pool.charge(12);
        assert_eq!(pool.overdrawn(), 2);
        assert_eq!((pool.free(), pool.take(1)), (0, 0));
        pool.give(3);
        assert_eq!((pool.free(), pool.take(2)), (1, 1));
    }

    #[test]
    fn shards_that_race_never_hold_more_than_the_total() {
        let pool = Pool::new(100);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for wanted in 0..10_000 {
                        let taken = pool.take(wanted % 60);
                        assert!(pool.free() + taken <= pool.total());
                        pool.give(taken);
                    }
                });
            }
        });
        assert_eq!(pool.free(), pool.total());
    }
}
