//! The configuration of the Kafka listener, and what the boot log says about it.

use std::{sync::Arc, time::Duration};

use queen_auth::{SaltSeed, Secret};
use queen_kafka::{
    cluster::KafkaNode,
    group::{GroupConfig, consumer::ConsumerConfig},
    registry::Timing,
    sasl::Mechanism,
};
use queen_listener::{
    kafka::{KafkaConfig, Listener},
    net::tls::Tls,
};
use queen_runtime::{self as rt, ReservedPort};
use queen_store::DatabaseConfig;

use super::{error::ServeError, port::reserve};
use crate::{
    memory::Limit,
    settings::{Settings, kafka::mechanism_names},
};

/// Reserves the port of each listener of this process.
pub(super) fn reserve_ports(settings: &Settings) -> Result<Vec<ReservedPort>, ServeError> {
    let kafka = &settings.kafka;
    let ports = kafka.listeners().into_iter().filter(|_| kafka.enabled).map(|listener| {
        let setting = match listener.name {
            Some(_) => "QUEEN_KAFKA_EXTRA_LISTENERS",
            None if kafka.is_by_flag => "--kafka",
            None => "QUEEN_KAFKA_ADDR",
        };
        reserve(listener.listen).map_err(|source| ServeError::OtherPort { setting, address: listener.listen, source })
    });
    ports.collect()
}

/// The listeners on the broker's shards.
pub(super) fn config(settings: &Settings, ports: &[ReservedPort], tls: Vec<Option<Arc<Tls>>>) -> Arc<KafkaConfig> {
    let store = if matches!(settings.storage.config(), DatabaseConfig::Postgres(_)) { "postgres" } else { "sqlite" };
    let config = listeners(settings, ports, tls, store);
    log(settings, &config, "in-process", config.has_sasl() || settings.users.enabled, "kafka: serving clients");
    if config.cluster.is_none() && super::mesh::alone(settings).is_none() {
        tracing::warn!(
            "QUEEN_KAFKA_NODE_ID is not set although this broker has peers: a Kafka group would form on each of them"
        );
    }
    if settings.kafka.forwards_sni_host {
        tracing::warn!("QUEEN_KAFKA_FORWARD_SNI_HOST has no effect: the listener makes no HTTP requests");
    }
    Arc::new(KafkaConfig { direct_writes_obstacle: settings.direct_writes_obstacle(), ..config })
}

/// The listeners in front of the kind of storage that `store` names. `ports` and `tls` have an item for each.
pub(super) fn listeners(
    settings: &Settings,
    ports: &[ReservedPort],
    tls: Vec<Option<Arc<Tls>>>,
    store: &'static str,
) -> KafkaConfig {
    let kafka = &settings.kafka;
    let listeners = kafka.listeners().into_iter().zip(ports).zip(tls);
    let operator_key = settings.users.operator_key.as_ref().map(|key| Secret::new(key.reveal()));
    KafkaConfig {
        listeners: listeners
            .map(|((listener, port), tls)| Listener {
                name: listener.name,
                listen: port.address(),
                sasl: listener.sasl,
                tls,
            })
            .collect(),
        node: KafkaNode {
            id: kafka.node_id.unwrap_or(0) as i32,
            address: kafka.advertised.clone().expect("the listener is not enabled without it"),
            extra_addresses: kafka.extra_listeners.iter().map(|listener| listener.advertised.clone()).collect(),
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
        direct_writes_obstacle: None,
        default_partitions: kafka.default_width,
        auto_creates_topics: kafka.auto_creates_topics,
        default_retention_ms: kafka.default_retention_ms,
        max_connections: kafka.max_connections,
        max_buffered_bytes: kafka.max_buffered_bytes,
        max_request_bytes: kafka.max_request_bytes,
        memory_limit_bytes: Limit::of_this_process(settings).map(|limit| limit.bytes),
        salt_seed: SaltSeed::new(operator_key.as_ref(), rt::random::bytes()),
    }
}

/// Logs a line for each listener, which an operator compares with the settings of clients.
pub(super) fn log(settings: &Settings, config: &KafkaConfig, queen_url: &str, authenticated: bool, event: &str) {
    let (kafka, first) = (&settings.kafka, &config.listeners[0]);
    tracing::info!(
        %queen_url,
        authenticated,
        listen = %first.listen,
        advertised = %config.node.address,
        default_partitions = config.default_partitions.of_new(),
        group_join_delay_ms = kafka.join_delay_ms,
        tls = first.tls.is_some(),
        sasl = %mechanism_names(&first.sasl).as_deref().unwrap_or("none"),
        forward_sni_host = kafka.forwards_sni_host,
        node_id = config.node.id,
        cluster = %config.cluster_id,
        "{event}"
    );
    for (Listener { name, listen, sasl, tls }, advertised) in config.listeners.iter().zip(config.node.addresses()) {
        if let Some(name) = name {
            let sasl = mechanism_names(sasl);
            tracing::info!(%name, %listen, %advertised, tls = tls.is_some(), sasl = %sasl.as_deref().unwrap_or("none"), "kafka: extra listener");
        }
        if sasl.is_empty() || tls.is_some() {
            continue;
        }
        let has_tokens = sasl.iter().any(|mechanism| !matches!(mechanism, Mechanism::Scram(_)));
        let what = if has_tokens { "tokens" } else { "logins and records" };
        match name {
            None => tracing::warn!(
                "QUEEN_KAFKA_SASL is set without QUEEN_KAFKA_TLS_CERT: {what} cross the network unencrypted"
            ),
            Some(name) => tracing::warn!(
                "the Kafka listener {name} has sasl= without cert=: {what} cross the network unencrypted"
            ),
        }
    }
}
