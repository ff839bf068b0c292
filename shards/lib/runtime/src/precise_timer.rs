//! Waits for a time on the monotonic clock, in nanoseconds. All processes of the machine share this clock.
//!
//! The timer is a `timerfd` that the executor polls like a socket. The kernel's high-resolution clock wakes it. It is
//! late by the wake-up of the thread and by the tasks that the executor has to run first. Each change of the time is a
//! system call, and each wake a few more, so have one per executor for everything that is due there, not one per task.
//! Where a millisecond does not matter, use [`Deadline`](crate::Deadline).

use std::{
    io,
    os::fd::AsFd,
    task::{Context, Poll, ready},
};

use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime, timerfd_create,
    timerfd_settime,
};

use crate::backend::Source;

const NS_PER_S: u64 = 1_000_000_000;

/// Nanoseconds on `CLOCK_MONOTONIC`, the clock of [`PreciseTimer`]: the same in every process of the machine.
#[must_use]
pub fn monotonic_ns() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    // Neither is negative on this clock.
    now.tv_sec.unsigned_abs() * NS_PER_S + now.tv_nsec.unsigned_abs()
}

/// A point in time on the clock of [`monotonic_ns`] that one task waits for. It can be moved at any time and is never
/// early.
pub struct PreciseTimer {
    fd: Source,
    at_ns: Option<u64>,
}

impl PreciseTimer {
    /// A timer that never ends, until it is set.
    ///
    /// # Errors
    ///
    /// When `timerfd_create` fails: no descriptor is left.
    ///
    /// # Panics
    ///
    /// When called outside an executor.
    pub fn new() -> io::Result<Self> {
        let fd = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        Ok(Self { fd: Source::new(fd), at_ns: None })
    }

    /// Moves the time, earlier or later, or to never (`None`). A time in the past is ready at the next poll.
    ///
    /// # Errors
    ///
    /// When `timerfd_settime` fails. No reason is known for which it would, once the timer exists.
    pub fn set(&mut self, at_ns: Option<u64>) -> io::Result<()> {
        if self.at_ns == at_ns {
            return Ok(());
        }
        self.at_ns = at_ns;
        let never = Timespec { tv_sec: 0, tv_nsec: 0 };
        // The kernel takes zero for never, so a time of zero becomes the first nanosecond.
        let value = at_ns.map_or(never, |ns| {
            let ns = ns.max(1);
            let seconds = i64::try_from(ns / NS_PER_S).unwrap_or(i64::MAX);
            Timespec { tv_sec: seconds, tv_nsec: (ns % NS_PER_S).cast_signed() }
        });
        let spec = Itimerspec { it_interval: never, it_value: value };
        timerfd_settime(self.fd.as_fd(), TimerfdTimerFlags::ABSTIME, &spec)?;
        Ok(())
    }

    /// Ready once the time has come. The timer is then set to never. While this is pending, the task is woken when the
    /// time comes.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // If the time was moved after the descriptor had become readable, there is nothing to read, and the poll goes
        // on.
        ready!(self.fd.poll_read(cx, usize::MAX, |fd| rustix::io::read(fd, &mut [0_u8; 8])))?;
        self.at_ns = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::{Executor, ExecutorOptions};

    const MS: u64 = 1_000_000;
    const NEVER_NS: u64 = 3_600_000 * MS;

    /// Runs `body` on an executor, because timers can only be made there.
    fn run<T: Send + 'static>(body: impl AsyncFnOnce() -> T + Send + 'static) -> T {
        Executor::spawn("test", ExecutorOptions::default(), move || body()).unwrap().join().unwrap()
    }

    async fn wait(timer: &mut PreciseTimer) {
        poll_fn(|cx| timer.poll(cx)).await.unwrap();
    }

    #[test]
    fn the_timer_is_never_early_and_can_be_set_again() {
        run(async || {
            let mut timer = PreciseTimer::new().unwrap();
            for delay_ns in [0, 1_000, 50_000, 300_000, 2 * MS] {
                let at_ns = monotonic_ns() + delay_ns;
                timer.set(Some(at_ns)).unwrap();
                wait(&mut timer).await;
                assert!(monotonic_ns() >= at_ns, "a delay of {delay_ns} ns");
            }
        });
    }

    #[test]
    fn the_timer_is_finer_than_a_millisecond() {
        run(async || {
            let mut timer = PreciseTimer::new().unwrap();
            for part_ns in [100_000, 500_000] {
                let at_ns = (monotonic_ns() + NEVER_NS).next_multiple_of(MS) + part_ns;
                timer.set(Some(at_ns)).unwrap();
                // The kernel tells how long is left, at some time between the two readings of the clock.
                let before_ns = monotonic_ns();
                let left = rustix::time::timerfd_gettime(&timer.fd).unwrap().it_value;
                let left_ns = left.tv_sec.unsigned_abs() * NS_PER_S + left.tv_nsec.unsigned_abs();
                assert!((before_ns..=monotonic_ns()).contains(&(at_ns - left_ns)), "the time was rounded");
            }
        });
    }

    #[test]
    fn the_timer_can_be_moved_while_a_task_waits() {
        run(async || {
            let mut timer = PreciseTimer::new().unwrap();
            let at_ns = monotonic_ns() + 20 * MS;
            for moved_ns in [NEVER_NS, MS, NEVER_NS] {
                timer.set(Some(monotonic_ns() + moved_ns)).unwrap();
                let is_pending = poll_fn(|cx| Poll::Ready(timer.poll(cx).is_pending())).await;
                assert!(is_pending || moved_ns == MS);
            }
            timer.set(Some(at_ns)).unwrap();
            wait(&mut timer).await;
            assert!(monotonic_ns() >= at_ns);
        });
    }

    #[test]
    fn a_time_in_the_past_is_ready_and_never_is_not() {
        run(async || {
            let mut timer = PreciseTimer::new().unwrap();
            timer.set(Some(0)).unwrap();
            wait(&mut timer).await;
            assert!(poll_fn(|cx| Poll::Ready(timer.poll(cx).is_pending())).await);
        });
    }
}
