//! The schema. The first broker to start creates or migrates it, and the others check it.
//!
//! Other brokers keep working during a migration, even older ones: see [`queen_storage::migration`]. A migration locks its
//! tables for a moment. While it waits for a lock, all other statements on that table queue up behind it. So it waits
//! for [`LOCK_TIMEOUT`] at most, which limits the delay for commits, and retries later.
//!
//! A transaction that reads all tables, as that of `pg_dump` does, blocks the migration at `queen.state` already, which
//! no commit needs. Until that transaction ends, the new broker answers that the store is unavailable, and the others
//! serve.

use std::time::Duration;

use queen_contracts::{Features, features::UnknownFeatures};
use queen_runtime as rt;
use queen_storage::migration::{Migration, SchemaVersion};
use tokio_postgres::types::Type;

use super::rights::{Rights, own_tables};
use crate::{
    config::Apply,
    connection::session::{QueryError, Session, Sql},
    queries::{features, values::get},
};

const LOG_TARGET: &str = "queen_store::postgres::schema";

/// All migrations in order. Only ever append to this list.
const MIGRATIONS: &[Migration] = &[
    Migration::Breaking(include_str!("schema_1.sql")),
    Migration::Breaking(include_str!("schema_2.sql")),
    Migration::Breaking(include_str!("schema_3.sql")),
    Migration::Additive(include_str!("schema_3_1.sql")),
    Migration::Additive(include_str!("schema_3_2.sql")),
    Migration::Additive(include_str!("schema_3_3.sql")),
    Migration::Additive(include_str!("schema_3_4.sql")),
    Migration::Additive(include_str!("schema_3_5.sql")),
    Migration::Additive(include_str!("schema_3_6.sql")),
    Migration::Additive(include_str!("schema_3_7.sql")),
    Migration::Additive(include_str!("schema_3_8.sql")),
    Migration::Additive(include_str!("schema_3_9.sql")),
    Migration::Additive(include_str!("schema_3_10.sql")),
    Migration::Additive(include_str!("schema_3_11.sql")),
    Migration::Additive(include_str!("schema_3_12.sql")),
    Migration::Additive(include_str!("schema_3_13.sql")),
    Migration::Additive(include_str!("schema_3_14.sql")),
    Migration::Additive(include_str!("schema_3_15.sql")),
    Migration::Additive(include_str!("schema_3_16.sql")),
    Migration::Additive(include_str!("schema_3_17.sql")),
    Migration::Additive(include_str!("schema_3_18.sql")),
    Migration::Additive(include_str!("schema_3_19.sql")),
    Migration::Additive(include_str!("schema_3_20.sql")),
    Migration::Additive(include_str!("schema_3_21.sql")),
    Migration::Additive(include_str!("schema_3_22.sql")),
    Migration::Additive(include_str!("schema_3_23.sql")),
    Migration::Additive(include_str!("schema_3_24.sql")),
    Migration::Additive(include_str!("schema_3_25.sql")),
    Migration::Additive(include_str!("schema_3_26.sql")),
    Migration::Additive(include_str!("schema_3_27.sql")),
    Migration::Additive(include_str!("schema_3_28.sql")),
    Migration::Additive(include_str!("schema_3_29.sql")),
    Migration::Additive(include_str!("schema_3_30.sql")),
    Migration::Additive(include_str!("schema_3_31.sql")),
    Migration::Additive(include_str!("schema_3_32.sql")),
    Migration::Additive(include_str!("schema_3_33.sql")),
    Migration::Additive(include_str!("schema_3_34.sql")),
    Migration::Additive(include_str!("schema_3_35.sql")),
];

/// The version that this broker writes.
pub(crate) const VERSION: SchemaVersion = SchemaVersion::of(MIGRATIONS);

/// How long a migration waits for a table lock, and delays the commits of others.
const LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '300ms'";
/// Only vacuum makes the space of removed data free again. At its default pace it falls behind at some 20 MB/s.
///
/// Each migration sets the pace before it locks anything else. That waits for a running autovacuum, which only yields
/// after a second, and holds up no commit meanwhile.
const VACUUM_PACE: &str = "SET LOCAL lock_timeout = '2s';
    ALTER TABLE queen.segment SET (autovacuum_vacuum_cost_limit = 4000, toast.autovacuum_vacuum_cost_limit = 4000)";
