//! The cluster's clock, which is the median of its members' clocks. So it is the same whichever broker is asked.

/// A smaller difference between two clocks may be the delay of a report, and is not corrected.
const TOLERANCE_MS: u64 = 1500;

/// The cluster's clock, relative to this broker's.
#[derive(Clone, Copy)]
pub(crate) struct ClusterClock {
    ahead_ms: i64,
}

impl ClusterClock {
    /// Takes how far each member's clock is ahead of this broker's.
    pub(crate) fn of(ahead_ms: impl Iterator<Item = i64>) -> Self {
        let mut all = Vec::from_iter(ahead_ms);
        all.sort_unstable();
        Self { ahead_ms: all.get(all.len().saturating_sub(1) / 2).copied().unwrap_or(0) }
    }

    /// What to add to the times of a member whose clock is so far ahead: whole seconds, and `before_ms` while that fits.
    pub(crate) fn correction_ms(self, ahead_ms: i64, before_ms: i64) -> i64 {
        let exact_ms = self.ahead_ms - ahead_ms;
        if exact_ms.abs_diff(before_ms) < TOLERANCE_MS { before_ms } else { (exact_ms + 500).div_euclid(1000) * 1000 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_gets_the_same_correction_at_every_broker() {
        let clocks_ms = [0, 40, -90_200];
        for own_ms in clocks_ms {
            let ahead_ms = clocks_ms.map(|clock_ms| clock_ms - own_ms);
            let clock = ClusterClock::of(ahead_ms.into_iter());
            assert_eq!(ahead_ms.map(|ahead_ms| clock.correction_ms(ahead_ms, 0)), [0, 0, 90_000]);
            assert_eq!(clock.correction_ms(ahead_ms[2] + 740, 90_000), 90_000, "a slow report changes nothing");
        }
    }
}
