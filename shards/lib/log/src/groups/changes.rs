//! Changes of consumer groups by operators, at this broker or at another one.
//!
//! An operator's change overwrites a group's rows, whatever versions they have. So the cached cursors are dropped, and
//! read again when a pop or an ack needs them. Reads and writes that started before the change was known may show the
//! state before it, even if their outcomes arrive later. [`Group::changed_by`](super::group::Group::changed_by) tells
//! which they are.

use std::mem;

use queen_model::groups::ChangedGroup;

use super::CursorState;
use crate::{Core, Event, Feature, GroupSlot, Wait, meter::tick};

impl<F: Feature> Core<F> {
    /// Drops what is cached about a group that an operator has changed. Returns whether the change is news.
    pub(crate) fn group_changed(&mut self, changed: &ChangedGroup) -> bool {
        self.reports.add_changed(changed.queue);
        self.waitlists.first_pops().forget();
        self.events.push_back(Event::GroupChanged(Box::new(changed.clone())));
        let queue = self.cache.queue_by_id(changed.queue);
        let has_target = queue.is_some_and(|queue| self.cache[queue].row.options.sla().is_some());
        self.reports.replays_mut().note_change(changed, has_target);
        let Some(queue) = queue else { return false };
        if changed.row.as_ref().is_some_and(|row| row.is_paused) {
            // A pop that needs no registration would not look for one.
            self.group_of(queue, &changed.group);
        }
        let Some(&key) = self.cache[queue].groups.get(&changed.group) else {
            // A read in flight may bring its registration from before.
            self.cache[queue].groups_changed_by = self.jobs.last();
            return false;
        };
        let group = &mut self.groups[key];
        if mem::replace(&mut group.changed_us, changed.changed_us) == changed.changed_us {
            return false;
        }
        group.row.clone_from(&changed.row);
        group.is_row_unread = false;
        self.forget_cursors(key);
        true
    }

    /// Drops the cached cursors of a group, and wakes the pops that wait for it: they read the cursors again. A cursor
    /// that is being written is read again after that.
    pub(crate) fn forget_cursors(&mut self, key: GroupSlot) {
        let group = &mut self.groups[key];
        let mut partitions: Vec<_> =
            group.cursors.keys().chain(group.pinned.keys()).inspect(|_| tick()).copied().collect();
        queen_coop::sort(&mut partitions, Ord::cmp);
        group.changed_by = self.jobs.last();
        group.scan = None;
        self.listings.forget(&self.cache[group.queue].row, Some(&group.name));
        group.is_noted = false;
        let mut waiting = Vec::new();
        for partition in partitions {
            if group.is_busy(partition) {
                group.cursor(partition).state = CursorState::Unread;
            } else {
                waiting.extend(group.drop_partition(partition));
            }
        }
        group.sweep();
        waiting.extend(group.parked.drain(..));
        self.recount_group(key);
        self.ops.wake(&Wait::Scan(key));
        for key in waiting {
            if self.ops.unlist(key) {
                self.ops.make_ready(key);
            }
        }
    }
}
