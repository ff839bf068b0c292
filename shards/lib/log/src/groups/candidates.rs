//! Keeps the [candidates](super::group) of groups up to date, and wakes those who wait for their messages.

use super::Availability;
use crate::{Core, Feature, GroupSlot, PartitionSlot, QueueSlot, ops::Awaited};

/// How long a group leaves a damaged segment alone.
const DAMAGE_RETRY_US: i64 = 2_000_000;

impl<F: Feature> Core<F> {
    /// Updates a group's candidates for one partition, and wakes a pop if there are messages for it.
    pub(crate) fn evaluate(&mut self, group: GroupSlot, partition: PartitionSlot) {
        let now_us = self.now_us();
        let Some(row) = self.cache.get(partition) else { return };
        let queue = &self.cache[row.queue];
        self.moving.note_log_end((group, partition), row.readable_end());
        let availability = self.groups[group].availability(partition, row, queue, now_us);
        if availability != Availability::Nothing && self.set_aside(group, partition) {
            return;
        }
        let ready = self.set_availability(group, partition, availability);
        self.recount_group(group);
        if ready {
            self.groups[group].wake_parked(partition, &mut self.ops);
        }
    }

    /// Updates the candidates of the groups that have a cached cursor in a partition.
    pub(crate) fn evaluate_groups(&mut self, partition: PartitionSlot) {
        self.update_groups(partition, false);
    }

    /// Updates the candidates of a queue's groups after its delay or its window buffer has changed. That only concerns those
    /// that are held back, since a pop checks the ready ones again.
    pub(crate) fn evaluate_queue(&mut self, queue: QueueSlot) {
        for group in self.cache.groups_of(queue) {
            for partition in self.groups[group].timed.partitions() {
                self.evaluate(group, partition);
            }
        }
        self.reread_timed(queue);
    }

    /// Has the groups of a queue read the evicted partitions again that were held back, since that may have ended.
    pub(crate) fn reread_timed(&mut self, queue: QueueSlot) {
        for group in self.cache.groups_of(queue) {
            self.change_unread(group, |unread| unread.pass_time(i64::MAX));
        }
    }

    /// Updates the candidates for a partition. If it has grown, that concerns the groups without a cached cursor too.
    pub(crate) fn update_groups(&mut self, partition: PartitionSlot, has_grown: bool) {
        for group in self.cache.groups_of(self.cache[partition].queue) {
            if self.groups[group].cursors.contains_key(&partition) {
                self.evaluate(group, partition);
            } else if has_grown {
                self.announce(partition, group);
            }
        }
        self.waitlists.wake_fetches(Awaited::Messages(partition), &mut self.ops);
        self.topics.publish_head(&self.cache[partition], &mut self.ops);
    }

    /// Lets a group try a partition again later, since nothing tells the log when a damaged segment is restored.
    pub(crate) fn put_off_damaged(&mut self, group: GroupSlot, partition: PartitionSlot) {
        let retry_us = self.now_us() + DAMAGE_RETRY_US;
        self.set_availability(group, partition, Availability::Later(retry_us));
    }

    /// Updates the candidates for a partition in which a pop has found nothing. It is not ready, whatever the rows say.
    pub(crate) fn evaluate_or_drop(&mut self, group: GroupSlot, partition: PartitionSlot) {
        let now_us = self.now_us();
        let row = &self.cache[partition];
        let availability = match self.groups[group].availability(partition, row, &self.cache[row.queue], now_us) {
            Availability::Now => Availability::Nothing,
            later => later,
        };
        self.set_availability(group, partition, availability);
    }

    /// Lists a partition as the candidate that it is. Returns whether it can be popped now.
    pub(crate) fn set_availability(&mut self, group: GroupSlot, partition: PartitionSlot, to: Availability) -> bool {
        let is_ready = self.groups[group].update_candidate(partition, to);
        self.deadlines.set_group(group, &mut self.groups[group]);
        is_ready
    }
}
