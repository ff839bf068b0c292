//! Limits how many lines of the child are logged. It has no clock.

use std::{
    mem,
    time::{Duration, Instant},
};

const WINDOW: Duration = Duration::from_secs(10);
const WINDOW_LINES_MAX: u64 = 200;

/// Counts the lines of a window of time, which begins with its first line.
#[derive(Default)]
pub(super) struct Budget {
    window_end: Option<Instant>,
    lines: u64,
}

impl Budget {
    /// When the window is over, if one has begun. [`close`](Self::close) it then.
    pub(super) fn window_end(&self) -> Option<Instant> {
        self.window_end
    }

    /// Counts a line, and says whether it may be logged.
    pub(super) fn admits(&mut self, now: Instant) -> bool {
        self.window_end.get_or_insert(now + WINDOW);
        self.lines += 1;
        self.lines <= WINDOW_LINES_MAX
    }

    /// Ends the window, and returns how many of its lines were not admitted.
    pub(super) fn close(&mut self) -> u64 {
        mem::take(self).lines.saturating_sub(WINDOW_LINES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_admits_two_hundred_lines_and_counts_the_rest() {
        let (mut budget, start) = (Budget::default(), Instant::now());
        let admitted = (0..207).filter(|&line| budget.admits(start + Duration::from_millis(line))).count();
        assert_eq!((admitted, budget.window_end()), (200, Some(start + Duration::from_secs(10))));
        assert_eq!((budget.close(), budget.window_end()), (7, None));
        assert!(budget.admits(start + WINDOW));
        assert_eq!(budget.close(), 0);
    }
}
