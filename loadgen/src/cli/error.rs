//! The errors of the command line. Each ends it with exit code 2.

use std::{io, path::PathBuf};

use crate::run::RunError;

/// An error whose text says what went wrong and what to do.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The arguments are invalid, or ask for help. clap has the text and the exit code.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    /// A flag or key is missing, or conflicts with another.
    #[error("{0}")]
    Conflict(String),
    /// `QUEEN_IO` names no driver.
    #[error("QUEEN_IO={0:?}: must be {expected}", expected = queen_runtime::DriverChoice::EXPECTED)]
    Driver(String),
    /// The scenario is neither a known one nor a file.
    #[error("{0}, or the path of a .toml file")]
    Scenario(super::words::ParseError),
    /// The target is invalid.
    #[error("--target {url}: {why}")]
    Target {
        /// The target as the user wrote it.
        url: String,
        /// What is wrong with it.
        why: String,
    },
    /// A file can't be read or written.
    #[error("can't open {}: {source}", path.display())]
    File {
        /// Its path.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The content of a file is invalid.
    #[error("{}: {why}", path.display())]
    Content {
        /// Its path.
        path: PathBuf,
        /// What is wrong with it, and where.
        why: String,
    },
    /// The run could not start or finish.
    #[error(transparent)]
    Run(#[from] RunError),
    /// The signal handlers could not be installed.
    #[error("can't install signal handlers: {0}")]
    Signals(io::Error),
    /// The plot could not be drawn.
    #[error("can't draw the plot: {0}")]
    Plot(String),
}

impl CliError {
    /// For `map_err` after accessing a file.
    pub fn file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { path, source }
    }

    /// For `map_err` after parsing a file's content.
    pub fn content<E: ToString>(path: impl Into<PathBuf>) -> impl FnOnce(E) -> Self {
        let path = path.into();
        move |error| Self::Content { path, why: error.to_string().trim_end().to_owned() }
    }
}
