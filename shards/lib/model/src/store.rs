//! The interface between the log and a store.
//!
//! A [`Load`] reads rows, a [`Batch`] and [bundles](crate::bundle) commit writes, a
//! [`Create`] creates a row on first use, and an [`Admin`] operation is a rare one. A [`Conversion`] is work too, but
//! needs no database.
//!
//! A store keeps three rules:
//!
//! - **A batch commits completely or not at all**, and its outcome says exactly what was written. Each append and each
//!   cursor write in it has a precondition of its own: the rows that it expects. If the store finds other rows, it
//!   skips that write, reports it as skipped, and writes the rest.
//! - **The store's clock counts.** Each batch has one time, `now_us`, which is read in its transaction.
//! - **Creating is idempotent**: a row that exists already is left unchanged and returned.

use std::{ops::RangeInclusive, sync::Arc};

use queen_ids::TenantId;

use crate::{
    bound::{PendingPage, PlannedAcks, Span},
    bundle::{Bundle, Bundled},
    groups::{ChangedGroup, GroupChanged, GroupStep},
    id::{LeaseId, PartitionId, QueueId, hash_of_id},
    jumps::Jumps,
    kafka::{
        convert::Conversion,
        epochs::SuspectedLoss,
        groups::{FacadeUse, GroupId, GroupJob, GroupOutcome},
        transactions::{AbortedRange, TransactionJob, TransactionOutcome, Visibility},
    },
    key::{KeyName, KeyRange, KeyRow},
    options::{OptionsPatch, QueueOptions},
    request::Scope,
    retention::{QueueName, RecordDeletion, Retain, StartChange, Trim, Trimmed},
    row::{CursorRow, DeadLetter, Failures, GroupRow, IndexRow, PartitionRow, QueueRow, SegmentRow},
    segment::Segment,
    sharing::{CatchUp, CaughtUp, Moved},
    spans::{
        Spans,
        shelf::{ShelfPage, ShelfRead, ShelfWrite},
    },
    stored::StoredBody,
    timer::{TimerLoad, TimersFound},
    trace::NewTrace,
    transaction::Receipt,
};

/// Identifies a piece of work. The store reports the outcome under this number.
pub type JobId = u64;

/// A cursor's partition and group.
pub type CursorName = (PartitionId, Arc<str>);

