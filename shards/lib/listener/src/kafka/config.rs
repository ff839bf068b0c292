//! The settings of the Kafka listener. They are computed once at boot, and all shards share them.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use queen_kafka::{
    cluster::KafkaNode,
    group::{GroupConfig, consumer::ConsumerConfig},
    registry::Timing,
    sasl::Mechanism,
    topic::DefaultWidth,
};
use queen_wire::kafka::REQUEST_ELEMENTS_MAX;

use crate::net::tls::Tls;

/// The settings of the Kafka listener.
#[derive(Debug)]
pub struct KafkaConfig {
    /// The address to listen on (`QUEEN_KAFKA_ADDR`).
    pub listen: SocketAddr,
    /// This broker, as clients are told of it (`QUEEN_KAFKA_NODE_ID`, `QUEEN_KAFKA_ADVERTISED_ADDR`).
    pub node: KafkaNode,
    /// The name of its cluster (`QUEEN_KAFKA_CLUSTER`).
    pub cluster_id: String,
    /// The intervals of that cluster. `None` without a node id.
    pub cluster: Option<Timing>,
    /// The timeouts of classic members of groups (`QUEEN_KAFKA_GROUP_…`).
    pub groups: GroupConfig,
    /// Those of members with `group.protocol=consumer` (`QUEEN_KAFKA_GROUP_CONSUMER_…`).
    pub consumer_groups: ConsumerConfig,
    /// How long the offsets of an unused group are kept (`QUEEN_KAFKA_OFFSETS_RETENTION_MINUTES`). `None` is for ever.
    pub offsets_retention: Option<Duration>,
    /// The longest timeout that a producer may give its transactions (`QUEEN_KAFKA_TXN_MAX_TIMEOUT_MS`).
    pub transaction_timeout_max_ms: u32,
    /// The kind of database, which tools show as the log directory.
    pub store: &'static str,
    /// The width of a topic that was not declared with one (`QUEEN_KAFKA_DEFAULT_PARTITIONS`).
    pub default_partitions: DefaultWidth,
    /// Whether a client creates a topic by asking for it (`QUEEN_KAFKA_AUTO_CREATE_TOPICS`).
    pub auto_creates_topics: bool,
    /// The `retention.ms` that a new topic gets (`QUEEN_KAFKA_DEFAULT_RETENTION_MS`). `None` is for ever.
    pub default_retention_ms: Option<u64>,
    /// The maximum number of connections of all shards (`QUEEN_KAFKA_MAX_CONNECTIONS`).
    pub max_connections: u64,
    /// Memory for the requests of all connections (`QUEEN_KAFKA_MAX_BUFFERED_BYTES`).
    pub max_buffered_bytes: u64,
    /// The largest request (`QUEEN_KAFKA_MAX_REQUEST_BYTES`).
    pub max_request_bytes: u64,
    /// The memory that the process may use, if it has a limit.
    pub memory_limit_bytes: Option<u64>,
    /// The mechanisms with which clients authenticate (`QUEEN_KAFKA_SASL`). There are some exactly if the node verifies
    /// tokens.
    pub sasl: Vec<Mechanism>,
    /// The port's certificate, if it speaks TLS.
    pub tls: Option<Arc<Tls>>,
}

/// The memory that an array element of a Kafka request takes while the request is served.
pub(super) const ELEMENT_BYTES: usize = 400;

impl KafkaConfig {
    /// The size of something that has no setting: `bytes`, or a sixteenth of the memory limit if that is less.
    pub fn within_limit(&self, bytes: usize) -> usize {
        self.memory_limit_bytes.map_or(bytes, |limit_bytes| (limit_bytes / 16).min(bytes as u64) as usize)
    }

    /// The maximum number of array elements in a request.
    pub(super) fn elements_max(&self) -> usize {
        self.within_limit(REQUEST_ELEMENTS_MAX * ELEMENT_BYTES) / ELEMENT_BYTES
    }
}
