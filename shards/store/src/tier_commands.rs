//! Runs the commands of `queen tier` on either database.

use std::path::Path;

use queen_storage::tier::{
    CheckOptions, CheckReport, Ownership, TierConfig, TierError,
    check::{Adopt, Check, Command},
};

use crate::{DatabaseConfig, StoreError};

/// Compares the bucket with the index of a database, which is in `dir` if it is embedded. This blocks. `on_object` is told
/// how many objects are done, and how many there are.
///
/// # Errors
/// If the database or the bucket cannot be used. Orphans are not removed from a bucket that is not this store's.
pub fn check_tier(
    database: &DatabaseConfig,
    dir: &Path,
    tier: &TierConfig,
    options: CheckOptions,
    on_object: impl FnMut(u64, u64) + Send + 'static,
) -> Result<CheckReport, TierError> {
    run(database, dir, Check { tier: tier.clone(), options, on_object })
}

/// Hands the bucket to this store, which is a copy of the one that had it. That one stops moving and deleting. Returns whose
/// it was. This blocks.
///
/// # Errors
/// If the database or the bucket cannot be used, or the bucket is that of another cluster.
pub fn adopt_tier(database: &DatabaseConfig, dir: &Path, tier: &TierConfig) -> Result<Ownership, TierError> {
    run(database, dir, Adopt(tier.clone()))
}

fn run<C: Command>(database: &DatabaseConfig, dir: &Path, command: C) -> Result<C::Output, TierError> {
    let outcome = match database {
        DatabaseConfig::Sqlite => queen_sqlite::run_tier_command(dir, command).map_err(StoreError::from),
        DatabaseConfig::Postgres(config) => queen_postgres::run_tier_command(config, command).map_err(StoreError::from),
    };
    outcome.map_err(|error| TierError::Database(error.to_string().into()))?
}