/// A request to read rows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Load {
    /// A queue by name, with the first [`GROUPS_PER_QUEUE`] of its registered groups: [`Loaded::Queue`].
    Queue {
        /// The tenant.
        tenant: TenantId,
        /// Its name.
        name: Arc<str>,
    },
    /// The registration of a group on a queue: [`Loaded::Group`].
    Group {
        /// The queue.
        queue: QueueId,
        /// The group.
        group: Arc<str>,
    },
    /// A page of queues by namespace and task, ordered by name, each with the registration of one group if it has that:
    /// [`Loaded::Queues`].
    Discover {
        /// The tenant.
        tenant: TenantId,
        /// Must match, if given.
        namespace: Option<Arc<str>>,
        /// Must match, if given.
        task: Option<Arc<str>>,
        /// The group.
        group: Arc<str>,
        /// The name at which the page begins, empty for the first page.
        from: Arc<str>,
        /// Maximum number of rows.
        limit: u32,
    },
    /// A partition by name: [`Loaded::Partition`].
    Partition {
        /// The queue.
        queue: QueueId,
        /// Its name.
        name: Arc<str>,
    },
    /// A partition by id, and the queue it belongs to: [`Loaded::PartitionById`].
    PartitionById(PartitionId),
    /// The same, with what is new in it: [`Loaded::CaughtUp`].
    CatchUp(Box<CatchUp>),
    /// A page of a queue's partitions: at most `limit` with a number above `after`, ordered by number:
    /// [`Loaded::Partitions`].
    Partitions {
        /// The queue.
        queue: QueueId,
        /// The last number of the previous page, 0 for the first page.
        after: u64,
        /// Maximum number of rows.
        limit: u32,
    },
    /// A page of a queue's partitions with a group's cursors: at most `limit`, ordered by number: [`Loaded::Candidates`].
    /// Large spans are [omitted](Spans::is_omitted).
    Candidates {
        /// The queue.
        queue: QueueId,
        /// The group.
        group: Arc<str>,
        /// The numbers of the partitions, in order. None is above `i64::MAX`.
        numbers: Vec<RangeInclusive<u64>>,
        /// Maximum number of rows.
        limit: u32,
    },
    /// The pending messages in a page of a queue's partitions: [`Loaded::Pending`].
    Pending {
        /// The queue.
        queue: QueueId,
        /// The page has the first of these partitions.
        span: Span,
        /// Maximum number of partitions.
        limit: u32,
    },
    /// How many of a queue's pending messages these acks would complete. They are sorted by partition: [`Loaded::Freed`].
    Freed(QueueId, Vec<PlannedAcks>),
    /// One group's cursor in one partition: [`Loaded::Cursor`].
    Cursor {
        /// The partition.
        partition: PartitionId,
        /// The group.
        group: Arc<str>,
    },
    /// Messages on a cursor's shelf: [`Loaded::Shelf`].
    Shelf(Arc<ShelfRead>),
    /// The segments that hold the offsets from `from` on, in order: up to `max_bytes` of stored data, but at least one
    /// if there is one, and at most `limit`: [`Loaded::Segments`]. The store
    /// [decompresses](crate::stored::Packer::decompress_load) them.
    Segments {
        /// The partition.
        partition: PartitionId,
        /// The first offset to read.
        from: u64,
        /// Maximum size in bytes of the stored data.
        max_bytes: u32,
        /// Maximum number of rows to look at: from 1 to [`SEGMENTS_PER_LOAD`].
        limit: u32,
    },
    /// The indexes of the segments that begin below `below`, newest first, down to and including the first one with a
    /// timestamp before `since_us`. A store bounds its memory by ending sooner, but not before the second row:
    /// [`Loaded::Indexes`].
    Indexes {
        /// The partition.
        partition: PartitionId,
        /// The earliest timestamp of interest.
        since_us: i64,
        /// The offset below which the segments begin.
        below: u64,
    },
    /// The first offset with a timestamp of `stamp_us` or later, or the high watermark if there is none:
    /// [`Loaded::Offset`].
    OffsetAt {
        /// The partition.
        partition: PartitionId,
        /// The timestamp.
        stamp_us: i64,
    },
    /// The tails of the segments that begin below `below`, newest first, down to and including the first
    /// [snapshot](crate::kafka::producers::is_snapshot): [`Loaded::Tails`].
    Tails {
        /// The partition.
        partition: PartitionId,
        /// The offset below which the segments begin.
        below: u64,
    },
    /// A partition's aborted transactions whose markers are at `from` or later, in the order of those, at most
    /// [`ABORTED_PER_PAGE`]: [`Loaded::Aborted`].
    Aborted {
        /// The partition.
        partition: PartitionId,
        /// The lowest offset of a marker.
        from: u64,
    },
    /// Keys by name: [`Loaded::Keys`].
    Keys(Vec<(TenantId, KeyName)>),
    /// Keys in byte order, up to `max_bytes` of values, but at least one if there is one: [`Loaded::KeyPage`].
    KeyPage {
        /// The tenant.
        tenant: TenantId,
        /// Which keys.
        range: KeyRange,
        /// Maximum size in bytes of the values.
        max_bytes: u32,
    },
    /// The cursors in a tenant's queues that have this lease, whether it has expired or not, at most 1,000:
    /// [`Loaded::Cursors`]. It may be in their spans, which are [omitted](Spans::is_omitted) if they are large.
    Lease {
        /// The tenant.
        tenant: TenantId,
        /// The lease.
        lease: LeaseId,
        /// The only cursors that may have it, sorted. If there are none, all have to be looked at.
        among: Vec<CursorName>,
    },
    /// Timers: [`Loaded::Timers`].
    Timers(TimerLoad),
    /// Whether a receipt is kept: [`Loaded::Receipt`].
    Receipt(TenantId, Receipt),
    /// Whether a group has live Kafka members: [`Loaded::KafkaMembers`].
    KafkaMembers(GroupId),
    /// What facades have done with a group: [`Loaded::FacadeUse`].
    FacadeUse(GroupId),
    /// The store's time: [`Loaded::Clock`].
    Clock,
    /// A [page](crate::retention::QUEUES_PER_PAGE) of the queues of all tenants that have retention configured, ordered
    /// by id and without their groups: [`Loaded::Queues`].
    RetentionQueues {
        /// The last id of the previous page; the default for the first page.
        after: QueueId,
    },
    /// The same of the queues that have the topic config `retention.bytes`, in force or not.
    TopicsWithRetentionBytes {
        /// The last id of the previous page; the default for the first page.
        after: QueueId,
    },
    /// The partitions with segments whose timestamp is `since_us` or later, and what else has changed since then:
    /// [`Loaded::Changed`].
    Changed {
        /// `safe_us` of an earlier answer. With `i64::MAX`, only `safe_us` is read.
        since_us: i64,
        /// Maximum number of rows in each list. One that has as many may lack others.
        limit: u32,
        /// The store may leave out the segments of other queues than these.
        queues: Option<Vec<QueueId>>,
    },
}

