//! The targets of a node's ephemeral queues. Only one shard has a queue's declaration, but all of them count its calls.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use arc_swap::ArcSwap;
use queen_ids::TenantId;
use queen_sla::Target;

/// A change copies one list.
const LISTS: usize = 256;

/// A target, and a number that tells it from an equal one that was removed in between.
pub(super) type Version = (Target, u64);

#[derive(Clone, Debug)]
struct Row {
    tenant: TenantId,
    queue: Arc<str>,
    version: Version,
}

#[derive(Debug)]
pub(crate) struct Targets {
    lists: Box<[ArcSwap<Vec<Row>>]>,
    changes: AtomicU64,
}

impl Default for Targets {
    fn default() -> Self {
        Self { lists: (0..LISTS).map(|_| ArcSwap::default()).collect(), changes: AtomicU64::new(0) }
    }
}

impl Targets {
    /// Called by the shard that has the declaration.
    pub(crate) fn set(&self, tenant: TenantId, queue: &str, target: Option<Target>) {
        if self.of(tenant, queue).map(|(known, _)| known) == target {
            return;
        }
        let row = target.map(|target| Row { tenant, queue: queue.into(), version: (target, self.changes()) });
        self.list(tenant, queue).rcu(|rows| {
            let others = rows.iter().filter(|row| (row.tenant, &*row.queue) != (tenant, queue));
            others.chain(&row).cloned().collect::<Vec<_>>()
        });
        self.changes.fetch_add(1, Ordering::Release);
    }

    /// What was read after this holds until it grows.
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    pub(super) fn of(&self, tenant: TenantId, queue: &str) -> Option<Version> {
        let rows = self.list(tenant, queue).load();
        rows.iter().find(|row| (row.tenant, &*row.queue) == (tenant, queue)).map(|row| row.version)
    }

    fn list(&self, tenant: TenantId, queue: &str) -> &ArcSwap<Vec<Row>> {
        &self.lists[queen_fabric::slice::slice(tenant, queue) as usize % LISTS]
    }
}
