//! The timeouts of a shard's connections. They have no timers of their own: each records its deadline in a [`Slot`],
//! and the shard calls [`Timeouts::wake_due`] at least twice a second.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    task::{Context, Waker},
};

use slab::Slab;

/// The deadlines of all connections of a shard, in milliseconds on its clock.
#[derive(Default)]
pub struct Timeouts {
    slots: RefCell<Slab<Rc<Slot>>>,
}

/// The deadline of a connection for what it is doing.
pub struct Slot {
    due_ms: Cell<u64>,
    waker: Cell<Option<Waker>>,
}

impl Slot {
    /// Sets the deadline, and the task to wake once it has passed.
    pub fn arm(&self, due_ms: u64, cx: &Context<'_>) {
        self.due_ms.set(due_ms);
        // The task's waker never changes, so it is cloned only once.
        let waker = self.waker.take().filter(|known| known.will_wake(cx.waker()));
        self.waker.set(Some(waker.unwrap_or_else(|| cx.waker().clone())));
    }

    /// Removes the deadline, because the connection waits for something that has a timeout of its own or none.
    pub fn disarm(&self) {
        self.due_ms.set(u64::MAX);
    }

    fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            queen_runtime::wake_within_budget(waker);
        }
    }
}

impl Timeouts {
    /// Adds a slot without a deadline for a connection, and returns it with its key.
    pub fn add_slot(&self) -> (usize, Rc<Slot>) {
        let slot = Rc::new(Slot { due_ms: Cell::new(u64::MAX), waker: Cell::default() });
        (self.slots.borrow_mut().insert(Rc::clone(&slot)), slot)
    }

    /// Removes the slot with this key.
    pub fn remove_slot(&self, key: usize) {
        self.slots.borrow_mut().remove(key);
    }

    /// Wakes every connection, because the node stops.
    pub fn wake_all(&self) {
        for (_, slot) in self.slots.borrow().iter() {
            slot.wake();
        }
    }

    /// Wakes the connections whose deadline has passed.
    pub fn wake_due(&self, now_ms: u64) {
        for (_, slot) in self.slots.borrow().iter() {
            if slot.due_ms.get() <= now_ms {
                slot.wake();
            }
        }
    }
}
