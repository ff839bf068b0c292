//! The settings of the Kafka listener, and the checks that involve several of them.

use std::{net::SocketAddr, sync::Arc};

use queen_kafka::{cluster::Address, sasl::Mechanism, topic::DefaultWidth};
use queen_listener::net::tls::{Tls, TlsError, TlsPort};

use super::{
    Contradiction, Listener, Program, SettingError, Settings, client_ca_without_tls, half_a_certificate, listeners,
    tls_files,
};

/// How the names of these settings begin, except for `QUEEN_KAFKA` itself.
pub(super) const PREFIX: &str = "QUEEN_KAFKA_";

/// These play no part without a node id. A facade then takes any value.
pub(super) const CLUSTER_TIMING: [&str; 2] = ["QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS", "QUEEN_KAFKA_CLUSTER_TTL_MS"];

/// How Kafka's clients are served.
#[derive(Clone, Debug, Default)]
pub struct Kafka {
    /// Whether this process has the listener: by `QUEEN_KAFKA`, or as the facade.
    pub enabled: bool,
    /// `QUEEN_KAFKA_ADDR`
    pub listen: Option<SocketAddr>,
    /// `QUEEN_KAFKA_ADVERTISED_ADDR`
    pub advertised: Option<Address>,
    /// `QUEEN_KAFKA_DEFAULT_PARTITIONS`
    pub default_partitions: u64,
    /// The same, with where it comes from.
    pub default_width: DefaultWidth,
    /// `QUEEN_KAFKA_AUTO_CREATE_TOPICS`
    pub auto_creates_topics: bool,
    /// `QUEEN_KAFKA_MAX_CONNECTIONS`
    pub max_connections: u64,
    /// `QUEEN_KAFKA_MAX_BUFFERED_BYTES`
    pub max_buffered_bytes: u64,
    /// `QUEEN_KAFKA_MAX_REQUEST_BYTES`
    pub max_request_bytes: u64,
    /// `QUEEN_KAFKA_TLS_CERT`
    pub tls_certificate: Option<String>,
    /// `QUEEN_KAFKA_TLS_KEY`
    pub tls_key: Option<String>,
    /// `QUEEN_KAFKA_TLS_CLIENT_CA`
    pub tls_client_ca: Option<String>,
    /// `QUEEN_KAFKA_SASL`
    pub sasl: Vec<Mechanism>,
    /// `QUEEN_KAFKA_EXTRA_LISTENERS`
    pub extra_listeners: Vec<Listener>,
    /// `QUEEN_KAFKA_FORWARD_SNI_HOST`
    pub forwards_sni_host: bool,
    /// `QUEEN_KAFKA_EMBEDDED`
    pub embedded: bool,
    /// `QUEEN_KAFKA_GROUP_JOIN_DELAY_MS`
    pub join_delay_ms: u64,
    /// `QUEEN_KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS`
    pub session_min_ms: u64,
    /// `QUEEN_KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS`
    pub session_max_ms: u64,
    /// `QUEEN_KAFKA_GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS`
    pub consumer_heartbeat_ms: u64,
    /// `QUEEN_KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS`
    pub consumer_session_ms: u64,
    /// `QUEEN_KAFKA_DEFAULT_RETENTION_MS`
    pub default_retention_ms: Option<u64>,
    /// `QUEEN_KAFKA_OFFSETS_RETENTION_MINUTES`
    pub offsets_retention_minutes: Option<u64>,
    /// `QUEEN_KAFKA_TXN_MAX_OPEN`
    pub transactions_open_max: u64,
    /// `QUEEN_KAFKA_TXN_MAX_TIMEOUT_MS`
    pub transaction_timeout_max_ms: u64,
    /// `QUEEN_KAFKA_NODE_ID`
    pub node_id: Option<u64>,
    /// `QUEEN_KAFKA_CLUSTER`
    pub cluster: Option<String>,
    /// `QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS`
    pub heartbeat_ms: u64,
    /// `QUEEN_KAFKA_CLUSTER_TTL_MS`
    pub ttl_ms: u64,
    /// What is wrong with these settings while the listener is off. It does not stop the boot.
    pub warnings: Vec<String>,
    /// Whether `--kafka` has opened the listener.
    pub is_by_flag: bool,
    /// A warning for each variable that the flag overrides.
    pub overridden: Vec<String>,
}

impl Kafka {
    /// The listeners of this process or of its child: the first, and then the extra ones.
    #[must_use]
    pub fn listeners(&self) -> Vec<Listener> {
        let (true, Some(listen), Some(advertised)) =
            (self.enabled || self.embedded, self.listen, self.advertised.clone())
        else {
            return Vec::new();
        };
        let tls = tls_files(&self.tls_certificate, &self.tls_key, &self.tls_client_ca);
        let first = Listener { name: None, listen, advertised, sasl: self.sasl.clone(), tls };
        [first].into_iter().chain(self.extra_listeners.iter().cloned()).collect()
    }

    /// Reads the certificate of each listener that has one.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn load_tls(&self) -> Result<Vec<Option<Arc<Tls>>>, TlsError> {
        let load = |Listener { name, tls, .. }| tls.map(|files| Tls::load(TlsPort::Kafka(name), files)).transpose();
        self.listeners().into_iter().map(load).collect()
    }
}

/// Settings that need a facade, each with the reason. If a broker without one ignored them, it would hide that.
const NEED_FACADE: &[(&str, &str)] = {
    const TRANSACTIONS: &str = "only queen-kafka stages a transaction in memory, so here its size has no limit";
    const CHILD: &str = "without QUEEN_KAFKA_EMBEDDED=true there is no child process";
    &[
        ("QUEEN_KAFKA_TXN_MAX_BYTES", TRANSACTIONS),
        ("QUEEN_KAFKA_TXN_MAX_RECORDS", TRANSACTIONS),
        ("QUEEN_KAFKA_TXN_MAX_STAGED_BYTES", TRANSACTIONS),
        ("QUEEN_KAFKA_BIN", CHILD),
        ("QUEEN_KAFKA_SHUTDOWN_GRACE_MS", CHILD),
    ]
};

