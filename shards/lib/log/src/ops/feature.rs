//! What the core knows of the features above it, and what it hands back to them.

use queen_model::{
    groups::ChangedGroup,
    id::{PartitionId, QueueId},
    kafka::transactions::TransactionalId,
    request::{Answer, PushPartResult},
    store::{ChangedPartition, Load, Loaded, StoreFailure},
};

use super::OpKey;
use crate::rows::Partition;

/// The state of an operation that is not the core's own.
pub(crate) trait Feature: std::fmt::Debug {
    /// What a job is for.
    type Job;

    /// How many partitions it names.
    fn width(&self) -> usize;

    fn cursor_use(&self) -> CursorUse;

    /// Its answer if the store has failed, or its time is up.
    fn failed(&mut self, failure: &StoreFailure) -> Answer;

    /// Takes the result of a part that it has added to a segment.
    fn part_stored(&mut self, part: usize, result: PushPartResult);
}

/// What an operation does with shared cursors, which decides its place among those that wait for one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CursorUse {
    None,
    Settles,
    Claims,
    /// It needs them for itself alone.
    Exclusive,
}

/// Something that has happened in the core. The features hear of it before the next step, and before any other outcome.
pub(crate) enum Event<F> {
    /// An operation with Kafka's batches or markers has begun.
    Producing(OpKey),
    /// A push, a produce request or a feature's operation has ended.
    Ended(OpKey, Option<F>),
    /// An operation with markers has ended, and this is whether all that have a topic are stored.
    MarkersEnded(TransactionalId, bool),
    /// A segment of this broker is stored.
    Appended {
        queue: QueueId,
        partition: PartitionId,
        number: u64,
        messages: u64,
        bytes: usize,
    },
    /// The end of a cached log may have moved. `own_base` is where this broker has appended, or 0.
    LogEnd {
        partition: PartitionId,
        stable: u64,
        next: u64,
        own_base: u64,
    },
    /// The write of a cursor has ended, in the partition with this number.
    CursorWritten(QueueId, u64),
    /// More may be pending in a partition, or in any: a group has come, or an append is in doubt.
    MorePending(QueueId, Option<u64>),
    GroupChanged(Box<ChangedGroup>),
    /// A refresh has ended, and this is whether it has found all changes.
    Refreshed(bool),
    /// It has found that some broker has appended to these.
    AppendsReported(Vec<ChangedPartition>),
    /// The shared write with this [ticket](crate::pops::shared::write::Joiner::Ticket) has ended, and is stored or not.
    SharedWriteEnded(usize, bool),
    /// The offset at which an operation's group starts in a partition.
    StartFound(OpKey, PartitionId, u64),
    /// What an operation has [read for itself](crate::core::Core::read_own).
    OwnRead(OpKey, Box<(Load, Loaded)>),
    /// The first reading of the store's time has failed.
    ClockFailed,
}

impl<F> Event<F> {
    pub(crate) fn log_end(partition: &Partition, own_base: u64) -> Self {
        Self::LogEnd { partition: partition.id, stable: partition.stable(), next: partition.next, own_base }
    }
}
