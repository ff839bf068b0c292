//! Limits the rate of warnings that peers can cause, so that they cannot flood the log.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

const LOG_TARGET: &str = "queen_data::rembus::log_limit";

/// The most lines between two calls of [`LogLimit::renew`].
const LINES_MAX: u64 = 20;

/// Counts the warnings of all shards about their Rembus links.
#[derive(Debug, Default)]
pub(crate) struct LogLimit {
    lines: AtomicU64,
}

impl LogLimit {
    pub(crate) fn warn(&self, what: fmt::Arguments<'_>) {
        if self.lines.fetch_add(1, Relaxed) < LINES_MAX {
            tracing::warn!(target: LOG_TARGET, "rembus: {what}");
        }
    }

    /// Called at regular intervals. Says how many lines were left out, and allows new ones.
    pub(crate) fn renew(&self) {
        let left_out = self.lines.swap(0, Relaxed).saturating_sub(LINES_MAX);
        if left_out > 0 {
            tracing::warn!(target: LOG_TARGET, "rembus: {left_out} more warnings about links were not logged");
        }
    }
}
