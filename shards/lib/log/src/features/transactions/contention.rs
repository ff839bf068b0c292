//! Lets other brokers have a turn when their transactions write the same rows.
//!
//! A bundle is planned on rows that were read before, and rejected if another broker has written them since. A broker
//! that begins the next transaction as soon as the last one is committed can keep another one from ever being in time.
//! So after some commits in a row it pauses for long enough that the other one can read and commit.
//!
//! Only a rejection tells a broker that there is another, and one that always wins is never rejected. So a broker that
//! knows of no other pauses too, but rarely.

/// How long after a rejected bundle other brokers are taken into account.
const CONTENDED_US: u64 = 60_000_000;

/// The commits between two pauses, how many times as long as a commit a pause is, and its limit.
const PAUSE_AFTER_COMMITS: u32 = 8;
const PAUSE_COMMITS: u64 = 3;
const PAUSE_MAX_US: u64 = 50_000;

/// How long a broker that knows of no other commits without a pause. A request of another gets several turns before its
/// timeout.
const UNBROKEN_MAX_US: u64 = 1_000_000;

/// When a broker's transactions pause.
#[derive(Debug, Default)]
pub(crate) struct ContentionBackoff {
    /// Until then, other brokers are taken to write the same rows.
    contended_until_us: u64,
    /// The commits since the last pause.
    commits: u32,
    pause_until_us: u64,
    /// Since when commits have followed each other without a gap as long as a pause, and when the last one ended.
    unbroken_since_us: u64,
    ended_us: u64,
}

impl ContentionBackoff {
    /// When the next transaction may begin, if not now.
    pub(crate) fn pause_until_us(&self, mono_us: u64) -> Option<u64> {
        (mono_us < self.pause_until_us).then_some(self.pause_until_us)
    }

    pub(crate) fn rejected(&mut self, mono_us: u64) {
        self.contended_until_us = mono_us + CONTENDED_US;
    }

    /// Notes the end of a commit.
    pub(crate) fn committed(&mut self, started_us: u64, mono_us: u64) {
        let pause_us = (PAUSE_COMMITS * (mono_us - started_us)).min(PAUSE_MAX_US);
        if started_us >= self.ended_us + pause_us {
            self.unbroken_since_us = started_us;
        }
        self.ended_us = mono_us;
        self.commits = self.commits.saturating_add(1);
        let is_due = mono_us < self.contended_until_us || mono_us >= self.unbroken_since_us + UNBROKEN_MAX_US;
        if is_due && self.commits >= PAUSE_AFTER_COMMITS {
            (self.commits, self.unbroken_since_us, self.pause_until_us) = (0, mono_us, mono_us + pause_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of pauses in two seconds of commits that take a millisecond, with this gap after each.
    fn pauses(mut backoff: ContentionBackoff, gap_us: u64) -> usize {
        let (mut mono_us, mut pauses) = (1_000_000, 0);
        while mono_us < 3_000_000 {
            backoff.committed(mono_us, mono_us + 1000);
            let pause_until_us = backoff.pause_until_us(mono_us + 1000);
            pauses += usize::from(pause_until_us.is_some());
            mono_us = pause_until_us.unwrap_or_default().max(mono_us + 1000 + gap_us);
        }
        pauses
    }

    #[test]
    fn a_broker_that_is_never_rejected_pauses_once_a_second() {
        assert_eq!(pauses(ContentionBackoff::default(), 0), 1);
    }

    #[test]
    fn a_broker_whose_commits_leave_gaps_does_not_pause() {
        assert_eq!(pauses(ContentionBackoff::default(), 3000), 0);
    }

    #[test]
    fn a_broker_that_was_rejected_pauses_after_every_eight_commits() {
        let mut backoff = ContentionBackoff::default();
        backoff.rejected(0);
        assert_eq!(pauses(backoff, 0), 2000 / (8 + 3) + 1);
    }
}
