//! Limits log lines that would otherwise repeat without end, because a client retries or a fault lasts.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The lower bits of an entry hold the millisecond at which it expires, and the others a hash of its subject.
const EXPIRY_MASK: u64 = (1 << 40) - 1;

/// Admits at most `LINES` lines within an interval, by default a minute. Threads can share it, and it takes no lock.
#[derive(Debug)]
pub struct LogLimit<const LINES: usize = 1> {
    interval: Duration,
    entries: [AtomicU64; LINES],
    left_out: AtomicU64,
}

impl<const LINES: usize> LogLimit<LINES> {
    /// A limit in which each line counts for this long.
    #[must_use]
    pub const fn per(interval: Duration) -> Self {
        Self { interval, entries: [const { AtomicU64::new(0) }; LINES], left_out: AtomicU64::new(0) }
    }

    /// Whether to log a line now. It counts then.
    pub fn admits(&self) -> bool {
        self.admits_at(None::<()>, crate::monotonic_ns())
    }

    /// The same, but only one line about each subject is admitted within the interval.
    pub fn admits_about(&self, subject: impl Hash) -> bool {
        self.admits_at(Some(subject), crate::monotonic_ns())
    }

    /// Forgets all lines, and returns how many were left out since the last reset.
    pub fn reset(&self) -> u64 {
        self.entries.iter().for_each(|entry| entry.store(0, Relaxed));
        self.left_out.swap(0, Relaxed)
    }

    fn admits_at(&self, subject: Option<impl Hash>, now_ns: u64) -> bool {
        let hash = subject.map(|subject| BuildHasherDefault::<DefaultHasher>::new().hash_one(subject) & !EXPIRY_MASK);
        let now_ms = now_ns / 1_000_000;
        let expiry_ms = (u128::from(now_ms) + self.interval.as_millis()).min(EXPIRY_MASK.into()) as u64;
        let is_recent = |entry: u64| now_ms < entry & EXPIRY_MASK;
        loop {
            let entries = self.entries.each_ref().map(|entry| entry.load(Relaxed));
            let is_known = entries.iter().any(|&entry| is_recent(entry) && Some(entry & !EXPIRY_MASK) == hash);
            let Some(free) = entries.iter().position(|&entry| !is_recent(entry)).filter(|_| !is_known) else {
                self.left_out.fetch_add(1, Relaxed);
                return false;
            };
            // If another thread takes the entry first, it may be for the same subject.
            let entry = hash.unwrap_or(0) | expiry_ms;
            if self.entries[free].compare_exchange(entries[free], entry, Relaxed, Relaxed).is_ok() {
                return true;
            }
        }
    }
}

impl<const LINES: usize> Default for LogLimit<LINES> {
    fn default() -> Self {
        Self::per(Duration::from_mins(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_comes_once_a_minute_and_only_so_many_different_ones_do() {
        let limit = LogLimit::<100>::default();
        let admits = |subject: u32, now_ms: u64| limit.admits_at(Some(subject), now_ms * 1_000_000);
        assert_eq!([0, 0, 59_999, 60_000].map(|now_ms| admits(0, now_ms)), [true, false, false, true]);
        assert_eq!((0..1000).filter(|&subject| admits(subject, 120_000)).count(), 100);
    }

    #[test]
    fn a_reset_counts_the_lines_that_were_left_out_and_admits_new_ones() {
        let limit = LogLimit::<200>::per(Duration::MAX);
        assert_eq!(((0..207).filter(|_| limit.admits()).count(), limit.reset()), (200, 7));
        assert_eq!((limit.admits(), limit.reset()), (true, 0));
    }

    #[test]
    fn threads_that_share_a_limit_log_each_subject_once() {
        let limit = LogLimit::<100>::per(Duration::MAX);
        let log = || (0..50).filter(|subject| limit.admits_about(subject)).count();
        let lines = std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(log)).map(|it| it.join().unwrap()));
        assert_eq!(lines.iter().sum::<usize>(), 50);
    }
}
