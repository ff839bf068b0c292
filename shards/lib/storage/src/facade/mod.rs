//! The offsets that [facades keep in keys](queen_model::kafka::facade_keys), beside the cursors of the same groups. These
//! rules hold on every database, which only provides [`FacadeQueries`].
//!
//! Of a key and a cursor, the later commit counts: the key, if it was written after the cursor last moved. The store's
//! clock decides.
//!
//! - Views, metrics and retention lay the keys [over the cursors](positions), and write nothing for that.
//! - The listener and HTTP's consumers need cursors, so a group [adopts](offsets::adopt) its keys when they come to it.
//!   The keys stay, and no longer count.
//! - Whoever deletes an offset here deletes its key too. A facade cannot delete a cursor, and writes a tombstone instead.
//!
//! Without such keys, each job costs one more lookup in an index.

pub mod groups;
mod keys;
pub mod offsets;
pub mod positions;

use std::{ops::Range, sync::Arc};

use hashbrown::HashMap;
use queen_contracts::queries::reads::ListIdle;
use queen_ids::TenantId;
use queen_model::{
    groups::{ChangedGroup, GroupChanged, GroupStep, Positions, PositionsPage},
    id::{PartitionId, QueueId},
    kafka::{
        groups::{GroupId, GroupOutcome, GroupWrite, OffsetRow, Presence, QueueOffsets, Ranges},
        transactions::{StagedOffsets, UnstableOffsets},
    },
    key::{KeyName, KeyRange, KeyRow},
    row::{CursorRow, QueueRow},
    spans::shelf::Shelf,
};

use crate::jumps::Delivered;

queen_contracts::queries! {
    /// A database that has all of these queries. Keys are those of the facades' namespace, and groups are as their cursors say.
    trait FacadeQueries;

    /// The database's time, in microseconds since 1970.
    ReadClock -> i64;
    /// Keys by name, in that order.
    ReadKeys<'a> { names: &'a [(TenantId, KeyName)] } -> Vec<Option<KeyRow>>;
    /// A page of keys, and whether there are more.
    ReadKeyPage<'a> { tenant: TenantId, range: &'a KeyRange, max_bytes: u32 } -> (Vec<KeyRow>, bool);
    /// One key for each group and topic, among the tenants' keys of offsets that begin with `prefix`. It skips the others
    /// without reading them. The key may be malformed or deleted.
    SampleKeys<'a> { tenants: &'a [TenantId], prefix: &'a str } -> Vec<(TenantId, Arc<str>)>;
    /// When the last of the keys with this prefix was written.
    NewestKeyTime<'a> { tenant: TenantId, prefix: &'a str } -> Option<i64>;
    /// Deletes those of the keys that still have these versions.
    DeleteKeys<'a> { tenant: TenantId, keys: &'a [(Arc<str>, u64)] } -> ();

    /// The queue with this id.
    QueueById { id: QueueId } -> Option<QueueRow>;
    /// The tenant's queue with this name.
    QueueByName<'a> { tenant: TenantId, name: &'a str } -> Option<QueueRow>;
    /// A queue's partitions behind a number, in order.
    PartitionsAfter { queue: QueueId, after: u64, limit: u32 } -> Vec<Partition>;
    /// The offsets of those partitions that open transactions hold back.
    CountUnstable { queue: QueueId, after: u64, limit: u32 } -> u64;
    /// Some partitions of a queue, or the one with this name.
    PartitionIds<'a> { queue: QueueId, name: Option<&'a str>, limit: u32 } -> Vec<PartitionId>;
    /// How far partitions have been delivered to one group, or to all. Those that are gone are left out.
    ReadDelivered<'a> { partitions: &'a [PartitionId], group: Option<&'a str> } -> Vec<Delivered>;
    /// How many of a queue's partitions come before a number.
    PartitionRank { queue: QueueId, number: u64 } -> u64;
    /// What a reader has yet to consume from each of these offsets on. Partitions that are gone are left out.
    LagsFrom<'a> { offsets: &'a [(PartitionId, u64)] } -> HashMap<PartitionId, Lag>;

    /// The cursors with a lease or with spans in these partitions, of one group or of all, each with its log's start. Large
    /// spans are omitted.
    HeldCursors<'a> { partitions: &'a [PartitionId], group: Option<&'a str> } -> Vec<(u64, CursorRow)>;
    /// A cursor with all its spans.
    ReadCursor<'a> { partition: PartitionId, group: &'a str } -> Option<CursorRow>;
    /// Counts the messages on a shelf. Those below `from` are removed.
    CountShelved { shelf: Shelf, from: u64, now_us: i64 } -> ShelfCounts;
    /// Those of some offsets that are on a shelf, in order.
    ListShelved { shelf: i64, offsets: Range<u64> } -> Vec<u64>;
    /// When a group's cursors in these partitions last moved. It is 0 if an older broker has made the cursor.
    CursorMoves<'a> { group: &'a str, partitions: &'a [PartitionId] } -> HashMap<PartitionId, i64>;
    /// The queues on which a group is registered.
    RegisteredQueues<'a> { group: &'a GroupId } -> Vec<QueueId>;
    /// A group's offsets in those of these queues that exist, with at most `limit` cursors in all.
    CursorOffsets<'a> { group: &'a GroupId, queues: &'a [QueueId], limit: u32 } -> Vec<QueueOffsets>;
    /// Its offsets in these partitions.
    PartitionOffsets<'a> { group: &'a str, partitions: &'a [PartitionId] } -> Vec<OffsetRow>;
    /// A page of positions.
    CursorPage<'a> { page: &'a PositionsPage } -> CursorPositions;
    /// A tenant's groups, or the one with this name.
    CursorGroups<'a> { tenant: TenantId, name: Option<&'a str> } -> Vec<(Arc<str>, Option<Presence>)>;
    /// What a group's coordinator has last stored of it.
    ReadPresence<'a> { group: &'a GroupId } -> Option<Presence>;
    /// When it first had a member at a listener, in microseconds since 1970.
    ReadFirstJoin<'a> { group: &'a GroupId } -> Option<i64>;
    /// A page of idle groups.
    IdleCursorGroups<'a> { list: &'a ListIdle } -> Vec<GroupId>;
    /// Writes cursors, and registers their group on the queue unless it is. `None` if the queue is gone.
    AdoptKeys<'a> { adoption: &'a Adoption } -> Option<ChangedGroup>;
    /// A step of an operator's change.
    ChangeCursors<'a> { step: &'a GroupStep } -> GroupChanged;
    /// As [`GroupJob::Write`](queen_model::kafka::groups::GroupJob::Write).
    WriteCursors<'a> { write: &'a GroupWrite } -> GroupOutcome;
    /// As [`GroupJob::Stage`](queen_model::kafka::groups::GroupJob::Stage).
    StageOffsets<'a> { staged: &'a StagedOffsets } -> GroupOutcome;
    /// Where a group has staged offsets.
    FindUnstable<'a> { group: &'a GroupId } -> UnstableOffsets;
}

