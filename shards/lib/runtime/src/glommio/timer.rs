//! glommio's timers, armed for a waker instead of awaited.

use std::{
    pin::Pin,
    task::{Context, Waker},
    time::{Duration, Instant},
};

/// A timer of this thread's executor. Disarmed on drop.
pub(crate) struct Timer(glommio::timer::Timer);

impl Timer {
    /// Arms a timer that wakes `waker` once `at` has come.
    pub(crate) fn new(at: Instant, waker: &Waker) -> Self {
        Self::after(at.saturating_duration_since(Instant::now()), waker)
    }

    /// Arms a timer that wakes `waker` when the reactor runs next.
    pub(super) fn next_turn(waker: &Waker) -> Self {
        // A timer that is due cannot be armed, but one that is armed can be made due.
        let mut timer = Self::after(Duration::from_hours(1), waker);
        timer.0.reset(Duration::ZERO);
        timer
    }

    fn after(time: Duration, waker: &Waker) -> Self {
        let mut timer = glommio::timer::Timer::new(time);
        if Pin::new(&mut timer).poll(&mut Context::from_waker(waker)).is_ready() {
            waker.wake_by_ref();
        }
        Self(timer)
    }
}
