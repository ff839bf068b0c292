//! The declarations of ephemeral queues.

use queen_contracts::{
    queries::{
        Run,
        reads::{GetDeclaration, LoadDeclarations},
        writes::{Declare, Undeclare},
    },
    store::Declaration,
};
use queen_ids::{QueueKey, TenantId};
use rusqlite::{Connection, Result, params};
use serde_json::Value;

use super::{File, FileReader};
use crate::sql::Sql;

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

impl Run<LoadDeclarations> for FileReader<'_> {
    async fn run(&self, _: &LoadDeclarations) -> Result<Vec<Declaration>> {
        load(self.connection)
    }
}

impl Run<GetDeclaration> for FileReader<'_> {
    async fn run(&self, GetDeclaration { key }: &GetDeclaration) -> Result<Option<(String, u64)>> {
        let sql =
            "SELECT options, updated_at_ms FROM ephemeral_queue WHERE tenant = ?1 AND queue = ?2 AND NOT is_deleted";
        self.connection.first(sql, params![key.tenant.0, key.queue], |row| {
            Ok((row.get(0)?, row.get::<_, i64>(1)?.cast_unsigned()))
        })
    }
}

impl Run<Declare> for File<'_> {
    async fn run(&self, Declare { declaration, is_amendment }: &Declare) -> Result<Declaration> {
        let mut stored = declaration.clone();
        if *is_amendment {
            stored.options_json = Some(amended(self.connection, declaration)?);
        }
        if stored.updated_at_ms == 0 {
            stored.updated_at_ms = (self.now_us / 1000).cast_unsigned();
        }
        let Declaration { key, options_json, updated_at_ms, origin } = &stored;
        let sql = "INSERT OR REPLACE INTO ephemeral_queue (tenant, queue, options, updated_at_ms, origin, is_deleted)
            VALUES (?1, ?2, coalesce(?3, '{}'), ?4, ?5, ?3 IS NULL)";
        self.connection
            .change(sql, params![key.tenant.0, key.queue, options_json, updated_at_ms.cast_signed(), origin])?;
        Ok(stored)
    }
}

/// The options of `changes` on top of those that the queue is declared with.
fn amended(connection: &Connection, changes: &Declaration) -> Result<String> {
    let sql = "SELECT options FROM ephemeral_queue WHERE tenant = ?1 AND queue = ?2";
    let before: Option<String> =
        connection.first(sql, params![changes.key.tenant.0, changes.key.queue], |row| row.get(0))?;
    let parse = |text: Option<&str>| serde_json::from_str(text.unwrap_or("{}")).unwrap_or_default();
    let mut options = parse(before.as_deref());
    merge(&mut options, parse(changes.options_json.as_deref()));
    Ok(options.to_string())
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

impl Run<Undeclare> for File<'_> {
    async fn run(&self, Undeclare { key }: &Undeclare) -> Result<(bool, u64)> {
        let sql = "DELETE FROM ephemeral_queue WHERE tenant = ?1 AND queue = ?2";
        let removed = self.connection.change(sql, params![key.tenant.0, key.queue])?;
        Ok((removed > 0, (self.now_us / 1000).cast_unsigned()))
    }
}
