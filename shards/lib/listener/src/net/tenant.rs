//! Counts what a tenant holds on all shards of a node, such as connections, against a limit.

use std::{
    cell::{Cell, RefCell},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use queen_ids::TenantId;

/// The number of a tenant's permits of one kind. Only tenants with a limit are counted, so others pay for no atomic.
#[derive(Debug, Default)]
pub struct TenantCount(Arc<AtomicU64>);

/// Counts until it is dropped.
#[derive(Debug)]
pub struct TenantPermit(Arc<AtomicU64>);

/// A tenant holds as much as its limit allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AtLimit(
    /// The limit.
    pub u64,
);

/// A permit, or `None` for a tenant without a limit.
pub type Permitted = Result<Option<TenantPermit>, AtLimit>;

impl TenantCount {
    /// Takes a permit.
    ///
    /// # Errors
    /// There are `limit` permits already.
    pub fn take(&self, limit: u64) -> Result<TenantPermit, AtLimit> {
        let taken = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |held| (held < limit).then_some(held + 1));
        taken.map(|_| TenantPermit(Arc::clone(&self.0))).map_err(|_| AtLimit(limit))
    }

    /// Whether there is no permit.
    pub fn is_zero(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }
}

impl Drop for TenantPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The tenant that a connection counts for: that of its latest request, since a proxy may send those of several.
#[derive(Debug, Default)]
pub struct ConnectionTenant {
    counted: RefCell<Option<(TenantId, TenantPermit)>>,
    is_refused: Cell<bool>,
}

impl ConnectionTenant {
    /// Makes the connection count for a tenant, with a permit from `take` unless it has one.
    ///
    /// # Errors
    /// That of `take`. The connection then has to be closed.
    pub fn set(&self, tenant: TenantId, take: impl FnOnce() -> Permitted) -> Result<(), AtLimit> {
        let mut counted = self.counted.borrow_mut();
        if counted.as_ref().is_none_or(|(before, _)| *before != tenant) {
            *counted = take().inspect_err(|_| self.is_refused.set(true))?.map(|permit| (tenant, permit));
        }
        Ok(())
    }

    /// Whether [`set`](Self::set) has failed.
    pub fn is_refused(&self) -> bool {
        self.is_refused.get()
    }
}
