//! How long the supervisor waits before it starts the facade again.

use std::time::Duration;

const FIRST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(30);

/// After a run of this length, earlier failures no longer count.
const HEALTHY: Duration = Duration::from_hours(1);

/// The pauses between the runs of a process. Each is twice as long as the one before.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    last: Option<Duration>,
}

impl Backoff {
    /// The pause after a run of this length.
    pub(super) fn after(&mut self, uptime: Duration) -> Duration {
        let last = self.last.filter(|_| uptime < HEALTHY);
        *self.last.insert(last.map_or(FIRST, |last| LONGEST.min(2 * last)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses_s<const N: usize>(uptimes_s: [u64; N]) -> [u64; N] {
        let mut backoff = Backoff::default();
        uptimes_s.map(|uptime_s| backoff.after(Duration::from_secs(uptime_s)).as_secs())
    }

    #[test]
    fn the_pause_doubles_from_one_second_to_thirty() {
        assert_eq!(pauses_s([0; 8]), [1, 2, 4, 8, 16, 30, 30, 30]);
    }

    #[test]
    fn only_a_run_of_an_hour_resets_the_pause() {
        assert_eq!(pauses_s([0, 0, 3599, 3599, 3600, 0]), [1, 2, 4, 8, 1, 2]);
    }
}
