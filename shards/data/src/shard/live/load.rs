//! The load of an executor: the share of the time in which its thread works.
//!
//! Each executor records its own when it gives a sign of life, and any shard can read it.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use queen_runtime as rt;

/// The load is a moving average over about this time. An executor that records nothing for longer is stuck in a task.
const SMOOTHING: Duration = Duration::from_secs(2);

/// The processor time that this thread has used, without the time in which its executor has spun and found no work.
pub(crate) fn busy_time() -> Duration {
    rt::cpu_time().saturating_sub(rt::spin_time())
}

/// The load of one executor. Only that executor writes it.
#[derive(Debug, Default)]
pub(crate) struct Load {
    /// Since the node's boot.
    recorded_us: AtomicU64,
    busy_us: AtomicU64,
    /// The bits of an `f64`.
    share: AtomicU64,
}

impl Load {
    /// Records how long the executor has been busy since it started.
    pub(crate) fn record(&self, busy: Duration, uptime: Duration) {
        let passed_us =
            (uptime.as_micros() as u64).saturating_sub(self.recorded_us.swap(uptime.as_micros() as u64, Relaxed));
        // Spinning is measured by the clock, so `busy` shrinks if the thread loses its core meanwhile. The total must not.
        let busy_us = busy.as_micros() as u64;
        let worked_us = busy_us.saturating_sub(self.busy_us.fetch_max(busy_us, Relaxed));
        let latest = (worked_us as f64 / passed_us.max(1) as f64).min(1.0);
        let weight = (passed_us as f64 / SMOOTHING.as_micros() as f64).min(1.0);
        let share = f64::from_bits(self.share.load(Relaxed));
        self.share.store((share + (latest - share) * weight).to_bits(), Relaxed);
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
        (1..=20).for_each(|step| load.record(half * step / 4, half * step));
        assert!((load.share(half * 20) - 0.25).abs() < 0.01);
        (21..=40).for_each(|step| load.record(half * 5, half * step));
        assert!(load.share(half * 40) < 0.01);
        assert!(load.share(half * 45) > 0.99);
    }
}
