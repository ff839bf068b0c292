//! glommio does not tell when it polls or sleeps. So nothing is known of the time before a read, or of the thread's core.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

/// The recent past of this thread's executor. The native runtime documents the methods.
pub struct Timeline {
    threshold: Duration,
    late_at: Cell<Instant>,
}

impl Timeline {
    /// Watches for delays of at least `threshold`.
    #[must_use]
    pub fn watch(threshold: Duration) -> Rc<Self> {
        Rc::new(Self { threshold, late_at: Cell::new(Instant::now()) })
    }

    /// Has no effect.
    pub fn set_floors(&self, _busy: Duration, _off_cpu: Duration, _until: Instant) {}

    /// Whether the threshold has passed since the last request that was [checked](Self::checked).
    #[must_use]
    pub fn may_be_late(&self, now: Instant) -> bool {
        now >= self.late_at.get()
    }

    /// Says that the caller has looked at the request that has ended `now`.
    pub fn checked(&self, now: Instant) {
        self.late_at.set(now + self.threshold);
    }

    /// Always zero.
    #[must_use]
    pub fn off_cpu(&self, _from: Instant, _to: Instant) -> Duration {
        Duration::ZERO
    }

    /// Always zero.
    #[must_use]
    pub fn held_up(&self, _from: Instant, _to: Instant) -> (Duration, Duration) {
        (Duration::ZERO, Duration::ZERO)
    }
}

/// See [`crate::spin_time`].
pub(crate) fn spin_time() -> Duration {
    Duration::ZERO
}
