//! Decides which retries a write of a shared cursor moves to its [shelf](queen_model::spans::shelf).

use crate::{Core, CursorKey, Feature, picker::Ledger};

/// When a write shelves messages, although its row has room.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shelving {
    /// It has this many that are not due for [a while](Self::far_us).
    pub(crate) messages_min: u64,
    pub(crate) far_us: i64,
}

impl<F: Feature> Core<F> {
    /// Whether the write of a cursor may put messages on its shelf. That would outdate a page which is on its way to the spans.
    pub(crate) fn may_shelve(&self, (group, partition): CursorKey, ledger: &Ledger) -> bool {
        let read_by = self.groups[group].cursors.get(&partition).map_or(0, |cursor| cursor.shelf_read_by);
        self.shelving.is_some()
            && ledger.shelf_write().is_none()
            && !self.jobs.is_running(read_by)
            && (ledger.room() == 0 || self.groups[group].spans.page(partition).is_none())
    }

    /// Puts retries on the shelf, for a write that is being closed: all if the row is full, and otherwise those that are far off.
    pub(crate) fn shelve(&self, cursor: CursorKey, ledger: &mut Ledger, version: i64) {
        let Some(Shelving { messages_min, far_us }) = self.shelving.filter(|_| self.may_shelve(cursor, ledger)) else {
            return;
        };
        let now_us = self.now_us();
        ledger.trim(self.cache[cursor.1].log_start, now_us);
        let (after_us, messages_min) = if ledger.room() == 0 { (i64::MIN, 1) } else { (now_us + far_us, messages_min) };
        ledger.shelve(after_us, messages_min, now_us, version);
    }
}
