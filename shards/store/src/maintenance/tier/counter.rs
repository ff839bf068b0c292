//! Counts the objects for `/status` and the metrics. It reads a page at a time, since there may be many millions.

use std::time::{Duration, Instant};

use queen_storage::{
    queries::CountObjects,
    tier::{
        Report,
        index::{Outcome, Tally},
    },
};

use crate::maintenance::scheduler::Context;

/// Counting takes at most one part in this many of the time.
const COUNT_SHARE: u32 = 100;

#[derive(Debug, Default)]
pub(super) struct Counter {
    /// The count that is under way, and the time that it has taken.
    running: Option<(Tally, Duration)>,
    /// When the next count begins. `None` until the first has ended.
    count_at: Option<Instant>,
}

impl Counter {
    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Counts a page, if that is due.
    pub(super) async fn step(&mut self, cx: &Context, report: &Report) -> Outcome<()> {
        let began = cx.now();
        if self.count_at.is_some_and(|at| began < at) {
            return Ok(());
        }
        let (before, took) = self.running.unwrap_or_default();
        let tally = cx.run(CountObjects { before }).await?;
        let (took, is_complete) = (took + cx.since(began), tally.is_complete_after(&before));
        self.running = (!is_complete).then_some((tally, took));
        // After a start, a partial count is better than 0.
        if is_complete || self.count_at.is_none() {
            report.lock().counts = tally.counts;
        }
        if is_complete {
            // A slow answer says little about the work, unless there are many objects.
            self.count_at = Some(began + (took * COUNT_SHARE).min(Duration::from_millis(tally.rows() / 10)));
        }
        Ok(())
    }
}
