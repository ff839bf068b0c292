//! The configuration of the Kafka listener, and what the boot log says about it.

use std::{net::SocketAddr, sync::Arc};

use queen_data::{KafkaConfig, Tls};
use queen_kafka::cluster::KafkaNode;

use crate::settings::{self, kafka::mechanism_names};

pub(super) fn config(kafka: &settings::Kafka, listen: SocketAddr, tls: Option<Arc<Tls>>) -> Arc<KafkaConfig> {
    let config = KafkaConfig {
        listen,
        node: KafkaNode { id: 0, address: kafka.advertised.clone().expect("the listener is not enabled without it") },
        cluster_id: "queen".to_owned(),
        default_partitions: kafka.default_partitions as u32,
        max_connections: kafka.max_connections,
        max_buffered_bytes: kafka.max_buffered_bytes,
        sasl: kafka.sasl.clone(),
        tls,
    };
    tracing::info!(
        queen_url = %"in-process",
        authenticated = !config.sasl.is_empty(),
        %listen,
        advertised = %config.node.address,
        default_partitions = config.default_partitions,
        tls = config.tls.is_some(),
        sasl = %mechanism_names(&config.sasl).as_deref().unwrap_or("none"),
        forward_sni_host = kafka.forwards_sni_host,
        node_id = config.node.id,
        cluster = %config.cluster_id,
        "kafka: serving clients"
    );
    if !config.sasl.is_empty() && config.tls.is_none() {
        tracing::warn!("QUEEN_KAFKA_SASL is set without QUEEN_KAFKA_TLS_CERT: tokens cross the network unencrypted");
    }
    if kafka.forwards_sni_host {
        tracing::warn!("QUEEN_KAFKA_FORWARD_SNI_HOST has no effect: the listener makes no HTTP requests");
    }
    Arc::new(config)
}
