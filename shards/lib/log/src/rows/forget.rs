//! Removal of cached queues and partitions that are gone from the store or were created again, and of messages that the
//! store has lost.
//!
//! A store that was restored, or a standby that took over, may lack the last commits. Other brokers may then write new
//! messages at the same offsets. So the cached messages of a partition only count while the store has the same segment
//! at their end.

use queen_model::id::PartitionId;

use super::{PartitionSlot, QueueSlot};
use crate::{Core, Feature, Wait, groups::CursorState, ops::Awaited};

impl<F: Feature> Core<F> {
    /// Removes a queue and everything in it, so that its name is read again. If something in it is part of a commit,
    /// the queue stays in the cache without its name until that is done. So does a [large](super::doomed) one for some turns.
    pub(crate) fn forget_queue(&mut self, key: QueueSlot) {
        if self.cache.has_queue(key) && !self.doomed.has(key) && self.doom(key) {
            self.topics.forget(key, &mut self.ops);
        } else {
            self.forget_queue_now(key);
        }
    }

    /// The same in one piece, unless later turns are at it.
    pub(crate) fn forget_queue_now(&mut self, key: QueueSlot) {
        if !self.cache.has_queue(key) || self.doomed.has(key) {
            return;
        }
        self.topics.forget(key, &mut self.ops);
        self.waitlists.wake_fetches(Awaited::NewPartition(key), &mut self.ops);
        let partitions = self.cache.partitions_of(key);
        self.forget_partitions(key, &partitions);
        let groups = self.cache.groups_of(key);
        let mut waiting = Vec::new();
        let busy = groups.iter().any(|&group| self.groups[group].cursors.values().any(|cursor| cursor.busy));
        for &group in &groups {
            waiting.extend(self.groups[group].parked.drain(..));
        }
        self.cache.release_name(key);
        self.listings.forget(&self.cache[key].row, None);
        if !busy && self.cache[key].partitions.is_empty() {
            for group in groups {
                self.ops.wake(&Wait::Scan(group));
                self.drop_group(group);
            }
            self.drop_queue(key);
        } else {
            self.cache.add_zombie(key);
        }

        // They wait again, for the queue that has the name by then.
        for key in waiting {
            if self.ops.unlist(key) {
                self.ops.make_ready(key);
            }
        }
    }

    /// Removes partitions of a queue, except those that are part of a commit: their rows are read again.
    pub(crate) fn forget_partitions(&mut self, queue: QueueSlot, partitions: &[PartitionSlot]) {
        let groups = self.cache.groups_of(queue);
        let mut waiting = Vec::new();
        for &key in partitions {
            let partition = &mut self.cache[key];
            if partition.inflight.any() || groups.iter().any(|&group| self.groups[group].is_busy(key)) {
                partition.stale = true;
                continue;
            }
            for &group in &groups {
                waiting.extend(self.groups[group].drop_partition(key));
            }
            waiting.extend(self.waitlists.take_fetches(Awaited::Messages(key)));
            self.drop_partition(key);
        }
        for group in groups {
            self.groups[group].sweep();
            self.recount_group(group);
        }
        for op in waiting {
            if self.ops.unlist(op) {
                self.ops.make_ready(op);
            }
        }
    }

    /// Whether the store has lost messages that it had committed. It reports that the log of a partition ends at
    /// `next`; `is_same` tells whether the segment there is the known one. Only an answer to a request that was sent
    /// after everything known about the partition can tell.
    pub(crate) fn has_lost(&self, key: PartitionSlot, next: u64, is_same: bool) -> bool {
        let partition = &self.cache[key];
        (next < partition.next || next == partition.next && !is_same)
            && !partition.inflight.any()
            && self.jobs.current() > partition.known_by
    }

    /// Drops all cached messages, transaction ids and cursors of a partition, because the store has lost some messages.
    /// The log continues from where it ends now.
    pub(crate) fn forget_messages(&mut self, key: PartitionSlot, next: u64, stamp_us: i64) {
        let (id, queue) = (self.cache[key].id, self.cache[key].queue);
        self.reports.add_lost(id);
        self.cache.forget_messages(key, next, stamp_us);
        let partition = &mut self.cache[key];
        (partition.known_by, partition.forgotten_by) = (self.jobs.last(), self.jobs.last());
        for op in self.ops.iter_mut() {
            op.probes.retain(|probe| probe.partition != id);
        }
        for group in self.cache.groups_of(queue) {
            if let Some(cursor) = self.groups[group].cursors.get_mut(&key).filter(|cursor| !cursor.busy) {
                cursor.state = CursorState::Unread;
            }
        }
    }

    /// Removes the queue of a partition that no longer exists in the store: the queue was deleted.
    pub(crate) fn partition_is_gone(&mut self, id: PartitionId) {
        if let Some(key) = self.cache.partition_by_id(id) {
            let queue = self.cache[key].queue;
            self.forget_queue(queue);
        }
    }
}