/// The tables that busy brokers lock together, in the order in which most of their statements do.
const BUSY_TABLES: [&str; 6] =
    ["queen.lane", "queen.kafka_group", "queen.segment", "queen.partition", "queen.cursor", "queen.queue"];
/// How often a migration is tried before the schema counts as unusable.
const TRIES_MAX: u32 = 5;
/// The pause between two attempts.
const RETRY_AFTER: Duration = Duration::from_millis(700);

/// The advisory lock for migrations. Its key is "queen" in ASCII.
const LOCK: &str = "SELECT pg_advisory_xact_lock(x'717565656e'::int8)";

/// Whether the schema exists and is complete. While it is restored from a dump, tables get their keys after their rows.
const FIND: Sql = Sql {
    text: concat!(
        "SELECT to_regclass('queen.state') IS NOT NULL AND NOT EXISTS (SELECT FROM pg_class c WHERE ",
        own_tables!(),
        " AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique))"
    ),
    types: &[],
};
/// The column `additions` may not exist yet.
const READ: Sql =
    Sql { text: "SELECT s.version, coalesce((to_jsonb(s) ->> 'additions')::int4, 0) FROM queen.state s", types: &[] };
/// Clients that have locked a table of the schema for longer than a commit takes.
const LOCK_HOLDERS: Sql = Sql {
    text: "SELECT string_agg(DISTINCT
            format('%s (process %s)', coalesce(nullif(a.application_name, ''), 'a client'), a.pid), ', ')
        FROM pg_locks l JOIN pg_class c ON c.oid = l.relation JOIN pg_stat_activity a ON a.pid = l.pid
        WHERE c.relnamespace = to_regnamespace('queen') AND l.granted AND a.pid <> pg_backend_pid()
        AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
        AND a.xact_start < clock_timestamp() - interval '300 ms'",
    types: &[],
};
const PROBE: Sql = Sql {
    text: "UPDATE queen.state SET probed_us = (extract(epoch FROM now()) * 1000000)::int8 WHERE version >= $1",
    types: &[Type::INT4],
};

/// Why a schema cannot be used.
#[derive(Debug)]
pub(crate) enum SchemaError {
    /// A statement failed.
    Server(QueryError),
    /// A newer broker migrated it.
    Newer(SchemaVersion),
    /// A newer broker has turned these features on.
    UnknownFeatures(UnknownFeatures),
    /// It is missing or older, and this broker may not change it.
    Older(SchemaVersion),
    /// It existed earlier, and is now missing or incomplete.
    Dropped,
}

impl From<QueryError> for SchemaError {
    fn from(error: QueryError) -> Self {
        Self::Server(error)
    }
}

/// Brings the schema to this version, or checks that it has it. Then it makes a test write. A new schema gets
/// `of_new`.
pub(crate) async fn prepare(session: &Session, apply: Apply, of_new: Features) -> Result<(), SchemaError> {
    let rights = Rights::of(session).await?;
    rights.check_usage()?;
    rights.check_write()?;
    let mut version = version(session).await?;
    if version == SchemaVersion::default() && apply == Apply::Migrations {
        return Err(SchemaError::Dropped);
    }
    if version.is_older_than(VERSION) && apply != Apply::Nothing {
        if version == SchemaVersion::default() {
            rights.check_create()?;
        }
        migrate_with_retries(session, of_new).await.map_err(|error| rights.explain(error))?;
        let before = version;
        version = self::version(session).await?;
        if version != before {
            tracing::info!(target: LOG_TARGET, "migrated the schema queen to version {version}");
        }
    }
    match version {
        _ if version.version > VERSION.version => Err(SchemaError::Newer(version)),
        _ if version.is_older_than(VERSION) => Err(SchemaError::Older(version)),
        _ => {
            // The write waits for a broker that is turning a feature on.
            session.query(&PROBE, &[&VERSION.version]).await?;
            features::load(session).await?.map(drop).map_err(SchemaError::UnknownFeatures)
        }
    }
}

