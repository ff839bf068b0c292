//! Consumer groups as operators see them: how far they are behind, and changes that do not come from consumers.
//!
//! A tenant may have many partitions. Reads go through them page by page, so that no statement reads a whole table.
//! Changes go through the queues, and each queue is changed completely or not at all.

use std::{collections::BTreeMap, sync::Arc};

use queen_ids::TenantId;

use crate::{
    clearance::{Clearance, Operation, Resource},
    id::{LeaseId, PartitionId, QueueId},
    jumps::Jumps,
    kafka::groups::Presence,
    read::Unfinished,
    row::GroupRow,
};

/// A place in the list of a tenant's partitions, which is sorted by the names of the queues and by the numbers of their
/// partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionPageKey {
    /// The queue.
    pub queue: Arc<str>,
    /// The partition's number. `i64::MAX` stands for the end of the queue.
    pub partition: u64,
}

impl PartitionPageKey {
    /// The place behind all partitions of a queue.
    #[must_use]
    pub fn end_of(queue: Arc<str>) -> Self {
        Self { queue, partition: i64::MAX.unsigned_abs() }
    }
}

/// A request for the positions of groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupsRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// What to return.
    pub view: GroupsView,
    /// Only partitions behind this place.
    pub after: PartitionPageKey,
    /// The answer ends with the queue or the partition that brings it to this number of rows.
    pub limit: usize,
    /// Only queues and groups with Describe.
    pub clearance: Clearance,
}

/// What a [`GroupsRequest`] returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupsView {
    /// One row per queue and group.
    Sums,
    /// Every partition of one group.
    One(Arc<str>),
    /// Every partition in which a group has messages that are older than this, in microseconds.
    Older(i64),
}

/// The answer to a [`GroupsRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupsFound {
    /// For [`GroupsView::Sums`], sorted by queue and group.
    pub sums: Vec<GroupSum>,
    /// For the other views, sorted by queue, partition and group.
    pub positions: Vec<GroupPosition>,
    /// The groups that Kafka's clients have used, by name.
    pub kafka: BTreeMap<Arc<str>, Presence>,
    /// Where the next request continues, if there may be more.
    pub next: Option<PartitionPageKey>,
}

/// A group on a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSum {
    /// The queue.
    pub queue: Arc<str>,
    /// The group.
    pub group: Arc<str>,
    /// Its registration, if it has one.
    pub row: Option<GroupRow>,
    /// Number of partitions in which it has a cursor.
    pub cursors: u64,
    /// Number of partitions that have messages for it.
    pub behind: u64,
    /// Number of messages that it has yet to consume.
    pub pending: u64,
    /// The age of the oldest of them in microseconds.
    pub age_us: Option<i64>,
    /// Number of messages that its cursors have passed.
    pub consumed: u64,
    /// Those of its pending messages that are in spans.
    pub unfinished: Unfinished,
}

/// A group in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPosition {
    /// The partition's place.
    pub place: PartitionPageKey,
    /// The partition's name.
    pub partition: Arc<str>,
    /// The partition's id.
    pub id: PartitionId,
    /// The group.
    pub group: Arc<str>,
    /// Its registration on the queue, if it has one.
    pub row: Option<GroupRow>,
    /// Whether it has a cursor here. If not, what follows is about where it would start.
    pub has_cursor: bool,
    /// The first offset that it has yet to consume.
    pub next: u64,
    /// Number of messages that it has yet to consume.
    pub pending: u64,
    /// The timestamp of the oldest of them.
    pub oldest_us: Option<i64>,
    /// Its age in microseconds.
    pub age_us: Option<i64>,
    /// Number of messages that its cursor has passed.
    pub consumed: u64,
    /// The lease of the last run, unless an ack has ended it.
    pub lease: Option<LeaseId>,
    /// Whether that lease is live, or that of any span.
    pub is_leased: bool,
    /// The offset behind its last run, if some of the pending messages were delivered in that.
    pub run_end: Option<u64>,
    /// The end of the delay before a retry, while it holds the partition.
    pub delayed_until_us: Option<i64>,
    /// Those of its pending messages that are in spans.
    pub unfinished: Unfinished,
}

