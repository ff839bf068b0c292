//! A private PostgreSQL server for this test binary, and how a broker connects to it.

use queen_store::{PostgresConfig, PostgresOptions, SslMode};
pub use queen_testing::postgres::Database as TestDatabase;

/// The configuration for a broker on this database.
pub fn config_for(database: &TestDatabase) -> PostgresConfig {
    PostgresConfig::from_url(&database.url, options()).expect("the script's URL")
}

/// The options of most tests.
pub fn options() -> PostgresOptions {
    PostgresOptions {
        ssl_mode: SslMode::Prefer,
        ssl_root_cert: None,
        pool_size: 4,
        // Every large body goes apart.
        body_group_bytes: 0,
        named_statements: None,
        apply_schema: true,
    }
}
