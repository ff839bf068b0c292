//! How compaction finds partitions, and keeps other brokers away from them.

use std::{fmt::Debug, sync::Arc};

use queen_model::{compaction::Head, id::PartitionId, kafka::transactions::Visibility, row::PartitionRow};

/// The maximum number of partitions, of outlines, and of aborted ranges to remove, in one query.
pub const PAGE_ROWS: u32 = 1000;

/// How long a claim keeps other brokers away.
pub const CLAIM_US: i64 = 15_000_000;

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

impl PartitionState {
    /// From the row of a partition, and what was read with it at `now_us`.
    #[must_use]
    pub fn new(row: PartitionRow, snapshot_base: u64, now_us: i64, progress: Option<String>) -> Self {
        let PartitionRow { id, number, name, log_start, next, visibility, stamp_us, epochs, .. } = row;
        let visibility = visibility.unwrap_or(Visibility::of_plain(next));
        let head = Head { log_start, next, visibility, stamp_us, snapshot_base, epochs, now_us };
        Self { id, number, name, head, progress }
    }
}

/// The right of one run to compact a partition.
///
/// It is stored after the partition's head was read. So a server that has the claim has all records up to that head, also
/// after a failover that has lost others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// A random number.
    pub token: i64,
    /// The queue's options as they are stored. A change of them ends the claim.
    pub options: Arc<str>,
}
