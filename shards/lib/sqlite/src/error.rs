//! Errors that keep the embedded database from opening.

use std::{
    io,
    path::{Path, PathBuf},
};

use queen_contracts::features::UnknownFeatures;
use queen_runtime::ExecutorError;
use queen_storage::migration::SchemaVersion;
use rusqlite::ErrorCode;

use crate::disk::disk_space;

/// Why the embedded database could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum SqliteError {
    /// The file cannot be opened, read or written.
    #[error(
        "{path:?} cannot be opened, read or written: {source}: check its permissions and the free space on its disk"
    )]
    Unusable {
        /// The file.
        path: PathBuf,
        /// SQLite's reason.
        source: rusqlite::Error,
    },
    /// The file's disk has no space.
    #[error("{path:?} cannot be used, because its disk is full ({source}): free some space on it")]
    DiskFull {
        /// The file.
        path: PathBuf,
        /// SQLite's reason.
        source: rusqlite::Error,
    },
    /// The file is damaged.
    #[error(
        "{path:?} is damaged ({source}): restore a copy of the whole data directory, or save what can be read with \
         `sqlite3 {file} .recover | sqlite3 saved.db` and replace the file by saved.db, after removing {file}-wal and \
         {file}-shm. Some distributions build sqlite3 without .recover; the program from sqlite.org has it. All \
         durable messages need this file, also those in the directory bodies beside it, and it has the declarations and \
         grants: if you move it away, they are lost",
        file = path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// SQLite's reason.
        source: rusqlite::Error,
    },
    /// Files with the bodies of messages are missing.
    #[error(
        "{path:?} is missing{more}, and the database has messages in it: put it back, or restore a copy of the whole \
         data directory; queen.db alone is not a backup. To go on without those messages, start once with \
         QUEEN_ACCEPT_LOST_BODIES=true",
        more = and_more(*files)
    )]
    MissingBodies {
        /// The first of them.
        path: PathBuf,
        /// How many are missing.
        files: usize,
    },
    /// There are files with bodies that the database has never known.
    #[error(
        "{path:?} is unknown to the database{more}: queen.db beside its directory is missing, older than the file, or of \
         another broker. Put the right queen.db back, or restore a copy of the whole data directory. To go on without \
         the messages in it, move the file and those with higher numbers away",
        more = and_more(*files)
    )]
    UnknownBodies {
        /// The first of them.
        path: PathBuf,
        /// How many there are.
        files: usize,
    },
    /// A frame of the journal is damaged, though it was synced.
    #[error(
        "the journal {path:?} is damaged at byte {at}, before commits that were acknowledged: restore a backup. To go on \
         without the commits from there on, start once with QUEEN_ACCEPT_LOST_BODIES=true"
    )]
    DamagedJournal {
        /// The file.
        path: PathBuf,
        /// Where the frame begins.
        at: u64,
    },
    /// A file of the journal has lost its end.
    #[error(
        "the journal {path:?} is truncated to {bytes} bytes, so commits that were acknowledged may be missing: put the \
         whole file back, or restore a backup. To go on without them, start once with QUEEN_ACCEPT_LOST_BODIES=true"
    )]
    TruncatedJournal {
        /// The file.
        path: PathBuf,
        /// Its length.
        bytes: u64,
    },
    /// The journal has frames that depend on commits which the database lacks.
    #[error(
        "{path:?} is older than the journal in the directory bodies beside it: put the right queen.db back with its \
         queen.db-wal, or restore a copy of the whole data directory. To go on without the newer commits, start once \
         with QUEEN_ACCEPT_LOST_BODIES=true"
    )]
    OlderThanJournal {
        /// The database.
        path: PathBuf,
    },
    /// A file of the journal cannot be read or synced.
    #[error("the journal {path:?} cannot be read or synced: {source}: check its permissions and its disk")]
    UnusableJournal {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The directory of the bodies cannot be read.
    #[error("{path:?} cannot be read: {source}: check that it is a directory, and its permissions")]
    UnusableBodies {
        /// The directory.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The file belongs to another program.
    #[error("{path:?} is the database of another program: set QUEEN_DATA_DIR to another directory")]
    Foreign {
        /// The file.
        path: PathBuf,
    },
    /// A newer broker wrote the file.
    #[error(
        "{path:?} has version {version}, this broker supports up to {known}: \
         start the newer broker again, or restore an older copy"
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its version.
        version: SchemaVersion,
        /// The version that this broker supports.
        known: SchemaVersion,
    },
    /// A newer broker has turned features on.
    #[error("the store {store} has features that this broker does not know ({features}): start the newer broker again")]
    UnknownFeatures {
        /// The file.
        store: String,
        /// Their names.
        features: UnknownFeatures,
    },
    /// A thread could not be started.
    #[error("the store's threads cannot be started: {0}")]
    Thread(#[from] io::Error),
    /// The executor for tiering could not be started.
    #[error(transparent)]
    Executor(#[from] ExecutorError),
}

/// For a message that names the first of some files.
fn and_more(files: usize) -> String {
    if files > 1 { format!(" (the first of {files} such files)") } else { String::new() }
}

impl SqliteError {
    /// Whether the configuration must change, rather than the file or the machine be repaired.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::Foreign { .. } | Self::Newer { .. } | Self::UnknownFeatures { .. } => true,
            Self::Unusable { .. }
            | Self::DiskFull { .. }
            | Self::Damaged { .. }
            | Self::MissingBodies { .. }
            | Self::UnknownBodies { .. }
            | Self::UnusableBodies { .. }
            | Self::DamagedJournal { .. }
            | Self::TruncatedJournal { .. }
            | Self::OlderThanJournal { .. }
            | Self::UnusableJournal { .. }
            | Self::Thread(_)
            | Self::Executor(_) => false,
        }
    }

    pub(crate) fn of(path: &Path, source: rusqlite::Error) -> Self {
        let path = path.to_owned();
        match source.sqlite_error_code() {
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => Self::Damaged { path, source },
            _ if disk_space::is_disk_full(&source) || path.parent().is_some_and(disk_space::is_full) => {
                Self::DiskFull { path, source }
            }
            _ => Self::Unusable { path, source },
        }
    }
}
