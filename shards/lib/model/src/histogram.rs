//! Histograms of times, for the metrics: how long messages wait for their delivery, and requests for their responses.

/// Upper bounds of the buckets of [`TimeHistogram`], in microseconds. They are close enough around 2 ms to tell a p99
/// below that from one above, and reach up to leases and outages of an hour.
pub const TIME_BOUNDS_US: [u64; 29] = [
    50,
    100,
    150,
    250,
    350,
    500,
    1_000,
    1_500,
    2_000,
    2_500,
    3_000,
    4_000,
    5_000,
    7_500,
    10_000,
    15_000,
    20_000,
    30_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    5_000_000,
    15_000_000,
    60_000_000,
    300_000_000,
    900_000_000,
    3_600_000_000,
];

/// A histogram of times. Durable and ephemeral queues both use it, so that their deliveries are measured alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeHistogram {
    /// The number of times in each bucket. The last one has those above all bounds.
    buckets: [u64; TIME_BOUNDS_US.len() + 1],
    sum_us: u64,
    /// The last time that was recorded, and its bucket. Messages that were pushed together have the same time.
    last: (u64, usize),
}

impl TimeHistogram {
    /// Records that `count` messages or requests have waited for `waited_us`.
    pub fn record(&mut self, waited_us: u64, count: u64) {
        if self.last.0 != waited_us {
            self.last = (waited_us, TIME_BOUNDS_US.partition_point(|&bound_us| bound_us < waited_us));
        }
        self.buckets[self.last.1] += count;
        self.sum_us = self.sum_us.saturating_add(waited_us.saturating_mul(count));
    }

    /// Adds the times of another histogram.
    pub fn add(&mut self, other: &Self) {
        for (count, other) in self.buckets.iter_mut().zip(other.buckets) {
            *count += other;
        }
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
    }

    /// For each of [`TIME_BOUNDS_US`], the number of times that are no longer than that.
    pub fn at_most(&self) -> impl Iterator<Item = u64> {
        self.buckets[..TIME_BOUNDS_US.len()].iter().scan(0, |sum, count| {
            *sum += count;
            Some(*sum)
        })
    }

    /// The number of times.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The sum of all times in microseconds.
    #[must_use]
    pub fn sum_us(&self) -> u64 {
        self.sum_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_in_every_bucket_from_its_own_on() {
        let mut times = TimeHistogram::default();
        times.record(2_000, 3);
        times.record(2_001, 1);
        times.record(u64::MAX, 1);
        let at_most: Vec<_> = times.at_most().collect();
        assert_eq!(at_most[5..10], [0, 0, 0, 3, 4], "the bounds are 0.5, 1, 1.5, 2 and 2.5 ms");
        assert_eq!((at_most.last(), times.count(), times.sum_us()), (Some(&4), 5, u64::MAX));
        let mut sum = TimeHistogram::default();
        sum.record(0, 1);
        sum.add(&times);
        assert_eq!((sum.count(), sum.at_most().next()), (6, Some(1)));
    }
}
