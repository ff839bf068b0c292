//! Why a backup or a restore has failed.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{error::SqliteError, file::DATABASE_FILE};

/// Why a backup or a restore has failed. An earlier backup, or the store that was to be replaced, is still whole.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// There is nothing to back up.
    #[error("{0:?} has no {DATABASE_FILE}: set QUEEN_DATA_DIR to the broker's data directory")]
    NoStore(PathBuf),
    /// The directory for the backup must not be written to.
    #[error("{path:?} {reason}: choose a new or an empty directory elsewhere")]
    Destination {
        /// The directory.
        path: PathBuf,
        /// What is in the way.
        reason: String,
    },
    /// Another command is using the backup.
    #[error("another backup is writing to {0:?}, or a restore is reading it")]
    Busy(PathBuf),
    /// A restore cannot use this directory, be it the backup or the data directory.
    #[error("{path:?} {reason}")]
    Unsuitable {
        /// The directory.
        path: PathBuf,
        /// Why, and what to do.
        reason: &'static str,
    },
    /// A backup is using the directory that a restore needs.
    #[error("`queen backup` is using {0:?}: try again when it has ended")]
    BackupRuns(PathBuf),
    /// A restore was interrupted while it exchanged the files.
    #[error("a restore into {0:?} was interrupted: run `queen restore` again, which completes it")]
    Unfinished(PathBuf),
    /// The backup's database is damaged.
    #[error("the database of the backup in {path:?} is damaged ({reason}): use another backup")]
    DamagedDatabase {
        /// The backup.
        path: PathBuf,
        /// What SQLite has found.
        reason: String,
    },
    /// Some of the backup's messages are damaged or missing.
    #[error("the backup in {path:?} {damage}: use another backup, or add --accept-damage to restore all that is sound")]
    DamagedMessages {
        /// The backup.
        path: PathBuf,
        /// What is wrong with it.
        damage: String,
    },
    /// The backup does not fit beside the store that it replaces.
    #[error(
        "the backup needs {needed_bytes} bytes, and the disk of {path:?} has {free_bytes} free: free some space, or move \
         the old store to another disk"
    )]
    NoSpace {
        /// The data directory.
        path: PathBuf,
        /// The size of the backup.
        needed_bytes: u64,
        /// What the disk has.
        free_bytes: u64,
    },
    /// The database cannot be read.
    #[error(transparent)]
    Store(#[from] SqliteError),
    /// The database cannot be copied.
    #[error("cannot copy the database to {path:?}: {source}")]
    Database {
        /// The copy.
        path: PathBuf,
        /// SQLite's reason.
        source: rusqlite::Error,
    },
    /// A file cannot be used.
    #[error("cannot {verb} {path:?}: {source}")]
    File {
        /// What was to be done.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
}

impl BackupError {
    /// Whether the command or its settings must change, rather than a file or the machine be repaired.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::NoStore(_) | Self::Destination { .. } | Self::Unsuitable { .. } | Self::Unfinished(_) => true,
            Self::Store(error) => error.is_configuration_error(),
            Self::Busy(_)
            | Self::BackupRuns(_)
            | Self::DamagedDatabase { .. }
            | Self::DamagedMessages { .. }
            | Self::NoSpace { .. }
            | Self::Database { .. }
            | Self::File { .. } => false,
        }
    }
}

/// Turns the system's error about a file into ours.
pub(super) fn cannot(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    move |source| BackupError::File { verb, path: path.to_owned(), source }
}
