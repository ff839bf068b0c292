//! Pages that the store has read: of a group's candidates, of a topic's partitions, and of the queues of a namespace or task.

use queen_model::{
    id::QueueId,
    kafka::transactions::Visibility,
    row::{CursorRow, GroupRow, PartitionRow, QueueRow},
    store::{Load, StoreFailure},
};

use crate::{
    Core, Feature, GroupSlot, OpKey, Wait,
    groups::{CursorState, PAGE_ROWS},
};

const NO_ROOM: &str = "the partitions of the topics in use do not fit into memory; raise QUEEN_LOG_CACHE_BYTES";

/// This many rows are processed in the time that a store takes to write one.
const ROWS_PER_STEP_ROW: u32 = 6;

impl<F: Feature> Core<F> {
    /// The group that the current job has read a page for, unless it has been dropped or changed since.
    fn group_of_page(&self, queue: QueueId, name: &str) -> Option<GroupSlot> {
        let slot = *self.cache[self.cache.queue_by_id(queue)?].groups.get(name)?;
        (self.groups[slot].scan.as_ref()?.unread.job() == Some(self.jobs.current())).then_some(slot)
    }

    pub(crate) fn page_read(&mut self, id: QueueId, name: &str, rows: &[(PartitionRow, Option<CursorRow>)]) {
        let Some(slot) = self.group_of_page(id, name) else { return };
        let (queue, ready_before) = (self.groups[slot].queue, self.groups[slot].ready.len());
        let (mut room, mut used, mut skipped) = (self.room.candidates_per_page(self.groups.len()), 0, 0);
        let counted = self.groups[slot].scan.as_ref().map_or(0, |scan| scan.counted);
        while let Some((row, cursor)) = rows.get(used).filter(|_| room > 0) {
            skipped += if cursor.is_none() && row.number > counted { self.older_messages(slot, row) } else { 0 };
            room -= usize::from(self.take_row(slot, row, cursor.as_ref()));
            used += 1;
            // Its look-ups miss the processor's cache.
            queen_coop::spend(1);
        }
        // A sweep that finds nothing may go on for long, and other requests wait while a page is processed.
        let is_fruitless = self.groups[slot].ready.len() == ready_before;
        let rows_max = if is_fruitless {
            PAGE_ROWS.min(ROWS_PER_STEP_ROW * self.pacing.step_rows(self.mono_us))
        } else {
            PAGE_ROWS
        };
        let group = &mut self.groups[slot];
        let scan = group.scan.as_mut().expect("it has a page");
        let is_whole = used == rows.len() && used < scan.page_rows as usize;
        let is_first_sweep = scan.unread.is_first_sweep();
        let has_swept = scan.unread.end_page((!is_whole).then(|| rows[used - 1].0.number + 1));
        scan.counted = rows[..used].last().map_or(counted, |(row, _)| row.number.max(counted));
        scan.has_served = false;
        scan.skipped += if is_first_sweep { skipped } else { 0 };
        if !is_whole {
            scan.page_rows = if room == 0 { used as u32 } else { rows_max.min(2 * scan.page_rows) };
        }
        // They have waited longer than those that were served since the sweep began, whose turn comes at its end.
        let added = group.ready.len().saturating_sub(ready_before);
        let behind = scan.turns.min(group.ready.len() - added);
        group.ready.make_contiguous()[behind..].rotate_right(added);
        scan.turns = if has_swept { group.ready.len() } else { behind + added };
        if has_swept && is_first_sweep {
            self.cache[queue].note_all_read();
        }
        self.recount_group(slot);
        if self.ops.waiters(&Wait::Scan(slot)).is_empty() {
            self.groups[slot].wake_next(&mut self.ops);
        }
        self.ops.wake(&Wait::Scan(slot));
    }

