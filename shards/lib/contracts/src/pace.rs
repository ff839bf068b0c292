//! A budget for work that is repeated while somebody looks: the longer it took, the later it is due again.

use std::time::{Duration, Instant};

/// The longest pause, whatever the work took.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// A run counts for at most this many times as long as the one before it, and [`GROWTH_MIN`] more. One that is much
/// slower has mostly waited, for a core or for a database that was away. So has the first one, for its connection.
const GROWTH_MAX: u32 = 4;
const GROWTH_MIN: Duration = Duration::from_millis(1);

/// Keeps repeated work to a share of the time.
#[derive(Debug)]
pub struct Pace {
    one_part_in: u32,
    advance: Duration,
    /// When the runs so far will have been paid for with pauses.
    paid_at: Option<Instant>,
    last_took: Duration,
}

impl Pace {
    /// Work may take one part in so many of the time. The share of `advance` may be used ahead, in a burst.
    #[must_use]
    pub const fn new(one_part_in: u32, advance: Duration) -> Self {
        Self { one_part_in, advance, paid_at: None, last_took: Duration::ZERO }
    }

    /// Whether the work may run again.
    #[must_use]
    pub fn is_due(&self, now: Instant) -> bool {
        self.paid_at.is_none_or(|paid_at| paid_at <= now + self.advance)
    }

    /// Says that the run which is charged next has enough work for this time, however quick the one before it was.
    pub fn expect(&mut self, took: Duration) {
        self.last_took = self.last_took.max(took);
    }

    /// Accounts for a run that has just ended.
    pub fn charge(&mut self, took: Duration, now: Instant) {
        let counted = took.min(self.last_took * GROWTH_MAX + GROWTH_MIN);
        self.last_took = took;
        let paid_at = self.paid_at.map_or(now, |paid_at| paid_at.max(now)) + counted * self.one_part_in;
        self.paid_at = Some(paid_at.min(now + self.advance + PAUSE_MAX));
    }

    /// Pauses for at least this long, for example after a failure.
    pub fn postpone(&mut self, pause: Duration, now: Instant) {
        self.paid_at = self.paid_at.max(Some(now + self.advance + pause));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// How many runs of this length start in a minute.
    fn runs(mut pace: Pace, took: Duration) -> usize {
        let start = Instant::now();
        pace.expect(took);
        let runs_at = |&now: &Instant| pace.is_due(now).then(|| pace.charge(took, now)).is_some();
        (0..600).map(|tenth| start + tenth * 100 * MS).filter(runs_at).count()
    }

    #[test]
    fn work_keeps_to_its_share_and_its_advance() {
        assert_eq!(runs(Pace::new(500, Duration::ZERO), 20 * MS), 6);
        assert_eq!(runs(Pace::new(500, 30_000 * MS), 20 * MS), 9);
        assert_eq!(runs(Pace::new(500, Duration::ZERO), MS / 10), 600);
    }

    #[test]
    fn one_long_wait_is_not_taken_for_work() {
        let (mut pace, now) = (Pace::new(100, Duration::ZERO), Instant::now());
        pace.charge(MS, now);
        pace.charge(30_000 * MS, now);
        assert!(!pace.is_due(now + 599 * MS) && pace.is_due(now + 600 * MS));
    }

    #[test]
    fn no_pause_is_longer_than_ten_minutes() {
        let (mut pace, now) = (Pace::new(500, Duration::ZERO), Instant::now());
        pace.expect(30_000 * MS);
        pace.charge(30_000 * MS, now);
        assert!(!pace.is_due(now + PAUSE_MAX - MS) && pace.is_due(now + PAUSE_MAX));
    }
}
