//! The progress of a run on stderr: a bar on a terminal, otherwise one line per second.

use std::{
    io::{self, IsTerminal},
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressStyle};

use super::units;
use crate::{Plan, run::Snapshot};

/// How often the bar is updated.
pub const BAR_INTERVAL: Duration = Duration::from_millis(100);
const LINE_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of one run.
pub struct Progress {
    output: Output,
    plan: Plan,
    next: Instant,
    /// The line that was printed last.
    last: String,
}

enum Output {
    Bar(ProgressBar),
    Lines,
    Quiet,
}

impl Progress {
    /// A bar if stderr is a terminal, otherwise lines. With `quiet`, nothing.
    pub fn new(plan: &Plan, quiet: bool) -> Self {
        let output = if quiet {
            Output::Quiet
        } else if io::stderr().is_terminal() {
            let bar = ProgressBar::new(millis(plan.duration));
            let template = "[{bar:10}] {wide_msg}";
            bar.set_style(ProgressStyle::with_template(template).expect("the template is valid").progress_chars("=> "));
            Output::Bar(bar)
        } else {
            Output::Lines
        };
        Self { output, plan: plan.clone(), next: Instant::now(), last: String::new() }
    }

    /// Shows the progress, if the next update is due.
    pub fn show(&mut self, snapshot: &Snapshot) {
        let now = Instant::now();
        if now < self.next {
            return;
        }
        match &self.output {
            Output::Bar(bar) => {
                self.next = now + BAR_INTERVAL;
                bar.set_position(millis(snapshot.measured.unwrap_or_default()));
                bar.set_message(line(snapshot, self.plan.duration));
            }
            Output::Lines => {
                self.next = now + LINE_INTERVAL;
                let line = line(snapshot, self.plan.duration);
                // A line that has not changed is not repeated.
                if line != self.last {
                    eprintln!("{line}");
                }
                self.last = line;
            }
            Output::Quiet => {}
        }
    }

    /// Removes the bar, so that only the report remains.
    pub fn finish(self) {
        if let Output::Bar(bar) = self.output {
            bar.finish_and_clear();
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn line(snapshot: &Snapshot, duration: Duration) -> String {
    let Some(measured) = snapshot.measured else { return "warming up".into() };
    if measured >= duration {
        let spool = if snapshot.buffered > 0 { ", also for those in a spool" } else { "" };
        return format!("{:.1} s measured, waiting for the last messages{spool}", duration.as_secs_f64());
    }
    let elapsed_s = measured.as_secs_f64();
    let rate = if elapsed_s > 0.0 { snapshot.received.max(snapshot.sent) as f64 / elapsed_s } else { 0.0 };
    let latency = |ns: u64| units::micros(ns as f64 / 1e3);
    format!(
        "{elapsed_s:.1}/{:.1} s  {}  p50 {}  p99 {}  p99.9 {}  errors {}",
        duration.as_secs_f64(),
        units::rate(rate),
        latency(snapshot.p50_ns),
        latency(snapshot.p99_ns),
        latency(snapshot.p999_ns),
        units::count(snapshot.errors),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_shows_rate_latency_and_errors() {
        let ten = Duration::from_secs(10);
        assert_eq!(line(&Snapshot::default(), ten), "warming up");
        let snapshot = Snapshot {
            measured: Some(Duration::from_secs(2)),
            sent: 2000,
            received: 1990,
            errors: 1,
            buffered: 0,
            p50_ns: 120_000,
            p99_ns: 900_000,
            p999_ns: 2_500_000,
        };
        assert_eq!(line(&snapshot, ten), "2.0/10.0 s  1,000/s  p50 120 µs  p99 900 µs  p99.9 2.50 ms  errors 1");
    }
}
