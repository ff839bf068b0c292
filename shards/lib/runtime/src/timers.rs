//! The timers of an executor, ordered by time.

use std::{
    collections::BTreeMap,
    task::Waker,
    time::{Duration, Instant},
};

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
    pub(crate) fn take_due(&mut self, woken: &mut Vec<Waker>) {
        if self.armed.is_empty() {
            return;
        }
        let now = Instant::now();
        while let Some(first) = self.armed.first_entry() {
            if first.key().0 > now {
                return;
            }
            woken.push(first.remove());
        }
    }

    /// The time until the first timer is due; `None` while there is none.
    pub(crate) fn next_in(&self) -> Option<Duration> {
        let (&(at, _), _) = self.armed.first_key_value()?;
        Some(at.saturating_duration_since(Instant::now()))
    }
}
