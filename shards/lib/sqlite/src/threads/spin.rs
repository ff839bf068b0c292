//! How the writing thread waits for its next job: it spins for a moment, but only while that pays.
//!
//! A client with one request in flight sends the next one about 100 µs after a commit. A thread that has gone to sleep by
//! then has to be woken, and so has its core. So each short wait earns the time that spinning saves, and each spin in
//! vain costs the time that it took. The thread spins only while it has credit. Under a light load it earns none, and
//! on a busy machine, where giving up the core takes long, it soon loses it.

use std::{
    sync::mpsc::{Receiver, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

/// The longest spin, and so the longest wait that counts as short.
const SPIN_MAX_US: i64 = 200;

/// About what a spin saves if a job ends it.
const GAIN_US: i64 = 20;

/// The limit of the credit, and so of the time that is lost when a load ends.
const CREDIT_MAX_US: i64 = 1_000;

/// The limit of the debt, so that a machine that has stood still once does not end spinning for long.
const DEBT_MAX_US: i64 = 10_000;

/// Receives from a channel, and learns whether to spin for that.
#[derive(Debug, Default)]
pub(crate) struct Spinner {
    credit_us: i64,
}

impl Spinner {
    /// As [`Receiver::recv_timeout`].
    pub(crate) fn recv_timeout<T>(&mut self, channel: &Receiver<T>, timeout: Duration) -> Result<T, RecvTimeoutError> {
        // Neither a job that is there already nor a mere look says anything about waits.
        match channel.recv_timeout(Duration::ZERO) {
            Err(RecvTimeoutError::Timeout) if !timeout.is_zero() => {}
            at_once => return at_once,
        }
        let started = Instant::now();
        let elapsed_us = || i64::try_from(started.elapsed().as_micros()).unwrap_or(i64::MAX);
        let (mut early, mut spun_us) = (None, 0);
        while self.pays() && early.is_none() && spun_us <= SPIN_MAX_US {
            // The thread that makes the next job may need this core.
            thread::yield_now();
            (early, spun_us) = (channel.try_recv().ok(), elapsed_us());
        }
        let received = early.map_or_else(|| channel.recv_timeout(timeout), Ok);
        self.learn(elapsed_us(), spun_us);
        received
    }

    fn pays(&self) -> bool {
        self.credit_us >= SPIN_MAX_US
    }

    /// Updates the credit after a wait of `waited_us`. The thread spun for the first `spun_us` of it.
    fn learn(&mut self, waited_us: i64, spun_us: i64) {
        let earned_us = if waited_us <= SPIN_MAX_US { GAIN_US } else { -spun_us };
        self.credit_us = self.credit_us.saturating_add(earned_us).clamp(-DEBT_MAX_US, CREDIT_MAX_US);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    /// How many of these waits begin with a spin. A spin in vain takes `vain_us`.
    fn spins(spinner: &mut Spinner, waits_us: &[i64], vain_us: i64) -> usize {
        let mut wait = |waited_us: i64| {
            let spins = spinner.pays();
            spinner.learn(waited_us, if spins { waited_us.min(vain_us) } else { 0 });
            spins
        };
        waits_us.iter().filter(|&&waited_us| wait(waited_us)).count()
    }

    #[test]
    fn it_spins_while_waits_are_short_and_stops_soon_after() {
        let mut spinner = Spinner::default();
        assert_eq!(spins(&mut spinner, &[1_000; 100], SPIN_MAX_US), 0);
        assert_eq!(spins(&mut spinner, &[100; 100], SPIN_MAX_US), 90);
        assert_eq!(spins(&mut spinner, &[1_000; 100], SPIN_MAX_US), 5);
    }

    #[test]
    fn a_spin_that_lost_the_core_for_long_is_not_repeated_soon() {
        let mut spinner = Spinner { credit_us: SPIN_MAX_US };
        assert_eq!(spins(&mut spinner, &[4_000], 4_000), 1);
        assert_eq!(spins(&mut spinner, &[100; 200], 4_000), 0);
        assert!(spinner.pays());
    }

    #[test]
    fn it_reports_jobs_timeouts_and_the_end_whether_it_spins_or_not() {
        for credit_us in [0, CREDIT_MAX_US] {
            let (mut spinner, (sender, jobs)) = (Spinner { credit_us }, channel());
            for timeout in [Duration::ZERO, Duration::from_millis(1)] {
                assert_eq!(spinner.recv_timeout(&jobs, timeout), Err(RecvTimeoutError::Timeout));
            }
            thread::spawn(move || sender.send(7));
            assert_eq!(spinner.recv_timeout(&jobs, Duration::from_mins(1)), Ok(7));
            assert_eq!(spinner.recv_timeout(&jobs, Duration::from_mins(1)), Err(RecvTimeoutError::Disconnected));
        }
    }
}
