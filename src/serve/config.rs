//! The configuration of the data shards, their engines and the store, from the settings.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use queen_data::{DataConfig, RembusConfig};
use queen_ephemeral::EngineConfig;
use queen_fabric::port::MeshOptions;
use queen_listener::kafka::KafkaConfig;
use queen_runtime as rt;
use queen_store::{FileOptions, SpoolConfig, Start, StoreConfig, TierConfig};

use crate::settings::{Settings, SubscriptionMode};

pub(super) fn data_config(
    settings: &Settings,
    listen: SocketAddr,
    max_connections: u64,
    descriptor_max: u64,
    rembus: RembusConfig,
    kafka: Option<Arc<KafkaConfig>>,
) -> DataConfig {
    let (http, ephemeral) = (&settings.http, &settings.ephemeral);
    DataConfig {
        listen,
        max_body_bytes: http.max_body_bytes,
        max_buffered_bytes: http.max_buffered_bytes,
        max_unsent_bytes: http.max_unsent_bytes,
        min_read_rate: http.min_read_rate,
        max_connections,
        descriptor_max,
        header_timeout_ms: http.header_timeout_ms,
        idle_timeout_ms: http.idle_timeout_ms,
        json_depth_max: saturated(http.json_depth_max),
        timers_max: http.timers_max,
        metrics_names_max: usize::try_from(settings.storage.metrics_queues_max).unwrap_or(usize::MAX),
        sums_lane_metrics: http.sums_lane_metrics,
        slow_threshold_us: http.slow_threshold_us,
        tenancy_header: http.tenancy_header,
        allowed_origins: http.allowed_origins.clone(),
        allowed_hosts: http.allowed_hosts.clone(),
        has_encryption_key: settings.encryption.has_key(),
        requires_encryption: settings.encryption.is_required,
        ephemeral_require_grant: settings.requires_grant(),
        ephemeral_max_bytes: ephemeral.max_bytes,
        ephemeral_max_queues: ephemeral.max_queues,
        ephemeral_max_parked: ephemeral.max_parked,
        ephemeral_rate: ephemeral.rate,
        ephemeral_burst: ephemeral.burst(),
        shutdown_grace_ms: settings.process.shutdown_grace_ms,
        health_needs_store: settings.process.health_needs_store,
        has_job_options: settings.storage.has_job_options,
        direct_writes_obstacle: settings.direct_writes_obstacle(),
        spools_on_maintenance: settings.spool.on_maintenance,
        rembus,
        kafka,
    }
}

pub(super) fn engine_config(settings: &Settings, boot_epoch: u64) -> EngineConfig {
    let ephemeral = &settings.ephemeral;
    EngineConfig {
        boot_epoch,
        queue_max_bytes: ephemeral.queue_max_bytes,
        queue_max_length: ephemeral.queue_max_length,
        answer_max_bytes: settings.http.max_answer_bytes,
        lease_ms: ephemeral.lease_s.saturating_mul(1000),
        retry_limit: saturated(ephemeral.retry_limit),
        implicit_idle_ms: ephemeral.implicit_idle_s.saturating_mul(1000),
        group_idle_ms: ephemeral.group_idle_s.saturating_mul(1000),
        keeps_declared_groups: ephemeral.keep_declared_groups,
        max_partitions_per_queue: saturated(ephemeral.max_partitions_per_queue),
        max_groups_per_queue: saturated(ephemeral.max_groups_per_queue),
    }
}

pub(super) fn store_config(settings: &Settings, tier: Option<TierConfig>) -> StoreConfig {
    let storage = &settings.storage;
    StoreConfig {
        database: storage.config(),
        // A small cache says that memory is short.
        files: FileOptions { keeps_buffers: storage.cache_bytes >= 64 << 20, ..storage.files },
        keys: settings.encryption.key_ring(),
        malformed_key: settings.encryption.malformed_key(),
        requires_encryption: settings.encryption.is_required,
        spool: SpoolConfig {
            directory: settings.spool.directory.as_ref().map(Into::into),
            bytes_max: settings.spool.max_bytes,
            on_maintenance: settings.spool.on_maintenance,
            on_outage: settings.spool.on_outage,
        },
        tier,
        cache_bytes: usize::try_from(storage.cache_bytes).unwrap_or(usize::MAX),
        spare_bytes: usize::try_from(crate::memory::spare_bytes(settings)).unwrap_or(usize::MAX),
        requests_max: STORE_REQUESTS_MAX + usize::try_from(settings.ephemeral.max_parked).unwrap_or(usize::MAX),
        request_timeout: STORE_TIMEOUT,
        answer_bytes_max: usize::try_from(settings.http.max_answer_bytes).unwrap_or(usize::MAX),
        refresh_interval_max: Duration::from_millis(storage.pop_wait_max_interval_ms),
        retention_interval: Duration::from_millis(storage.retention_interval_ms),
        reconcile_interval: Duration::from_millis(storage.cache_refresh_interval_ms),
        has_tenants: settings.http.tenancy_header,
        metrics_names_max: usize::try_from(storage.metrics_queues_max).unwrap_or(usize::MAX),
        default_start: match storage.subscription_mode {
            SubscriptionMode::New => Start::New,
            SubscriptionMode::All => Start::All,
        },
        has_job_options: storage.has_job_options,
        new_store_features: storage.features,
        transactions_open_max: usize::try_from(settings.kafka.transactions_open_max).unwrap_or(usize::MAX),
        seed: rt::random::number(),
    }
}

/// The maximum number of durable requests in flight, besides those that wait for messages.
const STORE_REQUESTS_MAX: usize = 65_536;

/// About the memory of a small request, such as an ack, while it waits for the store. Large ones count in the budget itself.
const SMALL_REQUEST_BYTES: u64 = 2048;

/// Lets as many requests wait for the store as would fit into the budget for requests.
pub(super) fn store_lane_options(settings: &Settings, shards: usize) -> MeshOptions {
    let requests = (settings.http.max_buffered_bytes / SMALL_REQUEST_BYTES).min(STORE_REQUESTS_MAX as u64);
    MeshOptions { credits: saturated(requests / shards as u64).max(MeshOptions::default().credits) }
}

/// How long a durable request may wait for an answer from the database: less than clients wait.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Narrows a setting to 32 bits. Its range was checked when it was read.
fn saturated(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}
