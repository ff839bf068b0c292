//! The settings of the Kafka listener. They are computed once at boot, and all shards share them.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use queen_auth::SaltSeed;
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
    /// Its ports: that of `QUEEN_KAFKA_ADDR`, and then those of `QUEEN_KAFKA_EXTRA_LISTENERS`.
    pub listeners: Vec<Listener>,
    /// This broker, as clients are told of it (`QUEEN_KAFKA_NODE_ID`), with an address for each listener.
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
    /// Why the broker makes no direct writes, if it makes none. A facade does not know.
    pub direct_writes_obstacle: Option<&'static str>,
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
    /// Makes the salts that SCRAM shows for unknown users.
    pub salt_seed: SaltSeed,
}

/// A port for Kafka's clients.
#[derive(Debug)]
pub struct Listener {
    /// Its name, which is the same on all brokers. The first listener has none.
    pub name: Option<String>,
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The mechanisms with which clients authenticate.
    pub sasl: Vec<Mechanism>,
    /// Its certificate, if it speaks TLS.
    pub tls: Option<Arc<Tls>>,
}

impl Listener {
    pub(super) fn has_client_ca(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.has_client_ca())
    }

    /// What sets its mechanisms, for messages.
    pub(super) fn sasl_setting(&self) -> String {
        self.name.as_ref().map_or_else(|| "QUEEN_KAFKA_SASL".to_owned(), |name| format!("sasl= of the listener {name}"))
    }

    /// Its name in Kafka's broker configs. That of the first is its `security.protocol`.
    fn label(&self) -> String {
        let protocol = match (self.sasl.is_empty(), self.tls.is_some()) {
            (true, false) => "PLAINTEXT",
            (true, true) => "SSL",
            (false, false) => "SASL_PLAINTEXT",
            (false, true) => "SASL_SSL",
        };
        self.name.as_deref().unwrap_or(protocol).to_uppercase()
    }
}

/// The memory that an array element of a Kafka request takes while the request is served.
pub(super) const ELEMENT_BYTES: usize = 400;

impl KafkaConfig {
    /// Whether any listener has SASL.
    pub fn has_sasl(&self) -> bool {
        self.listeners.iter().any(|listener| !listener.sasl.is_empty())
    }

    pub(super) fn extra_names(&self) -> impl Iterator<Item = &str> {
        self.listeners.iter().filter_map(|listener| listener.name.as_deref())
    }

    /// The values of Kafka's broker configs `listeners` and `advertised.listeners`.
    pub(super) fn listener_configs(&self) -> [String; 2] {
        let listed = self.listeners.iter().zip(self.node.addresses()).map(|(listener, advertised)| {
            (format!("{}://{}", listener.label(), listener.listen), format!("{}://{advertised}", listener.label()))
        });
        let (bound, advertised): (Vec<_>, Vec<_>) = listed.unzip();
        [bound.join(","), advertised.join(",")]
    }

    /// The size of something that has no setting: `bytes`, or a sixteenth of the memory limit if that is less.
    pub fn within_limit(&self, bytes: usize) -> usize {
        self.memory_limit_bytes.map_or(bytes, |limit_bytes| (limit_bytes / 16).min(bytes as u64) as usize)
    }

    /// The maximum number of array elements in a request.
    pub(super) fn elements_max(&self) -> usize {
        self.within_limit(REQUEST_ELEMENTS_MAX * ELEMENT_BYTES) / ELEMENT_BYTES
    }
}