/// If nothing has changed since a horizon that is at most this old, a store may answer [`Load::Changed`] with the same one.
pub const HORIZON_LAG_MAX_US: i64 = 10_000_000;

/// The maximum number of groups that come with a queue. If there are as many, it may have others.
pub const GROUPS_PER_QUEUE: usize = 32;

/// The maximum number of rows of a [`Load::Segments`].
pub const SEGMENTS_PER_LOAD: u32 = 1024;

/// The maximum number of rows of a [`Load::Aborted`].
pub const ABORTED_PER_PAGE: usize = 1024;

/// What a [`Load`] found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loaded {
    /// A queue and its groups.
    Queue(Option<(QueueRow, Vec<GroupRow>)>),
    /// A group's registration.
    Group(Option<GroupRow>),
    /// Queues and their groups.
    Queues(Vec<(QueueRow, Vec<GroupRow>)>),
    /// A partition.
    Partition(Option<PartitionRow>),
    /// A partition, its queue, and the queue's groups.
    PartitionById(Option<(PartitionRow, QueueRow, Vec<GroupRow>)>),
    /// The same, with what is new in the partition.
    CaughtUp(Box<CaughtUp>),
    /// Partitions.
    Partitions(Vec<PartitionRow>),
    /// Partitions, each with its cursor if it has one.
    Candidates(Vec<(PartitionRow, Option<CursorRow>)>),
    /// Pending messages. There are none in a queue that is gone.
    Pending(PendingPage),
    /// A number of messages.
    Freed(u64),
    /// Cursors, each with its partition's number.
    Cursors(Vec<(u64, CursorRow)>),
    /// A cursor.
    Cursor(Option<CursorRow>),
    /// Messages on a shelf.
    Shelf(ShelfPage),
    /// Segments.
    Segments(Vec<SegmentRow>),
    /// Indexes, newest first.
    Indexes(Vec<IndexRow>),
    /// Tails, newest first.
    Tails(Vec<Vec<u8>>),
    /// Aborted transactions.
    Aborted {
        /// The transactions.
        ranges: Vec<AbortedRange>,
        /// The partition's log start, read with them or afterwards; 0 if it is gone. Those below it may be missing.
        log_start: u64,
    },
    /// An offset.
    Offset(u64),
    /// The keys that exist, in the order of the request. Expired ones do not.
    Keys(Vec<Option<KeyRow>>),
    /// Keys in byte order, and whether there are more.
    KeyPage {
        /// The keys.
        rows: Vec<KeyRow>,
        /// Whether there are more.
        truncated: bool,
    },
    /// Timers.
    Timers(TimersFound),
    /// Whether the receipt is kept.
    Receipt(bool),
    /// Whether the group has any.
    KafkaMembers(bool),
    /// What facades have done with the group.
    FacadeUse(FacadeUse),
    /// Microseconds since 1970.
    Clock(i64),
    /// What has changed.
    Changed {
        /// The store's time.
        now_us: i64,
        /// No segment with an earlier timestamp than this can still appear.
        safe_us: i64,
        /// The partitions that have new segments.
        partitions: Vec<ChangedPartition>,
        /// Partitions that were created, whose log starts later, or that have a new epoch. A store that only one broker uses reports none.
        starts: Vec<ChangedStart>,
        /// Queues that were created or changed.
        queues: Vec<QueueRow>,
        /// The ids of deleted queues and of their partitions. They are reported for at least a minute after the deletion.
        dropped: Vec<PartitionId>,
        /// Groups that operators have changed. They are reported for at least a day. A store that only one broker uses
        /// reports none.
        groups: Vec<ChangedGroup>,
    },
}

