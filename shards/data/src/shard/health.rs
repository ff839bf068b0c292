//! What probes ask of a node: whether every executor makes progress, and whether the node takes clients.
//!
//! Every executor gives a sign of life at least once a second, also when it is idle. Any shard can then tell which
//! executor stands still. All of this is atomics, since the answer must not depend on the executor that hangs.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use queen_ephemeral::Millis;

/// How long an executor may go without a sign of life before it counts as stalled.
const STALLED_MS: Millis = 10_000;

/// Whether a node takes clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Not all data shards serve yet.
    Starting,
    /// It does.
    Serving,
    /// It was told to stop. It may serve clients for some more time, but wants no new ones.
    Stopping,
}

/// The signs of life of the roles, and how far the node has started.
#[derive(Debug)]
pub(crate) struct Health {
    /// When the executor of each role gave its last sign of life, in milliseconds since boot. 0 before the first one.
    signs_ms: Box<[AtomicU64]>,
    /// Whether each data shard serves clients.
    serving: Box<[AtomicBool]>,
    stop_announced: AtomicBool,
}

impl Health {
    pub(crate) fn new(roles: usize, data_shards: usize) -> Self {
        Self {
            signs_ms: (0..roles).map(|_| AtomicU64::new(0)).collect(),
            serving: (0..data_shards).map(|_| AtomicBool::new(false)).collect(),
            stop_announced: AtomicBool::new(false),
        }
    }

    /// Records that the executor of a role makes progress.
    pub(crate) fn record_sign(&self, role: usize, now_ms: Millis) {
        self.signs_ms[role].store(now_ms.max(1), Ordering::Relaxed);
    }

    /// Whether the executor of a role stands still.
    ///
    /// The newest sign of any executor is the present. If the whole process was paused, nobody is to blame.
    pub(crate) fn is_stalled(&self, role: usize) -> bool {
        let newest_ms = self.signs_ms.iter().map(|sign| sign.load(Ordering::Relaxed)).max().unwrap_or(0);
        let sign_ms = self.signs_ms[role].load(Ordering::Relaxed);
        sign_ms > 0 && newest_ms.saturating_sub(sign_ms) >= STALLED_MS
    }

    /// The last sign of life of the executor that has been silent for longest. It stands still if any of them does.
    pub(crate) fn oldest_sign_ms(&self) -> Millis {
        // A role that runs in a data shard gives none.
        self.signs_ms.iter().map(|sign| sign.load(Ordering::Relaxed)).filter(|&sign_ms| sign_ms > 0).min().unwrap_or(0)
    }

    /// Records that a data shard serves clients.
    pub(crate) fn shard_serves(&self, shard: usize) {
        self.serving[shard].store(true, Ordering::Release);
    }

    pub(crate) fn announce_stop(&self) {
        self.stop_announced.store(true, Ordering::Release);
    }

    pub(crate) fn phase(&self) -> Phase {
        if self.stop_announced.load(Ordering::Acquire) {
            Phase::Stopping
        } else if self.serving.iter().all(|serves| serves.load(Ordering::Acquire)) {
            Phase::Serving
        } else {
            Phase::Starting
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stalled(health: &Health) -> Vec<usize> {
        (0..health.signs_ms.len()).filter(|&role| health.is_stalled(role)).collect()
    }

    #[test]
    fn an_executor_without_a_sign_of_life_for_ten_seconds_is_stalled() {
        let health = Health::new(3, 2);
        (0..3).for_each(|role| health.record_sign(role, 500));
        health.record_sign(0, 10_499);
        assert!(stalled(&health).is_empty());
        health.record_sign(0, 10_500);
        assert_eq!(stalled(&health), [1, 2]);
        health.record_sign(1, 10_600);
        assert_eq!(stalled(&health), [2]);
    }

    #[test]
    fn nobody_is_stalled_before_the_first_sign_or_after_a_pause_of_the_whole_process() {
        let health = Health::new(2, 2);
        health.record_sign(0, 60_000);
        assert!(stalled(&health).is_empty(), "the other one has not started");
        health.record_sign(1, 60_000);
        assert!(stalled(&health).is_empty(), "no executor has run since");
    }

    #[test]
    fn a_node_serves_once_all_its_shards_do_and_until_its_stop_is_announced() {
        let health = Health::new(4, 2);
        health.shard_serves(1);
        health.shard_serves(1);
        assert_eq!(health.phase(), Phase::Starting);
        health.shard_serves(0);
        assert_eq!(health.phase(), Phase::Serving);
        health.announce_stop();
        assert_eq!(health.phase(), Phase::Stopping);
    }
}
