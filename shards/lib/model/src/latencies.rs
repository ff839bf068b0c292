//! Latencies in buckets that are fine enough for percentiles, and that can be added and subtracted.

/// Each power of two is split into 2 to the power of this many buckets, so a bucket is at most 3.2 % wide.
const PRECISION_BITS: u32 = 5;

/// Longer times count as this one, which is 38 hours. So there are at most 1,056 buckets.
const LONGEST_US: u64 = (1 << 37) - 1;

/// A log-linear histogram of times. It has buckets up to its longest time only: none while it is empty, 2.5 KB up to
/// 16 ms, and never more than 8.5 KB.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Latencies {
    /// The last count is not 0.
    counts: Vec<u64>,
}

impl Latencies {
    /// Records that `count` messages or requests took `took_us`.
    #[inline]
    pub fn record(&mut self, took_us: u64, count: u64) {
        let bucket = bucket_of(took_us);
        match self.counts.get_mut(bucket) {
            Some(counted) => *counted += count,
            None => self.record_longest(bucket, count),
        }
    }

    #[cold]
    fn record_longest(&mut self, bucket: usize, count: u64) {
        if count > 0 {
            self.grow_to(bucket + 1);
            self.counts[bucket] = count;
        }
    }

    fn grow_to(&mut self, buckets: usize) {
        if buckets > self.counts.len() {
            self.counts.reserve_exact(buckets - self.counts.len());
            self.counts.resize(buckets, 0);
        }
    }

    /// Adds the times of another histogram.
    pub fn add(&mut self, other: &Self) {
        self.grow_to(other.counts.len());
        self.counts.iter_mut().zip(&other.counts).for_each(|(count, other)| *count += other);
    }

    /// The times that were recorded since this histogram was `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let added = |bucket: usize| self.counts[bucket] - earlier.counts.get(bucket).unwrap_or(&0);
        let buckets = (0..self.counts.len()).rfind(|&bucket| added(bucket) > 0).map_or(0, |last| last + 1);
        Self { counts: (0..buckets).map(added).collect() }
    }

    /// The first bucket that is not empty, and the counts from there on. Brokers exchange these, so the buckets are frozen.
    #[must_use]
    pub fn buckets(&self) -> (usize, &[u64]) {
        let first = self.counts.iter().position(|&count| count > 0).unwrap_or(0);
        (first, &self.counts[first..])
    }

    /// Adds the [`buckets`](Self::buckets) of another histogram. Counts beyond the last bucket are ignored.
    pub fn add_buckets(&mut self, first: usize, counts: &[u64]) {
        // From the longest time down, so that the histogram grows only once.
        for (bucket, &count) in (first..bucket_of(LONGEST_US) + 1).zip(counts).rev() {
            self.record(end_of(bucket), count);
        }
    }

    /// Whether it has no times.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// The number of times.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The time that this many thousandths of all times do not exceed, rounded up to the end of its bucket. `None` if
    /// there are no times.
    #[must_use]
    pub fn percentile_us(&self, per_mille: u64) -> Option<u64> {
        let rank = (u128::from(self.count()) * u128::from(per_mille)).div_ceil(1000).max(1);
        let mut passed = 0;
        let reaches_rank = |&count: &u64| {
            passed += u128::from(count);
            passed >= rank
        };
        self.counts.iter().position(reaches_rank).map(end_of)
    }
}

#[inline]
fn bucket_of(took_us: u64) -> usize {
    let took_us = took_us.min(LONGEST_US);
    let shift = (took_us | 1 << PRECISION_BITS).ilog2() - PRECISION_BITS;
    (shift << PRECISION_BITS) as usize + (took_us >> shift) as usize
}

/// The longest time in a bucket.
fn end_of(bucket: usize) -> u64 {
    let shift = (bucket >> PRECISION_BITS).saturating_sub(1);
    let leading_bits = (bucket - (shift << PRECISION_BITS)) as u64;
    ((leading_bits + 1) << shift) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(times: &[(u64, u64)]) -> Latencies {
        let mut latencies = Latencies::default();
        times.iter().for_each(|&(took_us, count)| latencies.record(took_us, count));
        latencies
    }

    #[test]
    fn a_time_is_rounded_up_by_at_most_a_thirty_second() {
        let edges = (1..37).flat_map(|bit| [(1 << bit) - 1, 1 << bit, (1 << bit) + 1]);
        for took_us in (0..5_000).chain(edges) {
            let shown_us = of(&[(took_us, 1)]).percentile_us(500).unwrap();
            assert!((took_us..=took_us + took_us / 32).contains(&shown_us), "{took_us} is shown as {shown_us}");
        }
        let longest = of(&[(u64::MAX, 1)]);
        assert_eq!((longest.percentile_us(500), longest.counts.len()), (Some(LONGEST_US), 1056));
    }

    #[test]
    fn percentiles_of_a_sum_weigh_each_time_alike() {
        let mut all = of(&[(10, 990)]);
        all.add(&of(&[(50, 9), (63, 1)]));
        assert_eq!([500, 990, 999, 1000].map(|rank| all.percentile_us(rank)), [10, 10, 50, 63].map(Some));
    }

    #[test]
    fn a_difference_has_only_the_new_times_even_after_billions() {
        let earlier = of(&[(10, 1 << 40), (1_000_000, 1)]);
        let mut later = earlier.clone();
        assert!(later.since(&earlier).is_empty());
        later.record(10, 2);
        assert_eq!(later.since(&earlier), of(&[(10, 2)]));
    }

    #[test]
    fn a_histogram_is_rebuilt_from_its_buckets() {
        let (sent, mut received) = (of(&[(10, 3), (5_000, 2), (u64::MAX, 1)]), Latencies::default());
        let (first, counts) = sent.buckets();
        received.add_buckets(first, counts);
        received.add_buckets(usize::MAX, counts);
        assert_eq!(received, sent);
    }

    #[test]
    fn without_times_there_are_no_percentiles() {
        assert_eq!((of(&[(10, 0)]).is_empty(), of(&[]).percentile_us(500)), (true, None));
    }
}
