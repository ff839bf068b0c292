//! The load of an executor: the share of the time in which its thread works.
//!
//! Each executor records its own when it gives a sign of life, and any shard can read it.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The load is a moving average over about this time. An executor that records nothing for longer is stuck in a task.
const SMOOTHING: Duration = Duration::from_secs(2);

/// How many connections may move to a shard before it records its load again.
pub(crate) const CONNECTIONS_PER_SAMPLE: u64 = 32;

/// The load of one executor. Only that executor records it.
#[derive(Debug, Default)]
pub(crate) struct Load {
    /// Since the node's boot.
    recorded_us: AtomicU64,
    cpu_us: AtomicU64,
    spin_us: AtomicU64,
    busy_us: AtomicU64,
    /// The bits of two `f64`: the average, and the load between the last two records.
    share: AtomicU64,
    latest: AtomicU64,
    admitted_connections: AtomicU64,
}

impl Load {
    /// Records for how long the executor's thread has run since it started, and how long of that it has spun without work.
    pub(crate) fn record(&self, cpu: Duration, spin: Duration, uptime: Duration) {
        let growth_us = |total_us: &AtomicU64, now: Duration| {
            let now_us = now.as_micros() as u64;
            now_us.saturating_sub(total_us.swap(now_us, Relaxed))
        };
        let passed_us = growth_us(&self.recorded_us, uptime);
        // Spinning is measured by the clock. It may exceed the processor time, if the thread has to share its core.
        let worked_us = growth_us(&self.cpu_us, cpu).saturating_sub(growth_us(&self.spin_us, spin));
        self.busy_us.fetch_add(worked_us, Relaxed);
        let latest = (worked_us as f64 / passed_us.max(1) as f64).min(1.0);
        let weight = (passed_us as f64 / SMOOTHING.as_micros() as f64).min(1.0);
        let share = f64::from_bits(self.share.load(Relaxed));
        self.share.store((share + (latest - share) * weight).to_bits(), Relaxed);
        self.latest.store(latest.to_bits(), Relaxed);
        self.admitted_connections.store(0, Relaxed);
    }

    /// The load between the last two records, from 0 to 1.
    pub(crate) fn latest(&self) -> f64 {
        f64::from_bits(self.latest.load(Relaxed))
    }

    /// Whether one more connection may move to this shard.
    pub(crate) fn admit_connection(&self) -> bool {
        self.admitted_connections.fetch_add(1, Relaxed) < CONNECTIONS_PER_SAMPLE
    }

    /// The load of the last seconds, from 0 to 1.
    pub(crate) fn share(&self, uptime: Duration) -> f64 {
        let recorded = Duration::from_micros(self.recorded_us.load(Relaxed));
        let is_stuck = !recorded.is_zero() && uptime > recorded + SMOOTHING;
        if is_stuck { 1.0 } else { f64::from_bits(self.share.load(Relaxed)) }
    }

    /// How long the executor has been busy.
    pub(crate) fn busy(&self) -> Duration {
        Duration::from_micros(self.busy_us.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_follows_the_work_and_is_full_while_the_executor_is_stuck() {
        let (load, half) = (Load::default(), Duration::from_millis(500));
        (1..=20).for_each(|step| load.record(half * step, half * step * 3 / 4, half * step));
        assert!((load.share(half * 20) - 0.25).abs() < 0.01);
        (21..=40).for_each(|step| load.record(half * 20, half * 15, half * step));
        assert!(load.share(half * 40) < 0.01);
        assert!(load.share(half * 45) > 0.99);
    }

    #[test]
    fn spinning_on_a_shared_core_hides_no_later_work() {
        let (load, seconds) = (Load::default(), Duration::from_secs);
        load.record(seconds(50), seconds(100), seconds(100));
        load.record(seconds(51), seconds(100), seconds(102));
        assert_eq!(load.busy(), seconds(1));
    }
}
