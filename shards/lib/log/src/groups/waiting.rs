//! Wakes the pops that wait for a group, one at a time.

use std::{collections::VecDeque, mem};

use crate::{
    Log,
    ops::{kind::Kind, operations::OpKey},
    rows::table::{GroupSlot, PartitionSlot},
};

impl<T: Copy> Log<T> {
    /// Wakes one pop that waits for a partition, which has messages for the group now.
    pub(crate) fn wake_parked(&mut self, group: GroupSlot, partition: PartitionSlot) {
        if let Some(key) = self.first_waiting(group, partition) {
            self.ops.make_ready(key);
        }
    }

    /// Wakes another pop if candidates are left, because the pop that was woken for them is done.
    pub(crate) fn wake_next(&mut self, groups: &[GroupSlot]) {
        for &key in groups {
            let Some(group) = self.groups.get_mut(key) else { continue };
            group.tidy();
            if let Some(&partition) = group.ready.front() {
                self.wake_parked(key, partition);
            } else if group.has_unread() {
                self.wake_any(key);
            }
        }
    }

    /// Wakes one pop that waits for any partition of a group.
    pub(crate) fn wake_any(&mut self, group: GroupSlot) {
        if let Some(key) = self.first_parked(group) {
            self.ops.make_ready(key);
        }
    }

    /// Removes and returns the first pop that waits for this partition, or else for any partition of the group.
    pub(crate) fn first_waiting(&mut self, group: GroupSlot, partition: PartitionSlot) -> Option<OpKey> {
        let pinned = self.groups[group].pinned.get_mut(&partition).map(mem::take).unwrap_or_default();
        let (first, pinned) = self.take_first(pinned);
        if pinned.is_empty() {
            self.groups[group].pinned.remove(&partition);
        } else {
            self.groups[group].pinned.insert(partition, pinned);
        }
        first.or_else(|| self.first_parked(group))
    }

    fn first_parked(&mut self, group: GroupSlot) -> Option<OpKey> {
        let parked = mem::take(&mut self.groups[group].parked);
        let (first, parked) = self.take_first(parked);
        self.groups[group].parked = parked;
        first
    }

    fn take_first(&mut self, mut waiting: VecDeque<OpKey>) -> (Option<OpKey>, VecDeque<OpKey>) {
        while let Some(key) = waiting.pop_front() {
            let Some(op) = self.ops.get_mut(key) else { continue };
            if let Kind::Pop(pop) = &mut op.kind {
                pop.listed = false;
            }
            if op.parked {
                return (Some(key), waiting);
            }
        }
        (None, waiting)
    }
}
