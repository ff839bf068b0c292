//! Cursors that are being moved without a lease, as by a pop with autoAck, or whose leases are per message.
//!
//! A pop skips a cursor that is being written. But nobody holds the messages behind these, so a pop waits for the
//! commit instead of reporting that there are none.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Core, CursorKey, Feature, GroupSlot, OpKey, Wait};

#[derive(Debug, Default)]
pub(crate) struct MovingCursors {
    /// Those that will have messages left.
    with_messages: BTreeSet<CursorKey>,
    /// The others, each with the offset that it moves to.
    at_end: BTreeMap<CursorKey, u64>,
}

impl MovingCursors {
    /// Notes that a cursor moves to `next`, in a partition that can be read up to `end`.
    pub(crate) fn begin(&mut self, cursor: CursorKey, next: u64, end: u64) {
        self.at_end.insert(cursor, next);
        self.note_log_end(cursor, end);
    }

    pub(crate) fn note_log_end(&mut self, cursor: CursorKey, end: u64) {
        if self.at_end.get(&cursor).is_some_and(|&next| next < end) {
            self.at_end.remove(&cursor);
            self.with_messages.insert(cursor);
        }
    }

    pub(crate) fn end(&mut self, cursor: CursorKey) {
        self.at_end.remove(&cursor);
        self.with_messages.remove(&cursor);
    }

    pub(crate) fn has_messages(&self, cursor: CursorKey) -> bool {
        self.with_messages.contains(&cursor)
    }

    /// A cursor of the first of these groups that has one with messages left.
    pub(crate) fn find(&self, groups: &[GroupSlot]) -> Option<CursorKey> {
        let of = |&group| self.with_messages.range((group, 0.into())..).next().filter(|found| found.0 == group);
        groups.iter().find_map(of).copied()
    }

    #[cfg(feature = "invariants")]
    pub(crate) fn check(&self, is_locked: impl Fn(&CursorKey) -> bool) {
        assert!(self.with_messages.iter().chain(self.at_end.keys()).all(is_locked), "a moving cursor is locked");
    }
}

impl<F: Feature> Core<F> {
    /// Makes a pop wait for a moving cursor. Returns `false` if that might make it time out: others can keep taking the
    /// messages first.
    pub(crate) fn await_moving(&mut self, key: OpKey, arrived_us: Option<i64>, cursor: CursorKey) -> bool {
        let waited_us = arrived_us.map_or(0, |arrived_us| self.now_us().abs_diff(arrived_us));
        if waited_us > self.config.timeout_us / 2 {
            return false;
        }
        // That is no round of reading segments.
        self.ops[key].rounds = self.ops[key].rounds.saturating_sub(1);
        self.ops.wait(key, Wait::Cursor(cursor.0, cursor.1));
        true
    }
}
