//! Wakes the pops that wait for a group, one at a time.

use std::collections::VecDeque;

use super::Group;
use crate::{OpKey, Operations, PartitionSlot};

impl Group {
    /// Wakes one pop that waits for a partition, which has messages for the group now.
    pub(crate) fn wake_parked<F>(&mut self, partition: PartitionSlot, ops: &mut Operations<F>) {
        if let Some(key) = self.first_waiting(partition, ops) {
            ops.make_ready(key);
        }
    }

    /// Wakes another pop if candidates are left, because the pop that was woken for them is done.
    pub(crate) fn wake_next<F>(&mut self, ops: &mut Operations<F>) {
        self.tidy();
        if let Some(&partition) = self.ready.front() {
            self.wake_parked(partition, ops);
        } else if self.has_unread() {
            self.wake_any(ops);
        }
    }

    /// Wakes one pop that waits for any partition.
    pub(crate) fn wake_any<F>(&mut self, ops: &mut Operations<F>) {
        if let Some(key) = take_first(&mut self.parked, ops) {
            ops.make_ready(key);
        }
    }

    /// Removes and returns the first pop that waits for this partition, or else for any.
    pub(crate) fn first_waiting<F>(&mut self, partition: PartitionSlot, ops: &mut Operations<F>) -> Option<OpKey> {
        let first = self.pinned.get_mut(&partition).and_then(|pinned| take_first(pinned, ops));
        if self.pinned.get(&partition).is_some_and(VecDeque::is_empty) {
            self.pinned.remove(&partition);
        }
        first.or_else(|| take_first(&mut self.parked, ops))
    }
}

fn take_first<F>(waiting: &mut VecDeque<OpKey>, ops: &mut Operations<F>) -> Option<OpKey> {
    std::iter::from_fn(|| waiting.pop_front()).find(|&key| ops.unlist(key))
}
