//! How long an idle executor looks for work before it sleeps.
//!
//! Work that ends a wait earns credit, and waiting uses it up. So the credit grows while work arrives more than 2,000 times a
//! second, and only then does an executor spin for long. Timers and the few steps of a lone request do not earn enough.

use std::time::Duration;

/// What the end of a wait earns. Long spins therefore cost at most this much for each.
const CREDIT_PER_WAKE: Duration = Duration::from_micros(500);

/// Only the credit above this is spent on spinning.
const CREDIT_MIN: Duration = Duration::from_millis(4);
const CREDIT_MAX: Duration = Duration::from_millis(8);

/// An executor's limit on spinning.
pub(crate) struct Spin {
    min: Duration,
    max: Duration,
    credit: Duration,
}

impl Spin {
    /// With a `max` of at most `min`, the limit is always `min`.
    pub(super) fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, credit: Duration::ZERO }
    }

    /// How long the next wait may spin.
    pub(super) fn limit(&self) -> Duration {
        self.credit.saturating_sub(CREDIT_MIN).min(self.max).max(self.min)
    }

    /// Notes a wait that has ended after this time, spinning or asleep.
    pub(super) fn waited(&mut self, time: Duration) {
        self.credit = (self.credit.saturating_sub(time) + CREDIT_PER_WAKE).min(CREDIT_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn between(min_us: u64, max_us: u64) -> Spin {
        Spin::new(Duration::from_micros(min_us), Duration::from_micros(max_us))
    }

    /// The limit after each of the waits.
    fn limits_us(spin: &mut Spin, waits_us: &[u64]) -> Vec<u128> {
        let limit_after = |wait_us: &u64| {
            spin.waited(Duration::from_micros(*wait_us));
            spin.limit().as_micros()
        };
        waits_us.iter().map(limit_after).collect()
    }

    #[test]
    fn steady_requests_raise_the_limit_until_they_stop() {
        let mut spin = between(50, 1000);
        assert_eq!(limits_us(&mut spin, &[200; 10_000])[20..], [1000; 9980]);
        assert_eq!(limits_us(&mut spin, &[2000, 200]), [1000; 2], "one longer gap changes nothing");
        assert_eq!(limits_us(&mut spin, &[10_000, 200]), [50; 2]);
    }

    #[test]
    fn timers_and_lone_requests_do_not_raise_the_limit() {
        assert_eq!(limits_us(&mut between(50, 1000), &[1000; 1000]), [50; 1000]);
        assert_eq!(limits_us(&mut between(50, 1000), &[5000, 30, 30, 30].repeat(250)), [50; 1000]);
    }

    #[test]
    fn without_a_maximum_the_limit_is_fixed() {
        for fixed_us in [0, 50, 10_000] {
            assert_eq!(limits_us(&mut between(fixed_us, 0), &[200; 100]), [u128::from(fixed_us); 100]);
        }
    }
}
