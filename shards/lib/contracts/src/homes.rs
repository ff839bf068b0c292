//! Which durable queues have a [home](queen_model::homes). The store role finds that out, and the data shards route by it.

use std::collections::HashSet;

use queen_fabric::slice;
use queen_ids::TenantId;

/// Names a queue in [`Routes`], and between brokers.
#[must_use]
pub fn queue_key(tenant: TenantId, queue: &str) -> u64 {
    slice::slice(tenant, queue)
}

/// The same for a group of a queue.
#[must_use]
pub fn group_key(tenant: TenantId, queue: &str, group: &str) -> u64 {
    slice::of_partition(tenant, queue, group)
}

/// What a data shard needs to route durable requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// Raised by every change.
    pub version: u64,
    /// That of this broker's [pulse](queen_model::homes::Pulse). `None` while it has to serve all its requests itself.
    pub fingerprint: Option<u64>,
    /// Whether the store role has to hear of the messages that homes store for this broker's clients.
    pub counts_usage: bool,
    /// The queues that have a home.
    pub queues: HashSet<u64>,
    /// The groups that are split into shares, each after its queue.
    pub splits: Vec<(u64, u64)>,
}
