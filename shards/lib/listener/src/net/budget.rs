//! A shard's part of the node's budgets: connections, waiting pops, bytes in memory.
//!
//! The shard draws units from the node's [`Pool`] in chunks, and returns them when it no longer needs them. The budget
//! for unsent responses has no parts: every large response draws on it directly.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering},
};

use queen_fabric::budget::{Pool, PoolPermit};

/// The budget for unsent responses may be overdrawn by half its size, or by this much if that is more.
const OVERDRAFT_MIN_BYTES: u64 = 4 * 1024 * 1024;

/// The units of one pool that this shard holds. The caller keeps track of how many of them are in use.
#[derive(Debug, Default)]
pub struct BudgetShare {
    held: Cell<u64>,
    chunk: u64,
}

impl BudgetShare {
    /// A share that holds nothing yet. It draws at least a chunk at a time, which is at most `chunk_max`. A chunk is a
    /// small part of the `total`, so that an idle shard keeps little from the busy ones.
    pub fn new(total: u64, shards: usize, chunk_max: u64) -> Self {
        Self { held: Cell::new(0), chunk: (total / (64 * shards as u64)).clamp(1, chunk_max) }
    }

    /// The same share after the budget's total has changed.
    pub fn resized(self, total: u64, shards: usize, chunk_max: u64) -> Self {
        Self { held: self.held, ..Self::new(total, shards, chunk_max) }
    }

    /// Returns everything to the pool.
    pub fn release(&self, pool: &Pool) {
        pool.give(self.held.take());
    }

    /// Holds at least what is `used` already, even if the pool has less than that.
    pub fn charge(&self, pool: &Pool, used: u64) {
        let missing = used.saturating_sub(self.held.get());
        if missing > 0 {
            pool.charge(missing);
            self.held.set(self.held.get() + missing);
        }
    }

    /// Draws units until `needed` are held or the pool has none left, and returns how many are held.
    pub fn cover(&self, pool: &Pool, needed: u64) -> u64 {
        let held = self.held.get();
        if needed > held {
            let missing = needed - held;
            let mut taken = pool.take(missing.max(self.chunk));
            if taken < missing {
                taken += pool.take(missing - taken);
            }
            self.held.set(held + taken);
        }
        self.held.get()
    }

    /// Returns unused units to the pool, except for two chunks of slack. The result is the number still held.
    pub fn trim(&self, pool: &Pool, used: u64) -> u64 {
        let slack = if self.chunk == 1 { 0 } else { 2 * self.chunk };
        let keep = used + slack;
        let held = self.held.get();
        if held > keep {
            pool.give(held - keep);
            self.held.set(keep);
        }
        self.held.get()
    }
}

/// Counts what this shard uses of one resource against its [`BudgetShare`]: connections, waiting pops, buffered bytes.
#[derive(Debug)]
pub struct ResourceCounter {
    share: BudgetShare,
    used: Cell<u64>,
}

impl ResourceCounter {
    /// A counter at 0 for one of `shards` shards, which share `total` units and draw up to `chunk_max` at a time.
    pub fn new(total: u64, shards: usize, chunk_max: u64) -> Self {
        Self { share: BudgetShare::new(total, shards, chunk_max), used: Cell::new(0) }
    }

    /// Takes `n` units and returns true. If the node does not have that many left, it takes none and returns false.
    pub fn try_take(&self, pool: &Pool, n: u64) -> bool {
        let needed = self.used.get() + n;
        let enough = self.share.cover(pool, needed) >= needed;
        if enough {
            self.used.set(needed);
        } else {
            // What was drawn in vain may be enough for another shard.
            self.share.trim(pool, self.used.get());
        }
        enough
    }

    /// Takes `n` units that are in use already, even if the node does not have that many left.
    pub fn charge(&self, pool: &Pool, n: u64) {
        self.used.update(|used| used + n);
        self.share.cover(pool, self.used.get());
        self.share.charge(pool, self.used.get());
    }

    /// Whether another unit could be taken.
    pub(crate) fn has_room(&self, pool: &Pool) -> bool {
        self.share.cover(pool, self.used.get() + 1) > self.used.get()
    }

    /// Gives `n` units back.
    pub fn give(&self, pool: &Pool, n: u64) {
        let used = self.used.get() - n;
        self.used.set(used);
        self.share.trim(pool, used);
    }

    /// The units that this shard uses.
    pub fn used(&self) -> u64 {
        self.used.get()
    }
}

