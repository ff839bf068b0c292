//! Limits the rate of warnings that peers can cause, so that they cannot flood the log.

use std::{cell::Cell, fmt};

/// The most lines between two calls of [`LogLimit::renew`].
const LINES_MAX: u64 = 20;

/// Counts the warnings of a shard about its links.
#[derive(Default)]
pub(super) struct LogLimit {
    lines: Cell<u64>,
}

impl LogLimit {
    pub(super) fn warn(&self, what: fmt::Arguments<'_>) {
        self.lines.set(self.lines.get() + 1);
        if self.lines.get() <= LINES_MAX {
            tracing::warn!("rembus: {what}");
        }
    }

    /// Called at regular intervals. Says how many lines were left out, and allows new ones.
    pub(super) fn renew(&self) {
        let left_out = self.lines.take().saturating_sub(LINES_MAX);
        if left_out > 0 {
            tracing::warn!("rembus: {left_out} more warnings about links were not logged");
        }
    }
}