/// The version of the schema; 0.0 if it is missing or incomplete.
async fn version(session: &Session) -> Result<SchemaVersion, QueryError> {
    if !get::<bool>(&session.row(&FIND, &[]).await?, 0)? {
        return Ok(SchemaVersion::default());
    }
    let rows = session.query(&READ, &[]).await?;
    let number = |at| rows.first().map_or(Ok(0), |row| get(row, at));
    Ok(SchemaVersion::of_stored(number(0)?, number(1)?))
}

/// Migrates the schema. Retries for some seconds while other clients have locked its tables.
async fn migrate_with_retries(session: &Session, of_new: Features) -> Result<(), QueryError> {
    let mut tries = 1;
    loop {
        let waited = match migrate(session, of_new).await {
            Err(QueryError::Unavailable(reason)) => reason,
            outcome => return outcome,
        };
        let rows = session.query(&LOCK_HOLDERS, &[]).await?;
        let holders: Option<&str> = rows.first().map_or(Ok(None), |row| get(row, 0))?;
        let reason = holders.map_or(waited, |holders| {
            format!("migration of the schema queen is waiting for a transaction of {holders} to end").into()
        });
        if tries == TRIES_MAX {
            return Err(QueryError::Unavailable(reason));
        }
        tracing::info!(target: LOG_TARGET, "retrying a migration: {reason}");
        tries += 1;
        rt::sleep(RETRY_AFTER).await;
    }
}

/// Applies all missing migrations in one transaction. What is missing is read under the lock, as another broker may
/// have been faster.
async fn migrate(session: &Session, of_new: Features) -> Result<(), QueryError> {
    session.begin().await?;
    let migrated = migrate_locked(session, of_new).await;
    session.end(migrated.is_ok()).await?;
    migrated
}

/// `queen.state`, and the [`BUSY_TABLES`] that exist and that the missing migrations change or lock. If each step took its own lock,
/// it would wait for commits that wait for an earlier step, and under load no attempt would succeed.
fn tables_to_lock(version: SchemaVersion) -> Vec<&'static str> {
    let steps = version.missing(MIGRATIONS).map(|(Migration::Breaking(sql) | Migration::Additive(sql), _)| sql);
    let words: Vec<_> = steps.flat_map(str::split_whitespace).collect();
    let has = |phrase: &[&str]| words.windows(phrase.len()).any(|found| found == phrase);
    let is_changed =
        |table: &&str| (has(&["TABLE", table]) || has(&["ON", table])) && !has(&["CREATE", "TABLE", table]);
    ["queen.state"].into_iter().chain(BUSY_TABLES.into_iter().filter(is_changed)).collect()
}

async fn migrate_locked(session: &Session, of_new: Features) -> Result<(), QueryError> {
    session.batch(LOCK).await?;
    // An administrator may have created it. Even then, `IF NOT EXISTS` would need the privilege to create a schema, and
    // log a notice.
    if !Rights::of(session).await?.has_schema {
        session.batch("CREATE SCHEMA queen").await?;
    }
    let version = version(session).await?;
    let exists = version != SchemaVersion::default();
    if exists {
        session.batch(VACUUM_PACE).await?;
    }
    session.batch(LOCK_TIMEOUT).await?;
    if exists {
        session.batch(&format!("LOCK TABLE {}", tables_to_lock(version).join(", "))).await?;
    }
    for (migration, reached) in version.missing(MIGRATIONS) {
        let (sql, noted) = match migration {
            Migration::Breaking(sql) => (sql, "version = version + 1".to_owned()),
            Migration::Additive(sql) => (sql, format!("additions = {}", reached.additions)),
        };
        session.batch(sql).await?;
        session.batch(&format!("UPDATE queen.state SET {noted}")).await?;
    }
    if !exists {
        features::initialize(session, of_new).await?;
        session.batch(VACUUM_PACE).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_first_locks_the_existing_tables_that_it_changes_in_the_order_of_commits() {
        let locked =
            |additions| tables_to_lock(SchemaVersion { version: 3, additions }).join(" ").replace("queen.", "");
        assert_eq!(locked(0), "state lane segment partition cursor queue");
        assert_eq!(locked(7), "state lane kafka_group segment partition cursor queue");
        assert!(locked(22).starts_with("state lane"));
        assert_eq!(locked(VERSION.additions), "state");
    }
}
