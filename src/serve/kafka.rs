//! The configuration of the Kafka listener, and what the boot log says about it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use queen_kafka::{
    cluster::KafkaNode,
    group::{GroupConfig, consumer::ConsumerConfig},
    registry::Timing,
};
use queen_listener::{kafka::KafkaConfig, net::tls::Tls};
use queen_store::DatabaseConfig;

use crate::{
    memory::Limit,
    settings::{Settings, kafka::mechanism_names},
};

/// The listener on the broker's shards.
pub(super) fn config(settings: &Settings, listen: SocketAddr, tls: Option<Arc<Tls>>) -> Arc<KafkaConfig> {
    let store = if matches!(settings.storage.config(), DatabaseConfig::Postgres(_)) { "postgres" } else { "sqlite" };
    let config = listener(settings, listen, tls, store);
    log(settings, &config, "in-process", !config.sasl.is_empty(), "kafka: serving clients");
    if config.cluster.is_none() && super::mesh::alone(settings).is_none() {
        tracing::warn!(
            "QUEEN_KAFKA_NODE_ID is not set although this broker has peers: a Kafka group would form on each of them"
        );
    }
    if settings.kafka.forwards_sni_host {
        tracing::warn!("QUEEN_KAFKA_FORWARD_SNI_HOST has no effect: the listener makes no HTTP requests");
    }
    Arc::new(config)
}

/// A listener in front of the kind of storage that `store` names.
pub(super) fn listener(
    settings: &Settings,
    listen: SocketAddr,
    tls: Option<Arc<Tls>>,
    store: &'static str,
) -> KafkaConfig {
    let kafka = &settings.kafka;
    KafkaConfig {
        listen,
        node: KafkaNode {
            id: kafka.node_id.unwrap_or(0) as i32,
            address: kafka.advertised.clone().expect("the listener is not enabled without it"),
        },
        cluster_id: kafka.cluster.as_deref().unwrap_or("queen").to_owned(),
        cluster: kafka.node_id.map(|_| Timing { heartbeat_ms: kafka.heartbeat_ms, ttl_ms: kafka.ttl_ms }),
        groups: GroupConfig {
            join_delay_ms: kafka.join_delay_ms,
            session_min_ms: kafka.session_min_ms,
            session_max_ms: kafka.session_max_ms,
        },
        consumer_groups: ConsumerConfig {
            heartbeat_interval_ms: kafka.consumer_heartbeat_ms,
            session_timeout_ms: kafka.consumer_session_ms,
        },
        offsets_retention: kafka.offsets_retention_minutes.map(Duration::from_mins),
        transaction_timeout_max_ms: kafka.transaction_timeout_max_ms as u32,
        store,
        default_partitions: kafka.default_width,
        auto_creates_topics: kafka.auto_creates_topics,
        default_retention_ms: kafka.default_retention_ms,
        max_connections: kafka.max_connections,
        max_buffered_bytes: kafka.max_buffered_bytes,
        max_request_bytes: kafka.max_request_bytes,
        memory_limit_bytes: Limit::of_this_process(settings).map(|limit| limit.bytes),
        sasl: kafka.sasl.clone(),
        tls,
    }
}

/// Logs the one line that an operator compares with the settings of clients.
pub(super) fn log(settings: &Settings, config: &KafkaConfig, queen_url: &str, authenticated: bool, event: &str) {
    let kafka = &settings.kafka;
    tracing::info!(
        %queen_url,
        authenticated,
        listen = %config.listen,
        advertised = %config.node.address,
        default_partitions = config.default_partitions.of_new(),
        group_join_delay_ms = kafka.join_delay_ms,
        tls = config.tls.is_some(),
        sasl = %mechanism_names(&config.sasl).as_deref().unwrap_or("none"),
        forward_sni_host = kafka.forwards_sni_host,
        node_id = config.node.id,
        cluster = %config.cluster_id,
        "{event}"
    );
    if !config.sasl.is_empty() && config.tls.is_none() {
        tracing::warn!("QUEEN_KAFKA_SASL is set without QUEEN_KAFKA_TLS_CERT: tokens cross the network unencrypted");
    }
}
