//! Finds a group's candidates among the partitions that it has [not read](super::unread), a page at a time.
//!
//! Once a group pops a whole queue, every partition with messages for it is either a cached candidate or unread. A page is
//! read when the candidates of the last one have had their turn, or when a pop runs out of them.

use std::sync::Arc;

use queen_model::{
    id::{PartitionId, QueueId},
    kafka::transactions::Visibility,
    row::{CursorRow, PartitionRow},
    store::{Load, StoreFailure, Work},
};

use super::{group::CursorState, unread::Unread};
use crate::{
    Log,
    ops::{
        jobs::Job,
        kind::PopOp,
        operations::{OpKey, Wait},
    },
    rows::table::{GroupSlot, PartitionSlot, QueueSlot},
};

/// Maximum number of rows per page. Processing one takes about a millisecond.
pub(crate) const PAGE_ROWS: u32 = 1000;

/// The rows of a group's first page. Most queues have fewer partitions, and many small pages may be in flight.
const FIRST_PAGE_ROWS: u32 = 64;

/// This many rows are processed in the time that a store takes to write one.
const ROWS_PER_STEP_ROW: u32 = 6;

/// A pop that has candidates waits for more this many times.
const ROUNDS_MAX: u32 = 8;

/// A pop waits for the pages of this many groups at a time, and of fewer in its first rounds.
const GROUPS_MAX: u32 = 256;

/// The state of a group that pops a whole queue.
#[derive(Debug)]
pub(crate) struct Scan {
    pub(crate) unread: Unread,
    /// How many candidates at the front of `ready` go before those of the next page.
    pub(crate) turns: usize,
    /// Whether a candidate was served since the last page. Only then may the sweep go back, so that it ends.
    pub(crate) has_served: bool,
    /// The messages that the first sweep has found to be older than the group.
    pub(crate) skipped: u64,
    /// The last partition that was counted for that.
    counted: u64,
    page_rows: u32,
}

impl Scan {
    pub(crate) fn new() -> Self {
        Self { unread: Unread::all(), turns: 0, has_served: false, skipped: 0, counted: 0, page_rows: FIRST_PAGE_ROWS }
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

impl<T: Copy> Log<T> {
    /// Reads a group's next page if it has one, and its turn has come or `needs_more`. A pop waits for that in its first
    /// rounds. Returns whether it does.
    pub(crate) fn top_up(&mut self, key: OpKey, pop: &PopOp, group: GroupSlot, needs_more: bool) -> bool {
        let Some(scan) = self.groups[group].scan.as_ref().filter(|scan| scan.unread.any()) else { return false };
        let is_due = scan.turns < pop.partitions_max() && pop.page_rounds == 0;
        (is_due || needs_more && pop.page_rounds < ROUNDS_MAX) && self.await_page(key, pop, group)
    }

    /// Makes a pop that has found nothing wait for the next pages of its groups. Returns `false` if there are none.
    pub(crate) fn await_pages(&mut self, key: OpKey, pop: &PopOp) -> bool {
        for &group in &pop.groups {
            if self.groups[group].has_unread() && !self.await_page(key, pop, group) {
                break;
            }
        }
        self.ops[key].waits() > 0
    }

    fn await_page(&mut self, key: OpKey, pop: &PopOp, group: GroupSlot) -> bool {
        let has_room = self.ops[key].waits() < GROUPS_MAX.min(1 << pop.page_rounds.min(ROUNDS_MAX));
        if has_room {
            self.read_page(key, group);
        }
        has_room
    }

    /// Makes an operation wait for the next page of a group that has unread partitions.
    pub(crate) fn read_page(&mut self, key: OpKey, slot: GroupSlot) {
        self.ops.wait(key, Wait::Scan(slot));
        let group = &mut self.groups[slot];
        let (queue, name) = (self.cache[group.queue].row.id, Arc::clone(&group.name));
        let Some(scan) = group.scan.as_mut().filter(|scan| scan.unread.job().is_none()) else { return };
        let (numbers, limit) = (scan.unread.begin_page(self.jobs.last() + 1), scan.page_rows);
        let load = Load::Candidates { queue, group: Arc::clone(&name), numbers, limit };
        self.start(Job::Candidates(queue, name), Work::Load(load));
    }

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
        let rows_max = if is_fruitless { PAGE_ROWS.min(ROWS_PER_STEP_ROW * self.step_rows()) } else { PAGE_ROWS };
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
            self.wake_next(&[slot]);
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
        if !cursor.busy && !matches!(cursor.state, CursorState::Row(_)) && cursor.confirmed_by < job && !is_outdated {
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

    /// Tells the groups that have no cached cursor in a partition that it has grown. They read their cursors, or the
    /// partition's page if there is no room for those.
    pub(crate) fn announce(&mut self, partition: PartitionSlot, group: GroupSlot) {
        if self.groups[group].scan.is_none() {
            return;
        }
        if self.room.is_crowded() {
            self.add_unread(group, self.cache[partition].number);
        } else {
            self.groups[group].cursor(partition);
            self.evaluate(group, partition);
        }
    }

    /// Notes that a partition may have grown at another broker, for the groups without a cached cursor in it. Even if it
    /// is cached, its row may have come without their notice. Returns whether there are any.
    pub(crate) fn announce_reported(&mut self, queue: QueueSlot, cached: Option<PartitionSlot>, number: u64) -> bool {
        let mut groups = self.cache.groups_of(queue);
        groups.retain(|&group| {
            let group = &self.groups[group];
            group.scan.is_some() && cached.is_none_or(|partition| !group.cursors.contains_key(&partition))
        });
        groups.iter().for_each(|&group| self.add_unread(group, number));
        !groups.is_empty()
    }

    fn add_unread(&mut self, group: GroupSlot, number: u64) {
        self.change_unread(group, |unread| unread.add(number));
    }

    /// Changes what a group has to read, and wakes a pop if there was nothing before.
    pub(crate) fn change_unread(&mut self, group: GroupSlot, change: impl FnOnce(&mut Unread)) {
        let Some(Scan { unread, .. }) = &mut self.groups[group].scan else { return };
        let had_any = unread.any();
        change(unread);
        if !had_any && unread.any() {
            self.wake_any(group);
        }
        self.recount_group(group);
    }

    /// Notes that the groups have no cursors in a partition that was just created, so that they need not read them.
    pub(crate) fn note_created(&mut self, id: PartitionId) {
        let Some(partition) = self.cache.partition_by_id(id).filter(|&it| self.cache[it].next == 0) else { return };
        for slot in self.cache.groups_of(self.cache[partition].queue) {
            let group = &mut self.groups[slot];
            if group.scan.is_some() && !group.cursors.contains_key(&partition) && !self.room.is_crowded() {
                group.cursor(partition).state = CursorState::Absent { start: None };
                self.recount_group(slot);
            }
        }
    }
}