    /// Caches a row of a page, unless it is idle and room is short. Returns whether it is not idle.
    fn take_row(&mut self, group: GroupSlot, row: &PartitionRow, found: Option<&CursorRow>) -> bool {
        let (queue, job) = (self.groups[group].queue, self.jobs.current());
        let is_idle = is_idle(row, found, self.groups[group].start_us());
        let cached = self.cache.partition_by_id(row.id);
        let has_cursor = cached.is_some_and(|slot| self.groups[group].cursors.contains_key(&slot));
        if is_idle && !has_cursor && !self.room.is_ample() {
            if cached.is_none() {
                self.cache[queue].note_uncached();
            }
            return false;
        }
        let partition = self.put_partition(row, queue);
        let is_outdated = found.is_some_and(|row| row.lease.is_some()) && self.room.may_miss_extension(job);
        let (latest_us, cursor) = (self.clock.latest_us(self.mono_us), self.groups[group].cursor(partition));
        let is_kept = !std::mem::take(&mut cursor.is_aside) && matches!(cursor.state, CursorState::Row(_));
        if !cursor.busy && !is_kept && cursor.confirmed_by < job && !is_outdated {
            match (found, &cursor.state) {
                (Some(found), _) => self.groups[group].read_cursor(partition, found, latest_us, job),
                (None, CursorState::Unread) => cursor.state = CursorState::Absent { start: None },
                (None, _) => {}
            }
        }
        self.groups[group].cursor(partition).awaits_turn = !is_idle;
        self.evaluate(group, partition);
        !is_idle
    }

    /// How many messages of a partition are older than a group, as far as that can be told without reading segments.
    fn older_messages(&self, group: GroupSlot, row: &PartitionRow) -> u64 {
        let from_us = self.groups[group].start_us();
        let cached = self.cache.partition_by_id(row.id).filter(|_| from_us > 0 && row.stamp_us >= from_us);
        let start =
            cached.map_or(if from_us > 0 { row.next } else { 0 }, |it| self.cache[it].cached_offset_at(from_us));
        start.min(visibility(row).readable_end()).saturating_sub(row.log_start)
    }

    /// Handles a page that could not be read. The pops that wait for it fail, and the next one reads it again.
    pub(crate) fn page_failed(&mut self, id: QueueId, name: &str, failure: &StoreFailure) {
        let Some(slot) = self.group_of_page(id, name) else { return };
        self.groups[slot].scan.as_mut().expect("it has a page").unread.end_page(Some(0));
        self.fail_all(&Wait::Scan(slot), failure);
    }

    pub(crate) fn view_page_read(&mut self, load: &Load, rows: &[PartitionRow]) {
        let &Load::Partitions { queue: id, after, .. } = load else { unreachable!("asked for partitions") };
        let Some(queue) = self.cache.queue_by_id(id) else { return };
        if !rows.is_empty() && !self.make_room_for_view(queue) {
            self.fail_all(&Wait::Load(load.clone()), &StoreFailure::Refused(NO_ROOM.into()));
            return self.topics.forget(queue, &mut self.ops);
        }
        for row in rows {
            self.put_partition(row, queue);
        }
        self.topic_page_read(queue, after, rows);
    }

    pub(super) fn discovered(&mut self, load: &Load, mut rows: Vec<(QueueRow, Vec<GroupRow>)>, waiters: &[OpKey]) {
        let Load::Discover { group: name, limit, .. } = load else { unreachable!("asked for queues") };
        let next = (rows.len() == *limit as usize).then(|| rows.pop()).flatten().map(|(row, _)| row.name);
        self.hand_out_page(&rows, next, waiters);
        let user = waiters.iter().copied().find(|&key| self.ops.get(key).is_some());
        for (row, mut found) in rows {
            let is_new = self.cache.queue_by_id(row.id).is_none();
            let queue = self.put_queue(&row, Vec::new());
            self.cache[queue].lacks_groups |= is_new;
            let group = self.put_registration(queue, name, found.pop());
            user.into_iter().for_each(|key| self.groups[group].eviction_state.hold(key, &self.ops));
        }
    }
}

fn visibility(row: &PartitionRow) -> Visibility {
    row.visibility.unwrap_or(Visibility::of_plain(row.next))
}

/// Whether a partition certainly has no messages for a group that starts at `from_us`, and no open transaction.
fn is_idle(row: &PartitionRow, cursor: Option<&CursorRow>, from_us: i64) -> bool {
    let next = cursor.map_or(if row.stamp_us < from_us { row.next } else { 0 }, |cursor| cursor.next);
    next.max(row.log_start) >= visibility(row).readable_end() && visibility(row).stable == row.next
}
