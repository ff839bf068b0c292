//! Reads a host's settings, and says which of them cost latency. It changes nothing.
//!
//! A [`Host`] is the files below `/sys` and `/proc`: those of this machine, of a directory, or of a [`Recording`]. What
//! no file says, such as the time of a sync, the caller finds out and notes as [`facts`]. [`examine`] places the broker's
//! roles on the host, and runs the checks. They know only the `Host`, so its recording gives the same [`Report`] anywhere.
//!
//! A recording may come from a stranger, and a report's commands are pasted into a root shell. So a command is made of
//! constants and numbers, and of the name of a unit once that is checked.

mod broker;
mod checks;
mod cpus;
pub mod facts;
mod host;
mod layout;
mod neighbours;
mod recording;
mod report;
mod runner;
mod sync_probe;

pub use broker::{Config, Io};
pub use host::{Host, Unreadable};
pub use layout::topology;
pub use recording::{Recording, RecordingError};
pub use report::{Finding, Report, Status};
pub use sync_probe::measure_syncs;

/// Runs all checks for a broker with this configuration.
///
/// # Errors
/// If not even the host's CPUs can be read.
pub fn examine(host: &Host, config: &Config) -> Result<Report, Unreadable> {
    let broker = broker::Broker::place(host, config)?;
    let findings = checks::ALL.iter().map(|check| check.run(host, &broker)).collect();
    Ok(Report::new(broker.runner.describe(), findings))
}
