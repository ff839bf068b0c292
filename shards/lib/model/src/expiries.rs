//! How often the leases on a cursor's messages have expired.
//!
//! Every run begins at the cursor, so no message has a higher count than the one before it. The counts are therefore
//! kept as a few steps: the messages below each step's end have that step's count.
//!
//! ```text
//! stored := (end:varint count:varint)*
//! ```

use crate::record::{Reader, put_varint};

/// With more steps than this, some later messages get a lower count than they should. None gets a higher one.
const STEPS_MAX: usize = 4;

/// The expired leases of the messages that a cursor has not passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expiries {
    /// In ascending order. Unused steps come last, and are 0.
    ends: [u64; STEPS_MAX],
    counts: [u32; STEPS_MAX],
}

impl Expiries {
    /// No lease has expired.
    pub const NONE: Self = Self { ends: [0; STEPS_MAX], counts: [0; STEPS_MAX] };

    /// Reads the stored form, as far as it is valid.
    #[must_use]
    pub fn decode(stored: &[u8]) -> Self {
        let mut reader = Reader(stored);
        Self::of_steps(std::iter::from_fn(|| Some((reader.varint()?, u32::try_from(reader.varint()?).ok()?))))
    }

    /// The stored form. `None` if no lease has expired.
    #[must_use]
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut stored = Vec::new();
        for (end, count) in self.steps() {
            put_varint(&mut stored, end);
            put_varint(&mut stored, count.into());
        }
        (!stored.is_empty()).then_some(stored)
    }

    /// How often a lease on this message has expired.
    #[must_use]
    pub fn of(&self, offset: u64) -> u32 {
        self.steps().find(|&(end, _)| offset < end).map_or(0, |(_, count)| count)
    }

    /// The counts after one more lease has expired, on the messages below `run_end`.
    #[must_use]
    pub fn plus_run(&self, run_end: u64) -> Self {
        let within = self.steps().filter(|&(end, _)| end < run_end);
        let last = (run_end, self.of(run_end.saturating_sub(1)));
        let raised = within.chain([last]).map(|(end, count)| (end, count.saturating_add(1)));
        let mut steps: Vec<_> = raised.chain(self.steps().filter(|&(end, _)| end > run_end)).collect();
        if steps.len() > STEPS_MAX {
            steps.remove(STEPS_MAX - 1);
        }
        Self::of_steps(steps.into_iter())
    }

    /// The counts of the messages from `next` on.
    pub fn since(&self, next: u64) -> Self {
        Self::of_steps(self.steps().filter(|&(end, _)| end > next))
    }

    /// The offset after the last message whose lease has expired, or 0.
    pub fn end(&self) -> u64 {
        self.steps().last().map_or(0, |(end, _)| end)
    }

    fn steps(&self) -> impl Iterator<Item = (u64, u32)> {
        self.ends.into_iter().zip(self.counts).take_while(|&(_, count)| count > 0)
    }

    fn of_steps(steps: impl Iterator<Item = (u64, u32)>) -> Self {
        let mut expiries = Self::NONE;
        for (at, step) in steps.take_while(|&(_, count)| count > 0).take(STEPS_MAX).enumerate() {
            (expiries.ends[at], expiries.counts[at]) = step;
        }
        expiries
    }
}

#[cfg(test)]
mod tests {
    use queen_testing::Random;

    use super::*;

    #[test]
    fn a_stored_step_without_a_count_ends_the_steps() {
        assert_eq!(Expiries::decode(&[1, 0, 2, 1]), Expiries::NONE);
    }

    #[test]
    fn counts_are_exact_for_a_few_different_runs_and_never_too_high() {
        for seed in 0..500 {
            let mut random = Random::new(seed);
            let (mut expiries, mut counts, mut ends) = (Expiries::default(), [0; 12], Vec::new());
            for _ in 0..20 {
                let end = 1 + random.below(counts.len());
                expiries = expiries.plus_run(end as u64);
                counts[..end].iter_mut().for_each(|count| *count += 1);
                if !ends.contains(&end) {
                    ends.push(end);
                }
                for (offset, count) in (0..).zip(counts) {
                    let is_exact = offset == 0 || ends.len() <= STEPS_MAX;
                    let found = expiries.of(offset);
                    assert!(found == count || !is_exact && (1..count).contains(&found), "seed {seed}: {expiries:?}");
                }
                assert_eq!(Expiries::decode(&expiries.encode().expect("some have expired")), expiries);
            }
        }
    }

    #[test]
    fn nothing_is_stored_once_the_cursor_has_passed_the_messages() {
        let expiries = Expiries::default().plus_run(3).plus_run(5);
        assert_eq!((expiries.since(3).of(3), expiries.since(3).end()), (1, 5));
        assert_eq!(expiries.since(5).encode(), None);
    }

    #[test]
    fn damaged_bytes_are_read_as_far_as_they_are_valid() {
        assert_eq!(Expiries::decode(&[3, 1, 0xff]), Expiries::default().plus_run(3));
        assert_eq!(Expiries::decode(&[0xff; 40]), Expiries::default());
    }
}
