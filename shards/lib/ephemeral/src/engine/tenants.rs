//! The limits of tenants. The shard sets them; pushes, pops and declarations enforce them.

use queen_ids::TenantId;

use super::Engine;
use crate::slab::NONE;
use crate::types::{TenantLimit, TenantUsage};

impl Engine {
    /// Sets a tenant's limits in this engine. `None`, the default, is no limit. A limit below the current usage removes
    /// nothing: pushes, and calls that would create queues, are refused until the usage is below the limit. The default
    /// tenant's usage is not counted and only the node's limits apply to it, so a limit for it is ignored.
    pub fn set_tenant_limit(&mut self, tenant: TenantId, limit: Option<TenantLimit>) {
        self.tenants.set_limit(tenant, limit);
    }

    /// A tenant's usage in this engine; zero for the default tenant.
    pub fn tenant_usage(&self, tenant: TenantId) -> TenantUsage {
        let record = self.tenants.find(tenant).and_then(|tenant| self.tenants.get(tenant));
        record.map_or(TenantUsage { bytes: 0, queues: 0 }, |record| record.usage)
    }

    /// The tenants that have a limit, in no particular order, and their usage. Goes through all tenants.
    pub fn limited_tenants(&self) -> impl Iterator<Item = (TenantId, TenantUsage)> {
        let limited = self.tenants.iter().filter(|(_, record)| record.limit.is_some());
        limited.map(|(tenant, record)| (tenant, record.usage))
    }

    /// Removes the tenant's queue that has been idle longest, if it has an idle one.
    pub fn remove_idle_queue(&mut self, tenant: TenantId) {
        if let Some(idle) = self.longest_idle(tenant) {
            self.remove_queue(idle);
        }
    }

    /// Whether a tenant has a queue that would be removed to make room for another.
    pub fn has_idle_queue(&self, tenant: TenantId) -> bool {
        self.longest_idle(tenant).is_some()
    }

    fn longest_idle(&self, tenant: TenantId) -> Option<u32> {
        Some(self.tenants.get(self.tenants.find(tenant)?)?.idle.head).filter(|&idle| idle != NONE)
    }

    /// Removes the tenant's idle queues, longest idle first, until it may have one more queue. Returns whether it may.
    pub(super) fn make_tenant_room(&mut self, tenant: TenantId) -> bool {
        let Some(tenant) = self.tenants.find(tenant) else { return true };
        while let Some(record) = self.tenants.get(tenant)
            && let Some(limit) = record.limit
            && record.usage.queues >= limit.queues
        {
            let idle = record.idle.head;
            if idle == NONE {
                return false;
            }
            self.remove_queue(idle);
        }
        true
    }

    /// By how many payload bytes `more` would exceed the limit of the owner of `queue`, or of `tenant` if there is no
    /// queue yet.
    pub(super) fn bytes_over(&self, tenant: TenantId, queue: Option<u32>, more: u64) -> u64 {
        let tenant = queue.map_or_else(|| self.tenants.find(tenant), |queue| Some(self.queues[queue].tenant));
        let Some(record) = tenant.and_then(|tenant| self.tenants.get(tenant)) else { return 0 };
        record.limit.map_or(0, |limit| (record.usage.bytes + more).saturating_sub(limit.bytes))
    }
}
