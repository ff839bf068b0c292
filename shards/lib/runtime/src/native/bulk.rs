//! The tasks that have spent their budget and want more. Tenants take turns, and so do the tasks of each.

use std::collections::{BTreeMap, VecDeque};

use async_task::Runnable;

#[derive(Default)]
pub(super) struct BulkQueue {
    /// None of the queues is empty.
    tenants: BTreeMap<u64, VecDeque<Runnable>>,
    /// The next turn is that of the first tenant from this number on.
    next_tenant: u64,
}

impl BulkQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.tenants.is_empty()
    }

    pub(super) fn push(&mut self, tenant: u64, task: Runnable) {
        self.tenants.entry(tenant).or_default().push_back(task);
    }
}

impl Iterator for BulkQueue {
    type Item = Runnable;

    fn next(&mut self) -> Option<Runnable> {
        let (&tenant, _) = self.tenants.range(self.next_tenant..).chain(&self.tenants).next()?;
        self.next_tenant = tenant.wrapping_add(1);
        let tasks = self.tenants.get_mut(&tenant)?;
        let task = tasks.pop_front();
        if tasks.is_empty() {
            self.tenants.remove(&tenant);
        }
        task
    }
}