/// A partition's row, as far as it is needed here.
#[derive(Clone, Debug)]
pub struct Partition {
    /// Its id.
    pub id: PartitionId,
    /// Its number in the store.
    pub number: u64,
    /// Its name.
    pub name: Arc<str>,
}

/// The messages on a shelf that no longer wait.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShelfCounts {
    /// Those that retention has removed.
    pub removed: u64,
    /// Those that are due.
    pub due: u64,
    /// The lowest offset of these.
    pub first_due: Option<u64>,
}

/// The messages that lie before a reader.
#[derive(Clone, Copy, Debug)]
pub struct Lag {
    /// Their number.
    pub(crate) pending: u64,
    /// The timestamp of the oldest, and its age.
    pub(crate) oldest_us: Option<i64>,
    /// The age of the oldest.
    pub(crate) age_us: Option<i64>,
}

impl Lag {
    /// The lag at `now_us` of `pending` messages, the oldest of which has the timestamp `oldest_us`.
    pub fn new(pending: u64, oldest_us: Option<i64>, now_us: i64) -> Self {
        Self { pending, oldest_us, age_us: oldest_us.map(|oldest_us| (now_us - oldest_us).max(0)) }
    }
}

/// A page of positions, before any key is laid over them.
#[derive(Debug, Default)]
pub struct CursorPositions {
    /// What the cursors say.
    pub positions: Positions,
    /// All partitions of the page in order, each with the name of its queue.
    pub partitions: Vec<(Arc<str>, Partition)>,
}

/// What a group's keys change in one queue. Each cursor comes with the time of its key, and stays as it is if it has moved
/// since.
#[derive(Debug)]
pub struct Adoption {
    /// The queue.
    pub queue: QueueId,
    /// The group.
    pub group: Arc<str>,
    /// These get the time of their key, so that a key that is written meanwhile is later.
    pub moved: Vec<(OffsetRow, i64)>,
    /// The partitions whose cursors are deleted.
    pub deleted: Vec<(PartitionId, i64)>,
    /// The group's ranges, if they change.
    pub ranges: Option<Ranges>,
}
