//! What a log asks of a store in which other brokers write the same partitions. A store that only one broker uses gets
//! none of this.

use std::sync::Arc;

use crate::{
    id::PartitionId,
    row::{CursorRow, GroupRow, IndexRow, PartitionRow, QueueRow, SegmentRow},
};

/// The maximum number of segments that an append moves past, and that a [`CatchUp`] returns.
pub const SEGMENTS_MAX: usize = 64;

/// Where a [movable](crate::store::Batch::movable) append was stored, because other brokers had written first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moved {
    /// Its index in the batch.
    pub append: usize,
    /// As it was stored: no less than that of the segment before.
    pub ahead_us: i64,
    /// The segments from its planned base to its real one, oldest first. There is at least one.
    pub passed: Vec<IndexRow>,
}

/// Reads in one round trip what a request needs of a partition that another broker has written.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CatchUp {
    /// The partition.
    pub partition: PartitionId,
    /// The offset up to which the log knows it.
    pub end: u64,
    /// Whether to read the indexes from there on.
    pub with_ids: bool,
    /// Whether to read the producers.
    pub with_tails: bool,
    /// The groups whose cursors to read.
    pub groups: Vec<Arc<str>>,
    /// Read segments from this offset on, or from the lowest of those cursors if that is higher. One with spans counts by
    /// its `run_end`.
    pub segments_from: Option<u64>,
}

/// What a [`CatchUp`] found. Its parts may be from different moments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaughtUp {
    /// The partition, its queue, and the queue's groups.
    pub rows: Option<(PartitionRow, QueueRow, Vec<GroupRow>)>,
    /// Oldest first: that of the newest segment that begins below `end`, if there is one, and some of those behind it.
    pub indexes: Vec<IndexRow>,
    /// The newest tails, as of a [`Load::Tails`](crate::store::Load::Tails), each with the end of its segment.
    pub tails: Vec<(u64, Vec<u8>)>,
    /// One for each of the groups.
    pub cursors: Vec<Option<CursorRow>>,
    /// Those of the first segments that are cheap to read, which may be none.
    pub segments: Vec<SegmentRow>,
}
