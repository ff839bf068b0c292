//! Errors that keep a broker from starting on PostgreSQL.

use queen_contracts::features::UnknownFeatures;
use queen_runtime::ExecutorError;
use queen_storage::migration::SchemaVersion;

use crate::connection::{encoding::REMEDY as ENCODING_REMEDY, tls::TlsError};

/// Why the database could not be opened. A server that cannot be reached is no such reason.
#[derive(Debug, thiserror::Error)]
pub enum PostgresError {
    /// A newer broker has turned features on.
    #[error("the store {store} has features that this broker does not know ({features}): start the newer broker again")]
    UnknownFeatures {
        /// The address of the server.
        store: String,
        /// Their names.
        features: UnknownFeatures,
    },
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

impl PostgresError {
    /// Whether the configuration must change, rather than the machine be repaired.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::UnknownFeatures { .. }
            | Self::Tls(_)
            | Self::Encoding { .. }
            | Self::NewerSchema { .. }
            | Self::OlderSchema { .. } => true,
            Self::Executor(_) => false,
        }
    }
}
