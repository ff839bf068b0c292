//! Holds keys, timers, traces and the state of streams to their tenant's limit on stored bytes.
//!
//! Only the log knows whether a write makes a key or a timer grow. So a transaction gets what is left of the limit, and
//! its answer tells what it has used. Until then it counts with all that it could add.

use hashbrown::HashMap;
use queen_contracts::{DurableUsage, store::StoreEvent};
use queen_fabric::port::Ticket;
use queen_ids::TenantId;
use queen_model::{
    key::KeyOp,
    quota::{RESERVED_BYTES_MIN, StoredBytes},
    request::{Answer, Request},
    transaction::TransactionOutcome,
};

use super::{Role, usage::durable_limits};

/// The writes in progress of tenants with a limit.
#[derive(Default)]
pub(super) struct StorageQuota {
    by_request: HashMap<Ticket, (TenantId, StoredBytes)>,
    /// Their sums, unless those are 0.
    by_tenant: HashMap<TenantId, StoredBytes>,
    /// What each write of any tenant has been [counted](super::usage::UsageState::count) with.
    counted: HashMap<Ticket, (TenantId, DurableUsage, u64)>,
}

impl Role {
    fn max_stored_bytes(&self, tenant: TenantId) -> Option<u64> {
        durable_limits(&self.control).get(&tenant)?.max_stored_bytes
    }

    /// Marks a transaction that writes keys, timers or state of a tenant with a limit. It has to read all that it replaces.
    pub(super) fn mark_limited(&self, request: &mut Request) {
        if let Request::Transaction(transaction) = request
            && (!transaction.timers.ops.is_empty()
                || transaction.cycle().is_some_and(|cycle| !cycle.changes.is_empty())
                || transaction.keys.iter().any(|op| matches!(op, KeyOp::Write { .. })))
        {
            transaction.storage_left = self.max_stored_bytes(transaction.tenant).map(|_| StoredBytes::default());
        }
    }

    /// Gives a marked transaction what is left of the limit, or counts a trace.
    pub(super) fn limit_growth(&mut self, ticket: Ticket, request: &mut Request) {
        match request {
            Request::Trace { tenant, trace } if self.max_stored_bytes(*tenant).is_some() => {
                self.add_stored(*tenant, StoredBytes::of_trace(trace));
            }
            Request::Transaction(transaction) if transaction.storage_left.is_some() => {
                let tenant = transaction.tenant;
                let most = self.max_stored_bytes(tenant).unwrap_or(u64::MAX).min(i64::MAX.unsigned_abs());
                let mut left = StoredBytes {
                    counted: most.cast_signed() - DurableUsage::of_messages(&transaction.pushes).bytes.cast_signed(),
                    reserved: most.max(RESERVED_BYTES_MIN).cast_signed(),
                };
                left -= self.usage.stored(tenant);
                let in_progress = self.storage_quota.by_tenant.entry(tenant).or_default();
                left -= *in_progress;
                let added = StoredBytes::most_added_by(transaction);
                *in_progress += added;
                transaction.storage_left = Some(left);
                self.storage_quota.by_request.insert(ticket, (tenant, added));
            }
            _ => {}
        }
    }

    /// Counts a request towards its tenant's usage, until it turns out to be refused.
    pub(super) fn count_usage(&mut self, ticket: Ticket, request: &Request) {
        self.storage_quota.counted.extend(self.usage.count(request).map(|counted| (ticket, counted)));
    }

    /// Counts what a request has added or freed.
    pub(super) fn count_growth(&mut self, ticket: Ticket, answer: &Answer) {
        if let Some((tenant, messages, bytes)) = self.storage_quota.counted.remove(&ticket)
            && answer.is_refusal()
        {
            self.usage.refund(tenant, messages);
            if self.max_stored_bytes(tenant).is_some() {
                self.add_stored(tenant, StoredBytes { counted: -bytes.cast_signed(), reserved: 0 });
            }
        }
        let StorageQuota { by_request, by_tenant, .. } = &mut self.storage_quota;
        if by_request.is_empty() {
            return;
        }
        let Some((tenant, most)) = by_request.remove(&ticket) else { return };
        let in_progress = by_tenant.entry(tenant).or_default();
        *in_progress -= most;
        if *in_progress == StoredBytes::default() {
            by_tenant.remove(&tenant);
        }
        if let Answer::Transaction(TransactionOutcome::Committed(committed)) = answer {
            self.add_stored(tenant, committed.growth);
        }
    }

    /// Counts bytes, and tells the shards at once.
    fn add_stored(&mut self, tenant: TenantId, bytes: StoredBytes) {
        self.usage.add_stored(tenant, bytes);
        if bytes.counted != 0 {
            (self.on_event)(StoreEvent::Stored { tenant, bytes: self.usage.stored(tenant).counted.unsigned_abs() });
        }
    }
}
