//! Reads keys and receipts, prolongs keys, and removes those that have expired.
//!
//! A key has a row for each version that an open snapshot may still need, and the index finds the newest first. So reads
//! look at one row per key, however often it was written.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    bundle::{KeyChange, KeyWrite},
    key::{KeyName, KeyRange, KeyRow},
    permit,
    store::Loaded,
    transaction::Receipt,
};
use queen_runtime as rt;
use queen_storage::key_range::end_of_prefix;
use tokio_postgres::{Row, types::Type};

use super::values::{Id, count, get, text};
use crate::{
    commits::{bundles::DELETED_US, columns::Columns},
    connection::session::{QueryError, Session, Sql},
};

/// The newest version of a key. `$names` are its tenant, namespace and key.
macro_rules! newest_key {
    ($columns:literal, $tenant:literal, $namespace:literal, $key:literal) => {
        concat!(
            "SELECT ",
            $columns,
            " FROM queen.key_value v WHERE v.tenant = ",
            $tenant,
            " AND v.namespace = ",
            $namespace,
            " AND v.key = ",
            $key,
            " ORDER BY v.version DESC LIMIT 1"
        )
    };
}
pub(crate) use newest_key;

/// One row per name, in order. The place is the first column.
const KEYS: Sql = Sql {
    text: concat!(
        "SELECT k.place, n.key, n.value, n.version, n.expires_us, n.updated_us
        FROM unnest($1::uuid[], $2::text[], $3::text[]) WITH ORDINALITY AS k(tenant, namespace, key, place)
        CROSS JOIN LATERAL (",
        newest_key!("*", "k.tenant", "k.namespace", "k.key"),
        ") n
        WHERE n.value IS NOT NULL
            AND (n.expires_us IS NULL OR n.expires_us > (extract(epoch FROM clock_timestamp()) * 1000000)::int8)"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT_ARRAY, Type::TEXT_ARRAY],
};
/// Goes from key to key, until it has one more than the limit or than the size allows. `bytes` is the size of the values
/// before. `live` tells whether the key exists. `$end` is the condition for the end of the range.
///
/// Parameters: 1 tenant, 2 namespace, 3 prefix, 4 its end, 5 after, 6 limit, 7 size in bytes, 8 whether to leave out the
/// values.
macro_rules! page {
    ($end:literal) => {
        Sql {
            text: concat!(
                "WITH RECURSIVE clock AS MATERIALIZED (
                    SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS now_us
                ), page(key, version, value, expires_us, updated_us, live, number, bytes) AS (
                    SELECT n.*, n.live::int4, 0::int8 FROM ",
                first_key!("v.key >= $3 AND v.key > coalesce($5, '')", $end),
                " n UNION ALL
                    SELECT n.*, p.number + n.live::int4,
                        p.bytes + CASE WHEN p.live AND NOT $8 THEN octet_length(p.value) ELSE 0 END
                    FROM page p CROSS JOIN LATERAL ",
                first_key!("v.key > p.key", $end),
                " n WHERE p.number <= $6 AND p.bytes <= $7)
                SELECT 0::int8, key, CASE WHEN $8 THEN ''::bytea ELSE value END, version, expires_us, updated_us
                FROM page WHERE live ORDER BY key"
            ),
            types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::TEXT, Type::TEXT, Type::INT4, Type::INT8, Type::BOOL],
        }
    };
}
/// The newest version of the first key in a range, for `page!`.
macro_rules! first_key {
    ($start:literal, $end:literal) => {
        concat!(
            "(SELECT v.key, v.version, v.value, v.expires_us, v.updated_us,
                v.value IS NOT NULL AND (v.expires_us IS NULL OR v.expires_us > (SELECT now_us FROM clock)) AS live
            FROM queen.key_value v WHERE v.tenant = $1 AND v.namespace = $2 AND ",
            $start,
            $end,
            " ORDER BY v.key, v.version DESC LIMIT 1)"
        )
    };
}
const PAGE: Sql = page!(" AND v.key < $4");
/// For a prefix that no other text follows.
const LAST_PAGE: Sql = page!("");
const RECEIPT: Sql = Sql {
    text: "SELECT 1 FROM queen.receipt WHERE tenant = $1 AND digest = $2
        AND until_us > (extract(epoch FROM clock_timestamp()) * 1000000)::int8",
    types: &[Type::UUID, Type::UUID],
};
/// An expired permit leaves its version behind as a deleted key does, so that the next token is higher even if the clock is
/// set back, as by a failover.
///
/// Parameters: 1 limit, 2 the namespace of permits, 3 how long their versions are kept.
const PRUNE: Sql = Sql {
    text: "WITH clock AS MATERIALIZED (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS now_us),
        expired AS MATERIALIZED (
                SELECT v.ctid AS at, v.namespace = $2 AND v.value IS NOT NULL AS is_permit
                FROM queen.key_value v WHERE v.expires_us <= (SELECT now_us FROM clock)
                ORDER BY v.expires_us LIMIT $1 FOR UPDATE OF v SKIP LOCKED),
        permits AS (UPDATE queen.key_value SET value = NULL, expires_us = (SELECT now_us FROM clock) + $3
                WHERE ctid = ANY(ARRAY(SELECT at FROM expired WHERE is_permit))),
        keys AS (DELETE FROM queen.key_value WHERE ctid = ANY(ARRAY(SELECT at FROM expired WHERE NOT is_permit))),
        receipts AS (DELETE FROM queen.receipt WHERE ctid = ANY(ARRAY(
                SELECT r.ctid FROM queen.receipt r WHERE r.until_us <= (SELECT now_us FROM clock)
                ORDER BY r.until_us LIMIT $1 FOR UPDATE OF r SKIP LOCKED)) RETURNING 1)
        SELECT greatest((SELECT count(*) FROM expired), (SELECT count(*) FROM receipts))",
    types: &[Type::INT8, Type::TEXT, Type::INT8],
};
/// Prolongs the keys of the bundles that were just written. A key that has expired since it was checked may be pruned
/// already, and is written back then.
///
/// Parameters: 1 lane, 2 batch; 3-11 keys.
pub(crate) const PROLONG: Sql = Sql {
    text: "INSERT INTO queen.key_value AS v (tenant, namespace, key, version, value, expires_us, updated_us)
        SELECT k.tenant, k.namespace, k.key, k.version, k.value, greatest(k.until_us, l.now_us + k.for_us), k.updated_us
        FROM queen.lane l CROSS JOIN unnest($3, $4, $5, $6, $7, $8, $9, $10, $11)
            AS k(bundle, tenant, namespace, key, version, value, until_us, for_us, updated_us)
        WHERE l.id = $1 AND l.batch = $2 AND NOT l.closed AND (k.bundle = ANY(l.rejected)) IS NOT TRUE
        ON CONFLICT (tenant, namespace, key, version) DO UPDATE SET value = excluded.value,
            expires_us = greatest(excluded.expires_us, CASE WHEN v.value IS NOT NULL THEN v.expires_us END)",
    types: &[
        Type::UUID,
        Type::INT8,
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::INT8_ARRAY,
        Type::BYTEA_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
    ],
};
/// Begins a commit that locks a permit. A broker that is paused while it sends the rest of the commit would keep every other
/// from that lock, so the server ends its session.
///
/// Other commits have no such timeout, because a large one on a slow link may need longer.
pub(crate) const LIMIT_PAUSE: Sql = Sql { text: "SET LOCAL idle_in_transaction_session_timeout = '5s'", types: &[] };

/// Whether a permit is among the keys of a commit.
pub(crate) fn has_permit(keys: &[(i64, &KeyWrite)]) -> bool {
    keys.iter().any(|(_, key)| &*key.name.namespace == permit::NAMESPACE)
}

/// The columns of [`PROLONG`] for the keys of a commit, each with the place of its bundle. `None` if none is prolonged.
pub(crate) fn prolonged<'a>(keys: &[(i64, &'a KeyWrite)]) -> Option<Columns<'a>> {
    let keys = keys.iter().filter_map(|&(bundle, key)| match &key.change {
        KeyChange::Prolong { row, for_us } => Some((bundle, key, row, *for_us)),
        _ => None,
    });
    keys.clone().next()?;
    let mut columns = Columns::default();
    columns.add(keys.clone(), |(bundle, ..)| bundle);
    columns.add(keys.clone(), |(_, key, ..)| Id::from(key.tenant));
    columns.add(keys.clone(), |(_, key, ..)| &*key.name.namespace);
    columns.add(keys.clone(), |(_, key, ..)| &*key.name.key);
    columns.add(keys.clone(), |(.., row, _)| row.version.cast_signed());
    columns.add(keys.clone(), |(.., row, _)| &*row.value);
    columns.add(keys.clone(), |(.., row, _)| row.expires_us);
    columns.add(keys.clone(), |(.., for_us)| for_us);
    columns.add(keys, |(.., row, _)| row.updated_us);
    Some(columns)
}

