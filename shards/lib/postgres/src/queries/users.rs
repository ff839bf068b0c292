//! Users, rules and client quotas.

use queen_contracts::{
    queries::{
        Run,
        reads::{HasUsers, ListUserHeads, ReadUserRows, SumUserHeads},
        writes::StoreUserRows,
    },
    users::{Head, HeadSums, PAGE_BYTES, PAGE_ROWS, Row, Step},
};
use queen_ids::TenantId;
use tokio_postgres::types::Type;

use super::{
    Db, Parameters, decode,
    values::{Id, count, get, tenant},
};
use crate::connection::session::{QueryError, Sql};

/// A condition that fails its statement while a dump is being restored, in which tables get their keys after their rows. An
/// empty table would pass for one without any Deny.
macro_rules! is_restored {
    () => {
        "'queen.access_head_pkey'::text::regclass IS NOT NULL"
    };
}

pub(crate) const HAS_USERS: Sql = Sql {
    text: concat!(
        "SELECT FROM queen.access_head WHERE ",
        is_restored!(),
        "
        AND tenant >= '00000000-0000-0000-0000-000000000000' AND checksum IS DISTINCT FROM 0 LIMIT 1"
    ),
    types: &[],
};
const SUM_HEADS: Sql = Sql {
    text: "SELECT count(checksum), coalesce(sum(version), 0)::int8, coalesce(sum(checksum >> 32), 0)::int8
        FROM queen.access_head WHERE tenant >= '00000000-0000-0000-0000-000000000000'",
    types: &[],
};
const LIST_HEADS: Sql = Sql {
    text: "SELECT version, checksum, is_open, tenant FROM queen.access_head
        WHERE tenant >= coalesce($1, '00000000-0000-0000-0000-000000000000') AND tenant IS DISTINCT FROM $1
        ORDER BY tenant LIMIT $2",
    types: &[Type::UUID, Type::INT8],
};

/// The head beside each row, or beside nulls. One statement sees both at the same moment.
const READ_ROWS: Sql = Sql {
    text: concat!(
        "SELECT h.version, h.checksum, h.is_open, e.entry, e.version, e.is_removal, e.change
        FROM queen.access_head h LEFT JOIN (
            SELECT *, sum(octet_length(change)) OVER (ORDER BY version) - octet_length(change) AS bytes_before
            FROM (SELECT * FROM queen.access_entry WHERE tenant = $1 AND version > $2 ORDER BY version LIMIT $3) page
        ) e ON e.bytes_before < $4
        WHERE h.tenant = $1 AND ",
        is_restored!()
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8],
};

/// Moves the head from `$2` and `$3` on, and returns a row if it did. All writers of a tenant take turns at its head.
const STORE_ROWS: Sql = Sql {
    text: "WITH added AS (
            INSERT INTO queen.access_head (tenant, version, checksum, is_open) SELECT $1, $4, $5, $6 WHERE $2 = 0
            ON CONFLICT DO NOTHING RETURNING 1),
        moved AS (
            UPDATE queen.access_head SET version = $4, checksum = $5, is_open = $6
            WHERE tenant = $1 AND version = $2 AND checksum IS NOT DISTINCT FROM $3 RETURNING 1),
        done AS (SELECT FROM added UNION ALL SELECT FROM moved),
        put AS (
            INSERT INTO queen.access_entry (tenant, version, entry, is_removal, change)
            SELECT $1, r.* FROM unnest($7, $8, $9, $10) r WHERE EXISTS (SELECT FROM done)
            ON CONFLICT (entry, tenant) DO UPDATE
            SET version = excluded.version, is_removal = excluded.is_removal, change = excluded.change),
        expired AS (
            DELETE FROM queen.access_entry
            WHERE tenant = $1 AND version > $11 AND version <= $12 AND is_removal AND entry <> ALL ($8)
                AND EXISTS (SELECT FROM done))
        SELECT FROM done",
    types: &[
        Type::UUID,
        Type::INT8,
        Type::INT8,
        Type::INT8,
        Type::INT8,
        Type::BOOL,
        Type::INT8_ARRAY,
        Type::BYTEA_ARRAY,
        Type::BOOL_ARRAY,
        Type::TEXT_ARRAY,
        Type::INT8,
        Type::INT8,
    ],
};

impl Run<HasUsers> for Db<'_> {
    async fn run(&self, _: &HasUsers) -> Result<bool, QueryError> {
        self.session.finds(&HAS_USERS, &[]).await
    }
}

impl Run<SumUserHeads> for Db<'_> {
    async fn run(&self, _: &SumUserHeads) -> Result<HeadSums, QueryError> {
        let row = self.session.row(&SUM_HEADS, &[]).await?;
        Ok(HeadSums([get(&row, 0)?, get(&row, 1)?, get(&row, 2)?]))
    }
}

impl Run<ListUserHeads> for Db<'_> {
    async fn run(&self, ListUserHeads { after }: &ListUserHeads) -> Result<Vec<(TenantId, Head)>, QueryError> {
        let parameters: Parameters<'_> = &[&after.map(Id::from), &i64::from(PAGE_ROWS)];
        self.session.rows(&LIST_HEADS, parameters, |row| Ok((tenant(row, 3)?, head(row)?))).await
    }
}

impl Run<ReadUserRows> for Db<'_> {
    async fn run(&self, &ReadUserRows { tenant, after }: &ReadUserRows) -> Result<(Head, Vec<Row>), QueryError> {
        let parameters: Parameters<'_> =
            &[&Id::from(tenant), &after.cast_signed(), &i64::from(PAGE_ROWS), &i64::from(PAGE_BYTES)];
        let found = self.session.query(&READ_ROWS, parameters).await?;
        let head = found.first().map_or(Ok(Head::EMPTY), head)?;
        let mut rows: Vec<_> = decode(found, entry_row).await?.into_iter().flatten().collect();
        rows.sort_by_key(|row| row.version);
        Ok((head, rows))
    }
}

impl Run<StoreUserRows> for Db<'_> {
    async fn run(&self, StoreUserRows { step }: &StoreUserRows) -> Result<bool, QueryError> {
        let Step { tenant, before, after, rows } = &**step;
        let versions: Vec<_> = rows.iter().map(|row| row.version.cast_signed()).collect();
        let entries: Vec<_> = rows.iter().map(|row| &row.entry[..]).collect();
        let removals: Vec<_> = rows.iter().map(|row| row.is_removal).collect();
        let changes: Vec<_> = rows.iter().map(|row| row.change.as_str()).collect();
        let [expired_after, expired_until] = step.expired();
        let parameters: Parameters<'_> = &[
            &Id::from(*tenant),
            &before.version.cast_signed(),
            &before.checksum,
            &after.version.cast_signed(),
            &after.checksum,
            &after.is_open,
            &versions,
            &entries,
            &removals,
            &changes,
            &expired_after,
            &expired_until,
        ];
        self.session.finds(&STORE_ROWS, parameters).await
    }
}

fn head(row: &tokio_postgres::Row) -> Result<Head, QueryError> {
    Ok(Head { version: count(row, 0)?, checksum: get(row, 1)?, is_open: get(row, 2)? })
}

fn entry_row(row: &tokio_postgres::Row) -> Result<Option<Row>, QueryError> {
    let Some(entry) = get::<Option<&[u8]>>(row, 3)? else { return Ok(None) };
    let entry = entry.try_into().map_err(|_| QueryError::Rejected("an entry of access_entry is damaged".into()))?;
    Ok(Some(Row { entry, version: count(row, 4)?, is_removal: get(row, 5)?, change: get(row, 6)? }))
}
