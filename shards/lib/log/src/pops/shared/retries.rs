//! Gives a claim at a shared cursor the retries whose [turn](crate::picker::Turn) it is, and moves retries between the cursor's
//! row and its [shelf](queen_model::spans::shelf).
//!
//! A shared write shelves messages when it is closed. To recall some, an operation reads a page of the shelf, and then has a
//! write move it into the spans. From there on, they are retries like any other.

use std::{ops::Range, sync::Arc};

use queen_model::{
    spans::{
        Span,
        shelf::{Shelf, ShelfPage, ShelfRead},
    },
    store::Load,
};

use super::write::Joiner;
use crate::{Core, CursorKey, Feature, OpKey, Wait, picker::Ledger, reads::segments_from, writes::Shelving};

/// One write recalls at most this many messages that are due.
const PAGE_MESSAGES: u64 = 500;

/// They include those that are due within this time, so that a steady stream of retries does not take a read for each.
const AHEAD_US: i64 = 1_000_000;

impl Default for Shelving {
    fn default() -> Self {
        Self { messages_min: 64, far_us: 2 * AHEAD_US }
    }
}

impl<F: Feature> Core<F> {
    /// Lets writes shelve messages from now on. Cursors that are full of retries have room then.
    pub(crate) fn enable_shelves(&mut self, shelving: Shelving) {
        self.shelving = Some(shelving);
        for queue in Vec::from_iter(self.cache.queues().map(|(queue, _)| queue)) {
            self.cache.groups_of(queue).into_iter().for_each(|group| self.groups[group].spans.enable_shelves());
            self.evaluate_queue(queue);
        }
    }

    /// The retries that a claim takes before new messages. Returns `None` while the operation waits.
    pub(crate) fn retries_in_turn(
        &mut self,
        key: OpKey,
        cursor @ (group, partition): CursorKey,
        ledger: &Ledger,
        has_new: bool,
    ) -> Option<Vec<Span>> {
        let (row, now_us, room) = (&self.cache[partition], self.now_us(), ledger.room());
        let has_new = has_new && self.obstacle(key, &segments_from(row.id, ledger.run_end())).is_none();
        let due_shelf = ledger.shelf().filter(|shelf| shelf.is_due(row.log_start, now_us));
        let turn = self.groups[group].cursor(partition).turn.clone();
        if room == 0
            && (has_new || due_shelf.is_some())
            && self.may_shelve(cursor, ledger)
            && turn.wants_room(ledger, now_us)
        {
            self.join_for_shelf(key, cursor);
        } else if turn.skips_retries(ledger, has_new) {
            return Some(Vec::new());
        } else if let Some(shelf) = due_shelf.filter(|_| room > 0 && turn.may_recall(ledger, now_us)) {
            self.recall(key, cursor, shelf, room.min(PAGE_MESSAGES), Vec::new());
        } else {
            return Some(turn.retries(ledger, now_us));
        }
        None
    }

    /// Notes a claim that is about to join its write, with the offsets from its first message to its last.
    pub(crate) fn pass_turn(&mut self, (group, partition): CursorKey, offsets: Range<u64>) {
        let (ledger, now_us) = (self.ledger(group, partition), self.now_us());
        self.groups[group].cursor(partition).turn.pass(&ledger, offsets, now_us);
    }

    /// Recalls those of these messages that are on a cursor's shelf, and returns `None` meanwhile. Afterwards it says whether the
    /// others are known to be done from a read of the shelf. That only holds if the cursor's next write is stored.
    pub(crate) fn unshelve(
        &mut self,
        key: OpKey,
        cursor: CursorKey,
        ledger: &Ledger,
        mut offsets: Vec<u64>,
    ) -> Option<bool> {
        let Some(shelf) = ledger.shelf() else { return Some(false) };
        offsets.retain(|&at| (shelf.first..ledger.run_end()).contains(&at) && ledger.span_at(at).is_none());
        offsets.sort_unstable();
        offsets.dedup();
        if offsets.is_empty() || self.is_absent(key, &self.shelf_load(cursor, shelf, 0, offsets.clone())) {
            return Some(!offsets.is_empty());
        }
        self.recall(key, cursor, shelf, 0, offsets);
        None
    }

    /// Takes the next step towards having `limit` due messages and those with these offsets in the spans. The operation waits for it.
    fn recall(
        &mut self,
        key: OpKey,
        cursor @ (group, partition): CursorKey,
        shelf: Shelf,
        limit: u64,
        offsets: Vec<u64>,
    ) {
        let spans = &self.groups[group].spans;
        if spans.get(partition).shelf() != Some(shelf) {
            // The open write has changed it.
            self.ops.wait(key, Wait::Cursor(group, partition));
            return;
        }
        let Some(page) = spans.page(partition).cloned() else {
            let last_job = self.jobs.last();
            self.need(key, self.shelf_load(cursor, shelf, limit, offsets));
            if self.jobs.last() > last_job {
                self.groups[group].cursor(partition).shelf_read_by = self.jobs.last();
            }
            return;
        };
        if let Some((version, ledger)) = self.join_for_shelf(key, cursor) {
            ledger.recall(&page.0, &page.1, version);
            self.groups[group].cursor(partition).turn.recalled();
        }
    }

    /// Makes an operation wait for a cursor's write. Returns that write's version and ledger, unless it has to wait for its turn first.
    fn join_for_shelf(&mut self, key: OpKey, cursor @ (group, partition): CursorKey) -> Option<(i64, &mut Ledger)> {
        if self.await_cursor_turn(key, group, partition) {
            return None;
        }
        self.ops.wait(key, Wait::Cursor(group, partition));
        let (_, version, write) = self.join_write(cursor, Joiner::Other(key), Vec::new());
        write.frees_messages = true;
        Some((version, &mut write.ledger))
    }

    fn shelf_load(&self, (group, partition): CursorKey, shelf: Shelf, limit: u64, offsets: Vec<u64>) -> Load {
        let (row, group) = (&self.cache[partition], Arc::clone(&self.groups[group].name));
        // Operations of the same moment share the read.
        let until_us = if limit > 0 { (self.now_us() / (AHEAD_US / 2) + 2) * (AHEAD_US / 2) } else { 0 };
        let (from, limit) = (shelf.first.max(row.log_start), limit as u32);
        Load::Shelf(Arc::new(ShelfRead { partition: row.id, group, shelf, from, until_us, limit, offsets }))
    }

    /// Caches a page of a shelf, unless that has changed meanwhile. Returns whether it has none of the offsets that were asked for.
    pub(crate) fn shelf_read(&mut self, read: &Arc<ShelfRead>, page: ShelfPage) -> bool {
        if read.limit == 0 && page.messages.is_empty() {
            return true;
        }
        if let Some(partition) = self.cache.partition_by_id(read.partition)
            && let Some(&group) = self.cache.queue_of(partition).groups.get(&read.group)
        {
            self.groups[group].spans.set_page(partition, (Arc::clone(read), page));
            self.evaluate(group, partition);
        }
        false
    }
}
