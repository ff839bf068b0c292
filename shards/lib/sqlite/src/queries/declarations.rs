//! The declarations of ephemeral queues.

use queen_contracts::store::Declaration;
use queen_ids::{QueueKey, TenantId};
use queen_storage::job::JobOutput;
use rusqlite::{Connection, OptionalExtension as _, Result, params};
use serde_json::Value;

/// Loads all declarations.
pub(crate) fn load(connection: &Connection) -> Result<Vec<Declaration>> {
    connection
        .prepare("SELECT tenant, queue, options, updated_at_ms, origin, is_deleted FROM ephemeral_queue")?
        .query_map([], |row| {
            Ok(Declaration {
                key: QueueKey { tenant: TenantId(row.get(0)?), queue: row.get(1)? },
                options_json: if row.get(5)? { None } else { Some(row.get(2)?) },
                updated_at_ms: row.get::<_, i64>(3)?.cast_unsigned(),
                origin: row.get(4)?,
            })
        })?
        .collect()
}

/// Stores a declaration, with the present time if it has none.
pub(crate) fn declare(connection: &Connection, declared: &Declaration, now_us: i64) -> Result<JobOutput> {
    let QueueKey { tenant, queue } = &declared.key;
    let updated_at_ms = match declared.updated_at_ms {
        0 => now_us / 1000,
        given => given.cast_signed(),
    };
    connection
        .prepare_cached(
            "INSERT OR REPLACE INTO ephemeral_queue (tenant, queue, options, updated_at_ms, origin, is_deleted)
             VALUES (?1, ?2, coalesce(?3, '{}'), ?4, ?5, ?3 IS NULL)",
        )?
        .execute(params![tenant.0, queue, declared.options_json, updated_at_ms, declared.origin])?;
    Ok(JobOutput::Declared { updated_at_ms: updated_at_ms.cast_unsigned() })
}

/// Stores the options of `changes` on top of those that the queue is declared with.
pub(crate) fn amend(connection: &Connection, changes: &Declaration, now_us: i64) -> Result<JobOutput> {
    let before: Option<String> = connection
        .prepare_cached("SELECT options FROM ephemeral_queue WHERE tenant = ?1 AND queue = ?2")?
        .query_row(params![changes.key.tenant.0, changes.key.queue], |row| row.get(0))
        .optional()?;
    let parse = |text: Option<&str>| serde_json::from_str(text.unwrap_or("{}")).unwrap_or_default();
    let mut options = parse(before.as_deref());
    merge(&mut options, parse(changes.options_json.as_deref()));
    let options_json = options.to_string();
    let amended = Declaration { options_json: Some(options_json.clone()), ..changes.clone() };
    let JobOutput::Declared { updated_at_ms } = declare(connection, &amended, now_us)? else {
        unreachable!("a declaration is answered with its time");
    };
    Ok(JobOutput::Amended { updated_at_ms, options_json })
}

/// Unlike SQLite's `json_patch`, this lets the last of two members of one name count, as the broker's parser does.
fn merge(options: &mut Value, changes: Value) {
    match (options, changes) {
        (Value::Object(options), Value::Object(changes)) => {
            changes.into_iter().for_each(|(name, value)| merge(options.entry(name).or_insert(Value::Null), value));
        }
        (options, changes) => *options = changes,
    }
}

/// Deletes a declaration.
pub(crate) fn remove(connection: &Connection, key: &QueueKey, now_us: i64) -> Result<JobOutput> {
    let removed = connection
        .prepare_cached("DELETE FROM ephemeral_queue WHERE tenant = ?1 AND queue = ?2")?
        .execute(params![key.tenant.0, key.queue])?;
    Ok(JobOutput::Removed { declared: removed > 0, updated_at_ms: (now_us / 1000).cast_unsigned() })
}