/// A partition that has new segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedPartition {
    /// Its queue.
    pub queue: QueueId,
    /// Its id.
    pub partition: PartitionId,
    /// Its number.
    pub number: u64,
    /// Its high watermark.
    pub next: u64,
    /// Timestamp of its newest segment.
    pub stamp_us: i64,
    /// That of its newest segment.
    pub visibility: Option<Visibility>,
}

/// A partition that was created, has a new epoch, or whose oldest messages were removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedStart {
    /// Its queue.
    pub queue: QueueId,
    /// Its id.
    pub partition: PartitionId,
    /// The oldest offset that is kept.
    pub log_start: u64,
    /// Its current leader epoch.
    pub epoch: i32,
}

/// Writes that commit atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// A batch still in commit that this one has to be written after. In any other order the store would skip the
    /// appends that follow that batch's. The store reports the outcome of the earlier batch first.
    pub behind: Option<JobId>,
    /// Segments, sorted by partition.
    pub appends: Vec<Append>,
    /// The indexes of those that the store may put behind other brokers' segments instead of skipping them, in order. It
    /// only does so if the segment in `follows` ends at `base`, and none behind that has a tail, a visibility or one of the
    /// append's hashes. They are plain records without a tail or a visibility themselves, and no cursor needs them.
    pub movable: Vec<usize>,
    /// Cursors, sorted by partition and group.
    pub cursors: Vec<CursorWrite>,
    /// Dead letters, each with the index in `cursors` of the write that it belongs to.
    pub dead: Vec<(usize, DeadLetter)>,
    /// The same for changes of shelves.
    pub shelves: Vec<(usize, ShelfWrite)>,
    /// Whether the store may report it before the disk has it, since all of it belongs to queues with
    /// [write caching](QueueOptions::write_caching). The store may lose the newest of such batches in a
    /// [restart](crate::kafka::epochs::Restart), but none from before a write that it has made durable.
    pub may_be_cached: bool,
    /// Whether the store should upload the bodies to its bucket, and commit only their rows. Such a batch is large, and has
    /// nothing but segments of one queue with [direct writes](QueueOptions::direct_writes).
    pub is_direct: bool,
    /// The store's time after which it skips the whole batch. A [home](crate::homes) that has hung must not claim messages for pops
    /// that have gone elsewhere.
    pub until_us: Option<i64>,
}

impl Batch {
    /// How many rows of shelves it writes or deletes.
    #[must_use]
    pub fn shelf_rows(&self) -> usize {
        self.shelves.iter().map(|(_, write)| write.put.len() + write.taken.len()).sum()
    }
}

