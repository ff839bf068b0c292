//! The counters that `/status` and the metrics show of the Kafka listener.

use std::collections::BTreeMap;

use queen_contracts::DurableUsage;

/// A shard's share in what Kafka's clients do.
#[derive(Clone, Debug, Default)]
pub(crate) struct KafkaObservation {
    pub(crate) connections: u64,
    pub(crate) connections_refused: u64,
    /// Connections that were closed because of a client's mistake.
    pub(crate) connections_failed: u64,
    pub(crate) buffered_bytes: u64,
    /// Requests by the name of their API.
    pub(crate) requests: BTreeMap<&'static str, u64>,
    /// Partitions that were not written or read, by the name of the error.
    pub(crate) errors: BTreeMap<&'static str, u64>,
    pub(crate) produced: DurableUsage,
    pub(crate) fetched_bytes: u64,
    /// Groups that have members, and their members.
    pub(crate) groups: u64,
    pub(crate) members: u64,
    pub(crate) rebalances: u64,
    /// The live brokers. Only the first shard counts them.
    pub(crate) nodes: u64,
}
