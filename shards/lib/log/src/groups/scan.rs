//! Finds a group's candidates among the partitions that it has [not read](super::unread), a page at a time.
//!
//! Once a group pops a whole queue, every partition with messages for it is either a cached candidate or unread. A page is
//! read when the candidates of the last one have had their turn, or when a pop runs out of them.

use std::sync::Arc;

use queen_model::{
    id::PartitionId,
    store::{Load, Work},
};

use super::{CursorState, Unread};
use crate::{Core, Feature, GroupSlot, Job, OpKey, PartitionSlot, QueueSlot, Wait, pops::PopOp};

/// Maximum number of rows per page. Processing one takes about a millisecond.
pub(crate) const PAGE_ROWS: u32 = 1000;

/// The rows of a group's first page. Most queues have fewer partitions, and many small pages may be in flight.
const FIRST_PAGE_ROWS: u32 = 64;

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
    pub(crate) counted: u64,
    pub(crate) page_rows: u32,
}

impl Scan {
    pub(crate) fn new() -> Self {
        Self { unread: Unread::all(), turns: 0, has_served: false, skipped: 0, counted: 0, page_rows: FIRST_PAGE_ROWS }
    }
}

impl<F: Feature> Core<F> {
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
            self.groups[group].wake_any(&mut self.ops);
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
