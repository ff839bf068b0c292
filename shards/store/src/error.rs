//! Errors that keep the store from opening.

use std::{
    io,
    path::{Path, PathBuf},
};

use queen_contracts::features::UnknownFeatures;
use queen_log::encryption::MalformedKey;
use queen_runtime::ExecutorError;
use rusqlite::ErrorCode;

use crate::{
    disk,
    migration::SchemaVersion,
    postgres::{ENCODING_REMEDY, TlsError},
    sqlite::disk_space,
};

/// Why the store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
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
        /// The file, or the address of the server.
        store: String,
        /// Their names.
        features: UnknownFeatures,
    },
    /// The store has the feature `encryption`, and the key is none.
    #[error("QUEEN_ENCRYPTION_KEY {0}: set it to 64 hex digits, such as `openssl rand -hex 32` prints, or unset it")]
    MalformedKey(MalformedKey),
    /// Encryption is required, and the store lacks the feature.
    #[error(
        "QUEEN_ENCRYPTION_REQUIRED needs the store feature encryption: start without that setting, and run `queen features enable encryption`"
    )]
    EncryptionIsOff,
    /// The spool could not be opened.
    #[error(transparent)]
    Spool(#[from] crate::SpoolError),
    /// A thread could not be started.
    #[error("the store's threads cannot be started: {0}")]
    Thread(#[from] io::Error),
    /// The executor that connects at boot could not be started.
    #[error(transparent)]
    Executor(#[from] ExecutorError),
    /// TLS to PostgreSQL could not be configured.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The database in PostgreSQL cannot hold all names, and has no schema yet.
    #[error("the database {server} has the encoding {encoding}, which cannot hold all names: {ENCODING_REMEDY}")]
    Encoding {
        /// The address of the server.
        server: String,
        /// The encoding.
        encoding: String,
    },
    /// A newer broker migrated the schema in PostgreSQL.
    #[error(
        "the schema queen at {server} has version {version}, this broker supports up to {known}: \
         start the newer broker again"
    )]
    NewerSchema {
        /// The address of the server.
        server: String,
        /// Its version.
        version: SchemaVersion,
        /// The version that this broker supports.
        known: SchemaVersion,
    },
    /// The schema in PostgreSQL is missing or older, and this broker may not change it.
    #[error(
        "the schema queen at {server} has version {version}, this broker needs {known}: \
         start it once with QUEEN_APPLY_SCHEMA=true and a role that may change the schema"
    )]
    OlderSchema {
        /// The address of the server.
        server: String,
        /// Its version; 0.0 if there is no schema.
        version: SchemaVersion,
        /// The version that this broker supports.
        known: SchemaVersion,
    },
}

/// For a message that names the first of some files.
fn and_more(files: usize) -> String {
    if files > 1 { format!(" (the first of {files} such files)") } else { String::new() }
}

impl StoreError {
    /// Whether the configuration must change, rather than the file or the machine be repaired.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::Foreign { .. }
            | Self::Newer { .. }
            | Self::UnknownFeatures { .. }
            | Self::MalformedKey(_)
            | Self::EncryptionIsOff
            | Self::Tls(_)
            | Self::Encoding { .. }
            | Self::NewerSchema { .. }
            | Self::OlderSchema { .. } => true,
            Self::Spool(error) => match error {
                crate::SpoolError::Locked(_) => true,
                crate::SpoolError::Unusable { source, .. } => !disk::is_out_of_space(source),
                crate::SpoolError::Thread(_) => false,
            },
            Self::Unusable { .. }
            | Self::DiskFull { .. }
            | Self::Damaged { .. }
            | Self::MissingBodies { .. }
            | Self::UnknownBodies { .. }
            | Self::UnusableBodies { .. }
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