/// The node's budget for responses that clients have not read yet. Small responses, which a socket takes at once, are
/// not counted.
#[derive(Debug)]
pub struct UnsentBudget {
    pool: Pool,
    refused: AtomicU64,
}

/// The bytes of the unsent budget that one response holds. It may move to another shard. Dropping it frees them.
#[derive(Debug)]
pub struct Charge {
    /// At most the whole budget, also for a larger response.
    pub permit: PoolPermit,
    answer_bytes: usize,
}

impl UnsentBudget {
    /// A budget of `total` bytes.
    pub fn new(total: u64) -> Self {
        Self { pool: Pool::new(total), refused: AtomicU64::new(0) }
    }

    /// The pool of its bytes.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Charges a response to the budget, or returns `None` if there is no room for it. A response that is larger than
    /// the whole budget fits when no other is charged.
    pub fn charge(&self, answer_bytes: usize) -> Option<Charge> {
        let Some(permit) = PoolPermit::take(&self.pool, answer_bytes as u64) else {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        };
        Some(Charge { permit, answer_bytes })
    }

    /// Charges bytes that can do without, if half of the budget stays free.
    pub(crate) fn charge_within_half(&self, answer_bytes: usize) -> Option<Charge> {
        (self.used() + answer_bytes as u64 <= self.pool.total() / 2).then(|| self.charge_anyway(answer_bytes))
    }

    /// Charges a response that has to be sent in any case, even if that overdraws the budget.
    pub fn charge_anyway(&self, answer_bytes: usize) -> Charge {
        Charge { permit: PoolPermit::charge(&self.pool, answer_bytes as u64), answer_bytes }
    }

    /// Whether so many responses had to be charged anyway that requests which may cause more of them should not start.
    pub fn is_overdrawn(&self) -> bool {
        self.pool.overdrawn() > (self.pool.total() / 2).max(OVERDRAFT_MIN_BYTES)
    }

    /// Whether there is any room left. Callers check this before they do something that cannot be undone.
    pub fn has_room(&self) -> bool {
        let has_room = self.pool.free() > 0;
        self.refused.fetch_add(u64::from(!has_room), Ordering::Relaxed);
        has_room
    }

    /// Counts a request that the store role has refused for lack of room.
    pub fn count_refusal(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    /// Response bytes that are charged now.
    pub fn used(&self) -> u64 {
        self.pool.total() - self.pool.free()
    }

    /// How often there was no room for a response.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

impl Charge {
    /// The size of the response.
    pub fn answer_bytes(&self) -> usize {
        self.answer_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_shard_can_take_the_last_unit_of_a_small_budget() {
        let pool = Pool::new(10);
        let (a, b) = (ResourceCounter::new(10, 2, 64), ResourceCounter::new(10, 2, 64));
        for _ in 0..5 {
            assert!(a.try_take(&pool, 1) && b.try_take(&pool, 1));
        }
        assert!(!a.try_take(&pool, 1) && !b.try_take(&pool, 1));
        b.give(&pool, 1);
        assert!(a.try_take(&pool, 1));
        assert_eq!((a.used(), b.used()), (6, 4));
    }

    #[test]
    fn a_response_larger_than_the_budget_fits_when_no_other_is_charged() {
        let unsent = UnsentBudget::new(100);
        let one = unsent.charge(40).expect("room");
        assert!(unsent.charge(1_000).is_none());
        assert_eq!((unsent.used(), unsent.refused()), (40, 1));
        drop(one);
        let all = unsent.charge(1_000).expect("room");
        assert!(unsent.charge(1).is_none() && !unsent.has_room());
        assert_eq!(unsent.charge_anyway(5).answer_bytes(), 5);
        drop(all);
        assert_eq!(unsent.used(), 0);
    }

    #[test]
    fn responses_that_had_to_be_sent_stay_charged_when_others_are_read() {
        let unsent = UnsentBudget::new(100 << 20);
        let first = unsent.charge(100 << 20).expect("room");
        let _second = unsent.charge_anyway(60 << 20);
        assert!(unsent.is_overdrawn());
        drop(first);
        assert!(!unsent.is_overdrawn() && unsent.used() == 60 << 20);
    }

    #[test]
    fn unused_units_return_to_the_node() {
        let pool = Pool::new(100_000);
        let a = ResourceCounter::new(100_000, 2, 64);
        assert!(a.try_take(&pool, 50_000));
        a.give(&pool, 50_000);
        let b = ResourceCounter::new(100_000, 2, 64);
        assert!(b.try_take(&pool, 100_000 - 2 * 64));
    }
}
