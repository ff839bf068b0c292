//! Delays before a retry: how long they are, and how a cursor stores one.

use serde::{Deserialize, Serialize};

use crate::options::Change;

const FACTOR_DEFAULT: u32 = 2;
const CEILING_DEFAULT_MS: u32 = 3_600_000;

/// Holds a partition back from a group until a message of it may be tried again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delay {
    /// The message's offset. The delay ends when the message is completed or removed.
    pub offset: u64,
    /// When it ends, by the store's clock.
    pub until_us: i64,
}

impl Delay {
    /// No delay.
    pub const NONE: Self = Self { offset: 0, until_us: 0 };

    /// Whether it holds back a group whose next message is at `start` or later.
    #[must_use]
    pub fn holds(&self, start: u64, now_us: i64) -> bool {
        self.until_us > now_us && self.offset >= start
    }

    /// The stored form for a cursor with this version: the version, the offset and the end, each in 8 bytes, big endian.
    #[must_use]
    pub fn encode(self, version: i64) -> Option<Vec<u8>> {
        let words = [version, self.offset.cast_signed(), self.until_us];
        (self != Self::NONE).then(|| words.map(i64::to_be_bytes).concat())
    }

    /// Reads the stored form. A seek or an older broker writes a cursor without touching its delay, so one that was stored
    /// with another version is over.
    #[must_use]
    pub fn decode(stored: &[u8], version: i64) -> Self {
        match stored.as_chunks() {
            (&[stored_with, offset, until_us], []) if stored_with == version.to_be_bytes() => {
                Self { offset: u64::from_be_bytes(offset), until_us: i64::from_be_bytes(until_us) }
            }
            _ => Self::NONE,
        }
    }
}

/// A queue's options for a delay that grows with each failure. Each is `None` until it is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backoff {
    /// `backoffMs`: the first delay. 0 is off.
    pub first_ms: Option<u32>,
    /// `backoffFactor`
    pub factor: Option<u32>,
    /// `backoffMaxMs`: the ceiling. 0 is the default.
    pub max_ms: Option<u32>,
    /// `backoffJitterPercent`: the largest share that is taken off.
    pub jitter_percent: Option<u32>,
}

impl Backoff {
    /// Whether failed messages wait for it.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.first_ms > Some(0)
    }

    /// The factor in force.
    #[must_use]
    pub fn growth_factor(&self) -> u32 {
        self.factor.unwrap_or(FACTOR_DEFAULT)
    }

    /// The longest delay in force.
    #[must_use]
    pub fn ceiling_ms(&self) -> u32 {
        self.max_ms.filter(|&max_ms| max_ms > 0).unwrap_or(self.first_ms.unwrap_or(0).max(CEILING_DEFAULT_MS))
    }

    /// The delay after a message's `nth` failure, counted from 1. `random` chooses the jitter.
    #[must_use]
    pub fn delay_ms(&self, nth: i64, random: u64) -> u64 {
        let first_ms = self.first_ms.unwrap_or(0);
        let steps = u32::try_from(nth.max(1) - 1).unwrap_or(u32::MAX);
        let growth = self.growth_factor().saturating_pow(steps);
        let full_ms = u64::from(first_ms.saturating_mul(growth).min(self.ceiling_ms()));
        let jitter_max_ms = full_ms * u64::from(self.jitter_percent.unwrap_or(0).min(100)) / 100;
        full_ms - random % (jitter_max_ms + 1)
    }
}

/// Changes of a [`Backoff`], member by member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackoffPatch {
    /// `backoffMs`
    pub first_ms: Change<i64>,
    /// `backoffFactor`
    pub factor: Change<i64>,
    /// `backoffMaxMs`
    pub max_ms: Change<i64>,
    /// `backoffJitterPercent`
    pub jitter_percent: Change<i64>,
}

impl BackoffPatch {
    pub(crate) fn apply(self, backoff: &mut Backoff) {
        for (change, option) in [
            (self.first_ms, &mut backoff.first_ms),
            (self.factor, &mut backoff.factor),
            (self.max_ms, &mut backoff.max_ms),
            (self.jitter_percent, &mut backoff.jitter_percent),
        ] {
            match change {
                Change::Keep => {}
                Change::Default => *option = None,
                Change::Set(value) => *option = u32::try_from(value).ok(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Backoff = Backoff { first_ms: Some(1000), factor: None, max_ms: None, jitter_percent: None };

    fn delays_ms(backoff: Backoff) -> [u64; 5] {
        [1, 2, 3, 1000, i64::MAX].map(|nth| backoff.delay_ms(nth, 7))
    }

    #[test]
    fn a_delay_grows_up_to_its_ceiling() {
        assert_eq!(delays_ms(SECOND), [1000, 2000, 4000, 3_600_000, 3_600_000]);
        assert_eq!(delays_ms(Backoff { max_ms: Some(0), ..SECOND }), delays_ms(SECOND));
        assert_eq!(delays_ms(Backoff { factor: Some(1), ..SECOND }), [1000; 5]);
        assert_eq!(delays_ms(Backoff { max_ms: Some(500), ..SECOND }), [500; 5]);
        let steep = Backoff { factor: Some(100), max_ms: Some(2_147_483_647), ..SECOND };
        assert_eq!(delays_ms(steep), [1000, 100_000, 10_000_000, 2_147_483_647, 2_147_483_647]);
    }

    #[test]
    fn the_default_ceiling_does_not_shorten_the_first_delay() {
        assert_eq!(delays_ms(Backoff { first_ms: Some(7_200_000), ..SECOND }), [7_200_000; 5]);
    }

    #[test]
    fn jitter_takes_off_any_share_up_to_its_percentage() {
        let backoff = Backoff { jitter_percent: Some(25), ..SECOND };
        let delays_ms = || (0..5000).map(|random| backoff.delay_ms(2, random));
        assert_eq!((delays_ms().min(), delays_ms().max()), (Some(1500), Some(2000)));
    }

    #[test]
    fn a_stored_delay_counts_only_whole_and_with_its_own_version() {
        let delay = Delay { offset: 3, until_us: 4 };
        let stored = delay.encode(5).expect("a delay");
        assert_eq!((Delay::decode(&stored, 5), Delay::decode(&stored, 6)), (delay, Delay::NONE));
        assert!((0..stored.len()).all(|length| Delay::decode(&stored[..length], 5) == Delay::NONE));
        assert_eq!(Delay::NONE.encode(5), None);
    }
}
