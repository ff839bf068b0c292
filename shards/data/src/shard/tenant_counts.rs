//! Holds tenants to their limits on connections and on waiting pops, which count for all shards of a node together.

use crossbeam_skiplist::SkipMap;
use queen_contracts::Control;
use queen_ids::TenantId;
use queen_listener::net::tenant::{AtLimit, ConnectionTenant, Permitted, TenantCount, TenantPermit};

use crate::shard::{
    Shard,
    error::{ApiError, Code},
};

/// What the tenants with such limits hold.
#[derive(Debug, Default)]
pub(crate) struct TenantCounts {
    connections: SkipMap<TenantId, TenantCount>,
    waiting_pops: SkipMap<TenantId, TenantCount>,
}

impl TenantCounts {
    /// Forgets the tenants that have no limits any more, and hold nothing.
    pub(super) fn forget_unlimited(&self, control: &Control) {
        for entry in self.connections.iter().chain(&self.waiting_pops) {
            if !control.durable_limits.contains_key(entry.key()) && entry.value().is_zero() {
                entry.remove();
            }
        }
    }
}

fn take(counts: &SkipMap<TenantId, TenantCount>, tenant: TenantId, limit: Option<u64>) -> Permitted {
    limit.map(|limit| counts.get_or_insert_with(tenant, TenantCount::default).value().take(limit)).transpose()
}

impl Shard {
    /// Makes a connection count for a tenant. After an error it has to be closed.
    #[inline]
    pub(crate) fn count_connection(&self, connection: &ConnectionTenant, tenant: TenantId) -> Result<(), ApiError> {
        let limit = || self.grants.durable_limits_of(tenant)?.max_connections;
        let counted = connection.set(tenant, || take(&self.node.tenant_counts.connections, tenant, limit()));
        counted.map_err(|AtLimit(limit)| {
            let message = format!("The tenant is at its limit of {limit} connections to this broker (maxConnections)");
            ApiError::new(Code::TenantConnectionLimit, message)
        })
    }

    /// Counts a pop or request that may wait, if its tenant has a limit.
    pub(super) fn count_waiting_pop(&self, tenant: TenantId) -> Result<Option<TenantPermit>, ApiError> {
        let limit = self.grants.durable_limits_of(tenant).and_then(|limits| limits.max_waiting_pops);
        take(&self.node.tenant_counts.waiting_pops, tenant, limit).map_err(|AtLimit(limit)| {
            let message = format!("The tenant is at its limit of {limit} waiting pops and requests (maxWaitingPops)");
            ApiError::new(Code::ParkedLimit, message)
        })
    }
}
