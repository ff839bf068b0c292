//! Reads keys and receipts, prolongs keys, and removes those that have expired.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    bundle::KeyWrite,
    key::{KeyName, KeyRange, KeyRow},
    permit,
    store::Loaded,
    transaction::Receipt,
};
use queen_storage::key_range::end_of_prefix;
use rusqlite::{Connection, OptionalExtension, Result, Row, named_params, params};

use super::{bundles::DELETED_US, columns};
use crate::sql::Sql;

/// The columns of [`row`].
const KEY: &str = "key, value, version, expires_us, updated_us";

/// The keys that exist among those that are named.
pub(crate) fn load(connection: &Connection, names: &[(TenantId, KeyName)], now_us: i64) -> Result<Vec<Option<KeyRow>>> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT {KEY} FROM key_value WHERE tenant = ?1 AND namespace = ?2 AND key = ?3 AND value IS NOT NULL
         AND (expires_us IS NULL OR expires_us > ?4)"
    ))?;
    let rows = names
        .iter()
        .map(|(tenant, name)| statement.query_row(params![tenant.0, name.namespace, name.key, now_us], row).optional());
    rows.collect()
}

/// A page of keys.
pub(crate) fn page(
    connection: &Connection,
    tenant: TenantId,
    range: &KeyRange,
    max_bytes: u32,
    now_us: i64,
) -> Result<(Vec<KeyRow>, bool)> {
    // SQLite bounds its search by one condition on each side. An empty blob comes after every text.
    let mut statement = connection.prepare_cached(&format!(
        "SELECT {KEY} FROM key_value WHERE tenant = :tenant AND namespace = :namespace
         AND key >= max(:prefix, coalesce(:after, '')) AND key < coalesce(:end, x'') AND key IS NOT :after
         AND value IS NOT NULL AND (expires_us IS NULL OR expires_us > :now_us) ORDER BY key LIMIT :limit"
    ))?;
    let mut found = statement.query(named_params! {
        ":tenant": tenant.0, ":namespace": range.namespace, ":prefix": range.prefix,
        ":end": end_of_prefix(&range.prefix), ":after": range.after, ":now_us": now_us, ":limit": range.limit + 1
    })?;
    let (mut rows, mut bytes): (Vec<KeyRow>, _) = (Vec::new(), 0);
    while let Some(next) = found.next()? {
        let mut next = row(next)?;
        if range.keys_only {
            next.value = Arc::new([]);
        }
        bytes += next.value.len();
        if rows.len() == range.limit as usize || bytes > max_bytes as usize && !rows.is_empty() {
            return Ok((rows, true));
        }
        rows.push(next);
    }
    Ok((rows, false))
}

/// Whether a receipt is kept.
pub(crate) fn has_receipt(connection: &Connection, tenant: TenantId, receipt: Receipt, now_us: i64) -> Result<Loaded> {
    let sql = "SELECT 1 FROM receipt WHERE tenant = ?1 AND digest = ?2 AND until_us > ?3";
    let kept = connection.has_row(sql, params![tenant.0, receipt.0, now_us])?;
    Ok(Loaded::Receipt(kept))
}

/// Lets a key live at least until `until_us`.
pub(crate) fn prolong(connection: &Connection, key: &KeyWrite, until_us: i64) -> Result<()> {
    let sql = "UPDATE key_value SET expires_us = max(expires_us, ?4) WHERE tenant = ?1 AND namespace = ?2 AND key = ?3";
    connection.change(sql, params![key.tenant.0, key.name.namespace, key.name.key, until_us]).map(drop)
}

/// Removes at most `limit` expired keys and as many receipts. Returns whether there may be more.
///
/// An expired permit leaves its version behind as a deleted key does, so that the next token is higher even if the clock
/// is set back.
pub(crate) fn prune(connection: &Connection, limit: u32, now_us: i64) -> Result<bool> {
    let sql = "UPDATE key_value SET value = NULL, expires_us = ?3 WHERE (tenant, namespace, key) IN (
        SELECT tenant, namespace, key FROM (
            SELECT tenant, namespace, key, value IS NOT NULL AS has_value FROM key_value WHERE expires_us <= ?1
            ORDER BY expires_us LIMIT ?2)
        WHERE namespace = ?4 AND has_value)";
    let permits = connection.change(sql, params![now_us, limit, now_us + DELETED_US, permit::NAMESPACE])?;
    // Without `SELECT *` around a subquery with a limit, SQLite scans the table for a match on several columns.
    let sql = "DELETE FROM key_value WHERE (tenant, namespace, key) IN (SELECT * FROM (
        SELECT tenant, namespace, key FROM key_value WHERE expires_us <= ?1 ORDER BY expires_us LIMIT ?2))";
    let keys = connection.change(sql, params![now_us, limit - permits as u32])?;
    let sql = "DELETE FROM receipt WHERE (tenant, digest) IN (SELECT * FROM (
        SELECT tenant, digest FROM receipt WHERE until_us <= ?1 ORDER BY until_us LIMIT ?2))";
    let receipts = connection.change(sql, params![now_us, limit])?;
    Ok((permits + keys).max(receipts) >= limit as usize)
}

fn row(row: &Row<'_>) -> Result<KeyRow> {
    let value: Vec<u8> = row.get(1)?;
    Ok(KeyRow {
        key: columns::text(row, 0)?,
        value: value.into(),
        version: columns::count(row, 2)?,
        expires_us: row.get(3)?,
        updated_us: row.get(4)?,
    })
}
