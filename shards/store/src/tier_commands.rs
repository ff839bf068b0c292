//! Runs the commands of `queen tier` on either database.

use std::{future::ready, path::Path};

use queen_postgres::OwnConnection;
use queen_runtime::{Executor, ExecutorOptions};
use queen_storage::tier::{TierConfig, TierError};

use crate::{CheckOptions, CheckReport, DatabaseConfig, Ownership, maintenance::tier::check};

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
    let tier = tier.clone();
    run(database, dir, async move |index| check::check(index, &tier, options, on_object).await)
}

/// Hands the bucket to this store, which is a copy of the one that had it. That one stops moving and deleting. Returns whose
/// it was. This blocks.
///
/// # Errors
/// If the database or the bucket cannot be used, or the bucket is that of another cluster.
pub fn adopt_tier(database: &DatabaseConfig, dir: &Path, tier: &TierConfig) -> Result<Ownership, TierError> {
    let tier = tier.clone();
    run(database, dir, async move |index| check::adopt(index, &tier).await)
}

fn run<T: Send + 'static>(
    database: &DatabaseConfig,
    dir: &Path,
    command: impl AsyncFnOnce(check::Database<'_>) -> Result<T, TierError> + Send + 'static,
) -> Result<T, TierError> {
    let (database, dir) = (database.clone(), dir.to_owned());
    let run = move || async move {
        match database {
            DatabaseConfig::Sqlite => {
                let run = queen_sqlite::open_index(&dir)?;
                command(&|query| Box::pin(ready(run(query)))).await
            }
            DatabaseConfig::Postgres(config) => {
                let connection = OwnConnection::new(&config).map_err(unusable)?;
                command(&|query| Box::pin(connection.run(query))).await
            }
        }
    };
    Executor::spawn("queen-tier", ExecutorOptions::default(), run).map_err(unusable)?.join().map_err(unusable)?
}

fn unusable(error: impl ToString) -> TierError {
    TierError::Database(error.to_string().into())
}
