//! Lists and counts for the read-only routes. The log passes these requests straight through to the store.

use std::sync::Arc;

use queen_ids::TenantId;

use crate::{
    browse::{MessageAddress, MessageDetail, MessageList, MessagePage},
    groups::{Positions, PositionsPage},
    id::{PartitionId, QueueId},
    kafka::{
        request::TopicRow,
        time::{TimeTarget, TimedSegment},
    },
    key::KeyName,
    letter::{LetterList, LetterPage, LetterSelection},
    quota::StoredPage,
    row::QueueRow,
    summary::{QueueSummary, SummaryPage},
    trace::{Page, TraceFilter, TraceName, TraceRow},
};

/// The most topics of a list.
pub const TOPICS_LISTED_MAX: usize = 200_000;

/// What to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// A page of a tenant's queues, newest first: [`ReadAnswer::Queues`].
    Queues {
        /// The tenant.
        tenant: TenantId,
        /// The time of creation and the id of the last queue of the previous page.
        after: Option<(i64, QueueId)>,
        /// The page ends with the queue that brings it to this [size](QueueStats::listed_bytes).
        max_bytes: usize,
    },
    /// One queue with its partitions: [`ReadAnswer::Queue`].
    Queue {
        /// The tenant.
        tenant: TenantId,
        /// Its name.
        queue: Arc<str>,
        /// The list ends with the partition that brings it to this size: [`PARTITION_ROW_BYTES`] each, and the names.
        max_bytes: usize,
    },
    /// A group's backlog: [`ReadAnswer::Depth`].
    Depth {
        /// The tenant.
        tenant: TenantId,
        /// The queue.
        queue: Arc<str>,
        /// The group. `None` means the slowest named group, or queue mode if there is no named group.
        group: Option<Arc<str>>,
        /// The list ends with the partition that brings it to this size: [`DEPTH_ROW_BYTES`] each, and the names.
        max_bytes: usize,
    },
    /// Partitions with the most pending messages: [`ReadAnswer::Lags`].
    Lags {
        /// The tenant.
        tenant: TenantId,
        /// Only this queue, if given.
        queue: Option<Arc<str>>,
        /// Maximum number of rows.
        limit: u32,
    },
    /// Partitions written to since a time: [`ReadAnswer::Changed`].
    Changed {
        /// The tenant.
        tenant: TenantId,
        /// The queues to check.
        entries: Vec<ChangedEntry>,
    },
    /// Where groups are: [`ReadAnswer::Positions`].
    Positions(PositionsPage),
    /// Queues with their counts: [`ReadAnswer::Summaries`].
    Summaries(SummaryPage),
    /// Traces, oldest first: [`ReadAnswer::Traces`].
    Traces {
        /// The tenant.
        tenant: TenantId,
        /// Which.
        filter: TraceFilter,
        /// Which of them.
        page: Page,
        /// The page ends early once the data of its traces has more bytes than this.
        max_bytes: usize,
    },
    /// The names of traces, those of the newest traces first: [`ReadAnswer::TraceNames`].
    TraceNames {
        /// The tenant.
        tenant: TenantId,
        /// Which of them.
        page: Page,
    },
    /// Dead letters, the newest failure first: [`ReadAnswer::Letters`].
    Letters(LetterList),
    /// Dead letters by partition, each partition's in the order of their messages: [`ReadAnswer::Letters`].
    SelectedLetters {
        /// Which ones.
        selection: LetterSelection,
        /// Maximum number of letters.
        limit: u32,
        /// Maximum size of their records in bytes. The first letter is returned whatever its size. `None` leaves the
        /// records out.
        max_bytes: Option<u32>,
    },
    /// The number of dead letters, counted up to a limit: [`ReadAnswer::Count`].
    LetterCount {
        /// Which ones.
        selection: LetterSelection,
        /// The limit.
        limit: u32,
    },
    /// The dead letters of one message, at most 1,000: [`ReadAnswer::Letters`].
    MessageLetters(MessageAddress),
    /// Messages, the newest first: [`ReadAnswer::Messages`].
    Messages(MessageList),
    /// One message: [`ReadAnswer::Message`].
    Message(MessageAddress),
    /// Queues as Kafka's topics, sorted by name, at most [`TOPICS_LISTED_MAX`]: [`ReadAnswer::Topics`].
    Topics {
        /// The tenant.
        tenant: TenantId,
        /// Only this one, if given.
        id: Option<QueueId>,
    },
    /// The segments of a partition that may hold a record: [`ReadAnswer::SegmentAt`].
    SegmentAt(PartitionId, TimeTarget),
    /// The stored bytes of a queue's first 100,000 partitions: [`ReadAnswer::PartitionBytes`].
    PartitionBytes(QueueId),
    /// What a tenant stores besides messages: [`ReadAnswer::Stored`].
    Stored {
        /// The tenant.
        tenant: TenantId,
        /// The last key of the previous page.
        after: Option<KeyName>,
    },
}

/// About the size of a queue, of a partition, and of a partition's backlog in a list, without their names.
pub const QUEUE_ROW_BYTES: usize = 768;
/// See [`QUEUE_ROW_BYTES`].
pub const PARTITION_ROW_BYTES: usize = 400;
/// See [`QUEUE_ROW_BYTES`].
pub const DEPTH_ROW_BYTES: usize = 96;

/// A queue of a [`Read::Changed`].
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

/// The answer to a [`Read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadAnswer {
    /// Topics.
    Topics(Vec<TopicRow>),
    /// The segment that the target chooses, if any. If the log starts inside it, its time may be that of a deleted record:
    /// then the one follows that the target chooses among the later ones.
    SegmentAt(Vec<TimedSegment>),
    /// The names of partitions with their sizes, in the order of creation.
    PartitionBytes(Vec<(Arc<str>, u64)>),
    /// What a tenant stores.
    Stored(StoredPage),
    /// Queues.
    Queues(Vec<QueueStats>),
    /// The queue, or `None` if it does not exist.
    Queue(Option<Box<(QueueStats, Vec<PartitionStats>)>>),
    /// The backlog, or `None` if the queue does not exist.
    Depth(Option<Depth>),
    /// Partitions, most pending first.
    Lags(Vec<PartitionLag>),
    /// Changed partitions per entry, ordered by number.
    Changed {
        /// No message with this timestamp or an earlier one can still appear.
        safe_us: i64,
        /// One list per entry of the request. `None` if the queue does not exist.
        entries: Vec<Option<Vec<ChangedRow>>>,
    },
    /// Positions of groups.
    Positions(Positions),
    /// Queues, newest first.
    Summaries(Vec<QueueSummary>),
    /// Traces.
    Traces {
        /// The page.
        rows: Vec<TraceRow>,
        /// Number of traces that match.
        total: u64,
    },
    /// Names of traces.
    TraceNames {
        /// The page.
        rows: Vec<TraceName>,
        /// Number of names.
        total: u64,
    },
    /// Dead letters.
    Letters(LetterPage),
    /// A number.
    Count(u64),
    /// Messages.
    Messages(MessagePage),
    /// The message, or `None` if it does not exist.
    Message(Option<Box<MessageDetail>>),
}
