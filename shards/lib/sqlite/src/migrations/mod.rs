//! The versions of the schema, and how a file gets the newest.
//!
//! `PRAGMA user_version` holds the version of the schema, and the table `state` the number of additive
//! migrations, see [`queen_storage::migration`].

use queen_contracts::Features;
use queen_storage::migration::{Migration, SchemaVersion};
use rusqlite::Connection;

use crate::queries::features;

/// Marks the file as ours in its header: "Quee" in ASCII.
pub(crate) const APPLICATION_ID: i32 = 0x5175_6565;

/// All migrations in order; the first one creates the file. Only ever append to this list.
pub(crate) const MIGRATIONS: &[Migration] = &[
    // 1: declarations of ephemeral queues; `options` is the JSON as the client sent it.
    Migration::Breaking(
        "CREATE TABLE ephemeral_queue (
            tenant BLOB NOT NULL CHECK (length(tenant) = 16),
            queue TEXT NOT NULL,
            options TEXT NOT NULL,
            updated_at_ms INTEGER NOT NULL,
            PRIMARY KEY (tenant, queue)
        ) STRICT, WITHOUT ROWID",
    ),
    // 2: durable queues.
    Migration::Breaking(include_str!("schema_2.sql")),
    // 3: the mark of the append that wrote a segment.
    Migration::Breaking(include_str!("schema_3.sql")),
    // 4: switches and grants.
    Migration::Breaking(include_str!("schema_4.sql")),
    // 5: the node that last declared or deleted a queue, for clusters without a shared store.
    Migration::Breaking(include_str!("schema_5.sql")),
    // 5.1: the message that a cursor's failures belong to, and the length of its lease.
    Migration::Additive(include_str!("schema_5_1.sql")),
    // 5.2: keys, and receipts of transactions.
    Migration::Additive(include_str!("schema_5_2.sql")),
    // 5.3: dead letters and messages.
    Migration::Additive(include_str!("schema_5_3.sql")),
    // 5.4: consumer groups and traces.
    Migration::Additive(include_str!("schema_5_4.sql")),
    // 5.5: tenants' limits for durable queues.
    Migration::Additive(include_str!("schema_5_5.sql")),
    // 5.6: Kafka's batches and producers.
    Migration::Additive(include_str!("schema_5_6.sql")),
    // 5.7: Kafka's groups.
    Migration::Additive(include_str!("schema_5_7.sql")),
    // 5.8: segments of deleted queues are removed in steps.
    Migration::Additive(include_str!("schema_5_8.sql")),
    // 5.9: the expired leases of a cursor's messages.
    Migration::Additive(include_str!("schema_5_9.sql")),
    // 5.10: the use of queue mode, and leader epochs.
    Migration::Additive(include_str!("schema_5_10.sql")),
    // 5.11: the sizes of logs, for retention.
    Migration::Additive(include_str!("schema_5_11.sql")),
    // 5.12: the members of Kafka's groups.
    Migration::Additive(include_str!("schema_5_12.sql")),
    // 5.13: the features of the store.
    Migration::Additive(include_str!("schema_5_13.sql")),
    // 5.14: Kafka's transactions.
    Migration::Additive(include_str!("schema_5_14.sql")),
    // 5.15: when a cursor last moved.
    Migration::Additive(include_str!("schema_5_15.sql")),
    // 5.16: bodies in files.
    Migration::Additive(include_str!("schema_5_16.sql")),
    // 5.17: whether the last stop was clean, for write caching.
    Migration::Additive(include_str!("schema_5_17.sql")),
    // 5.18: timers.
    Migration::Additive(include_str!("schema_5_18.sql")),
    // 5.19: encryption.
    Migration::Additive(include_str!("schema_5_19.sql")),
    // 5.20: compaction.
    Migration::Additive(include_str!("schema_5_20.sql")),
    // 5.21: the consumer protocol of Kafka's groups.
    Migration::Additive(include_str!("schema_5_21.sql")),
    // 5.22: bodies in object storage.
    Migration::Additive(include_str!("schema_5_22.sql")),
    // 5.23: timers that bring an acked message back.
    Migration::Additive(include_str!("schema_5_23.sql")),
    // 5.24: dead letters by time.
    Migration::Additive(include_str!("schema_5_24.sql")),
    // 5.25: partitions of deleted queues are removed in steps.
    Migration::Additive(include_str!("schema_5_25.sql")),
    // 5.26: tenants' limits for each broker, and their timers.
    Migration::Additive(include_str!("schema_5_26.sql")),
    // 5.27: queues with an SLA.
    Migration::Additive(include_str!("schema_5_27.sql")),
    // 5.28: the journal.
    Migration::Additive(include_str!("schema_5_28.sql")),
    // 5.29: users, rules and client quotas.
    Migration::Additive(include_str!("schema_5_29.sql")),
    // 5.30: streams.
    Migration::Additive(include_str!("schema_5_30.sql")),
    // 5.31: delays before retries.
    Migration::Additive(include_str!("schema_5_31.sql")),
    // 5.32: leases per message.
    Migration::Additive(include_str!("schema_5_32.sql")),
    // 5.33: groups' first pops.
    Migration::Additive(include_str!("schema_5_33.sql")),
    // 5.34: checksums of bodies in rows.
    Migration::Additive(include_str!("schema_5_34.sql")),
    // 5.35: the first join of a Kafka group.
    Migration::Additive(include_str!("schema_5_35.sql")),
    // 5.36: paused groups, changes of spans, and shelves.
    Migration::Additive(include_str!("schema_5_36.sql")),
];

/// The version that this broker writes.
pub(crate) const VERSION: SchemaVersion = SchemaVersion::of(MIGRATIONS);

/// The application id, the version and the number of tables.
pub(crate) fn identity(connection: &Connection) -> rusqlite::Result<(i32, SchemaVersion, u32)> {
    let (application_id, version, tables, counts_additions) = connection.query_row(
        "SELECT application_id, user_version, (SELECT count(*) FROM sqlite_schema),
         EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'state')
         FROM pragma_application_id, pragma_user_version",
        [],
        |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?)),
    )?;
    // Another program's file may have a table of that name, but the application id gives it away.
    let additions = if counts_additions && application_id == APPLICATION_ID {
        connection.query_row("SELECT additions FROM state", [], |row| row.get(0))?
    } else {
        0
    };
    Ok((application_id, SchemaVersion::of_stored(version, additions), tables))
}

pub(crate) fn stored_version(connection: &Connection) -> rusqlite::Result<i32> {
    connection.pragma_query_value(None, "user_version", |row| row.get(0))
}

/// Applies the missing migrations, all or none. A new file gets `features`.
pub(crate) fn migrate(
    connection: &mut Connection,
    version: SchemaVersion,
    migrations: &[Migration],
    features: Features,
) -> rusqlite::Result<()> {
    if !version.is_older_than(SchemaVersion::of(migrations)) {
        return Ok(());
    }
    let transaction = connection.transaction()?;
    transaction.pragma_update(None, "application_id", APPLICATION_ID)?;
    for (migration, reached) in version.missing(migrations) {
        match migration {
            Migration::Breaking(sql) => {
                transaction.execute_batch(sql)?;
                transaction.pragma_update(None, "user_version", stored_version(&transaction)? + 1)?;
            }
            Migration::Additive(sql) => {
                transaction.execute_batch(sql)?;
                transaction.execute("UPDATE state SET additions = ?1", [reached.additions])?;
            }
        }
    }
    if version == SchemaVersion::default() {
        features::enable(&transaction, features)?;
    }
    transaction.commit()
}
