//! The timers of an executor, ordered by time.

use std::{
    collections::BTreeMap,
    rc::{Rc, Weak},
    task::Waker,
    time::{Duration, Instant},
};

use super::local::Local;

/// A timer of this thread's executor. Disarmed on drop.
pub(crate) struct Timer {
    local: Weak<Local>,
    key: TimerKey,
}

impl Timer {
    /// Arms a timer that wakes `waker` once `at` has come.
    pub(crate) fn new(at: Instant, waker: &Waker) -> Self {
        let local = Local::here();
        let key = local.timers.borrow_mut().arm(at, waker.clone());
        Self { local: Rc::downgrade(&local), key }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some(local) = self.local.upgrade() {
            local.timers.borrow_mut().disarm(self.key);
        }
    }
}

/// Identifies an armed timer: its time, and a number that tells it from others of the same time.
pub(crate) type TimerKey = (Instant, u64);

/// The armed timers with the wakers of their tasks.
#[derive(Default)]
pub(crate) struct Timers {
    armed: BTreeMap<TimerKey, Waker>,
    last_number: u64,
}

impl Timers {
    pub(crate) fn arm(&mut self, at: Instant, waker: Waker) -> TimerKey {
        self.last_number += 1;
        let key = (at, self.last_number);
        self.armed.insert(key, waker);
        key
    }

    pub(crate) fn disarm(&mut self, key: TimerKey) {
        self.armed.remove(&key);
    }

    /// Adds the wakers of the timers that are due to `woken`.
    pub(crate) fn take_due(&mut self, now: Instant, woken: &mut Vec<Waker>) {
        while let Some(first) = self.armed.first_entry() {
            if first.key().0 > now {
                return;
            }
            woken.push(first.remove());
        }
    }

    /// The time until the first timer is due; `None` while there is none.
    pub(crate) fn next_in(&self, now: Instant) -> Option<Duration> {
        let (&(at, _), _) = self.armed.first_key_value()?;
        Some(at.saturating_duration_since(now))
    }
}
