//! The node's budget for what clients and other brokers have sent (`QUEEN_HTTP_MAX_BUFFERED_BYTES`).
//!
//! Whoever holds such bytes, or something that was made from them, holds a [`Reservation`]. If there is no room, HTTP
//! refuses the request. Protocols that cannot refuse stop reading instead, except for the one connection that has the
//! [`Turn`]: if none could finish its message, halves of messages might fill the budget for good.

use std::{
    cell::Cell,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use queen_fabric::budget::Pool;

use super::budget::ResourceCounter;

/// The maximum number of bytes that a shard draws from the node at a time.
const CHUNK_MAX_BYTES: u64 = 1024 * 1024;

/// A reservation up to this size may overdraw the budget, so that large requests cannot keep small ones out.
const SMALL_BYTES: u64 = 128 * 1024;

/// By how much: a part of the budget, or the minimum if that is more.
const OVERDRAFT_PARTS: u64 = 4;
const OVERDRAFT_MIN_BYTES: u64 = 4 * 1024 * 1024;

/// A shard's requests to ephemeral queues may always hold this much, because requests that wait for a stalled store can fill the
/// budget and its overdraft.
const EPHEMERAL_MIN_BYTES: u64 = 1024 * 1024;

/// The first in line for a [`Turn`] loses its place if it has not asked for this long.
const PLACE_KEPT_MS: u64 = 20;

/// A shard's part of the budget.
#[derive(Debug)]
pub struct RequestBudget {
    pool: Pool,
    counter: ResourceCounter,
    /// The part of `counter` that is for requests to ephemeral queues.
    ephemeral_bytes: Cell<u64>,
}

impl RequestBudget {
    /// The part of one of `shards` shards in the node's `pool`.
    pub fn new(pool: &Pool, shards: usize) -> Rc<Self> {
        let counter = ResourceCounter::new(pool.total(), shards, CHUNK_MAX_BYTES);
        Rc::new(Self { pool: pool.clone(), counter, ephemeral_bytes: Cell::new(0) })
    }

    /// A reservation of no bytes.
    pub fn reservation(self: &Rc<Self>) -> Reservation {
        Reservation { budget: Rc::clone(self), bytes: 0, is_ephemeral: false }
    }

    /// The most to reserve for what is made from a body of this size. More might never fit, since the body is charged too,
    /// and its buffer may be twice as large. It is never so little that it could overdraw the budget.
    pub fn bytes_max_beside(&self, body_bytes: usize) -> usize {
        self.largest_bytes().saturating_sub(2 * body_bytes as u64).max(SMALL_BYTES + 1) as usize
    }

    /// What fits when it is alone, beside the chunks that idle shards keep.
    fn largest_bytes(&self) -> u64 {
        self.pool.total() / 8 * 7
    }

    /// Whether any room is left.
    pub fn has_room(&self) -> bool {
        self.counter.has_room(&self.pool)
    }

    /// Whether any room is left for small requests.
    pub fn has_room_for_small(&self) -> bool {
        // The units that this shard keeps spare do not count: it has some after each release, whatever the node owes.
        self.pool.overdrawn() < (self.pool.total() / OVERDRAFT_PARTS).max(OVERDRAFT_MIN_BYTES)
    }

    /// Whether requests to ephemeral queues may hold this much more, however full the budget is.
    pub fn has_room_for_ephemeral(&self, more_bytes: u64) -> bool {
        self.ephemeral_bytes.get() + more_bytes <= EPHEMERAL_MIN_BYTES.min(self.pool.total() / OVERDRAFT_PARTS)
    }
}

/// Bytes of the budget. Dropping it frees them.
#[derive(Debug)]
pub struct Reservation {
    budget: Rc<RequestBudget>,
    bytes: u64,
    is_ephemeral: bool,
}

impl Reservation {
    /// Says whether it is for a request to an ephemeral queue.
    pub fn set_ephemeral(&mut self, is_ephemeral: bool) {
        let bytes = self.bytes;
        self.set_bytes(0);
        self.is_ephemeral = is_ephemeral;
        self.set_bytes(bytes);
    }

    fn set_bytes(&mut self, bytes: u64) {
        if self.is_ephemeral {
            self.budget.ephemeral_bytes.update(|held| held - self.bytes + bytes);
        }
        self.bytes = bytes;
    }

    /// Changes its size and returns true. If there is no room for that, it stays as it is.
    #[must_use]
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let (RequestBudget { pool, counter, .. }, wanted) = (&*self.budget, self.counted(bytes));
        if wanted > self.bytes && counter.try_take(pool, wanted - self.bytes) {
            self.set_bytes(wanted);
            return true;
        }
        let fits = wanted <= self.bytes
            || bytes as u64 <= SMALL_BYTES && self.budget.has_room_for_small()
            || self.is_ephemeral && self.budget.has_room_for_ephemeral(wanted - self.bytes);
        if fits {
            self.resize(bytes);
        }
        fits
    }

    /// Changes its size to that of what is held already, even if that overdraws the budget.
    pub fn resize(&mut self, bytes: usize) {
        let (RequestBudget { pool, counter, .. }, wanted) = (&*self.budget, self.counted(bytes));
        if wanted > self.bytes {
            counter.charge(pool, wanted - self.bytes);
        } else if wanted < self.bytes {
            counter.give(pool, self.bytes - wanted);
        }
        self.set_bytes(wanted);
    }

    /// The budget that it is taken from.
    pub fn budget(&self) -> &RequestBudget {
        &self.budget
    }

    /// A request that is as large as the budget has to fit when it is alone.
    fn counted(&self, bytes: usize) -> u64 {
        let bytes = bytes as u64;
        if bytes <= SMALL_BYTES { bytes } else { bytes.min(self.budget.largest_bytes()) }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// The right to go on beyond the budget, which one holder on the node has at a time. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Turns(Arc<Line>);

#[derive(Debug, Default)]
struct Line {
    is_taken: AtomicBool,
    /// Since when the first in line has waited, and until when it keeps that place. A race between shards only changes the order.
    first_since_ms: AtomicU64,
    first_until_ms: AtomicU64,
}

/// Dropping it passes the right on.
#[derive(Debug)]
pub struct Turn(Turns);

impl Turns {
    /// `None` while another has the turn.
    pub fn take(&self) -> Option<Turn> {
        (!self.0.is_taken.swap(true, Ordering::Relaxed)).then(|| Turn(self.clone()))
    }

    /// Also `None` while another has waited longer. Waiters poll, so otherwise a busy holder would always take the turn back.
    pub fn take_in_order(&self, since_ms: u64, now_ms: u64) -> Option<Turn> {
        let Line { first_since_ms, first_until_ms, .. } = &*self.0;
        if first_since_ms.load(Ordering::Relaxed) < since_ms && now_ms < first_until_ms.load(Ordering::Relaxed) {
            return None;
        }
        let turn = self.take();
        first_since_ms.store(since_ms, Ordering::Relaxed);
        first_until_ms.store(if turn.is_some() { 0 } else { now_ms + PLACE_KEPT_MS }, Ordering::Relaxed);
        turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.0.is_taken.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn shards() -> [Rc<RequestBudget>; 2] {
        let pool = Pool::new(16 * MIB as u64);
        [(); 2].map(|()| RequestBudget::new(&pool, 2))
    }

    #[test]
    fn a_refused_reservation_leaves_the_room_to_other_shards() {
        let [mut one, mut other, mut refused] = {
            let [a, b] = shards();
            [a.reservation(), a.reservation(), b.reservation()]
        };
        assert!(one.try_resize(8 * MIB) && !refused.try_resize(9 * MIB));
        assert!(other.try_resize(7 * MIB));
    }

    #[test]
    fn a_request_as_large_as_the_budget_fits_when_it_is_alone() {
        let [a, b] = shards();
        assert!(b.reservation().try_resize(4 * MIB));
        let mut large = a.reservation();
        assert!(large.try_resize(17 * MIB) && !b.reservation().try_resize(17 * MIB));
    }

    #[test]
    fn what_is_made_from_a_body_fits_beside_it() {
        let [a, _] = shards();
        let mut body = a.reservation();
        assert!(body.try_resize(3 * MIB) && !a.reservation().try_resize(17 * MIB));
        assert!(a.reservation().try_resize(a.bytes_max_beside(3 * MIB)));
    }

    #[test]
    fn small_requests_overdraw_a_full_budget_up_to_a_limit() {
        let [a, b] = shards();
        let mut large = [a.reservation(), a.reservation()];
        large.iter_mut().for_each(|large| large.resize(8 * MIB));
        let small = std::iter::repeat_with(|| b.reservation()).take(1000);
        let small: Vec<_> = small.map_while(|mut small| small.try_resize(MIB / 16).then_some(small)).collect();
        assert_eq!(small.len(), 64);
        drop((large, small));
        assert!(a.counter.used() + b.counter.used() == 0 && a.has_room());
    }

    #[test]
    fn ephemeral_requests_have_a_little_room_beyond_the_overdraft() {
        let [a, _] = shards();
        let [mut full, mut overdraft, mut first, mut second] = [(); 4].map(|()| a.reservation());
        full.resize(12 * MIB);
        overdraft.resize(12 * MIB);
        assert!(!first.try_resize(1));
        first.set_ephemeral(true);
        second.set_ephemeral(true);
        assert!(first.try_resize(MIB) && !second.try_resize(1));
        drop(first);
        assert!(second.try_resize(MIB));
    }

    #[test]
    fn a_release_makes_no_room_while_the_overdraft_is_used_up() {
        let [a, _] = shards();
        let mut large = [(); 3].map(|()| a.reservation());
        large.iter_mut().for_each(|large| large.resize(8 * MIB));
        large[0].resize(7 * MIB);
        assert!(!a.has_room_for_small());
    }

    #[test]
    fn the_turn_goes_to_the_longest_waiter_unless_that_has_stopped_asking() {
        let turns = Turns::default();
        let gets_turn = |since_ms, now_ms| turns.take_in_order(since_ms, now_ms).is_some();
        let held = turns.take();
        assert!(!gets_turn(2, 5) && !gets_turn(1, 5));
        drop(held);
        assert!(!gets_turn(2, 6) && gets_turn(1, 6) && gets_turn(2, 6));
        let held = turns.take();
        assert!(!gets_turn(7, 7));
        drop(held);
        assert!(!gets_turn(8, 8) && gets_turn(8, 7 + PLACE_KEPT_MS));
    }

    #[test]
    fn one_holder_at_a_time_has_the_turn() {
        let turns = Turns::default();
        let turn = turns.take();
        assert!(turn.is_some() && turns.take().is_none() && turns.take().is_none());
        drop(turn);
        assert!(turns.take().is_some());
    }
}