/// The keys that exist among those that are named.
pub(crate) async fn load(session: &Session, names: &[(TenantId, KeyName)]) -> Result<Vec<Option<KeyRow>>, QueryError> {
    let tenants: Vec<_> = names.iter().map(|(tenant, _)| Id::from(*tenant)).collect();
    let namespaces: Vec<_> = names.iter().map(|(_, name)| &*name.namespace).collect();
    let keys: Vec<_> = names.iter().map(|(_, name)| &*name.key).collect();
    let mut found = vec![None; names.len()];
    for of in session.query(&KEYS, &[&tenants, &namespaces, &keys]).await? {
        rt::yield_if_spent().await;
        found[get::<i64>(&of, 0)? as usize - 1] = Some(row(&of)?);
    }
    Ok(found)
}

/// A page of keys.
pub(crate) async fn page(
    session: &Session,
    tenant: TenantId,
    range: &KeyRange,
    max_bytes: u32,
) -> Result<(Vec<KeyRow>, bool), QueryError> {
    let end = end_of_prefix(&range.prefix);
    let (limit, after) = (i32::try_from(range.limit).unwrap_or(i32::MAX), range.after.as_deref());
    let (tenant, sql) = (Id::from(tenant), if end.is_some() { &PAGE } else { &LAST_PAGE });
    let (namespace, prefix, bytes_max) = (&*range.namespace, &*range.prefix, i64::from(max_bytes));
    let found =
        session.query(sql, &[&tenant, &namespace, &prefix, &end, &after, &limit, &bytes_max, &range.keys_only]).await?;
    let (mut rows, mut bytes): (Vec<KeyRow>, _) = (Vec::new(), 0);
    for of in &found {
        rt::yield_if_spent().await;
        let next = row(of)?;
        bytes += next.value.len();
        if rows.len() == range.limit as usize || bytes > max_bytes as usize && !rows.is_empty() {
            return Ok((rows, true));
        }
        rows.push(next);
    }
    Ok((rows, false))
}

/// Whether a receipt is kept.
pub(crate) async fn has_receipt(session: &Session, tenant: TenantId, receipt: Receipt) -> Result<Loaded, QueryError> {
    Ok(Loaded::Receipt(session.finds(&RECEIPT, &[&Id::from(tenant), &Id(receipt)]).await?))
}

/// Removes at most `limit` expired keys and as many receipts. Returns whether there may be more.
pub(crate) async fn prune(session: &Session, limit: u32) -> Result<bool, QueryError> {
    let row = session.row(&PRUNE, &[&i64::from(limit), &permit::NAMESPACE, &DELETED_US]).await?;
    Ok(count(&row, 0)? >= u64::from(limit))
}

/// From a row whose columns from 1 on are `key, value, version, expires_us, updated_us`.
fn row(row: &Row) -> Result<KeyRow, QueryError> {
    Ok(KeyRow {
        key: text(row, 1)?,
        value: Arc::from(get::<&[u8]>(row, 2)?),
        version: count(row, 3)?,
        expires_us: get(row, 4)?,
        updated_us: get(row, 5)?,
    })
}