/// A segment to append. The store skips it if the partition is gone, if the newest segment does not end at `base`, or
/// if the newest segment is not the one in `follows`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The partition.
    pub partition: PartitionId,
    /// The queue that it belongs to.
    pub queue: QueueId,
    /// The offset of its first record, which is the high watermark as the log knows it.
    pub base: u64,
    /// The offset after its last record.
    pub next: u64,
    /// Lower bound of its timestamp, which is the latest of this, the batch's time, and the timestamp of the segment
    /// before it.
    pub floor_us: i64,
    /// The new [`PartitionRow::ahead_us`].
    pub ahead_us: i64,
    /// A random number that identifies this append. It is stored with the segment.
    pub mark: i64,
    /// The `mark` of the segment before it, written or in commit. `None` if there is none.
    pub follows: Option<i64>,
    /// As in [`SegmentRow`].
    pub hashes: Vec<u8>,
    /// Its body, which the log hands out uncompressed. The store may [compress](crate::stored::Packer::compress) it.
    pub data: StoredBody,
    /// The state of the partition's [producers](crate::kafka::producers).
    pub tail: Vec<u8>,
    /// The latest timestamp in its Kafka batches or envelopes, in milliseconds since 1970 by their producers' clocks.
    pub time_max_ms: Option<i64>,
    /// What readers of committed records get once it is stored.
    pub visibility: Option<Visibility>,
    /// The transactions that its markers abort. They are stored if the segment is.
    pub aborted: Vec<AbortedRange>,
    /// Whether it has nothing but markers. A store whose disk is full still takes a batch of such segments.
    pub has_only_markers: bool,
}

/// A cursor to write. The store skips it if the version is not the expected one, or if the append that it needs was
/// skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorWrite {
    /// The partition.
    pub partition: PartitionId,
    /// The group.
    pub group: Arc<str>,
    /// The version that it replaces. `None` creates the cursor, if it does not exist and its partition does.
    pub expect: Option<i64>,
    /// Its new version.
    pub version: i64,
    /// Index of an append in this batch that has to be written too.
    pub needs_append: Option<usize>,
    /// As in [`CursorRow`].
    pub next: u64,
    /// As in [`CursorRow`].
    pub run_end: u64,
    /// The new lease.
    pub lease: Option<LeaseWrite>,
    /// As in [`CursorRow`].
    pub failures: Failures,
    /// As in [`CursorRow`].
    pub consumed: u64,
    /// As in [`CursorRow`], or [only their changes](Spans::changes).
    pub spans: Spans,
}

/// A lease that expires at the later of `floor_us` and the batch's time + `for_us`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseWrite {
    /// Its id.
    pub id: LeaseId,
    /// The earliest time at which it expires.
    pub floor_us: i64,
    /// Its duration from the batch's time on. [`KEEP_LEASE`] leaves `floor_us` as the expiry.
    pub for_us: i64,
    /// As in [`Lease`](crate::row::Lease).
    pub length_us: Option<i64>,
}

/// Value of [`LeaseWrite::for_us`] that leaves a lease's expiry unchanged.
pub const KEEP_LEASE: i64 = i64::MIN / 2;

/// The outcome of a [`Batch`], once it is durable or [cached](Batch::may_be_cached).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The batch's time.
    pub now_us: i64,
    /// The timestamp of each append, `None` if it was skipped.
    pub stamps: Vec<Option<i64>>,
    /// The appends that lie elsewhere than planned.
    pub moved: Vec<Moved>,
    /// Whether each cursor was written. A dead letter or a shelf is written if its cursor is.
    pub cursors: Vec<bool>,
}

