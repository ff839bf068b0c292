//! A line on stderr that shows how far long work has come.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::safe;

/// How often the line is drawn while nothing advances, so that its clock runs.
const TICK: Duration = Duration::from_millis(200);

/// Progress on stderr, if that is a terminal. Dropping it removes the line.
#[derive(Debug)]
pub struct Progress(ProgressBar);

impl Progress {
    /// Counts things, up to a total if that is known. The label says what happens, as in `pushing`.
    #[must_use]
    pub fn items(label: &str, total: Option<u64>) -> Self {
        Self::start(label, total, if total.is_some() { "{human_pos}/{human_len}" } else { "{human_pos}" })
    }

    /// Counts bytes, up to a total if that is known.
    #[must_use]
    pub fn bytes(label: &str, total: Option<u64>) -> Self {
        Self::start(label, total, if total.is_some() { "{bytes}/{total_bytes}" } else { "{bytes}" })
    }

    /// Shows only that work goes on, and for how long.
    #[must_use]
    pub fn waiting(label: &str) -> Self {
        Self::start(label, None, "")
    }

    fn start(label: &str, total: Option<u64>, count: &str) -> Self {
        let bar = if total.is_some() { "[{bar:30}] " } else { "" };
        let style = ProgressStyle::with_template(&format!("{{msg}} {bar}{count} ({{elapsed}})"))
            .expect("the template is valid")
            .progress_chars("=> ");
        let line = total.map_or_else(ProgressBar::no_length, ProgressBar::new);
        let line = line.with_style(style).with_message(safe(label).into_owned());
        if !line.is_hidden() {
            line.enable_steady_tick(TICK);
        }
        Self(line)
    }

    /// Adds to what is done.
    pub fn advance(&self, amount: u64) {
        self.0.inc(amount);
    }

    /// Sets what is done.
    pub fn set(&self, done: u64) {
        self.0.set_position(done);
    }

    /// Corrects the total of a line that was started with one.
    pub fn set_total(&self, total: u64) {
        self.0.set_length(total);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
