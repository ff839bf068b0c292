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
use rusqlite::{Connection, Result, params};

use super::{File, FileReader, columns};
use crate::sql::Sql;

impl Run<HasUsers> for FileReader<'_> {
    async fn run(&self, _: &HasUsers) -> Result<bool> {
        self.connection.has_row("SELECT 1 FROM access_head WHERE checksum IS NOT 0", [])
    }
}

impl Run<SumUserHeads> for FileReader<'_> {
    async fn run(&self, _: &SumUserHeads) -> Result<HeadSums> {
        let sql =
            "SELECT count(checksum), coalesce(sum(version), 0), coalesce(sum(checksum >> 32), 0) FROM access_head";
        self.connection.one(sql, [], |row| Ok(HeadSums([row.get(0)?, row.get(1)?, row.get(2)?])))
    }
}

impl Run<ListUserHeads> for FileReader<'_> {
    async fn run(&self, ListUserHeads { after }: &ListUserHeads) -> Result<Vec<(TenantId, Head)>> {
        let sql = "SELECT version, checksum, is_open, tenant FROM access_head WHERE tenant > coalesce(?1, x'')
            ORDER BY tenant LIMIT ?2";
        let parameters = params![after.map(|tenant| tenant.0), PAGE_ROWS];
        self.connection.all(sql, parameters, |row| Ok((TenantId(row.get(3)?), head(row)?)))
    }
}

impl Run<ReadUserRows> for FileReader<'_> {
    async fn run(&self, &ReadUserRows { tenant, after }: &ReadUserRows) -> Result<(Head, Vec<Row>)> {
        let snapshot = self.connection.unchecked_transaction()?;
        let head = head_of(&snapshot, tenant)?;
        let mut statement = snapshot.prepare_cached(
            "SELECT entry, version, is_removal, change FROM access_entry WHERE tenant = ?1 AND version > ?2
            ORDER BY version LIMIT ?3",
        )?;
        let mut found = statement.query(params![tenant.0, after.cast_signed(), PAGE_ROWS])?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES as usize
            && let Some(row) = found.next()?
        {
            // Damaged text is left to the checksum, whose error says what to do.
            let change = String::from_utf8_lossy(row.get_ref(3)?.as_bytes()?).into_owned();
            bytes += change.len();
            rows.push(Row { entry: row.get(0)?, version: columns::count(row, 1)?, is_removal: row.get(2)?, change });
        }
        Ok((head, rows))
    }
}

impl Run<StoreUserRows> for File<'_> {
    async fn run(&self, StoreUserRows { step }: &StoreUserRows) -> Result<bool> {
        let Step { tenant, before, after, rows } = &**step;
        if head_of(self.connection, *tenant)? != *before {
            return Ok(false);
        }
        let sql = "INSERT OR REPLACE INTO access_head (tenant, version, checksum, is_open) VALUES (?1, ?2, ?3, ?4)";
        self.connection.change(sql, params![tenant.0, after.version.cast_signed(), after.checksum, after.is_open])?;
        let mut put = self.connection.prepare_cached(
            "INSERT OR REPLACE INTO access_entry (tenant, version, entry, is_removal, change) VALUES (?1, ?2, ?3, ?4, ?5)",
        )?;
        for Row { entry, version, is_removal, change } in rows {
            put.execute(params![tenant.0, version.cast_signed(), entry, is_removal, change])?;
        }
        let sql = "DELETE FROM access_entry WHERE tenant = ?1 AND version > ?2 AND version <= ?3 AND is_removal";
        let [after, until] = step.expired();
        self.connection.change(sql, params![tenant.0, after, until])?;
        Ok(true)
    }
}

fn head_of(connection: &Connection, tenant: TenantId) -> Result<Head> {
    let sql = "SELECT version, checksum, is_open FROM access_head WHERE tenant = ?1";
    Ok(connection.first(sql, [tenant.0], head)?.unwrap_or(Head::EMPTY))
}

fn head(row: &rusqlite::Row<'_>) -> Result<Head> {
    Ok(Head { version: columns::count(row, 0)?, checksum: row.get(1)?, is_open: row.get(2)? })
}
