//! What tenants have asked of durable queues.

use queen_contracts::{
    DurableUsage,
    queries::{Run, reads::ListUsage, writes::AddUsage},
};
use queen_ids::TenantId;
use tokio_postgres::{Row, types::Type};

use super::{
    Db,
    values::{Id, count, tenant},
};
use crate::connection::session::{QueryError, Sql};

/// Rows are locked in the order of the tenants, so that brokers do not wait for each other in a circle.
const ADD: Sql = Sql {
    text: "INSERT INTO queen.durable_usage AS u (tenant_id, requests, messages, bytes)
        SELECT t.tenant_id, t.requests, t.messages, t.bytes
        FROM unnest($1::uuid[], $2::int8[], $3::int8[], $4::int8[]) AS t(tenant_id, requests, messages, bytes)
        ORDER BY t.tenant_id
        ON CONFLICT (tenant_id) DO UPDATE SET requests = u.requests + excluded.requests,
            messages = u.messages + excluded.messages, bytes = u.bytes + excluded.bytes
        RETURNING tenant_id, requests, messages, bytes",
    types: &[Type::UUID_ARRAY, Type::INT8_ARRAY, Type::INT8_ARRAY, Type::INT8_ARRAY],
};
const LOAD: Sql = Sql {
    text: "SELECT tenant_id, requests, messages, bytes FROM queen.durable_usage
        WHERE tenant_id >= coalesce($1, '00000000-0000-0000-0000-000000000000') AND tenant_id IS DISTINCT FROM $1
        ORDER BY tenant_id LIMIT $2",
    types: &[Type::UUID, Type::INT8],
};

impl Run<AddUsage> for Db<'_> {
    async fn run(&self, AddUsage { used }: &AddUsage) -> Result<Vec<(TenantId, DurableUsage)>, QueryError> {
        let tenants: Vec<_> = used.iter().map(|(tenant, _)| Id::from(*tenant)).collect();
        let column = |of: fn(&DurableUsage) -> u64| used.iter().map(|(_, usage)| of(usage).cast_signed()).collect();
        let columns: [Vec<i64>; 3] =
            [column(|usage| usage.requests), column(|usage| usage.messages), column(|usage| usage.bytes)];
        self.session.rows(&ADD, &[&tenants, &columns[0], &columns[1], &columns[2]], row).await
    }
}

impl Run<ListUsage> for Db<'_> {
    async fn run(&self, &ListUsage { after, limit }: &ListUsage) -> Result<Vec<(TenantId, DurableUsage)>, QueryError> {
        self.session.rows(&LOAD, &[&after.map(Id::from), &i64::from(limit)], row).await
    }
}

fn row(row: &Row) -> Result<(TenantId, DurableUsage), QueryError> {
    let usage = DurableUsage { requests: count(row, 1)?, messages: count(row, 2)?, bytes: count(row, 3)? };
    Ok((tenant(row, 0)?, usage))
}
