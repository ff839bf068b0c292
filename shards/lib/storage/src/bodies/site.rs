//! A database as the [rewriter](super::rewriter) sees it. Every call blocks.

use std::{ops::Range, sync::Arc};

use queen_contracts::Features;
use queen_model::{
    compaction::{Head, Outline},
    id::{PartitionId, QueueId},
    kafka::transactions::AbortedRange,
    row::QueueRow,
    store::StoreFailure,
};

use super::replace::{Replacement, StoredSegment};
use crate::encryption::{KeyJob, KeyOutcome};

/// The maximum number of partitions, of outlines, and of aborted ranges to remove, in one call.
pub const PAGE_ROWS: u32 = 1000;

/// A partition, with what compaction needs to know of it.
#[derive(Debug)]
pub struct PartitionState {
    /// Its id.
    pub id: PartitionId,
    /// Its number in the store.
    pub number: u64,
    /// Its name.
    pub name: Arc<str>,
    /// Its `snapshot_base` is 0, unless it was read for a claim.
    pub head: Head,
    /// The stored [`Progress`](queen_model::compaction::Progress).
    pub progress: Option<String>,
}

/// The right of one run to compact a partition.
///
/// It is stored after the partition's head was read. So a server that has the claim has all records up to that head, also
/// after a failover that has lost others.
#[derive(Clone, Debug)]
pub struct Claim {
    /// A random number.
    pub token: i64,
    /// The queue's options as they are stored. A change of them ends the claim.
    pub options: Arc<str>,
}

/// What the rewriter can ask of a database.
pub trait Site {
    /// The features that are on.
    fn features(&mut self) -> Result<Features, StoreFailure>;

    /// A [page](queen_model::retention::QUEUES_PER_PAGE) of the queues whose options are `LIKE` a pattern, by id.
    fn queues(&mut self, pattern: &'static str, after: QueueId) -> Result<Vec<QueueRow>, StoreFailure>;

    /// A page of a queue's partitions, by number.
    fn partitions(&mut self, queue: QueueId, after: u64) -> Result<Vec<PartitionState>, StoreFailure>;

    /// A page of outlines, from the row that holds an offset on.
    fn outlines(&mut self, partition: PartitionId, from: u64) -> Result<Vec<Outline>, StoreFailure>;

    /// Some consecutive rows that hold these offsets, from the first on that reaches beyond the start of the log.
    fn segments(&mut self, partition: PartitionId, offsets: Range<u64>) -> Result<Vec<StoredSegment>, StoreFailure>;

    /// As [`Load::Aborted`](queen_model::store::Load::Aborted).
    fn aborted(&mut self, partition: PartitionId, from: u64) -> Result<Vec<AbortedRange>, StoreFailure>;

    /// The times from which the groups start that have no cursor in a partition.
    fn group_starts(&mut self, partition: PartitionId) -> Result<Vec<i64>, StoreFailure>;

    /// Removes a page of the aborted ranges that end below an offset, but never a partition's newest.
    fn forget_aborted(&mut self, partition: PartitionId, below: u64) -> Result<(), StoreFailure>;

    /// Claims a partition and reads it. `None` if it is gone, or another broker has it.
    fn claim(&mut self, partition: PartitionId, token: i64) -> Result<Option<(Claim, PartitionState)>, StoreFailure>;

    /// Keeps other brokers away for another while. `false` if one has taken over.
    fn renew(&mut self, partition: PartitionId, claim: &Claim) -> Result<bool, StoreFailure>;

    /// Ends a claim that still holds, and stores the progress if there is any.
    fn release(&mut self, partition: PartitionId, claim: &Claim, progress: Option<String>) -> Result<(), StoreFailure>;

    /// [Replaces](super::replace) all of these rows, which are in order. Or none, and returns `false`: one of them has
    /// changed, or the claim no longer holds.
    fn replace_claimed(
        &mut self,
        partition: PartitionId,
        claim: Option<&Claim>,
        rows: Vec<Replacement>,
    ) -> Result<bool, StoreFailure>;

    /// The same without a claim.
    fn replace(&mut self, partition: PartitionId, rows: Vec<Replacement>) -> Result<bool, StoreFailure> {
        self.replace_claimed(partition, None, rows)
    }

    /// Reads or writes which keys are in use.
    fn encryption(&mut self, job: KeyJob) -> Result<KeyOutcome, StoreFailure>;
}
