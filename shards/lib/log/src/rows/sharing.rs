//! What a cached partition knows of the other brokers that write it.

use queen_model::store::JobId;

/// After this many appends in a row that met none of another broker, a partition counts as this broker's again.
const UNDISTURBED_APPENDS: u8 = 16;

/// How long a conflict is remembered.
const CONFLICT_US: u64 = 10_000_000;

#[derive(Debug, Default)]
pub(crate) struct Sharing {
    /// The end of the log by the latest hint, and the last job that had started when that came.
    hinted_end: u64,
    hinted_by: JobId,
    /// The last job that has read it because of a hint.
    followed_by: JobId,
    /// For how many more appends it is contended.
    contended_appends: u8,
    /// How many appends in a row the store has skipped.
    pub(crate) lost_appends: u8,
    conflict_until_us: u64,
}

impl Sharing {
    pub(crate) fn note_hint(&mut self, end: u64, last_job: JobId) {
        (self.hinted_end, self.hinted_by) = (end, last_job);
    }

    /// Whether a hint says that the log goes on beyond `next`, and came after the job `confirmed_by` had started.
    pub(crate) fn is_beyond(&self, next: u64, confirmed_by: JobId) -> bool {
        self.hinted_end > next && self.hinted_by >= confirmed_by
    }

    pub(crate) fn note_followed(&mut self, job: JobId) {
        self.followed_by = job;
    }

    pub(crate) fn followed_by(&self) -> JobId {
        self.followed_by
    }

    /// Whether a hint has come since the last read for one started.
    pub(crate) fn has_unfollowed_hint(&self) -> bool {
        self.hinted_end > 0 && self.hinted_by >= self.followed_by
    }

    pub(crate) fn note_foreign_append(&mut self) {
        self.contended_appends = UNDISTURBED_APPENDS;
    }

    pub(crate) fn note_own_append(&mut self) {
        self.contended_appends = self.contended_appends.saturating_sub(1);
    }

    /// Whether another broker is likely to have appended before this one does.
    pub(crate) fn is_contended(&self) -> bool {
        self.contended_appends > 0
    }

    /// Notes that a write here has met one of another broker.
    pub(crate) fn note_conflict(&mut self, mono_us: u64) {
        self.conflict_until_us = mono_us + CONFLICT_US;
    }

    pub(crate) fn had_conflict(&self, mono_us: u64) -> bool {
        mono_us < self.conflict_until_us
    }
}
