//! Wakes the receivers of a fan-out a few at a time.
//!
//! Each of them only makes one small write, but a thousand of those would keep every other task waiting. So one task wakes
//! them, and pays for their writes from its budget.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use queen_coop as coop;
use queen_runtime::{self as rt, Notify};

use super::link::Outbox;

/// Up to this many outputs of one event wake their links at once.
pub(super) const DIRECT_OUTPUTS_MAX: usize = 4;

/// This many deliveries in one turn mean that a burst is being routed. Links are then woken some turns later, so that each
/// writes many messages at once.
const BURST_DELIVERIES: usize = 256;
const GATHERING_TURNS_MAX: usize = 32;

/// The links of a shard that have messages, and have yet to be woken.
#[derive(Default)]
pub(super) struct FanOut {
    /// Each at most once.
    unwoken: RefCell<Vec<Rc<Outbox>>>,
    /// Since the task has last looked.
    deliveries: Cell<usize>,
    changed: Notify,
}

impl FanOut {
    /// Has a link woken soon.
    pub(super) fn add(&self, outbox: &Rc<Outbox>) {
        self.deliveries.update(|deliveries| deliveries + 1);
        if !outbox.is_in_fan_out.replace(true) {
            self.unwoken.borrow_mut().push(Rc::clone(outbox));
            self.changed.notify();
        }
    }

    /// Wakes links, for as long as the shard runs.
    pub(super) async fn run(self: Rc<Self>) {
        rt::name_task("rembus fan-out");
        loop {
            self.changed.wait().await;
            for _ in (0..GATHERING_TURNS_MAX).take_while(|_| self.deliveries.take() >= BURST_DELIVERIES) {
                coop::spend(rt::budget_units());
                rt::yield_if_spent().await;
            }
            for outbox in self.unwoken.take() {
                outbox.is_in_fan_out.set(false);
                outbox.wake();
                rt::yield_if_spent().await;
            }
        }
    }
}
