//! PostgreSQL as the store's database. Lanes commit batches, a few shared connections do everything else, and all of it
//! runs on the executor of the store role.
//!
//! | part | does |
//! |---|---|
//! | `config`, `boot`, `migrations` | read the connection string, connect at the start, and prepare the schema |
//! | `database`, `routing`, `retries`, `maintainer` | take a job, choose its connection, and repeat it |
//! | `commits`, `queries` | have the SQL of commits, and that of all other jobs |
//! | `server`, `connection`, `recovery` | keep connections to the primary, and get them back |
//! | `bodies`, `tier` | keep large bodies in tables, and the index of those in a bucket |
//!
//! Its log lines have targets below `queen_store::postgres`, by which operators filter them.

mod bodies;
mod boot;
mod commits;
mod config;
mod connection;
mod database;
mod error;
mod maintainer;
mod migrations;
mod queries;
mod recovery;
mod retries;
mod routing;
mod server;
mod tier;

pub use self::{
    boot::PostgresInit,
    config::{
        PostgresConfig, PostgresConfigError, PostgresOptions, PostgresServer, SslMode, UnknownSslMode,
        conninfo::SyntaxError,
    },
    connection::{encoding::blame_name, observations::Observed, tls::TlsError},
    database::Postgres,
    error::PostgresError,
    maintainer::{Maintainer, OwnConnection},
};
