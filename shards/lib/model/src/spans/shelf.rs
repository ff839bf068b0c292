//! A cursor's *shelf*: messages that wait for their retry in rows of their own, so that there can be any number of them.
//!
//! The cursor's spans name the shelf, and it only changes together with them. So the cursor's version guards it, and whatever
//! clears the spans gets rid of it. A store prunes rows whose shelf no cursor names, and those below their cursor's `next`.

use std::sync::Arc;

use crate::id::PartitionId;

/// One step of pruning looks at this many shelves. They take turns.
pub const PRUNED_SHELVES: u32 = 32;

/// What a cursor knows of its shelf, which is never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Shelf {
    /// The version of the cursor's write that began it.
    pub id: i64,
    /// That of the write that changed it last.
    pub revision: i64,
    /// The number of its messages.
    pub messages: u64,
    /// Their lowest offset. Rows below it do not count.
    pub first: u64,
    /// The rows that retention has removed lie below this offset. They may not be pruned yet, so no message may join them.
    pub removed_end: u64,
    /// When the first of them is due.
    pub due_us: i64,
}

/// A message on a shelf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shelved {
    /// Its offset.
    pub offset: u64,
    /// When it may be delivered again.
    pub due_us: i64,
    /// As in its [span](super::Span).
    pub failures: u32,
    /// As in its [span](super::Span).
    pub expiries: u32,
}

/// What the write of a cursor does to its shelf. It either puts or takes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShelfWrite {
    /// The shelf's id.
    pub shelf: i64,
    /// New rows.
    pub put: Vec<Shelved>,
    /// The offsets of rows to delete.
    pub taken: Vec<u64>,
}

/// Asks for messages of a shelf: some of those that are due, and those with given offsets.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ShelfRead {
    /// The cursor's partition.
    pub partition: PartitionId,
    /// Its group.
    pub group: Arc<str>,
    /// The shelf.
    pub shelf: Shelf,
    /// Messages below this offset are removed. It is at least the shelf's first.
    pub from: u64,
    /// The time by which they have to be due.
    pub until_us: i64,
    /// How many of those, the earliest first.
    pub limit: u32,
    /// The offsets.
    pub offsets: Vec<u64>,
}

/// The answer to a [`ShelfRead`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShelfPage {
    /// The messages, in any order.
    pub messages: Vec<Shelved>,
    /// The number of removed ones.
    pub removed: u64,
    /// The lowest offset and the earliest time among all others, if there are any.
    pub rest: Option<(u64, i64)>,
}

impl Shelf {
    /// Whether it has messages that are due or removed.
    #[must_use]
    pub fn is_due(&self, log_start: u64, now_us: i64) -> bool {
        self.due_us <= now_us || self.first < log_start
    }
}