/// A row to create, unless it exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Create {
    /// A queue.
    Queue {
        /// Its id, if it is created.
        id: QueueId,
        /// The tenant.
        tenant: TenantId,
        /// Its name.
        name: Arc<str>,
        /// Its namespace.
        namespace: Arc<str>,
        /// Its task.
        task: Arc<str>,
        /// Its options.
        options: QueueOptions,
    },
    /// A partition. Not created if its queue is gone.
    Partition {
        /// Its id, if it is created.
        id: PartitionId,
        /// The queue.
        queue: QueueId,
        /// Its name.
        name: Arc<str>,
    },
    /// A group. Not created if its queue is gone.
    Group {
        /// The queue.
        queue: QueueId,
        /// The group.
        group: Arc<str>,
        /// As in [`GroupRow`].
        mode: Arc<str>,
        /// As in [`GroupRow`]. `None` means the time of creation. With the mode `new`, a later time counts as the time
        /// of creation too.
        from_us: Option<i64>,
        /// As in [`GroupRow`].
        conflation: bool,
    },
    /// The time of a first pop, at most the time of creation. With `None`, it is only looked up, as are those by namespace or
    /// task that cover its queue.
    FirstPop(FirstPop, Option<i64>),
}

/// Names the first pop of a group by namespace, task or partition. The group starts at its time in what is created later.
///
/// A [registration](Create::Group) with the mode `new` starts at the first of those that cover its queue, and a deletion of the group
/// there removes them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FirstPop {
    /// The tenant.
    pub tenant: TenantId,
    /// The group.
    pub group: Arc<str>,
    /// The partition's queue, or empty.
    pub queue: Arc<str>,
    /// Without a queue: the namespace and the task of the queues that it covers. `None` is any.
    pub filter: [Option<Arc<str>>; 2],
    /// A hash of the names that it pops by.
    pub scope: i64,
}

impl FirstPop {
    /// It is kept for this long after it was last asked for with a time, and each new one removes a few that are older.
    pub const KEPT_US: i64 = 30 * Self::RENEWED_AFTER_US;
    /// That use is noted only once a day.
    pub const RENEWED_AFTER_US: i64 = 86_400_000_000;

    /// `None` for a pop of one whole queue, which registers its group there.
    #[must_use]
    pub fn of(tenant: TenantId, group: &Arc<str>, scope: &Scope) -> Option<Self> {
        // No name has a NUL.
        let part = |name: &Option<Arc<str>>| name.as_ref().map_or_else(String::new, |name| format!("={name}"));
        let (queue, filter, names) = match scope {
            Scope::Queue(_) => return None,
            Scope::Partition(queue, partition) => (Arc::clone(queue), [None, None], format!("{queue}\0{partition}")),
            Scope::Discover { namespace, task } => {
                (Arc::default(), [namespace.clone(), task.clone()], format!("\0{}\0{}", part(namespace), part(task)))
            }
        };
        Some(Self {
            tenant,
            group: Arc::clone(group),
            queue,
            filter,
            scope: hash_of_id(names.as_bytes()).cast_signed(),
        })
    }
}

/// The row that exists after a [`Create`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Created {
    /// The queue, with its groups.
    Queue(QueueRow, Vec<GroupRow>),
    /// The partition.
    Partition(PartitionRow),
    /// The group, and whether it is new.
    Group {
        /// The row.
        row: GroupRow,
        /// Whether it did not exist before.
        is_new: bool,
    },
    /// The time of the first pop, if there was one before.
    FirstPop(Option<i64>),
    /// Its queue is gone.
    Gone,
}

