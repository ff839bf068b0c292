//! The settings of the store role.

use std::time::Duration;

use queen_contracts::Features;
use queen_model::request::Start;

use crate::{SpoolConfig, database::DatabaseConfig};

/// Settings of the store role.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Which database to use, and how to connect to it.
    pub database: DatabaseConfig,
    /// How the embedded store keeps large bodies.
    pub files: queen_sqlite::FileOptions,
    /// Where old bodies move, and when.
    pub tier: Option<queen_storage::tier::TierConfig>,
    /// The keys of encrypted queues and of the spool.
    pub keys: queen_model::encryption::KeyRing,
    /// What is wrong with the key that was given, if there are none for that reason.
    pub malformed_key: Option<queen_model::encryption::MalformedKey>,
    /// Whether every queue is encrypted, whatever clients say.
    pub requires_encryption: bool,
    /// Where pushes wait while the database cannot take them, and when they do.
    pub spool: SpoolConfig,
    /// How many bytes of the newest messages stay in memory.
    pub cache_bytes: usize,
    /// How many bytes the rows of queues, partitions and groups may take beside those.
    pub spare_bytes: usize,
    /// The maximum number of durable requests in progress, including those that wait for messages.
    pub requests_max: usize,
    /// The timeout for requests that do not wait for messages. The answer is then that the store is unavailable.
    pub request_timeout: Duration,
    /// The maximum number of payload bytes in an answer.
    pub answer_bytes_max: usize,
    /// The longest interval between two checks for writes of other brokers while a request waits for messages.
    pub refresh_interval_max: Duration,
    /// The interval between two runs of retention.
    pub retention_interval: Duration,
    /// The interval between two reloads of switches and grants, if other brokers share the database.
    pub reconcile_interval: Duration,
    /// Whether there are tenants besides the default one.
    pub has_tenants: bool,
    /// The maximum number of consumer groups that the metrics name.
    pub metrics_names_max: usize,
    /// Where a new consumer group starts if its first pop does not say.
    pub default_start: Start,
    /// Whether `retryDelay`, `maxSize` and `priority` are in force.
    pub has_job_options: bool,
    /// The features that the store gets if it is new.
    pub new_store_features: Features,
    /// The maximum number of Kafka's transactions that are open at a time.
    pub transactions_open_max: usize,
    /// The seed for random ids and versions. It must differ at every start.
    pub seed: u64,
}
