//! The store role keeps everything that must outlive the process in a database: durable queues, the declarations of
//! ephemeral queues, and the operators' switches and grants.
//!
//! Data shards send requests over a [`Port`](queen_fabric::port::Port). The [role](run) passes them to the pure
//! [log](queen_log::Log), and the log's work to a [`Database`]: SQLite on threads of its own, or PostgreSQL.
//! Nothing in the role blocks. Open the store from a thread that is not pinned to a core, since new threads inherit the
//! pinning.

mod config;
mod database;
mod error;
pub mod maintenance;
mod role;
mod spool;
mod tier_commands;
mod times;

pub use config::StoreConfig;
pub use database::{Database, DatabaseConfig, DatabaseInit, DatabaseOptions, OpenDatabase};
pub use error::StoreError;
pub use maintenance::tier::{
    check::{CheckOptions, CheckReport},
    ownership::Ownership,
};
pub use queen_model::{
    encryption::{Key, KeyRing, MalformedKey},
    health::Health,
    request::Start,
};
pub use queen_postgres::{
    PostgresConfig, PostgresConfigError, PostgresError, PostgresOptions, PostgresServer, SslMode, SyntaxError,
    TlsError, UnknownSslMode,
};
pub use queen_sqlite::{
    BackupError, BackupReport, DATABASE_FILE, FileOptions, NeededObjects, SqliteError, Step, back_up, journal_frame,
    restore,
};
pub use queen_storage::{
    bodies::{Reference, checksum},
    disk,
    migration::SchemaVersion,
    tier::{TierConfig, TierError, TierMode},
};
pub use role::{OnEvent, Store, run};
pub use spool::{SPOOL_DIRECTORY, SpoolConfig, SpoolError, create_durably, format as spool_format, spooled_bytes};
pub use tier_commands::{adopt_tier, check_tier};
