//! What the [watch](super::watch) learns of the server by comparing its checks. No answer to a request shows it.

use std::{cell::Cell, time::Instant};

/// The clock counts as set back from this much on. The drift between two checks is far less.
const CLOCK_STEP_US: i64 = 1_000_000;

/// What has been seen since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// How often the server has restarted, or the database or its tables were made anew. Each may have been a restore.
    pub restores: u64,
    /// By how much the clock was set back at most, in all.
    pub clock_back_us: i64,
    /// Whether the database's encoding lacks characters, so that it may refuse a name that is not ASCII.
    pub lacks_characters: bool,
    /// What tells this database, on this run of its server, from any other.
    pub incarnation: Option<i64>,
}

/// The result of one check.
pub(crate) struct Sample {
    /// A hash of the server's start and the ids of the database and of a table. `None` while the table is missing.
    pub(crate) incarnation: Option<i64>,
    pub(crate) now_us: i64,
    pub(crate) lacks_characters: bool,
    pub(crate) asked: Instant,
    pub(crate) arrived: Instant,
}

#[derive(Default)]
pub(crate) struct Observer {
    observed: Cell<Observed>,
    /// The last time, with when it was asked for and when it arrived.
    clock: Cell<Option<(i64, Instant, Instant)>>,
}

impl Observer {
    pub(crate) fn observed(&self) -> Observed {
        self.observed.get()
    }

    pub(crate) fn note(&self, &Sample { incarnation, now_us, lacks_characters, asked, arrived }: &Sample) {
        let mut observed = Observed { lacks_characters, ..self.observed.get() };
        if incarnation.is_some() {
            let before = std::mem::replace(&mut observed.incarnation, incarnation);
            observed.restores += u64::from(before.is_some() && before != incarnation);
        }
        if let Some((before_us, asked_before, arrived_before)) = self.clock.replace(Some((now_us, asked, arrived))) {
            let back_us = |from: Instant, to: Instant| before_us + (to - from).as_micros() as i64 - now_us;
            if back_us(arrived_before, asked) > CLOCK_STEP_US {
                observed.clock_back_us += back_us(asked_before, arrived);
            }
        }
        self.observed.set(observed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Each check begins at the first of these seconds, ends at the second, and reads the third.
    fn observed(checks: &[(u64, u64, i64, Option<i64>)]) -> Observed {
        let (observer, start) = (Observer::default(), Instant::now());
        for &(asked_s, arrived_s, now_s, incarnation) in checks {
            let (asked, arrived) = (start + Duration::from_secs(asked_s), start + Duration::from_secs(arrived_s));
            observer.note(&Sample { incarnation, now_us: now_s * 1_000_000, lacks_characters: false, asked, arrived });
        }
        observer.observed()
    }

    #[test]
    fn a_step_back_of_the_clock_stays_counted_and_a_slow_check_is_none() {
        assert_eq!(observed(&[(0, 9, 1009, None), (10, 19, 1010, None)]).clock_back_us, 0);
        assert_eq!(observed(&[(0, 0, 1000, None), (1, 1, 401, None), (2, 2, 1002, None)]).clock_back_us, 600_000_000);
    }

    #[test]
    fn tables_that_come_back_under_other_ids_are_one_restore() {
        let checks = [None, Some(1), Some(1), None, Some(2), Some(2)].map(|incarnation| (0, 0, 0, incarnation));
        assert_eq!(observed(&checks).restores, 1);
    }
}
