//! The store role keeps everything that must outlive the process in a database: durable queues, the declarations of
//! ephemeral queues, and the operators' switches and grants.
//!
//! Data shards send requests over a [`Port`](queen_fabric::port::Port). The [role](run) passes them to the pure
//! [log](queen_log::Log), and the log's work to a [`Database`]: SQLite on threads of its own, or PostgreSQL.
//! Nothing in the role blocks. Open the store from a thread that is not pinned to a core, since new threads inherit the
//! pinning.

mod bodies;
mod compaction;
mod config;
mod database;
pub mod disk;
mod encryption;
mod error;
mod facade;
mod health;
mod job;
mod key_range;
mod limit;
mod migration;
mod options_text;
mod outcomes;
mod postgres;
mod random;
mod retention;
mod role;
mod spool;
mod sqlite;
mod survey;
mod tier;
mod tier_commands;
mod traces;
mod transaction_row;

pub use bodies::Reference;
pub use config::StoreConfig;
pub use database::{Database, DatabaseConfig, DatabaseInit, OpenDatabase};
pub use encryption::{Copies, KeyJob, KeyOutcome, KeyTable, LetterCopy, PlainWrites, QueueKeyRow, Seal, TimerCopy};
pub use error::StoreError;
pub use migration::SchemaVersion;
pub use postgres::{
    PostgresConfig, PostgresConfigError, PostgresOptions, PostgresServer, SslMode, SyntaxError, TlsError,
    UnknownSslMode, error::PostgresError,
};
pub use queen_model::{
    encryption::{Key, KeyRing, MalformedKey},
    request::Start,
};
pub use role::{OnEvent, Store, run};
pub use spool::{SPOOL_DIRECTORY, SpoolConfig, SpoolError, create_durably, format as spool_format, spooled_bytes};
pub use sqlite::{
    FileOptions,
    backup::{BackupError, BackupReport, NeededObjects, Step, back_up, restore},
    error::SqliteError,
};
pub use survey::{GroupFindings, QueueList, SurveyFindings, SurveyPage};
pub use tier::{CheckOptions, CheckReport, Ownership, TierConfig, TierError, TierMode};
pub use tier_commands::{adopt_tier, check_tier};

pub use self::{
    health::Health,
    job::{Job, JobOutput, Outcome},
    sqlite::file::DATABASE_FILE,
};
