//! Deadlines: waiting for a point in time.
//!
//! The executor sleeps until its earliest timer, to the resolution of the kernel's clock. A deadline is never early. It
//! is late by the wake-up of the thread and by the tasks that the executor has to run first. Timers are kept in a tree,
//! so one deadline per shard for all of its connections costs less than one per connection.

use std::{
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use crate::backend::Timer;

/// A point in time to wait for, alone or together with other things. It can be moved at any time.
/// By default it never comes, until it is set.
#[derive(Default)]
pub struct Deadline {
    at: Option<Instant>,
    armed: Option<ArmedTimer>,
}

/// A timer of the executor that will wake the task. Disarmed on drop.
struct ArmedTimer {
    _timer: Timer,
    at: Instant,
    waker: Waker,
}

impl ArmedTimer {
    fn new(at: Instant, waker: &Waker) -> Self {
        Self { _timer: Timer::new(at, waker), at, waker: waker.clone() }
    }

    fn is_for(&self, at: Instant, waker: &Waker) -> bool {
        self.at == at && self.waker.will_wake(waker)
    }
}

impl Deadline {
    /// A deadline at this time.
    #[must_use]
    pub fn until(at: Instant) -> Self {
        Self { at: Some(at), armed: None }
    }

    /// Moves the deadline, earlier or later, or to never (`None`). Takes effect with the next poll.
    pub fn set(&mut self, at: Option<Instant>) {
        self.at = at;
    }

    /// The time that it is set to.
    #[must_use]
    pub fn at(&self) -> Option<Instant> {
        self.at
    }

    /// Ready once the time has come. The deadline is then set to never. While this is pending, the task is woken when
    /// the time comes.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(at) = self.at else {
            self.armed = None;
            return Poll::Pending;
        };
        if Instant::now() >= at {
            self.at = None;
            self.armed = None;
            return Poll::Ready(());
        }
        if !self.armed.as_ref().is_some_and(|armed| armed.is_for(at, cx.waker())) {
            self.armed = Some(ArmedTimer::new(at, cx.waker()));
        }
        Poll::Pending
    }
}

/// Waits until `at`.
pub async fn sleep_until(at: Instant) {
    let mut deadline = Deadline::until(at);
    std::future::poll_fn(|cx| deadline.poll(cx)).await;
}

/// Waits for `duration`.
pub async fn sleep(duration: Duration) {
    sleep_until(Instant::now() + duration).await;
}

/// Waits for a future, at most for `duration`. Returns its output, or `None` when it took longer.
pub async fn timeout<T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    let mut future = std::pin::pin!(future);
    let mut deadline = Deadline::until(Instant::now() + duration);
    std::future::poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => deadline.poll(cx).map(|()| None),
    })
    .await
}
