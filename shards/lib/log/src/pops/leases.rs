//! Where leases are. A store has no index of them, because that would cost every pop and every ack a write. So without
//! this, it has to look at all cursors to extend a lease or to check one.
//!
//! A lease gets all its cursors in one commit, and then only loses some. So a list that was complete once stays so, and any
//! list may be dropped as a whole.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use queen_model::{
    id::{LeaseId, PartitionId, Uuid},
    row::CursorRow,
    store::CursorName,
};

/// Beyond this many cursors, the oldest leases are forgotten. Most of those have ended at another broker.
const CURSORS_MAX: usize = 32_768;

/// The cursors of the leases that this broker has granted or looked up, each with its group.
#[derive(Debug, Default)]
pub(crate) struct Leases(BTreeMap<(LeaseId, PartitionId), Arc<str>>);

fn keys_of(lease: LeaseId) -> RangeInclusive<(LeaseId, PartitionId)> {
    (lease, Uuid([0; 16]))..=(lease, Uuid([u8::MAX; 16]))
}

impl Leases {
    /// Notes all cursors that have a lease.
    pub(crate) fn add(&mut self, lease: LeaseId, cursors: impl Iterator<Item = CursorName>) {
        self.0.extend(cursors.map(|(partition, group)| ((lease, partition), group)));
        while self.0.len() > CURSORS_MAX
            && let Some((&(oldest, _), _)) = self.0.first_key_value()
        {
            self.0.extract_if(keys_of(oldest), |_, _| true).for_each(drop);
        }
    }

    /// The same with what the store has found of one lease.
    pub(crate) fn add_rows(&mut self, rows: &[CursorRow]) {
        if let Some(lease) = rows.first().and_then(|row| row.lease) {
            self.add(lease.id, rows.iter().map(|row| (row.partition, Arc::clone(&row.group))));
        }
    }

    /// Notes that a cursor no longer has a lease.
    pub(crate) fn remove(&mut self, lease: LeaseId, partition: PartitionId) {
        self.0.remove(&(lease, partition));
    }

    /// Whether the cursors of a lease are known.
    pub(crate) fn knows(&self, lease: LeaseId) -> bool {
        self.0.range(keys_of(lease)).next().is_some()
    }

    /// The cursors that may have a lease, sorted. Empty if they are unknown.
    pub(crate) fn cursors(&self, lease: LeaseId) -> Vec<CursorName> {
        self.0.range(keys_of(lease)).map(|(&(_, partition), group)| (partition, Arc::clone(group))).collect()
    }
}
