//! Tenants: their usage, their limits and their idle queues.
//!
//! A tenant has a record while it has queues or a limit. The default tenant never has one: its usage is not counted,
//! and only the node's limits apply to it.

use hashbrown::{DefaultHashBuilder, HashMap};
use queen_ids::TenantId;

use crate::partition::List;
use crate::slab::{NONE, Slab};
use crate::types::{TenantLimit, TenantUsage};

/// A tenant's record.
pub(crate) struct Tenant {
    id: TenantId,
    pub(crate) usage: TenantUsage,
    pub(crate) limit: Option<TenantLimit>,
    /// Its idle queues, longest idle first.
    pub(crate) idle: List,
    /// Its queues that count in another engine, where their first part is.
    further_parts: u64,
}

impl Tenant {
    pub(crate) const fn is_used(&self) -> bool {
        self.usage.queues > 0 || self.further_parts > 0 || self.limit.is_some()
    }
}

/// The records of all tenants. The index [`NONE`] stands for the default tenant.
pub(crate) struct Tenants {
    records: Slab<Tenant>,
    index: HashMap<TenantId, u32>,
}

impl Tenants {
    pub(crate) fn new(hasher: DefaultHashBuilder) -> Self {
        Self { records: Slab::new(), index: HashMap::with_hasher(hasher) }
    }

    /// The record of a tenant, if it has one.
    pub(crate) fn find(&self, id: TenantId) -> Option<u32> {
        if id == TenantId::DEFAULT {
            return None;
        }
        self.index.get(&id).copied()
    }

    pub(crate) fn get(&self, tenant: u32) -> Option<&Tenant> {
        // Most calls are for the default tenant. They skip the lookup.
        if tenant == NONE { None } else { self.records.get(tenant) }
    }

    pub(crate) fn get_mut(&mut self, tenant: u32) -> Option<&mut Tenant> {
        if tenant == NONE { None } else { self.records.get_mut(tenant) }
    }

    /// The id of a record's tenant.
    pub(crate) fn id(&self, tenant: u32) -> TenantId {
        self.get(tenant).map_or(TenantId::DEFAULT, |record| record.id)
    }

    /// The record of a tenant, created if it has none; [`NONE`] for the default tenant.
    fn find_or_insert(&mut self, id: TenantId) -> u32 {
        if id == TenantId::DEFAULT {
            return NONE;
        }
        let records = &mut self.records;
        let usage = TenantUsage { bytes: 0, queues: 0 };
        *self
            .index
            .entry(id)
            .or_insert_with(|| records.insert(Tenant { id, usage, limit: None, idle: List::EMPTY, further_parts: 0 }))
    }

    /// Counts one more queue of a tenant and returns its record.
    pub(crate) fn add_queue(&mut self, id: TenantId) -> u32 {
        let tenant = self.find_or_insert(id);
        if let Some(record) = self.get_mut(tenant) {
            record.usage.queues += 1;
        }
        tenant
    }

    /// Counts one queue less.
    pub(crate) fn remove_queue(&mut self, tenant: u32) {
        if let Some(record) = self.get_mut(tenant) {
            record.usage.queues -= 1;
            self.remove_if_unused(tenant);
        }
    }

    /// Takes one of its queues out of the usage, or puts it back.
    pub(crate) fn count_as_further_part(&mut self, tenant: u32, is_part: bool) {
        if let Some(Tenant { usage: TenantUsage { queues, .. }, further_parts, .. }) = self.get_mut(tenant) {
            let (from, to) = if is_part { (queues, further_parts) } else { (further_parts, queues) };
            *from -= 1;
            *to += 1;
        }
    }

    /// Adds payload bytes to the usage.
    pub(crate) fn add_bytes(&mut self, tenant: u32, bytes: u64) {
        if let Some(record) = self.get_mut(tenant) {
            record.usage.bytes += bytes;
        }
    }

    /// Subtracts payload bytes from the usage.
    pub(crate) fn remove_bytes(&mut self, tenant: u32, bytes: u64) {
        if let Some(record) = self.get_mut(tenant) {
            record.usage.bytes -= bytes;
        }
    }

    /// Sets or removes the limit of a tenant. The default tenant never gets one.
    pub(crate) fn set_limit(&mut self, id: TenantId, limit: Option<TenantLimit>) {
        let tenant = self.find_or_insert(id);
        if let Some(record) = self.get_mut(tenant) {
            record.limit = limit;
            self.remove_if_unused(tenant);
        }
    }

    /// All records.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (TenantId, &Tenant)> {
        (0..self.records.slots()).filter_map(|tenant| self.records.get(tenant)).map(|record| (record.id, record))
    }

    /// Removes the record of a tenant that has neither queues nor a limit.
    fn remove_if_unused(&mut self, tenant: u32) {
        let record = &self.records[tenant];
        if record.is_used() {
            return;
        }
        debug_assert!(record.usage.bytes == 0 && record.idle == List::EMPTY, "a tenant without queues holds nothing");
        self.index.remove(&record.id);
        self.records.remove(tenant);
    }
}
