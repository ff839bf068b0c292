//! The queries that write nothing. One with a [`Clearance`] leaves out the queues without Describe, or their traces without Read.

use std::sync::Arc;

use queen_ids::{QueueKey, TenantId};
use queen_model::{
    browse::{MessageAddress, MessageDetail, MessageList, MessagePage},
    clearance::Clearance,
    encryption::{KeyId, KeyTable},
    groups::{Positions, PositionsPage, SplitRetries},
    homes::LeaseTag,
    id::{LeaseId, PartitionId, QueueId},
    kafka::{
        group_json::TopicOffsets,
        groups::{GroupId, Presence},
        request::TopicRow,
        time::{TimeTarget, TimedSegment},
    },
    key::KeyName,
    leases::{LeaseFilter, LeasePage},
    letter::{LetterList, LetterPage, LetterSelection},
    letter_errors::ErrorPage,
    quota::StoredPage,
    read::{ChangedEntry, ChangedPartitions, Depth, PartitionLag, PartitionStats, QueueStats},
    row::QueueRow,
    stream::{
        StateChange, StateOwner, StatePartition, StateRow, StateSelection, StateStamp, StreamId, StreamQuery,
        Unreadable,
    },
    summary::{QueueSummary, SummaryPage},
    trace::{Page, TraceFilter, TraceName, TraceRow},
};

use super::Size;
use crate::{
    Control, DurableUsage, Features,
    meters::{SegmentPlace, SizePage},
    store::Declaration,
    survey::{QueueList, SurveyFindings, SurveyPage},
    users::{Head, HeadSums, Row},
};

/// The most bytes of a [`ReadState`] that does not count as large.
pub const STATE_PAGE_BYTES: i64 = 512 * 1024;

