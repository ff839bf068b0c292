//! The jobs with which a store removes messages.
//!
//! That takes two stages. First the start of a partition's log moves, which hides everything below it from all readers:
//! by age ([`Retain`]), by size ([`Trim`]), or because a client asks for it ([`RecordDeletion`]). Then
//! [`Admin::Reclaim`](crate::store::Admin::Reclaim) frees the space of the segments that lie wholly below the start.
//!
//! No start moves beyond the [last stable offset](crate::kafka::transactions::Visibility::stable), so an open transaction
//! keeps all its records. Its marker makes the partition grow, which is what has it trimmed again.

use std::sync::Arc;

use queen_ids::TenantId;

use crate::{
    id::{PartitionId, QueueId},
    jumps::Jumps,
    row::QueueRow,
};

/// The number of queues in a full page of [`Load::RetentionQueues`](crate::store::Load::RetentionQueues) or
/// [`Load::TopicsWithRetentionBytes`](crate::store::Load::TopicsWithRetentionBytes).
pub const QUEUES_PER_PAGE: u32 = 1000;

/// A step of retention by age, in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retain {
    /// The queue.
    pub queue: QueueId,
    /// The step begins behind the partition with this number; 0 for the first step.
    pub after: u64,
    /// Removes segments of this age or older.
    pub age_us: Option<i64>,
    /// Removes segments of this age or older that every group has consumed. If there is no group, none are removed.
    /// A group that has read all messages has consumed the markers and aborted records behind them too.
    /// Once a queue is popped without a group, queue mode counts as a group in all its partitions.
    pub consumed_age_us: Option<i64>,
    /// Removes dead letters that have been dead for this long or longer.
    pub letter_age_us: Option<i64>,
    /// Maximum number of partitions, of segments in each, and of dead letters in all.
    pub limit: u32,
}

/// A step of retention by size. The oldest segments of a partition go as long as the others have at least the queue's
/// [limit](crate::options::QueueOptions::size_limit_bytes). The store reads that itself, because the log may not know yet
/// that another broker has raised it.
///
/// A store remembers how far it has measured each partition. So a step reads the segments that are new since the last
/// one and those that go, however long the log is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trim {
    /// The queue.
    pub queue: QueueId,
    /// Some of its partitions, sorted.
    pub partitions: Vec<PartitionId>,
    /// Maximum number of segments that are measured in each of them, and that go.
    pub limit: u32,
}

/// The outcome of a [`Trim`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trimmed {
    /// The starts that have moved.
    pub starts: Vec<StartChange>,
    /// The partitions that need another step.
    pub unfinished: Vec<PartitionId>,
    /// What groups have missed.
    pub jumps: Option<Box<Jumps>>,
}

/// A request to delete the messages below some offsets of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordDeletion {
    /// The queue.
    pub queue: QueueName,
    /// Its partitions, sorted, each with its new start. That may lie inside a segment. A start never moves back, and an
    /// offset above the high watermark changes nothing. Any other one above the last stable offset stands for that.
    pub starts: Vec<(PartitionId, u64)>,
}

/// A queue, with the names by which other brokers know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueName {
    /// Its id.
    pub id: QueueId,
    /// The tenant.
    pub tenant: TenantId,
    /// Its name.
    pub name: Arc<str>,
}

impl From<&QueueRow> for QueueName {
    fn from(row: &QueueRow) -> Self {
        Self { id: row.id, tenant: row.tenant, name: Arc::clone(&row.name) }
    }
}

/// The start of a partition's log before and after a job. The two may be equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartChange {
    /// The partition.
    pub partition: PartitionId,
    /// The oldest offset that was kept.
    pub before: u64,
    /// The oldest offset that is kept now.
    pub after: u64,
}
