//! The offsets that [facades keep in keys](queen_model::kafka::facade_keys), beside the cursors of the same groups. These
//! rules hold on every database, which only provides [`Tables`].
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
mod offsets;
pub mod positions;

use std::sync::Arc;

use hashbrown::HashMap;
use queen_ids::TenantId;
use queen_model::{
    groups::{ChangedGroup, GroupChanged, GroupStep, Positions, PositionsPage},
    id::{PartitionId, QueueId},
    kafka::groups::{GroupJob, GroupOutcome, OffsetRow, Ranges},
    key::{KeyName, KeyRange},
    row::QueueRow,
    store::Loaded,
};

/// What is needed of a database. Keys are those of the facades' namespace.
#[expect(async_fn_in_trait, reason = "its futures stay on the thread that makes them")]
pub trait Tables {
    /// Why a call has failed.
    type Error;

    /// The database's time, in microseconds since 1970.
    async fn now_us(&self) -> Result<i64, Self::Error>;

    /// [`Loaded::Keys`]
    async fn named_keys(&self, names: &[(TenantId, KeyName)]) -> Result<Loaded, Self::Error>;

    /// [`Loaded::KeyPage`]
    async fn key_page(&self, tenant: TenantId, range: &KeyRange, max_bytes: u32) -> Result<Loaded, Self::Error>;

    /// One key for each group and topic, among the tenants' keys of offsets that begin with `prefix`. It skips the others
    /// without reading them. The key may be malformed or deleted.
    async fn sample_keys(&self, tenants: &[TenantId], prefix: &str) -> Result<Vec<(TenantId, Arc<str>)>, Self::Error>;

    /// When the last of the keys with this prefix was written.
    async fn newest_key_us(&self, tenant: TenantId, prefix: &str) -> Result<Option<i64>, Self::Error>;

    /// Deletes those of the keys that still have these versions.
    async fn delete_keys(&self, tenant: TenantId, keys: &[(Arc<str>, u64)]) -> Result<(), Self::Error>;

    /// The queue with this id, if there is one.
    async fn queue(&self, id: QueueId) -> Result<Option<QueueRow>, Self::Error>;

    /// The tenant's queue with this name, if there is one.
    async fn queue_named(&self, tenant: TenantId, name: &str) -> Result<Option<QueueRow>, Self::Error>;

    /// A queue's partitions behind a number, in order.
    async fn partitions(&self, queue: QueueId, after: u64, limit: u32) -> Result<Vec<Partition>, Self::Error>;

    /// How many of a queue's partitions come before a number.
    async fn rank(&self, queue: QueueId, number: u64) -> Result<u64, Self::Error>;

    /// When a group's cursors in these partitions last moved. It is 0 if an older broker has made the cursor.
    async fn moves(&self, group: &str, partitions: &[PartitionId]) -> Result<HashMap<PartitionId, i64>, Self::Error>;

    /// What a reader has yet to consume from each of these offsets on. Partitions that are gone are left out.
    async fn lags(&self, offsets: &[(PartitionId, u64)]) -> Result<HashMap<PartitionId, Lag>, Self::Error>;

    /// Writes cursors, and registers their group on the queue unless it is. `None` if the queue is gone.
    async fn adopt(&self, adoption: &Adoption) -> Result<Option<ChangedGroup>, Self::Error>;

    /// Runs a job on cursors alone.
    async fn group_job(&self, job: &GroupJob) -> Result<GroupOutcome, Self::Error>;

    /// Changes cursors alone.
    async fn change_group(&self, step: &GroupStep) -> Result<GroupChanged, Self::Error>;

    /// Reads the positions of cursors alone.
    async fn positions(&self, page: &PositionsPage) -> Result<CursorPositions, Self::Error>;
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
