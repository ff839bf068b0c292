//! Lets tenants take turns while more timers are due than a round holds.
//!
//! A round normally has the oldest timers. If that leaves some, a pass over the tenants follows, in the order of their ids.
//! Each of its rounds begins behind the last tenant of the round before, however many timers that one has left.

use queen_ids::TenantId;
use queen_model::timer::TimerRow;

/// Where a pass stands.
#[derive(Debug, Default)]
pub(super) struct Turns {
    next_tenant: Option<TenantId>,
}

impl Turns {
    /// The first tenant of the next round, if a pass is under way.
    pub(super) fn next_tenant(&self) -> Option<TenantId> {
        self.next_tenant
    }

    /// Takes the rows of a round, and whether more are due behind them.
    pub(super) fn advance(&mut self, rows: &[TimerRow], more: bool) {
        let next = rows.last().filter(|_| more).and_then(|last| match self.next_tenant {
            Some(_) => u128::from_be_bytes(last.tenant.0).checked_add(1),
            None => Some(0),
        });
        self.next_tenant = next.map(|next| TenantId(next.to_be_bytes()));
    }
}
