//! The one way to give segments other bodies, on every database.
//!
//! A row is read with its [version](RowVersion), and only replaced if it still has that one and retention has not passed it.
//! Each replacement raises the row's revision. [`Rewrite`](super::rewrite) only moves a body, and leaves the revision as it
//! is. So of two that meet on a row, in one broker or in two, the second writes nothing, and no older body comes back.
//!
//! The new body is written as an append's would be: into its row, or into the open holder. The old one is dead space.

use std::ops::Range;

pub(crate) use queen_model::compaction::RowVersion;
use queen_model::{compaction::Rewritten, row::SegmentRow, stored::StoredBody};

/// A read ends with the row that brings it to this size. Commits wait for the write that follows.
pub const READ_BYTES: u64 = 2 * 1024 * 1024;

/// The maximum number of rows of a read.
pub const READ_ROWS: u32 = 256;

/// A row as it is stored.
#[derive(Debug)]
pub struct StoredSegment {
    /// Its data is neither decrypted nor decompressed. It is a reference only if the body is damaged.
    pub row: SegmentRow,
    /// What a replacement has to name.
    pub version: RowVersion,
}

/// A new body for a row, or for several that become one. [`Rewritten`] says what becomes of their other columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// At least one.
    pub sources: Vec<RowVersion>,
    /// The offset after the last of them.
    pub next: u64,
    /// In its stored form.
    pub data: StoredBody,
    /// `None` if the messages are the same as before.
    pub contents: Option<Contents>,
}

/// What a row says about its messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// As in [`SegmentRow`].
    pub hashes: Vec<u8>,
    /// The latest timestamp of a record, in milliseconds since 1970.
    pub time_max_ms: i64,
}

impl Replacement {
    /// The same messages in another stored form.
    pub fn of_body(segment: &StoredSegment, data: impl Into<StoredBody>) -> Self {
        Self { sources: vec![segment.version], next: segment.row.next, data: data.into(), contents: None }
    }

    /// The first offset of the row.
    pub fn base(&self) -> u64 {
        self.sources[0].base
    }

    /// Where the last of its sources begins, if it has several.
    pub fn last_merged(&self) -> Option<u64> {
        self.sources[1..].last().map(|last| last.base)
    }
}

impl From<Rewritten> for Replacement {
    fn from(Rewritten { sources, next, hashes, time_max_ms, data, .. }: Rewritten) -> Self {
        Self { sources, next, data, contents: Some(Contents { hashes, time_max_ms }) }
    }
}

/// The offsets from the first of these rows to the end of the last.
pub fn span(rows: &[Replacement]) -> Range<u64> {
    let base = rows.iter().map(Replacement::base).min().unwrap_or_default();
    base..rows.iter().map(|row| row.next).max().unwrap_or(base)
}
