//! Reads keys and receipts, and removes those that have expired.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_log::{
    key::{KeyName, KeyRange, KeyRow},
    store::Loaded,
    transaction::Receipt,
};
use rusqlite::{Connection, OptionalExtension, Result, Row, named_params, params};

use super::columns;
use crate::key_range::end_of_prefix;

/// The columns of [`row`].
const KEY: &str = "key, value, version, expires_us, updated_us";

/// The keys that exist among those that are named.
pub(super) fn load(connection: &Connection, names: &[(TenantId, KeyName)], now_us: i64) -> Result<Loaded> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT {KEY} FROM key_value WHERE tenant = ?1 AND namespace = ?2 AND key = ?3 AND value IS NOT NULL
         AND (expires_us IS NULL OR expires_us > ?4)"
    ))?;
    let rows = names
        .iter()
        .map(|(tenant, name)| statement.query_row(params![tenant.0, name.namespace, name.key, now_us], row).optional());
    Ok(Loaded::Keys(rows.collect::<Result<_>>()?))
}

/// A page of keys.
pub(super) fn page(
    connection: &Connection,
    tenant: TenantId,
    range: &KeyRange,
    max_bytes: u32,
    now_us: i64,
) -> Result<Loaded> {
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
            return Ok(Loaded::KeyPage { rows, truncated: true });
        }
        rows.push(next);
    }
    Ok(Loaded::KeyPage { rows, truncated: false })
}

/// Whether a receipt is kept.
pub(super) fn has_receipt(connection: &Connection, tenant: TenantId, receipt: Receipt, now_us: i64) -> Result<Loaded> {
    let kept = connection
        .prepare_cached("SELECT 1 FROM receipt WHERE tenant = ?1 AND digest = ?2 AND until_us > ?3")?
        .exists(params![tenant.0, receipt.0, now_us])?;
    Ok(Loaded::Receipt(kept))
}

/// Removes at most `limit` expired keys and as many receipts. Returns whether there may be more.
pub(super) fn prune(connection: &Connection, limit: u32, now_us: i64) -> Result<bool> {
    let keys = connection
        .prepare_cached(
            "DELETE FROM key_value WHERE (tenant, namespace, key) IN (
                SELECT tenant, namespace, key FROM key_value WHERE expires_us <= ?1 ORDER BY expires_us LIMIT ?2)",
        )?
        .execute(params![now_us, limit])?;
    let receipts = connection
        .prepare_cached(
            "DELETE FROM receipt WHERE (tenant, digest) IN (
                SELECT tenant, digest FROM receipt WHERE until_us <= ?1 ORDER BY until_us LIMIT ?2)",
        )?
        .execute(params![now_us, limit])?;
    Ok(keys.max(receipts) >= limit as usize)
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
