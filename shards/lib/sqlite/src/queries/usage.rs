//! What tenants have asked of durable queues.

use queen_contracts::{
    DurableUsage,
    queries::{Run, reads::ListUsage, writes::AddUsage},
};
use queen_ids::TenantId;
use rusqlite::{Result, Row, params};

use super::{File, FileReader, columns};
use crate::sql::Sql;

impl Run<AddUsage> for File<'_> {
    async fn run(&self, AddUsage { used }: &AddUsage) -> Result<Vec<(TenantId, DurableUsage)>> {
        let mut statement = self.connection.prepare_cached(
            "INSERT INTO durable_usage AS u (tenant_id, requests, messages, bytes) VALUES (?1, ?2, ?3, ?4)
         ON CONFLICT (tenant_id) DO UPDATE SET requests = u.requests + excluded.requests,
             messages = u.messages + excluded.messages, bytes = u.bytes + excluded.bytes
         RETURNING tenant_id, requests, messages, bytes",
        )?;
        let sums = used.iter().map(|(tenant, usage)| {
            let DurableUsage { requests, messages, bytes } = *usage;
            let [requests, messages, bytes] = [requests, messages, bytes].map(u64::cast_signed);
            statement.query_row(params![tenant.0, requests, messages, bytes], row)
        });
        sums.collect()
    }
}

impl Run<ListUsage> for FileReader<'_> {
    async fn run(&self, ListUsage { after, limit }: &ListUsage) -> Result<Vec<(TenantId, DurableUsage)>> {
        let sql = "SELECT tenant_id, requests, messages, bytes FROM durable_usage WHERE tenant_id > coalesce(?1, x'')
            ORDER BY tenant_id LIMIT ?2";
        self.connection.all(sql, params![after.map(|tenant| tenant.0), limit], row)
    }
}

fn row(row: &Row<'_>) -> Result<(TenantId, DurableUsage)> {
    let [requests, messages, bytes] = [columns::count(row, 1)?, columns::count(row, 2)?, columns::count(row, 3)?];
    Ok((TenantId(row.get(0)?), DurableUsage { requests, messages, bytes }))
}
