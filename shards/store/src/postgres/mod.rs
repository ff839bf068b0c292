//! PostgreSQL as the store's database. Lanes commit batches, a few shared connections do everything else, and all of it
//! runs on the executor of the store role.

mod aborted;
mod access;
mod admin;
mod append;
pub(crate) mod bodies;
pub(crate) mod boot;
mod bundles;
mod caching;
mod certificate;
mod changes;
mod columns;
pub(crate) mod commit;
mod config;
mod conninfo;
mod control;
mod create;
pub(crate) mod database;
mod declarations;
mod dial;
mod encoding;
mod encryption;
mod epochs;
pub(crate) mod error;
mod facade;
mod faults;
mod features;
mod groups;
mod housekeeping;
mod kafka_groups;
mod kafka_transactions;
mod keys;
mod lane;
mod letters;
mod load;
mod locks;
pub(crate) mod lookup;
mod messages;
mod observations;
mod parameters;
mod pool;
mod primary;
mod queue_mode;
mod read;
mod reclaim;
mod recovery;
mod registry;
mod restarts;
mod retain;
mod retries;
mod rights;
mod routing;
mod schema;
mod search;
mod sequences;
mod server;
mod session;
mod settings;
mod silence;
mod socket;
mod staged_offsets;
mod standby;
mod stored;
mod summary;
mod survey;
pub(crate) mod tier;
mod timer_writes;
pub(crate) mod timers;
mod tls;
mod topics;
mod traces;
mod usage;
mod values;
mod watch;
mod watched_socket;
mod write_check;

pub use self::{
    config::{PostgresConfig, PostgresConfigError, PostgresOptions, PostgresServer, SslMode, UnknownSslMode},
    conninfo::SyntaxError,
    tls::TlsError,
};
pub(crate) use self::{encoding::blame_name, observations::Observed};