/// A rare operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admin {
    /// Creates a queue or changes its options: [`AdminOutcome::Configured`].
    Configure {
        /// Its id, if it is created.
        id: QueueId,
        /// Whether it has to exist already, with that id. If it does not, the outcome is [`AdminOutcome::Outdated`], as
        /// for a patch that does not [fit](OptionsPatch::fits).
        must_exist: bool,
        /// The tenant.
        tenant: TenantId,
        /// Its name.
        name: Arc<str>,
        /// The changes. A new queue starts from the defaults.
        patch: Box<OptionsPatch>,
    },
    /// Deletes a queue with its messages, partitions, cursors, groups, dead letters and timers: [`AdminOutcome::Deleted`],
    /// or [`AdminOutcome::TimersRemoved`] while it has many timers. They are removed even if there is no such queue.
    Delete {
        /// The tenant.
        tenant: TenantId,
        /// Its name.
        name: Arc<str>,
    },
    /// Extends every live lease with this id in the tenant's queues, to now + `for_us` unless it expires later already:
    /// [`AdminOutcome::Extended`].
    Extend {
        /// The tenant.
        tenant: TenantId,
        /// The lease.
        lease: LeaseId,
        /// As in [`Load::Lease`].
        among: Vec<CursorName>,
        /// The new duration, from now.
        for_us: i64,
    },
    /// Moves starts past old messages: [`AdminOutcome::Retained`].
    Retain(Retain),
    /// Moves the starts of partitions that are too large: [`AdminOutcome::Trimmed`].
    Trim(Trim),
    /// Moves starts to given offsets: [`AdminOutcome::RecordsDeleted`].
    DeleteRecords(Arc<RecordDeletion>),
    /// Frees the space of segments below the starts, in any queue: [`AdminOutcome::Reclaimed`].
    Reclaim {
        /// Maximum number of partitions, and of segments.
        limit: u32,
    },
    /// Changes a consumer group on some queues: [`AdminOutcome::Group`].
    Group(GroupStep),
    /// Reads or writes Kafka's groups: [`AdminOutcome::KafkaGroups`].
    KafkaGroups(Arc<GroupJob>),
    /// Reads or writes Kafka's transactions: [`AdminOutcome::KafkaTransactions`].
    KafkaTransactions(Arc<TransactionJob>),
    /// Stores the [epochs](SuspectedLoss::epochs_after) of partitions of a queue: [`AdminOutcome::EpochsBegun`]. A
    /// partition whose row is lost gets a new one, with the id beside it. A store that can lose commits while a broker
    /// runs also moves back the cursors that have passed lost messages.
    BeginEpochs(QueueId, Vec<(PartitionId, SuspectedLoss)>),
    /// Notes that these queues are popped without a group: [`AdminOutcome::QueueModeNoted`].
    NoteQueueMode(Vec<QueueId>),
    /// Stores a trace: [`AdminOutcome::Traced`].
    Trace(Arc<NewTrace>),
    /// Removes expired keys, receipts, traces and transactional ids: [`AdminOutcome::Pruned`].
    Prune {
        /// Maximum number of each.
        limit: u32,
    },
}

/// The outcome of an [`Admin`] operation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it travels in `Done`, which is larger")]
pub enum AdminOutcome {
    /// The queue as it is now, and its groups.
    Configured(QueueRow, Vec<GroupRow>),
    /// Nothing is changed, because the queue to configure has been deleted or changed meanwhile.
    Outdated,
    /// The id of the deleted queue, or `None` if it did not exist.
    Deleted(Option<QueueId>),
    /// The queue to delete is still there, and has lost [some](crate::timer::DELETION_STEP) of its timers.
    TimersRemoved,
    /// The cursors with extended leases, as they are now. Those that have the lease in their spans are among them, unchanged
    /// and as a [`Load::Lease`] returns them.
    Extended {
        /// The store's time.
        now_us: i64,
        /// The cursors.
        cursors: Vec<CursorRow>,
    },
    /// What a step of retention by age has done.
    Retained {
        /// The starts that have moved.
        starts: Vec<StartChange>,
        /// [`Retain::after`] of the next step, if the limit was reached.
        resume_after: Option<u64>,
        /// What groups have missed.
        jumps: Option<Box<Jumps>>,
    },
    /// What a step of retention by size has done. `None` if the queue is gone or has no limit.
    Trimmed(Option<Trimmed>),
    /// The queue, the starts of those of the named partitions that exist, in order, and what groups have missed.
    RecordsDeleted(QueueName, Vec<StartChange>, Option<Box<Jumps>>),
    /// Space was freed.
    Reclaimed {
        /// Whether the limit was reached, so that there may be more to free.
        more: bool,
    },
    /// What has changed.
    Group(GroupChanged),
    /// The outcome of the job.
    KafkaGroups(GroupOutcome),
    /// The outcome of the job.
    KafkaTransactions(TransactionOutcome),
    /// The partitions as they are now. There are none if their queue is gone.
    EpochsBegun(Vec<PartitionRow>),
    /// It is noted.
    QueueModeNoted,
    /// The trace is stored.
    Traced,
    /// Expired keys, receipts and traces were removed.
    Pruned {
        /// Whether the limit was reached, so that there may be more to remove.
        more: bool,
    },
}

