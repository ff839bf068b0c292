//! A target's tallies minute by minute, in the form that brokers send to each other.

use serde::{Deserialize, Serialize};

use crate::{
    Tally, Target,
    budget::{LONG_MINUTES, MINUTE_US, SHORT_MINUTES},
};

/// What one broker process has counted for a target in the last hour. Its times are on that process's clock, which whoever
/// holds a copy advances. So the clocks of the hosts need not agree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hour {
    pub(crate) target: Target,
    /// When the process began to count for this target.
    pub(crate) since_us: u64,
    /// When it read these minutes.
    pub(crate) read_us: u64,
    pub(crate) now_us: u64,
    /// The minutes that had messages, in order.
    pub(crate) minutes: Vec<(u64, Tally)>,
}

impl Hour {
    /// Only the minutes that overlap the last `span_us`.
    #[must_use]
    pub fn last(&self, span_us: u64) -> Self {
        let first = self.now_us.saturating_sub(span_us) / MINUTE_US;
        Self { minutes: self.minutes.iter().copied().filter(|&(minute, _)| minute >= first).collect(), ..*self }
    }

    pub(crate) fn age_us(&self) -> u64 {
        self.now_us.saturating_sub(self.since_us)
    }

    pub(crate) fn staleness_us(&self) -> u64 {
        self.now_us.saturating_sub(self.read_us)
    }

    /// The last five minutes, and the last hour.
    pub(crate) fn windows(&self) -> [Tally; 2] {
        [SHORT_MINUTES, LONG_MINUTES].map(|length| {
            let recent = self.minutes.iter().filter(|(minute, _)| minute + length > self.now_us / MINUTE_US);
            recent.fold(Tally::default(), |sum, &(_, tally)| sum.plus(tally))
        })
    }

    /// Lets time pass.
    pub(crate) fn advance(&mut self, passed_us: u64) {
        self.now_us += passed_us;
        self.minutes.retain(|(minute, _)| minute + LONG_MINUTES > self.now_us / MINUTE_US);
    }

    /// Takes in the minutes of another hour of the same process.
    pub(crate) fn merge(&mut self, other: &Self, combine: fn(Tally, Tally) -> Tally) {
        for &(minute, tally) in &other.minutes {
            match self.minutes.binary_search_by_key(&minute, |&(minute, _)| minute) {
                Ok(index) => self.minutes[index].1 = combine(self.minutes[index].1, tally),
                Err(index) => self.minutes.insert(index, (minute, tally)),
            }
        }
        self.since_us = self.since_us.min(other.since_us);
        self.read_us = self.read_us.max(other.read_us);
        self.advance(other.now_us.saturating_sub(self.now_us));
    }
}
