//! A queue's recent rates. No timer is needed: the first event of each period notes where the counters stood before it.

use std::iter::Sum;

use serde::{Deserialize, Serialize};

use crate::{Calls, Histogram, Traffic};

/// Rates are averages over the current period and the one before.
const PERIOD_US: u64 = 10_000_000;

/// A new meter's counts are spread over at least this time.
const SPAN_US_MIN: u64 = 1_000_000;

/// How many queues get a meter beyond an engine's limit, because their rates were asked for.
pub const VIEWED_MAX: usize = 64;

/// What has gone through a queue per second, in the last 10 to 20 seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Rates {
    /// Pushed messages.
    pub pushed: f64,
    /// Their bytes.
    pub pushed_bytes: f64,
    /// First deliveries to each group.
    pub delivered: f64,
    /// Refused pushes. An older broker does not send them.
    #[serde(default)]
    pub refused: f64,
    /// The counters behind them. An older broker does not send them either.
    #[serde(default)]
    pub counts: Counts,
}

/// What has gone through a queue since it is measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Counts {
    /// Pushed messages.
    pub pushed: u64,
    /// Refused pushes.
    pub refused: u64,
    /// First deliveries to each group, by their waits.
    pub deliveries: Histogram,
    /// Calls with a reply, by the time that they took.
    pub replies: Histogram,
    /// Calls without one.
    pub failed_calls: u64,
}

impl Counts {
    fn plus(self, other: Self) -> Self {
        Self {
            pushed: self.pushed + other.pushed,
            refused: self.refused + other.refused,
            deliveries: std::array::from_fn(|at| self.deliveries[at] + other.deliveries[at]),
            replies: std::array::from_fn(|at| self.replies[at] + other.replies[at]),
            failed_calls: self.failed_calls + other.failed_calls,
        }
    }
}

impl Rates {
    /// The same with these calls in its counts.
    #[must_use]
    pub fn with_calls(self, calls: &Calls) -> Self {
        let (replies, failed_calls) = (calls.replies, calls.failures().map(|(_, count)| count).sum());
        Self { counts: Counts { replies, failed_calls, ..self.counts }, ..self }
    }
}

impl Sum for Rates {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            pushed: sum.pushed + part.pushed,
            pushed_bytes: sum.pushed_bytes + part.pushed_bytes,
            delivered: sum.delivered + part.delivered,
            refused: sum.refused + part.refused,
            counts: sum.counts.plus(part.counts),
        })
    }
}

/// The counters at the beginning of a period, in the order of [`Rates`].
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    at_us: u64,
    counts: [u64; 4],
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RateWindow {
    previous: Mark,
    current: Mark,
    /// The end of the current period. 0 before the first event.
    end_us: u64,
}

fn counts(traffic: &Traffic) -> [u64; 4] {
    [traffic.pushed.messages, traffic.pushed.bytes, traffic.deliveries.iter().sum(), traffic.refused_pushes]
}

impl RateWindow {
    /// To be called before the traffic changes.
    #[inline]
    pub(crate) fn advance(&mut self, traffic: &Traffic, now_us: u64) {
        if now_us >= self.end_us {
            self.begin_period(counts(traffic), now_us);
        }
    }

    #[cold]
    fn begin_period(&mut self, counts: [u64; 4], now_us: u64) {
        let mark = |at_us| Mark { at_us, counts };
        (self.previous, self.current) = match self.end_us {
            0 => (mark(now_us), mark(now_us)),
            end_us if now_us - end_us < PERIOD_US => (self.current, mark(end_us)),
            _ => (mark(now_us - PERIOD_US), mark(now_us)),
        };
        self.end_us = self.current.at_us.saturating_add(PERIOD_US);
    }

    pub(crate) fn rates(mut self, traffic: &Traffic, now_us: u64) -> Rates {
        self.advance(traffic, now_us);
        let (counts, span_us) = (counts(traffic), now_us.saturating_sub(self.previous.at_us).max(SPAN_US_MIN));
        let rate = |at: usize| (counts[at] - self.previous.counts[at]) as f64 * 1e6 / span_us as f64;
        let (&Traffic { deliveries, .. }, [pushed, _, _, refused]) = (traffic, counts);
        let totals = Counts { pushed, refused, deliveries, ..Counts::default() };
        Rates { pushed: rate(0), pushed_bytes: rate(1), delivered: rate(2), refused: rate(3), counts: totals }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Meter, Selection, Size};

    const SECOND_US: u64 = 1_000_000;

    #[test]
    fn a_queue_counts_as_refusing_for_up_to_twenty_seconds() {
        let mut meter = Meter::default();
        meter.refused(100 * SECOND_US);
        assert_eq!([100, 119, 120].map(|at_s| meter.is_in(Selection::Refusing, at_s * SECOND_US)), [true, true, false]);
    }

    #[test]
    fn a_steady_rate_is_right_from_the_first_second_and_falls_to_zero_after_it() {
        let mut meter = Meter::default();
        let rates = |meter: &Meter, at_s: u64| Rates { counts: Counts::default(), ..meter.rates(at_s * SECOND_US) };
        for second in 103..148 {
            meter.pushed(Size { messages: 5, bytes: 50 }, second * SECOND_US);
            meter.delivered(2, 0, second * SECOND_US);
            assert_eq!(
                rates(&meter, second + 1),
                Rates { pushed: 5.0, pushed_bytes: 50.0, delivered: 2.0, ..Rates::default() }
            );
        }
        assert_eq!(rates(&meter, 168), Rates::default());
        meter.delivered(30, 0, 500 * SECOND_US);
        assert_eq!(rates(&meter, 505), Rates { delivered: 2.0, ..Rates::default() });
    }
}
