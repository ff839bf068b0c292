//! Write caching: which batches the store may answer before the disk has them, and what follows when it may have lost some.
//!
//! Nobody remembers what was lost. So after a [`Restart`], each partition that may have had such writes gets a new leader
//! epoch at its end. That happens when its row is first read, as for any other [loss](super::losses), and before anything
//! is appended. A start therefore costs the same however many partitions there are.

use std::collections::BTreeSet;

use super::{
    Log,
    batch::Plan,
    table::{PartitionSlot, QueueSlot},
};
use crate::{
    id::QueueId,
    kafka::epochs::{LeaderEpochs, Restart},
    store::JobId,
};

/// The last restart of the store.
#[derive(Debug, Default)]
pub(super) struct LastRestart {
    restart: Restart,
    /// The last job that had started when it became known.
    known_by: JobId,
    /// The queues that were cached without write caching then. Another broker may have turned it on.
    unchecked: BTreeSet<QueueId>,
}

impl<T: Copy> Log<T> {
    /// Whether the store may answer a batch before the disk has it. Kafka's transactions would not be atomic then, and a
    /// dead letter may be the last copy of its message.
    pub(super) fn may_be_cached(&self, plan: &Plan) -> bool {
        let caches = |partition| self.cache.queue_of(partition).row.options.write_caching();
        plan.appends.iter().all(|append| caches(append.partition) && !append.transactions.any)
            && plan.cursors.iter().all(|cursor| caches(cursor.partition) && cursor.dead.is_none())
    }

    /// Tells the log of the store's last restart, before it gets any outcome from after that. The store itself must not
    /// write what it was sent before.
    pub fn store_has_restarted(&mut self, restart: Restart) {
        if self.losses.last.restart == restart {
            return;
        }
        let rows = self.cache.queues().map(|(_, queue)| &queue.row);
        let unchecked = rows.filter(|row| !row.options.may_have_cached_writes()).map(|row| row.id).collect();
        self.losses.last = LastRestart { restart, known_by: self.jobs.last(), unchecked };
        // These writes may follow lost messages, or take their offsets in the old epoch.
        let unsent = self.commits.take_unsent();
        self.give_back(unsent, None);
        for bundle in self.bundles.take_unsent() {
            self.bundle_rejected(bundle, None);
        }
        self.store_was_replaced();
    }

    /// The time of the last restart, if the partition with this number and these epochs needs an epoch for it.
    pub(super) fn restart_without_epoch(&self, queue: QueueSlot, number: u64, epochs: &LeaderEpochs) -> Option<i64> {
        let Restart { at_us, last_partition } = self.losses.last.restart;
        let is_lacking = number <= last_partition && epochs.restart_us() < at_us;
        (is_lacking && self.cache[queue].row.options.may_have_cached_writes()).then_some(at_us)
    }

    /// Has a partition that was just cached get its epoch for the last restart, if it needs one.
    pub(super) fn check_for_restart(&mut self, key: PartitionSlot) {
        let row = &self.cache[key];
        if self.restart_without_epoch(row.queue, row.number, &row.epochs).is_some() {
            self.suspect_restart(key);
        } else if self.losses.last.unchecked.contains(&self.cache.queue_of(key).row.id) {
            // It is read again with its queue.
            self.cache[key].stale = true;
        }
    }

    /// The offset at which a partition may last have lost cached writes, or 0.
    pub(super) fn cached_writes_lost_at(&self, key: PartitionSlot) -> u64 {
        let epochs = &self.cache[key].epochs;
        if epochs.restart_us() > 0 { epochs.current_start() } else { 0 }
    }

    /// Notes that a queue's row has been read.
    pub(super) fn queue_checked(&mut self, id: QueueId) {
        if self.jobs.current() > self.losses.last.known_by {
            self.losses.last.unchecked.remove(&id);
        }
    }
}
