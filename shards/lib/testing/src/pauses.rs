//! Counts how often synchronous code would let others run.

use std::cell::Cell;

use queen_coop::{self as coop, Pause};

thread_local!(static PAUSES: Cell<usize> = const { Cell::new(0) });

/// How often `work` would pause on a helper thread, or as sliced work.
pub fn pauses_in(work: impl FnOnce()) -> usize {
    let count = || {
        PAUSES.set(PAUSES.get() + 1);
        coop::refill(coop::BUDGET_UNITS);
    };
    let (before, left_units) = (Pause::by(count).install(), coop::left_units());
    coop::refill(coop::BUDGET_UNITS);
    work();
    before.install();
    coop::refill(left_units.max(0) as usize);
    PAUSES.take()
}
