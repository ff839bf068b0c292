//! The reads: depth, listing, statistics.

use queen_coop as coop;
use queen_ids::TenantId;

use super::Engine;
use crate::queue::{Partition, Queue};
use crate::types::{Depth, GroupDepth, PartitionDepth, QueueRow, Stats};

/// How far [`Engine::scan_depth`] has come.
#[derive(Default)]
pub struct DepthScan {
    place: u32,
    depth: Depth,
    /// For each slot of a group: its uid, and its pending messages so far.
    pending: Vec<(u32, u64)>,
}

impl DepthScan {
    /// The result of a complete scan.
    pub fn finish(self) -> Depth {
        self.depth
    }
}

impl Engine {
    /// Whether a queue exists.
    pub fn has_queue(&self, tenant: TenantId, queue: &str) -> bool {
        self.find(tenant, queue).is_some()
    }

    /// Whether a queue has partitions in this engine, which hold messages or parked pops.
    pub fn has_partitions(&self, tenant: TenantId, queue: &str) -> bool {
        self.find(tenant, queue).is_some_and(|queue| self.queues[queue].contents.is_some())
    }

    /// Whether a partition holds messages that are still to be consumed.
    pub fn holds_messages(&self, tenant: TenantId, queue: &str, partition: &str) -> bool {
        let Some(queue) = self.find(tenant, queue) else { return false };
        let place = self.find_partition(queue, partition);
        place.is_some_and(|place| self.queues[queue].contents().partition(place).depth > 0)
    }

    /// The depth of one queue, for one group or for all. `None` if there is no such queue. A group that does not exist
    /// has everything pending, because it would start at the oldest message. Reads every cursor, and with a group every
    /// message, to add up the bytes.
    ///
    /// It goes on until the budget is spent, and returns whether the scan is complete. Each partition is counted as it is when
    /// the scan gets there.
    pub fn scan_depth(&self, tenant: TenantId, queue: &str, group: Option<&str>, scan: &mut DepthScan) -> Option<bool> {
        let queue = &self.queues[self.find(tenant, queue)?];
        let (requested, depth) = (group.and_then(|name| queue.find_group(name)), &mut scan.depth);
        scan.pending.resize(queue.groups.len(), (0, 0));
        for slot in queue.group_slots() {
            let (counted, uid) = (&mut scan.pending[usize::from(slot)], queue.group(slot).uid);
            if counted.0 != uid {
                *counted = (uid, depth.pending);
            }
        }
        while let Some(contents) = &queue.contents
            && scan.place < contents.place_limit()
        {
            depth.partitions.reserve(if scan.place == 0 { contents.count as usize } else { 0 });
            if coop::is_spent() {
                return Some(false);
            }
            scan.place += 1;
            let Some(partition) = contents.get(scan.place - 1) else { continue };
            coop::spend_bytes(coop::UNIT_BYTES / 32 * (8 + queue.groups.len()));
            let (pending, bytes) = match requested {
                Some(group) => (partition.pending(group), self.pending_bytes(queue, partition, group)),
                None => (partition.depth, partition.bytes),
            };
            depth.pending += pending;
            depth.bytes += bytes;
            depth.partitions_pending += u64::from(pending > 0);
            depth.partitions.push(PartitionDepth { partition: partition.name().to_owned(), pending, bytes });
            queue.group_slots().for_each(|slot| scan.pending[usize::from(slot)].1 += partition.pending(slot));
        }
        depth.declared = queue.declared.is_some();
        for (group, &(_, pending)) in queue.groups.iter().zip(&scan.pending) {
            depth.groups.extend(group.as_ref().map(|group| GroupDepth {
                group: group.name().to_owned(),
                pending,
                skipped: group.skipped,
            }));
        }
        Some(true)
    }

    /// The same at once, for callers without a budget.
    #[cfg(any(test, feature = "invariants"))]
    pub fn depth(&self, tenant: TenantId, queue: &str, group: Option<&str>) -> Option<Depth> {
        let mut scan = DepthScan::default();
        assert!(self.scan_depth(tenant, queue, group, &mut scan)?);
        Some(scan.finish())
    }

    fn pending_bytes(&self, queue: &Queue, partition: &Partition, group: u16) -> u64 {
        let has_consumed = partition.pending(group) < partition.depth;
        let Some(cursor) = partition.cursor(group).filter(|_| has_consumed) else { return partition.bytes };
        let floor = partition.floor;
        let counted = partition.ring.iter().filter(|slot| slot.is_counted(queue.group_count));
        counted
            .filter(|slot| {
                slot.sequence >= cursor.next.max(floor)
                    || cursor.returned.contains_key(&slot.sequence)
                    || self.leases.attempts(group, slot.sequence).is_some()
            })
            .map(|slot| slot.span.payload_bytes())
            .sum()
    }

    /// Lists a tenant's queues in pieces. Looks at up to `max_slots` slots from `from` on (0 to start), calls `each`
    /// for every queue found, and returns where to continue, or `None` at the end. Queues that are created or removed
    /// between two pieces may or may not be listed.
    pub fn scan(&self, tenant: TenantId, from: u32, max_slots: u32, each: &mut dyn FnMut(QueueRow<'_>)) -> Option<u32> {
        let end = self.queues.slots();
        let to = end.min(from.saturating_add(max_slots));
        for index in from..to {
            let Some(queue) = self.queues.get(index).filter(|queue| self.tenants.id(queue.tenant) == tenant) else {
                continue;
            };
            let (depth, bytes) = queue.load();
            each(QueueRow {
                queue: queue.name(),
                declared: queue.declared.is_some(),
                depth,
                bytes,
                partitions: queue.contents.as_ref().map_or(0, |contents| u64::from(contents.count)),
                groups: u64::from(queue.group_count),
                drops: queue.drops(),
                limits: *self.limits(index),
            });
        }
        (to < end).then_some(to)
    }

    /// Totals and gauges, all from counters.
    pub fn stats(&self) -> Stats {
        Stats {
            pushed: self.totals.pushed,
            popped: self.totals.popped,
            acked: self.totals.acked,
            dropped: self.totals.dropped,
            late_replies: self.totals.late_replies,
            messages: self.totals.messages,
            payload_bytes: self.totals.payload_bytes,
            memory_bytes: self.memory,
            queues: self.queues(),
            declared: self.totals.declared - self.totals.further_parts,
            partitions: self.totals.partitions,
            groups: self.totals.groups,
            parked: u64::from(self.waiters.parked_here()),
            inboxes: u64::from(self.inboxes.len()),
            leases: u64::from(self.leases.len()),
        }
    }
}
