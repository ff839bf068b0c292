//! What a reset or a deletion has unlinked, and has yet to be freed. Its leases can stay for a while, because no sequence
//! comes again. Its timers name places that may be in use again, so no timer of the state wheel fires until they are gone.

use super::{Engine, LEASE_BYTES, MESSAGE_BYTES};
use crate::paged::Paged;
use crate::{partition::Partition, queue::Contents, slab::NONE};

#[derive(Default)]
pub(super) struct Remains {
    /// By queue. Their spent messages and their leases still count as memory.
    partitions: Vec<Paged<Option<Partition>>>,
    /// Collections that are freed by iterating.
    others: Vec<Box<dyn Iterator<Item = ()> + Send>>,
}

impl Remains {
    pub(super) fn add_contents(&mut self, contents: Contents) {
        let (partitions, others) = contents.into_parts();
        self.partitions.push(partitions);
        self.others.push(Box::new(others));
    }

    pub(super) fn add(&mut self, items: impl ExactSizeIterator + Send + 'static) {
        if items.len() > queen_coop::BUDGET_UNITS {
            self.others.push(Box::new(items.map(drop)));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.others.is_empty()
    }

    /// Spent messages and leases.
    #[cfg(any(test, feature = "invariants"))]
    pub(super) fn counted(&self) -> (u64, u64) {
        let partitions = || self.partitions.iter().flat_map(Paged::iter).flatten();
        let leases = partitions().flat_map(|partition| &partition.cursors).map(|cursor| u64::from(cursor.leased));
        (partitions().map(|partition| u64::from(partition.spent)).sum(), leases.sum())
    }
}

impl Engine {
    /// Frees remains until there are none, or nothing is `left`.
    pub(super) fn free_remains(&mut self, left: &mut usize) {
        while *left > 0 && !self.remains.is_empty() {
            *left -= 1;
            self.free_one_piece();
        }
    }

    fn free_one_piece(&mut self) {
        let Some(partitions) = self.remains.partitions.last_mut() else {
            self.remains.others.pop_if(|items| items.nth(3).is_none());
            return;
        };
        let Some(Some(partition)) = partitions.get_mut(0) else {
            self.remains.partitions.pop_if(|partitions| partitions.pop_front().is_none());
            return;
        };
        if let Some(cursor) = partition.cursors.last_mut()
            && let Some(lease) = self.leases.first(cursor)
        {
            self.leases.remove(cursor, lease.sequence);
            self.memory -= LEASE_BYTES;
            return;
        }
        let timer = if let Some(cursor) = partition.cursors.pop() {
            self.remains.add(cursor.returned.into_iter());
            cursor.lease_timer
        } else {
            self.memory -= u64::from(partition.spent) * MESSAGE_BYTES;
            partitions.pop_front().flatten().map_or(NONE, |partition| partition.ttl_timer)
        };
        if timer != NONE {
            self.state_timers.cancel(timer);
        }
    }
}
