//! How a command talks to its user: a table on a terminal, JSON in a pipe, questions and progress on stderr.
//!
//! Names and payloads are written by others. Whatever is printed here cannot control the terminal.

pub(crate) mod cells;
mod confirm;
mod listing;
mod progress;
mod table;
mod text;
mod units;

use std::io::{self, IsTerminal as _, Write as _};

use serde::Serialize;

pub(crate) use self::listing::{Listing, PART_ROWS};
pub use self::{
    confirm::{Refusal, confirm},
    progress::Progress,
    table::Table,
    text::{safe, safe_json, shortened},
    units::{bytes, counted, duration},
};

/// The form of a command's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// For people
    Table,
    /// For programs
    Json,
}

/// The flag `--output`, to flatten into a command's arguments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct FormatArgs {
    /// How to print [default: a table on a terminal, JSON in a pipe]
    #[arg(short, long, value_name = "FORMAT", global = true)]
    pub output: Option<Format>,
}

impl FormatArgs {
    /// The format that was asked for, or the one that suits stdout.
    #[must_use]
    pub fn format(self) -> Format {
        self.output.unwrap_or(if io::stdout().is_terminal() { Format::Table } else { Format::Json })
    }
}

/// Writes a text to stdout as it is. What others wrote has to go through [`safe`] or a [`Table`] first.
///
/// # Errors
/// If it cannot be written. A reader that has gone away is no error.
pub fn print(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Writes one JSON document to stdout: indented on a terminal, one line in a pipe.
///
/// # Errors
/// As [`print()`].
pub fn print_json(value: &impl Serialize) -> io::Result<()> {
    let json =
        if io::stdout().is_terminal() { serde_json::to_string_pretty(value) } else { serde_json::to_string(value) }?;
    print(&format!("{}\n", safe_json(&json)))
}

/// Writes `queen: ` and a line to stderr, for errors and warnings. If that fails, there is no way left to report it.
pub fn note(text: &str) {
    let _ = writeln!(io::stderr().lock(), "queen: {}", safe(text));
}