/// The end of what was delivered, by partition and group, where a cursor has forgotten it because a retry took a smaller batch.
pub type SplitRetries = std::collections::BTreeMap<(PartitionId, Arc<str>), u64>;

/// One page of partitions, for a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PositionsPage {
    /// The tenant.
    pub tenant: TenantId,
    /// Only this group, if given.
    pub group: Option<Arc<str>>,
    /// Only partitions behind this place.
    pub after: PartitionPageKey,
    /// Number of partitions.
    pub limit: u32,
}

/// What a store has found on a [`PositionsPage`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions {
    /// Sorted by place and group: groups with a cursor, registered groups, and queue mode in any case, even if nobody has
    /// ever popped that way.
    pub rows: Vec<GroupPosition>,
    /// The last partition of the page, if the page is full.
    pub end: Option<PartitionPageKey>,
}

/// A change of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupChange {
    /// The tenant.
    pub tenant: TenantId,
    /// The group, or [`QUEUE_MODE`](crate::row::QUEUE_MODE).
    pub group: Arc<str>,
    /// The queue. `None` means all.
    pub queue: Option<Arc<str>>,
    /// What to do.
    pub action: GroupAction,
}

impl GroupChange {
    /// Whether nothing is left of the group afterwards.
    #[must_use]
    pub fn deletes_group(&self) -> bool {
        self.queue.is_none() && self.action == GroupAction::Delete { registration: true }
    }
}

/// What to do with a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupAction {
    /// Moves its cursors, and creates those that do not exist. Their leases end, and failures are forgotten.
    Seek {
        /// The partition. `None` means all.
        partition: Option<Arc<str>>,
        /// Where to.
        to: SeekTarget,
    },
    /// Deletes its cursors with their leases.
    Delete {
        /// Whether to delete its registration too, so that its next pop is its first.
        registration: bool,
    },
    /// Changes where it starts in partitions in which it has no cursor: at the first message with this timestamp or a
    /// later one. Only applies where it is registered, and to queues with Read.
    StartFrom(i64, Clearance),
    /// Pauses or resumes it. That counts as one changed registration wherever it has one or has cursors, and always for queue
    /// mode. Without a registration, it gets one for the time of the pause.
    Pause(bool),
}

impl GroupAction {
    /// Whether it leaves a queue as it is, because its client may not read that.
    #[must_use]
    pub fn skips(&self, queue: &str) -> bool {
        matches!(self, Self::StartFrom(_, clearance) if !clearance.allows(Operation::Read, Resource::Topic(queue)))
    }
}

/// Where a cursor moves to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeekTarget {
    /// Behind the newest message that can be read: to the last stable offset.
    End,
    /// To the first message with this timestamp or a later one, or to the beginning of a transaction that was open then.
    Time(i64),
    /// To this offset, or to the nearest one that is stored or comes next.
    Offset(u64),
}

/// One step of a [`GroupChange`], for a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStep {
    /// The change.
    pub change: GroupChange,
    /// Only queues whose name comes after this one.
    pub after: Option<Arc<str>>,
    /// Number of queues.
    pub limit: u32,
}

/// The outcome of a [`GroupStep`], or of a whole [`GroupChange`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupChanged {
    /// Number of cursors that were moved or deleted.
    pub cursors: u64,
    /// Number of registrations that were changed or deleted.
    pub registrations: u64,
    /// The groups whose rows have changed, one per queue.
    pub groups: Vec<ChangedGroup>,
    /// How a step that seeks has moved the group.
    pub jumps: Option<Box<Jumps>>,
    /// The last queue of the step, if there may be more.
    pub next: Option<Arc<str>>,
}

/// A group on a queue that was changed by an operator. Every broker has to read its cursors again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedGroup {
    /// The queue.
    pub queue: QueueId,
    /// The queue's name.
    pub queue_name: Arc<str>,
    /// The group.
    pub group: Arc<str>,
    /// When it was changed. Later changes of the same group have other times.
    pub changed_us: i64,
    /// Its registration now, if it has one.
    pub row: Option<GroupRow>,
}