/// The names of mechanisms, separated by commas. `None` if there are none.
pub fn mechanism_names(mechanisms: &[Mechanism]) -> Option<String> {
    let names: Vec<_> = mechanisms.iter().map(|mechanism| mechanism.name().to_lowercase()).collect();
    (!names.is_empty()).then(|| names.join(","))
}

/// Reads such names.
pub(super) fn mechanisms(names: &str) -> Option<Vec<Mechanism>> {
    names.split(',').map(|name| Mechanism::named(name.trim())).collect()
}

/// Whether a broker refuses this setting unless it starts a facade.
pub(super) fn needs_facade(name: &str) -> bool {
    NEED_FACADE.iter().any(|(setting, _)| *setting == name)
}

/// An error for each setting that is set although it needs a facade.
pub(super) fn without_facade(lookup: impl Fn(&str) -> Option<String>) -> Vec<Contradiction> {
    let errors = NEED_FACADE.iter().filter_map(|&(name, reason)| {
        Some(SettingError { name, value: lookup(name)?, expected: format!("unset: {reason}") })
    });
    errors.map(|error| Contradiction { error, others: vec!["QUEEN_KAFKA_EMBEDDED"] }).collect()
}

pub(super) fn contradictions(settings: &Settings) -> Vec<Contradiction> {
    let kafka = &settings.kafka;
    let mut found = Vec::from_iter(half_a_certificate(
        ("QUEEN_KAFKA_TLS_CERT", &kafka.tls_certificate),
        ("QUEEN_KAFKA_TLS_KEY", &kafka.tls_key),
    ));
    found.extend(client_ca_without_tls(
        ("QUEEN_KAFKA_TLS_CLIENT_CA", &kafka.tls_client_ca),
        ("QUEEN_KAFKA_TLS_CERT", &kafka.tls_certificate),
    ));
    found.extend(listeners::contradictions(settings));
    let mut refuse = |name, value: &str, expected: &str, other| {
        let error = SettingError { name, value: value.to_owned(), expected: expected.to_owned() };
        found.push(Contradiction { error, others: vec![other] });
    };
    if kafka.embedded && kafka.enabled {
        let expected = "false where QUEEN_KAFKA is true: the broker and its child cannot both listen on Kafka's port";
        refuse("QUEEN_KAFKA_EMBEDDED", "true", expected, "QUEEN_KAFKA");
    }
    if kafka.session_min_ms > kafka.session_max_ms {
        let other = "QUEEN_KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS";
        refuse(
            "QUEEN_KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS",
            &kafka.session_min_ms.to_string(),
            &format!("at most {other} ({})", kafka.session_max_ms),
            other,
        );
    }
    if kafka.consumer_session_ms <= kafka.consumer_heartbeat_ms {
        let other = "QUEEN_KAFKA_GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS";
        refuse(
            "QUEEN_KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS",
            &kafka.consumer_session_ms.to_string(),
            &format!("more than {other} ({})", kafka.consumer_heartbeat_ms),
            other,
        );
    }
    if kafka.node_id.is_some() && kafka.ttl_ms < 3 * kafka.heartbeat_ms {
        let other = "QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS";
        refuse(
            "QUEEN_KAFKA_CLUSTER_TTL_MS",
            &kafka.ttl_ms.to_string(),
            &format!("at least three times {other} ({})", kafka.heartbeat_ms),
            other,
        );
    }
    if let Some(name) = &kafka.cluster {
        if name.len() > 64 || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
            refuse("QUEEN_KAFKA_CLUSTER", name, "at most 64 ASCII letters, digits, '.', '_' and '-'", "QUEEN_KAFKA");
        } else if kafka.node_id.is_none() {
            refuse("QUEEN_KAFKA_CLUSTER", name, "unset, or QUEEN_KAFKA_NODE_ID set too", "QUEEN_KAFKA_NODE_ID");
        }
    }
    if let (Some(id), None, None) = (kafka.node_id, &settings.storage.url, &settings.storage.host)
        && !settings.has_facade()
    {
        refuse(
            "QUEEN_KAFKA_NODE_ID",
            &id.to_string(),
            "unset, or DATABASE_URL set: the brokers of a cluster share one PostgreSQL",
            "DATABASE_URL",
        );
    }
    if !kafka.enabled && !kafka.embedded {
        return found;
    }
    if kafka.advertised.is_none() {
        let is_on_shards = settings.program == Program::Broker && !kafka.embedded;
        let expected = format!(
            "set to the host and port at which clients reach this broker, such as localhost:9092: they dial it after \
             their first request. QUEEN_KAFKA_ADDR is another thing, the address to bind{}",
            if is_on_shards { ". --kafka HOST:PORT sets both" } else { "" }
        );
        refuse("QUEEN_KAFKA_ADVERTISED_ADDR", "", &expected, "QUEEN_KAFKA");
    }
    let has_tls =
        kafka.tls_certificate.is_some() || kafka.extra_listeners.iter().any(|listener| listener.tls.is_some());
    if kafka.forwards_sni_host && !has_tls {
        let expected = "false, or QUEEN_KAFKA_TLS_CERT set: only TLS has a server name";
        refuse("QUEEN_KAFKA_FORWARD_SNI_HOST", "true", expected, "QUEEN_KAFKA_TLS_CERT");
    }
    found
}
