//! How retention and seeks move consumer groups without a delivery. A store reports that for queues with the option `sla`.

use std::sync::Arc;

use crate::{id::PartitionId, row::QueueRow};

/// The jumps that one job has caused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Jumps {
    /// Their queue.
    pub queue: QueueRow,
    /// At most one for each partition and group.
    pub list: Vec<Jump>,
}

/// A group's move in a partition. It misses the messages that it passes, and replays those that it goes back over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Jump {
    /// The partition.
    pub partition: PartitionId,
    /// `None` if the partition has no group.
    pub group: Option<Arc<str>>,
    /// The end of what the group had been delivered, as far as the store knows.
    pub from: u64,
    /// The offset at which it goes on.
    pub to: u64,
    /// Whether it has Kafka members, which may have fetched more than they have committed.
    pub has_members: bool,
}