crate::queries! {
    /// Any read.
    enum AnyRead;

    /// A page of a tenant's queues, newest first, after one's time of creation and id. It ends with the queue that brings it
    /// to this [size](QueueStats::listed_bytes).
    ListQueues { tenant: TenantId, after: Option<(i64, QueueId)>, max_bytes: usize, clearance: Clearance }
        -> Vec<QueueStats> as Size::List;
    /// A queue and its partitions, up to the one that brings them to this [size](queen_model::read::PARTITION_ROW_BYTES).
    GetQueue { tenant: TenantId, queue: Arc<str>, max_bytes: usize }
        -> Option<(QueueStats, Vec<PartitionStats>)> as Size::List;
    /// A group's backlog, with partitions up to this [size](queen_model::read::DEPTH_ROW_BYTES). No group means the slowest
    /// named one, or queue mode if there is none.
    GetDepth { tenant: TenantId, queue: Arc<str>, group: Option<Arc<str>>, max_bytes: usize }
        -> Option<Depth> as Size::List;
    /// The partitions with the most pending messages, of one queue or of all.
    ListLags { tenant: TenantId, queue: Option<Arc<str>>, limit: u32, clearance: Clearance }
        -> Vec<PartitionLag> as Size::List;
    /// The partitions that were written to since a time.
    ListChanged { tenant: TenantId, entries: Vec<ChangedEntry> } -> ChangedPartitions as Size::List;
    /// Queues with their counts, newest first.
    ListSummaries { page: SummaryPage } -> Vec<QueueSummary> as Size::List;
    /// Where groups are.
    ListPositions { page: PositionsPage } -> Positions as Size::List;
    /// The oldest live leases in a queue's next partitions behind a number. `None` if there is no such queue.
    ListLeases { filter: Arc<LeaseFilter>, after: u64, limit: u32 } -> Option<LeasePage> as Size::Page;
    /// Those of these leases that no longer hold anything in their partition.
    FindEndedLeases { leases: Vec<(LeaseId, PartitionId)> } -> Vec<(LeaseId, PartitionId)> as Size::Page;
    /// The leases of a group that have these tags, each with a partition of the queue in which it holds something.
    FindTaggedLeases { tenant: TenantId, queue: Arc<str>, group: Arc<str>, tags: Vec<LeaseTag> } -> Vec<(LeaseId, PartitionId)> as Size::Page;

    /// Traces, oldest first, and the number of all that match. The page ends once its data has more than `max_bytes`.
    FindTraces { tenant: TenantId, filter: TraceFilter, page: Page, max_bytes: usize, clearance: Clearance }
        -> (Vec<TraceRow>, u64) as Size::Large;
    /// The names of traces, those of the newest first, and the number of all.
    ListTraceNames { tenant: TenantId, page: Page, clearance: Clearance } -> (Vec<TraceName>, u64) as Size::List;

    /// Dead letters, the newest failure first.
    ListLetters { list: LetterList } -> LetterPage as Size::List;
    /// Dead letters by partition and offset, with up to `max_bytes` of records but at least one. `None` leaves those out,
    /// and perhaps the times. With `is_step`, the store role lowers `limit` to what other clients can wait for.
    SelectLetters { selection: LetterSelection, limit: u32, max_bytes: Option<u32>, is_step: bool } -> LetterPage as Size::List;
    /// The number of dead letters, counted up to a limit.
    CountLetters { selection: LetterSelection, limit: u32 } -> u64 as Size::Small;
    /// The errors of the next dead letters, whatever their ids. Letters that are not selected count towards `limit`, as do
    /// partitions without any, so it has to be at least 2.
    ScanLetterErrors { selection: LetterSelection, limit: u32 } -> ErrorPage as Size::Page;
    /// The dead letters of one message, at most 1,000.
    GetLetters { message: MessageAddress } -> LetterPage as Size::List;
    /// Messages, the newest first.
    ListMessages { list: MessageList } -> MessagePage as Size::Large;
    /// One message.
    GetMessage { address: MessageAddress } -> Option<MessageDetail> as Size::Large;

    /// Queues as Kafka's topics, by name and up to a [limit](queen_model::read::TOPICS_LISTED_MAX), or the one with this id.
    ListTopics { tenant: TenantId, id: Option<QueueId> }
        -> Vec<TopicRow> as if id.is_some() { Size::Small } else { Size::List };
    /// The row of a queue, whatever its tenant.
    GetQueueRow { id: QueueId } -> Option<QueueRow> as Size::Small;
    /// The segment that a target chooses, if any. If the log starts inside it, its time may be that of a deleted record: then
    /// the one follows that the target chooses among the later ones.
    FindSegmentAt { partition: PartitionId, target: TimeTarget } -> Vec<TimedSegment> as Size::List;
    /// The names and stored bytes of a queue's first 100,000 partitions.
    ListPartitionBytes { queue: QueueId } -> Vec<(Arc<str>, u64)> as Size::List;

    /// Whether a Kafka group has a snapshot.
    HasSnapshot { group: GroupId } -> bool as Size::Small;
    /// That snapshot, or nothing.
    GetSnapshot { group: GroupId } -> Vec<u8> as Size::Large;
    /// When a Kafka group first had a member, at a listener or a facade, in milliseconds since 1970.
    GetFirstJoin { group: GroupId } -> Option<u64> as Size::Small;
    /// A tenant's groups by name, at most 100,000, or the one with this name. Those of HTTP's clients have no presence.
    ListGroups { tenant: TenantId, name: Option<Arc<str>> }
        -> Vec<(Arc<str>, Option<Presence>)> as if name.is_some() { Size::Small } else { Size::List };
    /// The later of a group's keys and cursors, in this queue or in all, by the names of the queues.
    GetCommitted { group: GroupId, queue: Option<QueueId> } -> Vec<TopicOffsets> as Size::List;
    /// The next 1,000 groups of all tenants that have a snapshot, and either no live presence or a last takeover by this name.
    ListUnattended { after: Option<GroupId>, or_taken_by: Option<Arc<str>> } -> Vec<GroupId> as Size::Small;
    /// The next 1,000 groups of all tenants that have not been written for so long. `None` lists no group with offsets.
    ListIdle { after: Option<GroupId>, with_offsets_us: Option<i64>, without_offsets_us: i64 }
        -> Vec<GroupId> as Size::Small;

    /// What tenants have used over all brokers, by tenant.
    ListUsage { after: Option<TenantId>, limit: u32 } -> Vec<(TenantId, DurableUsage)> as Size::Small;
    /// What a tenant stores besides messages, from after a key on.
    MeasureStored { tenant: TenantId, after: Option<KeyName> } -> StoredPage as Size::Page;
    /// The backlogs in a page of partitions.
    SurveyPartitions { page: SurveyPage } -> SurveyFindings as Size::Page;
    /// The number of queues, and the names of the newest.
    CountQueues { limit: u32 } -> QueueList as Size::Small;
    /// The sizes of the next segments. A partition without any counts as one, so `limit` has to be at least 2.
    MeasureSegments { from: SegmentPlace, limit: u32 } -> SizePage as Size::Page;
    /// The queues of all tenants that have the option `sla`, after one's time of creation and id.
    ListSlaQueues { after: (i64, QueueId), limit: u32 } -> Vec<QueueRow> as Size::Page;
    /// The store's time, and where groups are in a queue's partitions behind a number. Only messages that a group has never
    /// been given count as pending.
    ListUndelivered { queue: Box<QueueRow>, retries: Arc<SplitRetries>, after: u64, limit: u32 }
        -> (i64, Positions) as Size::Page;

    /// The query of a stream, whatever its tenant.
    GetStream { id: StreamId } -> Option<StreamQuery> as Size::Small;
    /// The same by its name.
    FindStream { tenant: TenantId, name: Arc<str> } -> Option<StreamQuery> as Size::Small;
    /// Rows of state by key, decrypted, unless they [count](StateChange::bytes) more than `max_bytes`.
    ReadState { selection: StateSelection, max_bytes: i64 }
        -> Result<Vec<StateRow>, Unreadable> as if *max_bytes > STATE_PAGE_BYTES { Size::Large } else { Size::Page };
    /// The row that each of these changes would replace.
    ReadStateStamps { owner: StateOwner, changes: Arc<[StateChange]> } -> Vec<Option<StateStamp>> as Size::Page;
    /// The partitions in which a query has state, by id.
    ListStatePartitions { query: StreamId, after: PartitionId, limit: u32 } -> Vec<StatePartition> as Size::List;

    /// Whether any tenant has a user, a rule or a client quota.
    HasUsers -> bool as Size::Small;
    /// What tells whether any of those has changed.
    SumUserHeads -> HeadSums as Size::Small;
    /// A [page](crate::users::PAGE_ROWS) of the tenants that have ever had one, by id.
    ListUserHeads { after: Option<TenantId> } -> Vec<(TenantId, Head)> as Size::Small;
    /// A tenant's head, and a page of its rows after a version, oldest first. It waits for no room, because a revocation must
    /// not be held up by clients' lists, and a broker reads one at a time.
    ReadUserRows { tenant: TenantId, after: u64 } -> (Head, Vec<Row>) as Size::Small;

    /// All declarations of ephemeral queues.
    LoadDeclarations -> Vec<Declaration> as Size::List;
    /// The options of one as JSON, and its time in milliseconds since 1970.
    GetDeclaration { key: QueueKey } -> Option<(String, u64)> as Size::Small;
    /// All switches, grants and features.
    LoadControl -> Control as Size::List;
    /// The features that are on.
    LoadFeatures -> Features as Size::Small;
    /// The list of encryption keys, without the rows of one.
    ListKeys { except: Option<KeyId> } -> KeyTable as Size::List;
    /// Ends when the synchronous standby, if there is one, has all commits that can be read now.
    AwaitStandby -> () as Size::Small;
}
