//! The shard's clocks. Both count milliseconds since the node booted.
//!
//! The engine has a clock of its own, which stands still while ephemeral queues are disabled. Clients can neither pop
//! nor ack then, so no lease or message may expire, and no idle group may be removed.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use queen_ephemeral::Millis;

/// The shard's clock and the engine's. All shards of a node count from the same moment.
#[derive(Debug)]
pub(crate) struct Clock {
    boot: Instant,
    /// When the engine's clock was stopped. `None` while it runs.
    stopped: Cell<Option<Instant>>,
    /// The boot, plus the time for which the engine's clock stood still before the current stop.
    engine_zero: Cell<Instant>,
}

impl Clock {
    pub(crate) fn starting_at(boot: Instant) -> Self {
        Self { boot, stopped: Cell::new(None), engine_zero: Cell::new(boot) }
    }

    /// Milliseconds since boot.
    pub(crate) fn now_ms(&self) -> Millis {
        self.millis(Instant::now())
    }

    /// The instant at which [`now_ms`](Self::now_ms) reads `at_ms`.
    pub(crate) fn instant(&self, at_ms: Millis) -> Instant {
        self.boot + Duration::from_millis(at_ms)
    }

    /// What the engine's clock shows at `at`, in milliseconds and rounded down.
    pub(crate) fn engine_millis(&self, at: Instant) -> Millis {
        self.engine_time(at).as_millis() as Millis
    }

    /// The same in microseconds.
    pub(crate) fn engine_micros(&self, at: Instant) -> u64 {
        self.engine_time(at).as_micros() as u64
    }

    fn engine_time(&self, at: Instant) -> Duration {
        let at = self.stopped.get().map_or(at, |stopped| at.min(stopped));
        at.saturating_duration_since(self.engine_zero.get())
    }

    /// The first instant at which [`engine_millis`](Self::engine_millis) reads `at_ms`. `None` while the engine's clock
    /// stands still.
    pub(crate) fn engine_instant(&self, at_ms: Millis) -> Option<Instant> {
        let runs = self.stopped.get().is_none();
        runs.then(|| self.engine_zero.get() + Duration::from_millis(at_ms))
    }

    /// Stops the engine's clock, or lets it continue.
    pub(crate) fn run_engine_time(&self, runs: bool, now: Instant) {
        match (self.stopped.get(), runs) {
            (None, false) => self.stopped.set(Some(now)),
            (Some(stopped), true) => {
                self.engine_zero.update(|zero| zero + now.saturating_duration_since(stopped));
                self.stopped.set(None);
            }
            (None, true) | (Some(_), false) => {}
        }
    }

    /// What [`now_ms`](Self::now_ms) reads at `at`.
    pub(crate) fn millis(&self, at: Instant) -> Millis {
        at.saturating_duration_since(self.boot).as_millis() as Millis
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engines_clock_continues_where_it_was_stopped() {
        let boot = Instant::now();
        let at = |ms| boot + Duration::from_millis(ms);
        let clock = Clock::starting_at(boot);
        assert_eq!((clock.engine_millis(at(100)), clock.engine_instant(150)), (100, Some(at(150))));
        assert_eq!(clock.engine_micros(at(100) + Duration::from_micros(7)), 100_007);
        clock.run_engine_time(false, at(120));
        clock.run_engine_time(false, at(130));
        assert_eq!((clock.engine_millis(at(110)), clock.engine_millis(at(500))), (110, 120));
        assert_eq!(clock.engine_instant(150), None);
        clock.run_engine_time(true, at(520));
        clock.run_engine_time(true, at(530));
        assert_eq!((clock.engine_millis(at(520)), clock.engine_millis(at(550))), (120, 150));
        assert_eq!(clock.engine_instant(150), Some(at(550)));
    }
}
