//! Limits the warnings about the mistakes of clients, which retry without end. The limit is that of the process, as the
//! log is: a client's connections land on all shards.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use super::host::Millis;

/// A warning is logged at most once within this time, and at most [`WARNINGS_MAX`] different ones are.
const INTERVAL_S: u32 = 60;
const WARNINGS_MAX: usize = 100;

/// The warnings of this process.
pub(super) static LOGGED: Warnings = Warnings::new();

/// The warnings that were logged lately. Each has its hash in the upper half, and in the lower the second at which it is
/// forgotten.
pub(super) struct Warnings([AtomicU64; WARNINGS_MAX]);

impl Warnings {
    pub(super) const fn new() -> Self {
        Self([const { AtomicU64::new(0) }; WARNINGS_MAX])
    }

    /// Whether to log a warning now. It is remembered then.
    pub(super) fn admit(&self, warning: impl Hash, now_ms: Millis) -> bool {
        let mut hasher = DefaultHasher::new();
        warning.hash(&mut hasher);
        let (hash, now_s) = (hasher.finish() >> 32, (now_ms / 1000) as u32);
        let is_recent = |entry: u64| now_s < entry as u32;
        loop {
            let entries = self.0.each_ref().map(|entry| entry.load(Relaxed));
            let is_known = entries.iter().any(|&entry| is_recent(entry) && entry >> 32 == hash);
            let Some(free) = entries.iter().position(|&entry| !is_recent(entry)).filter(|_| !is_known) else {
                return false;
            };
            // If another shard takes the place first, it may be for the same warning.
            let entry = hash << 32 | u64::from(now_s + INTERVAL_S);
            if self.0[free].compare_exchange(entries[free], entry, Relaxed, Relaxed).is_ok() {
                return true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_comes_once_a_minute_and_only_so_many_different_ones_do() {
        let warnings = Warnings::new();
        assert_eq!([0, 0, 59_999, 60_000].map(|now_ms| warnings.admit("same", now_ms)), [true, false, false, true]);
        assert_eq!((0..1000).filter(|number| warnings.admit(number, 120_000)).count(), WARNINGS_MAX);
    }
}