/// A piece of work for a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// Read rows: [`Done::Loaded`].
    Load(Load),
    /// Commit writes: [`Done::Committed`].
    Commit(Batch),
    /// Commit bundles: [`Done::Bundled`].
    Bundles(Vec<Bundle>),
    /// Create rows: [`Done::Created`].
    Create(Vec<Create>),
    /// Do a rare operation: [`Done::Admin`].
    Admin(Admin),
    /// Convert segments: [`Done::Converted`]. This cannot fail.
    Convert(Conversion),
}

/// Writing or removing this many bytes takes about as long as a row does.
pub const ROW_BYTES: usize = 8 * 1024;

impl Work {
    /// How many rows it writes for clients.
    #[must_use]
    pub fn rows(&self) -> usize {
        let of_bundle = |it: &Bundle| {
            let states: usize = it.states.iter().map(|state| state.changes.len()).sum();
            let others = it.keys.len() + it.timers.len() + it.letters.len() + it.receipts.len();
            it.appends.len() + it.cursors.len() + others + states
        };
        match self {
            Self::Commit(batch) => batch.appends.len() + batch.cursors.len(),
            Self::Bundles(bundles) => bundles.iter().map(of_bundle).sum(),
            Self::Create(creates) => creates.len(),
            Self::Admin(Admin::Trace(_)) => 1,
            Self::Admin(_) | Self::Load(_) | Self::Convert(_) => 0,
        }
    }

    /// The same, with a row for each [`ROW_BYTES`] of its segments and spans.
    #[must_use]
    pub fn weight_rows(&self) -> usize {
        let bytes_of = |appends: &[Append], cursors: &[CursorWrite]| {
            let spans = cursors.iter().map(|cursor| cursor.spans.bytes());
            appends.iter().map(|append| append.data.len()).chain(spans).sum::<usize>()
        };
        let bytes = match self {
            Self::Commit(batch) => bytes_of(&batch.appends, &batch.cursors) + batch.shelf_rows() * ROW_BYTES / 8,
            Self::Bundles(bundles) => bundles.iter().map(|bundle| bytes_of(&bundle.appends, &bundle.cursors)).sum(),
            _ => 0,
        };
        self.rows() + bytes / ROW_BYTES
    }
}

/// The outcome of [`Work`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    /// The rows that were read.
    Loaded(Loaded),
    /// What was written.
    Committed(Committed),
    /// What became of each bundle.
    Bundled(Bundled),
    /// The rows that exist now, in the order of the request.
    Created(Vec<Created>),
    /// The outcome of the operation.
    Admin(AdminOutcome),
    /// The segments in the other format.
    Converted(Vec<Segment>),
}

/// Why a store could not do a piece of work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreFailure {
    /// It cannot be reached, or cannot serve requests now. Nothing was written.
    #[error("the store is unavailable: {0}")]
    Unavailable(Box<str>),
    /// It failed during the commit, and goes on as if nothing was written. After a restart the write may be there.
    #[error("the store is unavailable: {0}")]
    InDoubt(Box<str>),
    /// It rejected part of the request. Nothing was written. Without that part, the rest would succeed.
    #[error("the store refused: {0}")]
    Refused(Box<str>),
    /// Messages that it was to read are in object storage, which cannot be read now. All else works.
    #[error("{0}")]
    Bucket(Box<str>),
}

impl StoreFailure {
    /// The reason alone, for a message that says itself what kind of failure it is.
    #[must_use]
    pub fn into_reason(self) -> Box<str> {
        let (Self::Unavailable(reason) | Self::InDoubt(reason) | Self::Refused(reason) | Self::Bucket(reason)) = self;
        reason
    }
}
