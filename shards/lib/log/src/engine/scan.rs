//! Reads a group's candidates from the store: the partitions of its queue, then its cursors, page by page.

use std::sync::Arc;

use super::{
    Log,
    group::{CursorState, Scan},
    operations::Wait,
    table::{GroupSlot, QueueSlot},
};
use crate::{
    row::{CursorRow, PartitionRow},
    store::Load,
};

/// Rows per page. Processing one takes some hundred microseconds.
pub(super) const PAGE_ROWS: u32 = 1000;

impl<T: Copy> Log<T> {
    /// Starts reading a group's candidates, unless that has begun.
    pub(super) fn scan(&mut self, group: GroupSlot) {
        if self.groups[group].scan != Scan::None {
            return;
        }
        if self.cache[self.groups[group].queue].complete {
            self.scan_cursors(group, 0);
        } else {
            self.groups[group].scan = Scan::Partitions;
            let queue = self.cache[self.groups[group].queue].row.id;
            self.read(Load::Partitions { queue, after: 0, limit: PAGE_ROWS });
        }
    }

    fn scan_cursors(&mut self, group: GroupSlot, after: u64) {
        self.groups[group].scan = Scan::Cursors;
        let queue = self.cache[self.groups[group].queue].row.id;
        let group = Arc::clone(&self.groups[group].name);
        self.read(Load::CursorsOf { queue, group, after, limit: PAGE_ROWS });
    }

    pub(super) fn scanned_partitions(&mut self, load: &Load, rows: &[PartitionRow]) {
        let &Load::Partitions { queue: id, after, limit } = load else { unreachable!("asked for partitions") };
        let Some(queue) = self.cache.queue_by_id(id) else { return };
        for row in rows {
            self.put_partition(row, queue);
        }
        self.topic_page_read(queue, after, rows);
        if rows.len() == limit as usize {
            let after = rows.last().map_or(0, |row| row.number);
            self.read(Load::Partitions { queue: id, after, limit });
            return;
        }
        self.cache[queue].complete = true;
        for group in self.groups_in(queue, Scan::Partitions) {
            self.scan_cursors(group, 0);
        }
    }

    pub(super) fn scanned_cursors(&mut self, load: &Load, rows: &[(u64, CursorRow)]) {
        let Load::CursorsOf { queue: id, group: name, limit, .. } = load else { unreachable!("asked for cursors") };
        let Some(queue) = self.cache.queue_by_id(*id) else { return };
        let group = self.group_of(queue, name);
        let (latest_us, job) = (self.clock.latest_us(self.mono_us), self.jobs.current());
        if job <= self.groups[group].changed_by {
            // An operator has changed the group since. The operations that need its cursors start again.
            self.groups[group].scan = Scan::None;
            self.ops.wake(&Wait::Scan(group));
            return;
        }
        for (_, row) in rows {
            let Some(partition) = self.cache.partition_by_id(row.partition) else { continue };
            let cursor = self.groups[group].cursor(partition);
            let is_known = matches!(cursor.state, CursorState::Row(_));
            if !cursor.busy && !is_known && cursor.confirmed_by < job {
                cursor.read(row, latest_us, job);
            }
        }
        if rows.len() == *limit as usize {
            let after = rows.last().map_or(0, |(number, _)| *number);
            self.scan_cursors(group, after);
            return;
        }
        self.groups[group].scan = Scan::Done;
        let partitions = self.cache.partitions_of(queue);
        for partition in partitions {
            self.evaluate(group, partition);
        }
        self.ops.wake(&Wait::Scan(group));
    }

    /// Handles a page that could not be read. The operations that wait for the scan fail, and the next one that needs
    /// it starts it again.
    pub(super) fn scan_failed(&mut self, load: &Load, failure: &crate::store::StoreFailure) {
        let (Load::Partitions { queue, .. } | Load::CursorsOf { queue, .. }) = load else { return };
        let Some(queue) = self.cache.queue_by_id(*queue) else { return };
        let mut groups = self.groups_in(queue, Scan::Partitions);
        groups.extend(self.groups_in(queue, Scan::Cursors));
        for group in groups {
            self.groups[group].scan = Scan::None;
            for key in self.ops.release(&Wait::Scan(group)) {
                self.fail(key, failure);
            }
        }
    }

    fn groups_in(&self, queue: QueueSlot, scan: Scan) -> Vec<GroupSlot> {
        let groups = self.cache.groups_of(queue).into_iter();
        groups.filter(|&group| self.groups[group].scan == scan).collect()
    }
}
