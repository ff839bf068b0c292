//! Errors that keep the store from opening.

use queen_model::encryption::MalformedKey;
use queen_postgres::PostgresError;
use queen_sqlite::SqliteError;
use queen_storage::disk;

use crate::spool::SpoolError;

/// Why the store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The embedded database could not be opened.
    #[error(transparent)]
    Sqlite(#[from] SqliteError),
    /// The database in PostgreSQL could not be opened.
    #[error(transparent)]
    Postgres(#[from] PostgresError),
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
    Spool(#[from] SpoolError),
    /// The thread of maintenance could not be started.
    #[error(transparent)]
    Maintenance(#[from] queen_runtime::ExecutorError),
}

impl StoreError {
    /// Whether the configuration must change, rather than the file or the machine be repaired.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::Sqlite(error) => error.is_configuration_error(),
            Self::Postgres(error) => error.is_configuration_error(),
            Self::MalformedKey(_) | Self::EncryptionIsOff => true,
            Self::Maintenance(_) => false,
            Self::Spool(error) => match error {
                SpoolError::Locked(_) => true,
                SpoolError::Unusable { source, .. } => !disk::is_out_of_space(source),
                SpoolError::Thread(_) => false,
            },
        }
    }
}
