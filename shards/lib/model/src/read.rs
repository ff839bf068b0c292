//! The rows of lists and counts for the read-only routes.

use std::{ops::AddAssign, sync::Arc};

use crate::{
    id::PartitionId,
    kafka::transactions::Visibility,
    row::{PartitionRow, QueueRow},
    spans::{SpanCounts, Spans, UNFINISHED_MAX},
};

/// The most topics of a list.
pub const TOPICS_LISTED_MAX: usize = 200_000;

/// About the size of a queue, of a partition, and of a partition's backlog in a list, without their names.
pub const QUEUE_ROW_BYTES: usize = 768;
/// See [`QUEUE_ROW_BYTES`].
pub const PARTITION_ROW_BYTES: usize = 400;
/// See [`QUEUE_ROW_BYTES`].
pub const DEPTH_ROW_BYTES: usize = 96;

/// A queue in which to look for partitions with new messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedEntry {
    /// The queue.
    pub queue: Arc<str>,
    /// Only partitions whose newest message has this timestamp or a later one. `None` means all.
    pub since_us: Option<i64>,
    /// Only partitions with a higher number than this.
    pub after: u64,
    /// Maximum number of rows.
    pub limit: u32,
}

/// Message counts of a queue or partition. They count offsets, up to the
/// [readable end](crate::kafka::transactions::Visibility::readable_end).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Stored now.
    pub total: u64,
    /// Not yet consumed by the slowest named group, or by queue mode if there is no named group.
    pub pending: u64,
    /// Leased now.
    pub processing: u64,
    /// Dead-lettered.
    pub dead: u64,
    /// In each partition, the highest counts among its groups.
    pub unfinished: Unfinished,
}

/// With leases per message, the stored messages that were delivered and are not done. Partition leases do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Unfinished {
    /// Under a live lease.
    pub leased: u64,
    /// Waiting for the end of a delay.
    pub delayed: u64,
    /// Ready to be delivered again.
    pub due: u64,
    /// The number of cursors that have [`UNFINISHED_MAX`] of them in their spans, and so deliver only retries.
    pub full_cursors: u64,
}

impl Unfinished {
    /// No messages.
    pub const NONE: Self = Self { leased: 0, delayed: 0, due: 0, full_cursors: 0 };

    /// Messages whose spans have not been read.
    #[must_use]
    pub fn all_due(messages: u64) -> Self {
        Self { due: messages, ..Self::NONE }
    }

    /// Those in the spans of one cursor.
    #[must_use]
    pub fn of(spans: &Spans, log_start: u64, now_us: i64) -> Self {
        let SpanCounts { leased, delayed, due } = spans.counts(log_start, now_us);
        Self { leased, delayed, due, full_cursors: u64::from(leased + delayed + due >= UNFINISHED_MAX) }
    }

    /// Their number.
    #[must_use]
    pub fn messages(self) -> u64 {
        self.leased + self.delayed + self.due
    }

    /// The counts of two groups in one partition, which may be about the same messages.
    #[must_use]
    pub fn with_other_group(self, other: Self) -> Self {
        Self {
            leased: self.leased.max(other.leased),
            delayed: self.delayed.max(other.delayed),
            due: self.due.max(other.due),
            full_cursors: self.full_cursors + other.full_cursors,
        }
    }
}

impl AddAssign for Unfinished {
    fn add_assign(&mut self, other: Self) {
        self.leased += other.leased;
        self.delayed += other.delayed;
        self.due += other.due;
        self.full_cursors += other.full_cursors;
    }
}

/// A queue with its counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueStats {
    /// The queue.
    pub row: QueueRow,
    /// Number of partitions.
    pub partitions: u64,
    /// Stored bytes, after compression.
    pub retained_bytes: u64,
    /// Number of segments.
    pub segments: u64,
    /// Its messages.
    pub counts: Counts,
}

impl QueueStats {
    /// About its size in a list.
    #[must_use]
    pub fn listed_bytes(&self) -> usize {
        QUEUE_ROW_BYTES + self.row.name.len() + self.row.namespace.len() + self.row.task.len()
    }
}

/// A partition with its counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionStats {
    /// Its id.
    pub id: PartitionId,
    /// Its name.
    pub name: Arc<str>,
    /// When it was created.
    pub created_us: i64,
    /// Timestamp of the oldest message that is not consumed.
    pub oldest_us: Option<i64>,
    /// Timestamp of the newest stored message.
    pub newest_us: Option<i64>,
    /// Its messages.
    pub counts: Counts,
}

/// A partition and its backlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionLag {
    /// The queue's name.
    pub queue: Arc<str>,
    /// Its name.
    pub partition: Arc<str>,
    /// Its id.
    pub id: PartitionId,
    /// Its messages.
    pub counts: Counts,
    /// The age of the oldest pending message; `None` when caught up.
    pub lag_us: Option<i64>,
}

/// A partition that has new messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedRow {
    /// Its name.
    pub name: Arc<str>,
    /// Its id.
    pub id: PartitionId,
    /// Its number. For the next page, pass the last row's number as [`ChangedEntry::after`].
    pub number: u64,
    /// The offset after the messages that can be read, at least `log_start`. Without Kafka's transactions, this is the high
    /// watermark.
    pub next: u64,
    /// The oldest offset that is kept.
    pub log_start: u64,
    /// Timestamp of its newest message.
    pub stamp_us: i64,
}

impl From<PartitionRow> for ChangedRow {
    fn from(PartitionRow { name, id, number, next, log_start, stamp_us, visibility, .. }: PartitionRow) -> Self {
        let next = visibility.map_or(next, Visibility::readable_end).max(log_start);
        Self { name, id, number, next, log_start, stamp_us }
    }
}

/// A group's backlog in a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Depth {
    /// Pending messages by partition. Partitions without any are left out.
    pub pending: Vec<(Arc<str>, u64)>,
    /// The number of partitions that have pending messages and did not fit into that list, and of their messages.
    pub unlisted: (u64, u64),
    /// Whether the group conflates.
    pub conflation: bool,
}

/// The partitions that were written to since a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedPartitions {
    /// No message with this timestamp or an earlier one can still appear.
    pub safe_us: i64,
    /// One list for each [`ChangedEntry`], ordered by number. `None` if the queue does not exist.
    pub entries: Vec<Option<Vec<ChangedRow>>>,
}
