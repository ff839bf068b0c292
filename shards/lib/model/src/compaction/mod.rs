//! Kafka's compaction: a partition loses the records whose key has a later one. No offset moves.
//!
//! ```text
//! log_start          clean_next            the first row that has to wait     next
//!     │── clean: one record a key ──│── dirty ──│── open, young or deduplicated ──│
//! ```
//!
//! A [`Backlog`] tells from the sizes of rows whether a partition is due. A [`Run`] then has two passes. The first notes the
//! last offset of each dirty key, in a map of limited size. The second goes through the rows from the start of the log,
//! thins them, and merges those that have become small.
//!
//! Rows are replaced in the order of their offsets, some at a time. So a run may end anywhere: a tombstone only begins to
//! age when all older records of its key are gone. [`Progress`] is stored at the end, and only saves the next run work.
//!
//! These are the rules alone. The caller brings the [`Rows`] and the time, and sees to it that a partition has one run.

mod backlog;
mod key_map;
mod policy;
mod run;

use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use self::{
    backlog::{Backlog, Reason},
    policy::{DELETE_RETENTION_MS, DIRTY_RATIO, MAX_LAG_MS, MIN_LAG_MS, Policy, SEGMENT_MS},
    run::{Limits, Run, Step},
};
use crate::{
    encryption::KeyId,
    kafka::{
        compression,
        epochs::LeaderEpochs,
        transactions::{AbortedRange, Visibility},
    },
    row::SegmentRow,
    stored::StoredBody,
};

/// The rows of one partition. Only those count that reach beyond the start of its log.
#[expect(async_fn_in_trait, reason = "its futures stay on the thread that makes them")]
pub trait Rows {
    /// Why the store cannot be used.
    type Error;

    /// Some outlines in order, from the row that holds `from` on. Empty behind the last one.
    ///
    /// # Errors
    /// If the store fails. So it is with all of these.
    async fn outlines(&mut self, from: u64) -> Result<Vec<Outline>, Self::Error>;

    /// Consecutive rows that hold some of these offsets, from the first on. It should go on beyond
    /// [`Limits::row_bytes`], or rows are not merged.
    ///
    /// # Errors
    /// If the store fails.
    async fn read(&mut self, offsets: Range<u64>) -> Result<Vec<Row>, Self::Error>;

    /// As [`Load::Aborted`](crate::store::Load::Aborted).
    ///
    /// # Errors
    /// If the store fails.
    async fn aborted(&mut self, from: u64) -> Result<Vec<AbortedRange>, Self::Error>;

    /// Writes all of these, or returns `false` and writes none because one of their sources has changed or gone.
    ///
    /// # Errors
    /// If the store fails.
    async fn replace(&mut self, rows: Vec<Rewritten>) -> Result<bool, Self::Error>;
}

/// What is known of a partition at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The oldest offset that is kept.
    pub log_start: u64,
    /// The high watermark.
    pub next: u64,
    /// Which offsets readers of committed records get.
    pub visibility: Visibility,
    /// The timestamp of the newest row.
    pub stamp_us: i64,
    /// Where the newest row begins whose tail is a [snapshot](crate::kafka::producers::is_snapshot). Appends depend on the
    /// rows from there on, so those are never merged.
    pub snapshot_base: u64,
    /// Its leader epochs.
    pub epochs: LeaderEpochs,
    /// The store's time.
    pub now_us: i64,
}

/// A row without its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outline {
    /// The offset after it.
    pub next: u64,
    /// When it was stored.
    pub stamp_us: i64,
    /// The stored size of its body.
    pub bytes: u64,
    /// The size of its [hashes](SegmentRow::hashes).
    pub hashes_bytes: u64,
}

/// Tells a row from whatever has been, or will be, in its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowVersion {
    /// Its first offset.
    pub base: u64,
    /// The [mark](crate::store::Append::mark) of its append.
    pub mark: i64,
    /// How often its body was replaced.
    pub revision: i64,
}

/// A row with its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The row. Its body is decrypted, and may be compressed.
    pub segment: SegmentRow,
    /// Its version.
    pub version: RowVersion,
    /// The key that it is stored under.
    pub key: Option<KeyId>,
}

/// A row that takes the place of one or more.
///
/// It keeps the base and the mark of the first. Of several, it takes the end, the timestamp and the visibility of the last,
/// and has no tail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewritten {
    /// The rows that it replaces, in order. There is at least one.
    pub sources: Vec<RowVersion>,
    /// The offset after it.
    pub next: u64,
    /// The timestamp of the last source.
    pub stamp_us: i64,
    /// As in [`SegmentRow`].
    pub hashes: Vec<u8>,
    /// As in [`Append`](crate::store::Append::time_max_ms).
    pub time_max_ms: i64,
    /// Its body, compressed if that pays.
    pub data: StoredBody,
    /// The key of its sources.
    pub key: Option<KeyId>,
}

/// What the last run has left in a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The offsets in which each key has one record at most.
    pub clean: Range<u64>,
    /// The stored size of their rows.
    pub clean_bytes: u64,
    /// When it ended.
    pub ended_us: i64,
    /// Whether it has left dirty records because its map was full.
    pub is_unfinished: bool,
    /// When to come back for tombstones.
    pub tombstones_due_us: Option<i64>,
    /// Where small rows begin that were too young to be merged, and when to come back for them.
    pub unmerged: Option<(u64, i64)>,
    /// Offsets among which are batches that cannot be decoded. They may have any key, so tombstones behind them stay.
    pub undecodable: Option<Range<u64>>,
    /// The size up to which the broker that met them opens batches.
    pub opened_bytes_max: usize,
}

impl Progress {
    /// Its stored form.
    #[must_use]
    pub fn to_text(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Reads the stored form. Without one that can be read, the whole partition is dirty. So are batches that a broker with
    /// less memory could not decode, and all behind them.
    #[must_use]
    pub fn from_text(text: Option<&str>) -> Self {
        let mut progress: Self = text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let opens_more = progress.opened_bytes_max < compression::plain_bytes_max();
        if let Some(Range { start, .. }) = progress.undecodable.take_if(|_| opens_more) {
            (progress.clean, progress.is_unfinished) = (progress.clean.start.min(start)..start, true);
        }
        progress
    }

    /// Where the dirty records begin.
    fn dirty_from(&self, head: &Head) -> u64 {
        self.clean.end.max(head.log_start)
    }

    /// An estimate of the clean bytes that retention has left.
    fn clean_bytes_left(&self, head: &Head) -> u64 {
        let offsets_from = |start: u64| u128::from(self.clean.end.saturating_sub(start));
        let left = offsets_from(self.clean.start.max(head.log_start));
        (u128::from(self.clean_bytes) * left / offsets_from(self.clean.start).max(1)) as u64
    }
}

/// What a broker's compaction has done since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// The runs that have reached their end.
    pub runs: u64,
    /// The messages that it has removed, without aborted ones.
    pub removed_messages: u64,
    /// The stored size of the rows that it has read.
    pub read_bytes: u64,
    /// The same of those that it has written.
    pub written_bytes: u64,
    /// How many partitions are due, and could not be compacted at the last attempt.
    pub failing_partitions: u64,
}
