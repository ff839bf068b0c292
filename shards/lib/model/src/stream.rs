//! Streams: named queries whose runners keep state for each partition that they consume.
//!
//! The client works out windows and aggregates. It then commits a [`Cycle`], which is a [transaction](crate::transaction) of its
//! new state, its output and the ack of its input. The log keeps no state in memory, and never reads any.

use std::sync::Arc;

use queen_ids::TenantId;

use crate::{
    encryption::{KeyRing, OpenError, Purpose},
    id::{LeaseId, PartitionId, QueueId, Uuid},
    quota::ROW_BYTES,
};

/// The id of a query.
pub type StreamId = Uuid;

/// The most queries of a tenant.
pub const QUERIES_MAX: i64 = 100_000;

/// The number of rows that one step of clearing a query's state removes.
pub const CLEAR_ROWS: i64 = 500;

const GROUP_PREFIX: &str = "streams.";

/// A registered query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamQuery {
    /// Its id.
    pub id: StreamId,
    /// The tenant.
    pub tenant: TenantId,
    /// Its name, unique within the tenant.
    pub name: Arc<str>,
    /// The name of the queue that it consumes.
    pub source_queue: Arc<str>,
    /// Identifies the operators that have made its state.
    pub config_hash: Arc<str>,
}

impl StreamQuery {
    /// The consumer group of its runners, unless they name another. Rules for this group decide about the query.
    #[must_use]
    pub fn group(&self) -> Arc<str> {
        Self::group_of(&self.name)
    }

    /// The same for the query with a name.
    #[must_use]
    pub fn group_of(name: &str) -> Arc<str> {
        format!("{GROUP_PREFIX}{name}").into()
    }

    /// Whether a group has such a name. Nothing else tells a runner's pops from a worker's.
    #[must_use]
    pub fn is_group(group: &str) -> bool {
        group.starts_with(GROUP_PREFIX)
    }

    /// What it counts toward its tenant's stored bytes.
    #[must_use]
    pub fn bytes(&self) -> i64 {
        ROW_BYTES + (self.name.len() + self.source_queue.len() + self.config_hash.len()) as i64
    }
}

/// Whose state something is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StateOwner {
    /// The query.
    pub query: StreamId,
    /// A partition that it consumes.
    pub partition: PartitionId,
}

/// A row of state to write or to delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateChange {
    /// Its key, in UTF-8.
    pub key: Arc<[u8]>,
    /// JSON text, or its sealed form. `None` deletes the row.
    pub value: Option<Arc<[u8]>>,
    /// The value's member `windowEnd`, rounded up. It is stored beside the value, which may be encrypted.
    pub window_end: Option<i64>,
    /// What the row counts toward its tenant's stored bytes. 0 for a deletion.
    pub bytes: i64,
}

impl StateChange {
    /// A change with a value that is not sealed.
    #[must_use]
    pub fn new(key: &str, value: Option<Arc<[u8]>>, window_end: Option<i64>) -> Self {
        let bytes = value.as_ref().map_or(0, |value| ROW_BYTES + (key.len() + value.len()) as i64);
        Self { key: key.as_bytes().into(), value, window_end, bytes }
    }
}

/// The part of a [bundle](crate::bundle) that changes state. It always fits. Nothing is written for a query or a partition that
/// is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateWrite {
    /// Whose state it is.
    pub owner: StateOwner,
    /// The partition's queue, if the values are still to be encrypted.
    pub encrypted_in: Option<QueueId>,
    /// Each key occurs once.
    pub changes: Arc<[StateChange]>,
}

impl StateWrite {
    /// The size of the rows that it writes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.changes.iter().map(|change| change.bytes.cast_unsigned()).sum()
    }

    /// Seals its values, if they are marked for that.
    pub fn seal(&mut self, keys: &KeyRing) {
        if self.encrypted_in.take().is_none() {
            return;
        }
        let sealed = |change: &StateChange| {
            let value = change.value.as_ref().map(|value| {
                let mut value = value.to_vec();
                keys.seal(Purpose::State(self.owner, &change.key), &mut value);
                value.into()
            });
            StateChange { value, ..change.clone() }
        };
        self.changes = self.changes.iter().map(sealed).collect();
    }
}

/// What a transaction does for a stream.
#[derive(Debug)]
pub enum StreamStep {
    /// It commits a cycle. Its pushes are the output.
    Cycle(Cycle),
    /// It leases idle partitions.
    Claim(IdleClaim),
}

