//! What the caller can set after the start.

use queen_model::timer::TimerMode;

use super::Log;
use crate::writes::Shelving;

impl<T: Copy> Log<T> {
    /// Sets the size in bytes from which the store writes a batch's bodies while it commits the batch before, and lets
    /// smaller batches overtake. `None`, the default, if it does not.
    pub fn set_large_commit_bytes(&mut self, bytes: Option<usize>) {
        self.core.commits.set_large_bytes(bytes);
    }

    /// Gives queues with direct writes batches of their own, for a store that can upload them. They get half the lanes.
    pub fn enable_direct_writes(&mut self) {
        self.core.commits.direct_mut().enable(self.core.config.commits_max);
    }

    /// Sets the size from which such batches are uploaded, for tests.
    pub fn set_upload_bytes_min(&mut self, bytes: usize) {
        self.core.commits.direct_mut().set_upload_bytes_min(bytes);
    }

    /// Gives small steps this size, for tests.
    pub fn set_small_step_rows(&mut self, rows: usize) {
        self.core.pacing.fix_rows(rows);
    }

    /// Lets the rows of queues, partitions, groups and cursors take this many bytes beside the cache of segments. If that is
    /// less than half of [`cache_bytes`](crate::LogConfig::cache_bytes), they take the rest from the cache.
    pub fn set_spare_bytes(&mut self, bytes: usize) {
        self.core.room.set_spare_bytes(bytes);
    }

    /// Lets those rows only take as much memory as this many partitions, for tests.
    pub fn set_room_for_partitions(&mut self, partitions: usize) {
        self.core.room.limit_to(partitions);
    }

    /// Tells the log how much of the budget for responses is used. That has to include all pops and fetches that it has answered.
    pub fn set_answer_budget(&mut self, used_bytes: usize, total_bytes: usize) {
        self.core.answer_room.set_budget(used_bytes, total_bytes, &self.core.ops);
    }

    /// Marks the payloads of all queues from now on, whatever their options say.
    pub fn require_encryption(&mut self) {
        self.core.requires_encryption = true;
    }

    /// Puts `retryDelay`, `maxSize` and `priority` in force.
    pub fn enable_job_options(&mut self) {
        self.core.has_job_options = true;
    }

    /// Tells the log that the store has the feature `job-control`.
    pub fn enable_job_control(&mut self) {
        if self.core.shelving.is_none() {
            self.core.enable_shelves(Shelving::default());
        }
    }

    /// The same, and lets a write shelve any retries that are this many, for tests.
    pub fn shelve_eagerly(&mut self, messages_min: u64) {
        self.core.enable_shelves(Shelving { messages_min, far_us: 0 });
    }

    /// Sets the interval at which retention runs over all queues of the store.
    pub fn set_retention_interval(&mut self, interval_us: u64, mono_us: u64) {
        self.features.retention.set_interval(interval_us, mono_us);
    }

    /// Says what to do about timers that are due. The default is [`TimerMode::Off`].
    pub fn set_timer_mode(&mut self, mode: TimerMode, mono_us: u64) {
        self.features.timers.set_mode(mode, mono_us);
    }
}
