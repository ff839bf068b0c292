//! The settings of the data shards. The broker computes them once at boot; all shards of the node share them.

use std::{net::SocketAddr, sync::Arc};

use queen_listener::{kafka::KafkaConfig, net::upgrade::Address};
use queen_rembus::router::Policy;
use queen_wire::http::browser::{Hosts, Origins};
use ring::digest::{SHA256, digest};
use rustls::{ClientConfig, sign::SigningKey};

/// The settings of a node's data shards. Sizes are in bytes and times in milliseconds.
#[derive(Debug, Clone)]
pub struct DataConfig {
    /// The address on which every shard listens. The port is the real one, never 0.
    pub listen: SocketAddr,
    /// The largest body of a request. Larger ones are refused with 413 (`QUEEN_MAX_BODY_BYTES`).
    pub max_body_bytes: u64,
    /// Bytes of unanswered requests that the node may hold, of all protocols (`QUEEN_HTTP_MAX_BUFFERED_BYTES`).
    pub max_buffered_bytes: u64,
    /// Bytes of responses that the node may hold until clients read them (`QUEEN_HTTP_MAX_UNSENT_BYTES`).
    pub max_unsent_bytes: u64,
    /// The slowest rate at which a client may read a response, in bytes a second (`QUEEN_HTTP_MIN_READ_RATE`).
    pub min_read_rate: u64,
    /// Connections that the node may hold (`QUEEN_HTTP_MAX_CONNECTIONS`).
    pub max_connections: u64,
    /// A connection with a higher file descriptor is one too many, whatever its port. The kernel gives out the lowest that is free.
    pub descriptor_max: u64,
    /// The longest time from the first byte of a request to the end of its head (`QUEEN_HTTP_HEADER_TIMEOUT_MS`).
    pub header_timeout_ms: u64,
    /// A connection without a request for this long is closed (`QUEEN_HTTP_IDLE_TIMEOUT_MS`).
    pub idle_timeout_ms: u64,
    /// The deepest nesting of JSON that is accepted (`QUEEN_JSON_DEPTH_MAX`).
    pub json_depth_max: u32,
    /// The most pending timers of a tenant (`QUEEN_TIMERS_MAX`).
    pub timers_max: u64,
    /// The most queues that a family of metrics names (`QUEEN_METRICS_QUEUES_MAX`).
    pub metrics_names_max: usize,
    /// Whether the metrics of lanes are summed by shard (`QUEEN_METRICS_SUM_LANES`).
    pub sums_lane_metrics: bool,
    /// From this time on a request counts as slow, in microseconds (`QUEEN_SLOW_THRESHOLD_US`).
    pub slow_threshold_us: u64,
    /// Whether the header `x-queen-tenant` names the tenant (`QUEEN_TENANCY_HEADER`).
    pub tenancy_header: bool,
    /// The web pages that may use the broker, if that is set (`QUEEN_ALLOWED_ORIGINS`).
    pub allowed_origins: Option<Origins>,
    /// The names under which it may be asked; `None` is any (`QUEEN_ALLOWED_HOSTS`).
    pub allowed_hosts: Option<Hosts>,
    /// Whether the store has a key to encrypt payloads with (`QUEEN_ENCRYPTION_KEY`).
    pub has_encryption_key: bool,
    /// `QUEEN_ENCRYPTION_REQUIRED`: whether every queue is encrypted.
    pub requires_encryption: bool,
    /// Whether a tenant needs a grant to use ephemeral queues (`QUEEN_EPHEMERAL_REQUIRE_GRANT`).
    pub ephemeral_require_grant: bool,
    /// Memory that ephemeral queues may use on the node (`QUEEN_EPHEMERAL_MAX_BYTES`).
    pub ephemeral_max_bytes: u64,
    /// Ephemeral queues that the node may hold (`QUEEN_EPHEMERAL_MAX_QUEUES`).
    pub ephemeral_max_queues: u64,
    /// Waiting pops that the node may hold (`QUEEN_EPHEMERAL_MAX_PARKED`).
    pub ephemeral_max_parked: u64,
    /// Messages that a tenant may push in a second; 0 means no limit (`QUEEN_EPHEMERAL_RATE`).
    pub ephemeral_rate: u64,
    /// Messages that a tenant may push at once, above the rate (`QUEEN_EPHEMERAL_BURST`).
    pub ephemeral_burst: u64,
    /// The shutdown grace period: how long requests in flight may take to finish (`QUEEN_SHUTDOWN_GRACE_MS`).
    pub shutdown_grace_ms: u64,
    /// Whether `/health` is 503 without the database (`QUEEN_HEALTH_NEEDS_STORE`).
    pub health_needs_store: bool,
    /// Whether `retryDelay`, `maxSize` and `priority` take effect (`QUEEN_JOB_OPTIONS`).
    pub has_job_options: bool,
    /// Why `directWrites` has no effect at this broker, if it has none.
    pub direct_writes_obstacle: Option<&'static str>,
    /// Whether pushes are spooled during push maintenance (`QUEEN_SPOOL_ON_MAINTENANCE`).
    pub spools_on_maintenance: bool,
    /// How Rembus components are served.
    pub rembus: RembusConfig,
    /// How Kafka's clients are served, if they are (`QUEEN_KAFKA`).
    pub kafka: Option<Arc<KafkaConfig>>,
}