/// The state and the ack of a cycle.
///
/// Its rollbacks are [`Lease`](crate::transaction::Rollback::Lease), and [`Ack`](crate::transaction::Rollback::Ack) with
/// `NoConsumer` for a partition that the tenant lacks, or with `Unresolvable` for a message outside the leased run.
#[derive(Debug)]
pub struct Cycle {
    /// Whose state it changes. The ack is for that partition.
    pub owner: StateOwner,
    /// Each key occurs once.
    pub changes: Arc<[StateChange]>,
    /// By how much they make the stored bytes grow. Only needed if the tenant has a limit.
    pub growth_bytes: i64,
    /// `None` commits without a lease.
    pub ack: Option<CycleAck>,
}

/// What a cycle does with its lease.
#[derive(Clone, Debug)]
pub struct CycleAck {
    /// The consumer group.
    pub group: Arc<str>,
    /// It has to be live. `None` for text that is not a UUID.
    pub lease: Option<LeaseId>,
    /// A message that has to be in the leased run.
    pub transaction_id: Option<Box<str>>,
    /// How far the cursor moves.
    pub progress: Progress,
}

/// How far a cycle has consumed its leased run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// To its end. The lease ends.
    All,
    /// By this many messages, or to the last of them that has the named id. The lease stays, and holds back the others.
    Messages(u64),
    /// Not at all. The lease ends, and no failure is counted.
    Nothing,
}

/// Leases those partitions that a group has consumed to their ends, so that one runner closes their windows.
#[derive(Debug)]
pub struct IdleClaim {
    /// Partitions of other queues count as missing.
    pub queue: Arc<str>,
    /// The consumer group.
    pub group: Arc<str>,
    /// Each occurs once.
    pub partitions: Vec<PartitionId>,
    /// The id of the lease.
    pub lease: LeaseId,
    /// Its duration.
    pub for_us: i64,
}

/// The outcome of an [`IdleClaim`].
#[derive(Clone, Debug, Default)]
pub struct Claimed {
    /// The store's time before the partitions were checked.
    pub now_us: i64,
    /// When the lease expires, if any partition has got it.
    pub until_us: i64,
    /// Each partition's status, and its name unless it is missing.
    pub partitions: Vec<(ClaimStatus, Option<Arc<str>>)>,
}

/// What a claim has found in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimStatus {
    /// It has the lease now.
    Claimed,
    /// It is leased, or is being written.
    Busy,
    /// Messages wait for the group.
    Backlog,
    /// The queue has no such partition.
    Missing,
}

/// Which rows of state to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateSelection {
    /// Whose they are.
    pub owner: StateOwner,
    /// The lowest and the highest key of each range. They are in order, and do not overlap.
    pub ranges: Arc<[(Vec<u8>, Vec<u8>)]>,
    /// Only those with a [`StateChange::window_end`] up to this one.
    pub ripe_at: Option<i64>,
}

/// A row of state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateRow {
    /// Its key, in UTF-8.
    pub key: Vec<u8>,
    /// JSON text, once it is [opened](open_rows).
    pub value: Vec<u8>,
    /// When it was written. It rises with each write.
    pub updated_us: i64,
}

/// Why state was not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// The rows have more bytes than the read may return.
    TooLarge,
    /// A value cannot be decrypted.
    Sealed(OpenError),
}

/// Decrypts the values that are sealed.
///
/// # Errors
/// [`Unreadable::Sealed`]
pub fn open_rows(keys: &KeyRing, owner: StateOwner, mut rows: Vec<StateRow>) -> Result<Vec<StateRow>, Unreadable> {
    for StateRow { key, value, .. } in &mut rows {
        keys.open(Purpose::State(owner, key), value).map_err(Unreadable::Sealed)?;
    }
    Ok(rows)
}

/// A row of state without its key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateStamp {
    /// As in [`StateChange`].
    pub bytes: i64,
    /// As in [`StateRow`].
    pub updated_us: i64,
}

/// A partition in which a query has state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatePartition {
    /// Its id.
    pub id: PartitionId,
    /// Its name and that of its queue. `None` if the queue is deleted, and the state is about to follow.
    pub names: Option<(Arc<str>, Arc<str>)>,
    /// When its newest row was written.
    pub updated_us: i64,
    /// How long ago that is, by the store's clock.
    pub age_us: i64,
}
