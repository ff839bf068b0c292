//! The clock of the embedded database. It follows the system clock, but never runs backwards within the process.
//!
//! If the system clock steps forward, this clock steps too. If the system clock steps back, this clock keeps running a
//! little slower until the other has caught up. So leases and delays still end, and timestamps never decrease.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, Ordering},
    },
    time::{Instant, SystemTime, UNIX_EPOCH},
};

/// While this clock is ahead of the system clock, it skips one microsecond in this many.
const SLEW_DIVISOR: i64 = 8;

/// The clock that all threads on a file share.
#[derive(Debug)]
pub(crate) struct Clock {
    latest: Mutex<Reading>,
    /// When the open transaction began; `i64::MAX` if there is none.
    open_us: AtomicI64,
    /// The times of all [holds](Hold), the oldest first.
    held_us: Mutex<VecDeque<i64>>,
}

/// The time of a frame. The safe time does not pass it until this is dropped.
#[derive(Debug)]
pub(crate) struct Hold(Arc<Clock>, i64);

impl Hold {
    pub(crate) fn now_us(&self) -> i64 {
        self.1
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut held_us = self.0.held_us();
        let index = held_us.partition_point(|us| *us < self.1);
        held_us.remove(index);
    }
}

/// A time of this clock, and the moment it was read.
#[derive(Debug)]
struct Reading {
    now_us: i64,
    at: Instant,
}

impl Reading {
    /// Advances to the moment `at`, when the system clock shows `system_us`, and returns the time.
    fn advance(&mut self, system_us: i64, at: Instant) -> i64 {
        let passed_us = i64::try_from(at.duration_since(self.at).as_micros()).expect("the process is young");
        self.now_us = system_us.max(self.now_us + passed_us - passed_us / SLEW_DIVISOR);
        self.at = at;
        self.now_us
    }
}

impl Clock {
    pub(crate) fn new() -> Self {
        let latest = Reading { now_us: system_us(), at: Instant::now() };
        Self { latest: Mutex::new(latest), open_us: AtomicI64::new(i64::MAX), held_us: Mutex::default() }
    }

    /// The present time in microseconds since 1970.
    pub(crate) fn now_us(&self) -> i64 {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        latest.advance(system_us(), Instant::now())
    }

    /// Notes that a transaction begins. Its timestamps are not earlier than this moment.
    pub(crate) fn open(&self) {
        self.open_us.store(self.now_us(), Ordering::SeqCst);
    }

    /// Notes that the transaction has ended.
    pub(crate) fn close(&self) {
        self.open_us.store(i64::MAX, Ordering::SeqCst);
    }

    pub(crate) fn hold(self: &Arc<Self>) -> Hold {
        // The time is read under the lock, so that `safe_us` sees either the hold or an earlier time.
        let mut held_us = self.held_us();
        let now_us = self.now_us();
        held_us.push_back(now_us);
        Hold(Arc::clone(self), now_us)
    }

    fn held_us(&self) -> MutexGuard<'_, VecDeque<i64>> {
        self.held_us.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The safe time: a query that begins after this call sees every segment with an earlier timestamp.
    pub(crate) fn safe_us(&self) -> i64 {
        // The order matters: a transaction that begins after `open_us` was read has timestamps after `now_us`.
        let now_us = self.now_us();
        now_us.min(self.open_us.load(Ordering::SeqCst)).min(self.held_us().front().copied().unwrap_or(i64::MAX))
    }
}

fn system_us() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).expect("the year is below 290,000")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_safe_time_does_not_pass_an_open_transaction() {
        let clock = Clock::new();
        clock.open();
        let stamp_us = clock.now_us();
        assert!(clock.safe_us() <= stamp_us);
        clock.close();
        assert!(clock.safe_us() >= stamp_us);
    }

    #[test]
    fn the_safe_time_stops_at_the_oldest_hold() {
        let clock = Arc::new(Clock::new());
        let [first, second, third] = [(); 3].map(|()| {
            std::thread::sleep(Duration::from_micros(10));
            clock.hold()
        });
        drop(second);
        assert_eq!(clock.safe_us(), first.now_us());
        drop(first);
        assert_eq!(clock.safe_us(), third.now_us());
    }

    /// If it waited for the system clock to catch up, no lease or delay would end meanwhile.
    #[test]
    fn the_clock_runs_on_when_the_system_clock_is_set_back() {
        const STEP_US: i64 = 600_000_000;
        let start = Instant::now();
        let mut clock = Reading { now_us: STEP_US, at: start };
        let (mut before_us, mut caught_up) = (STEP_US, false);
        for second in 1..=2 * STEP_US * SLEW_DIVISOR / 1_000_000 {
            let system_us = second * 1_000_000;
            let now_us = clock.advance(system_us, start + Duration::from_secs(second.unsigned_abs()));
            assert!((800_000..=1_000_000).contains(&(now_us - before_us)), "a second takes about a second");
            before_us = now_us;
            caught_up = now_us == system_us;
        }
        assert!(caught_up);
        assert_eq!(clock.advance(before_us + STEP_US, clock.at), before_us + STEP_US, "it follows a step forward");
    }
}