impl DataConfig {
    /// The size at which a response stops growing if the client can ask for the rest: a quarter of the budget for
    /// unsent responses. It matters when a response has many small items, each of which gets its names and numbers.
    pub(crate) fn rendered_bytes_max(&self) -> usize {
        Self::rendered_bytes_within(self.max_unsent_bytes) as usize
    }

    /// The same for any budget.
    #[must_use]
    pub fn rendered_bytes_within(max_unsent_bytes: u64) -> u64 {
        (max_unsent_bytes / 4).max(8 << 20)
    }

    /// The size at which a list of queues or of partitions ends.
    pub(crate) fn list_bytes_max(&self) -> usize {
        (self.max_unsent_bytes / 2).max(1 << 20) as usize
    }
}

/// The settings of Rembus.
#[derive(Debug, Clone)]
pub struct RembusConfig {
    /// A second address to listen on (`QUEEN_REMBUS_ADDR`).
    pub listen: Option<SocketAddr>,
    /// The broker's name (`QUEEN_REMBUS_NAME`).
    pub name: String,
    /// Which of several components gets a call (`QUEEN_REMBUS_POLICY`).
    pub policy: Policy,
    /// Whether a new link takes a name from an open one (`QUEEN_REMBUS_OVERWRITE`).
    pub overwrites: bool,
    /// Whether anything is passed on from one link to another (`QUEEN_REMBUS_RELAY`).
    pub relays: bool,
    /// The upstream brokers, each with the URLs at which it can be reached (`QUEEN_REMBUS_LINKS`).
    pub links: Vec<Vec<String>>,
    /// How to verify those among them whose port speaks TLS.
    pub tls: Option<Arc<ClientConfig>>,
    /// The names that may use the administrator's commands (`QUEEN_REMBUS_ADMINS`).
    pub admins: Vec<String>,
    /// Whether components have to prove their names (`QUEEN_REMBUS_AUTHENTICATED`).
    pub needs_proof: bool,
    /// Whether those on this machine do not have to (`QUEEN_REMBUS_LOOPBACK_OPEN`).
    pub is_loopback_open: bool,
    /// What allows a component to register a key, beside tokens (`QUEEN_REMBUS_PIN`).
    pub pin: Option<PinDigest>,
    /// Proves this broker's name to upstream brokers (`QUEEN_REMBUS_KEY`).
    pub key: Option<Arc<dyn SigningKey>>,
}

impl RembusConfig {
    /// Whether a text is the URL of a broker.
    #[must_use]
    pub fn is_link(url: &str) -> bool {
        Address::parse(url, LINK_SCHEMES).is_some()
    }
}

/// The schemes of URLs of brokers: plain, and encrypted.
pub(crate) const LINK_SCHEMES: [&str; 2] = ["ws", "wss"];

/// A pin as a digest, so that it never shows up in a log. Two of them are equal if the pins are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PinDigest([u8; 32]);

impl PinDigest {
    /// The digest of a pin.
    #[must_use]
    pub fn of(pin: &str) -> Self {
        Self(digest(&SHA256, pin.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}
