//! Every setting of the broker and the facade: read from the environment, checked together, typed.
//!
//! [`table`] is the single list of settings: `--help`, the reference, `--check-config` and the boot log are
//! generated from it. This file has the typed result, and the checks that involve more than one setting. The
//! environment is passed in as a function, so a test passes a closure. Called at boot.

mod encryption;
mod env_file;
mod facade;
mod ineffective;
pub mod jwt;
pub mod kafka;
mod kafka_flag;
mod kind;
mod listeners;
mod local_store;
mod log_filter;
mod mesh;
mod program;
mod readings;
mod redact;
mod rembus;
mod render;
mod secret_file;
mod spool;
mod storage;
mod table;
mod tier;
mod unknown;
mod users;

use std::{net::IpAddr, path::PathBuf, sync::Arc};

pub use encryption::Encryption;
pub use env_file::env_file_warnings;
pub use facade::Facade;
pub use ineffective::ineffective_settings;
use jwt::Jwt;
pub use kafka::Kafka;
pub use kafka_flag::{BadKafkaFlag, KafkaFlag};
pub use listeners::Listener;
pub use local_store::{LocalStore, spool_directory};
pub use log_filter::log_targets;
pub use mesh::Mesh;
pub use program::Program;
use queen_fabric::placement::CpuList;
use queen_kafka::topic::DefaultWidth;
use queen_listener::net::tls::{Tls, TlsError, TlsFiles, TlsPort};
use queen_runtime::DriverChoice;
use queen_wire::{
    http::browser::{Hosts, Origins},
    pem::shown_path,
};
pub use readings::reading_warnings;
pub use redact::redacted;
pub use rembus::Rembus;
pub use render::{effective, help, markdown, non_default};
pub use secret_file::{secret_file_names, setting_of};
pub use spool::Spool;
pub use storage::{Secret, Storage, SubscriptionMode};
pub use table::secret_names;
pub use tier::Tier;
pub use unknown::unknown_names;
pub use users::Users;

/// The effective settings. Every value is within its range, and all of them are consistent.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The program that they are for. What it does not read has its default.
    pub program: Program,
    /// What looks like a mistake in the files of secrets.
    pub file_warnings: Vec<String>,
    /// Where clients connect.
    pub listen: Listen,
    /// Limits of the HTTP edge.
    pub http: Http,
    /// Which cores do what.
    pub cores: Cores,
    /// The data directory and how the process ends.
    pub process: Process,
    /// Where durable queues are kept.
    pub storage: Storage,
    /// The keys of encrypted queues.
    pub encryption: Encryption,
    /// Where pushes wait while the database cannot take them.
    pub spool: Spool,
    /// Where old bodies of messages go.
    pub tier: Tier,
    /// Limits and defaults of ephemeral queues.
    pub ephemeral: Ephemeral,
    /// The other brokers.
    pub mesh: Mesh,
    /// How Rembus components are served.
    pub rembus: Rembus,
    /// How Kafka's clients are served.
    pub kafka: Kafka,
    /// What only the facade has, and how a broker runs it.
    pub facade: Facade,
    /// How tokens are verified.
    pub jwt: Jwt,
    /// Whether there are users and rules.
    pub users: Users,
    /// What is logged, and how.
    pub log: Log,
}

/// Where clients connect.
#[derive(Clone, Debug)]
pub struct Listen {
    /// `QUEEN_BIND_ADDR`.
    pub bind_addr: IpAddr,
    /// `PORT`; 0 lets the kernel choose.
    pub port: u16,
    /// `QUEEN_UNIX_SOCKET`.
    pub unix_socket: Option<String>,
    /// `QUEEN_TLS_CERT`: set with the key or not at all.
    pub tls_certificate: Option<String>,
    /// `QUEEN_TLS_KEY`
    pub tls_key: Option<String>,
    /// `QUEEN_TLS_CLIENT_CA`
    pub tls_client_ca: Option<String>,
}

impl Listen {
    /// The files of the port, if it speaks TLS.
    #[must_use]
    pub fn tls(&self) -> Option<TlsFiles> {
        tls_files(&self.tls_certificate, &self.tls_key, &self.tls_client_ca)
    }

    /// Reads those files.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn load_tls(&self) -> Result<Option<Arc<Tls>>, TlsError> {
        self.tls().map(|files| Tls::load(TlsPort::Http, files)).transpose()
    }
}

fn tls_files(certificate: &Option<String>, key: &Option<String>, client_ca: &Option<String>) -> Option<TlsFiles> {
    let client_ca = client_ca.as_ref().map(Into::into);
    Some(TlsFiles { certificate: certificate.as_ref()?.into(), key: key.as_ref()?.into(), client_ca })
}

/// Limits of the HTTP edge.
#[derive(Clone, Debug, Default)]
pub struct Http {
    /// `QUEEN_MAX_BODY_BYTES`: the largest request body.
    pub max_body_bytes: u64,
    /// `QUEEN_HTTP_MAX_BUFFERED_BYTES`: requests of all protocols that are not answered yet.
    pub max_buffered_bytes: u64,
    /// `QUEEN_HTTP_MAX_UNSENT_BYTES`: answers that clients have not read yet, all together.
    pub max_unsent_bytes: u64,
    /// `QUEEN_HTTP_MAX_ANSWER_BYTES`: the messages of one answer.
    pub max_answer_bytes: u64,
    /// `QUEEN_HTTP_MIN_READ_RATE`: how fast a client has to read an answer, in bytes per second.
    pub min_read_rate: u64,
    /// `QUEEN_HTTP_MAX_CONNECTIONS`; `None` derives it from the limit of open files.
    pub max_connections: Option<u64>,
    /// `QUEEN_HTTP_HEADER_TIMEOUT_MS`: from a request's first byte to the end of its head.
    pub header_timeout_ms: u64,
    /// `QUEEN_HTTP_IDLE_TIMEOUT_MS`: between requests, and between two reads of a body.
    pub idle_timeout_ms: u64,
    /// `QUEEN_JSON_DEPTH_MAX`: the deepest nesting of a payload.
    pub json_depth_max: u64,
    /// `QUEEN_TIMERS_MAX`: the most pending timers of a tenant.
    pub timers_max: u64,
    /// `QUEEN_METRICS_SUM_LANES`.
    pub sums_lane_metrics: bool,
    /// `QUEEN_SLOW_THRESHOLD_US`: from this time on a request counts as slow.
    pub slow_threshold_us: u64,
    /// `QUEEN_TENANCY_HEADER`: whether `x-queen-tenant` names the tenant.
    pub tenancy_header: bool,
    /// `QUEEN_ALLOWED_ORIGINS`: the web pages that may use the broker.
    pub allowed_origins: Option<Origins>,
    /// `QUEEN_ALLOWED_HOSTS`; `None` is any.
    pub allowed_hosts: Option<Hosts>,
}

/// Which cores do what. `None` derives it from the cores that the process may use.
#[derive(Clone, Debug, Default)]
pub struct Cores {
    /// `QUEEN_DATA_CPUS`.
    pub data: Option<CpuList>,
    /// `QUEEN_DATA_SHARDS`.
    pub shards: Option<u64>,
    /// `QUEEN_MESH_CPU`.
    pub mesh: Option<usize>,
    /// `QUEEN_STORE_CPU`.
    pub store: Option<usize>,
    /// `QUEEN_SPIN_US`: how long an idle executor polls before it sleeps.
    pub spin_us: Option<u64>,
    /// `QUEEN_COUNT_IOWAIT`: whether the sleep of an executor counts as waiting for I/O.
    pub counts_iowait: bool,
    /// `QUEEN_IO`: what executors wait for events with.
    pub driver: DriverChoice,
}

/// The data directory and how the process ends.
#[derive(Clone, Debug, Default)]
pub struct Process {
    /// `QUEEN_DATA_DIR`.
    pub data_dir: PathBuf,
    /// `QUEEN_HEALTH_NEEDS_STORE`: whether `/health` is 503 without the database.
    pub health_needs_store: bool,
    /// `QUEEN_DRAIN_MS`: how long a stopping broker serves as before.
    pub drain_ms: u64,
    /// `QUEEN_SHUTDOWN_GRACE_MS`: how long a stop waits for requests in flight.
    pub shutdown_grace_ms: u64,
}

/// Limits and defaults of ephemeral queues.
#[derive(Clone, Debug, Default)]
pub struct Ephemeral {
    /// `QUEEN_EPHEMERAL_MAX_BYTES`: what the node holds, payloads and records.
    pub max_bytes: u64,
    /// `QUEEN_EPHEMERAL_QUEUE_MAX_BYTES`: ceiling and default of `maxBytes`.
    pub queue_max_bytes: u64,
    /// `QUEEN_EPHEMERAL_QUEUE_MAX_LENGTH`: ceiling and default of `maxLength`.
    pub queue_max_length: u64,
    /// `QUEEN_EPHEMERAL_LEASE_S`: default of `leaseSeconds`.
    pub lease_s: u64,
    /// `QUEEN_EPHEMERAL_RETRY_LIMIT`: default of `retryLimit`.
    pub retry_limit: u64,
    /// `QUEEN_EPHEMERAL_IMPLICIT_IDLE_S`: an empty, undeclared queue is removed after this time.
    pub implicit_idle_s: u64,
    /// `QUEEN_EPHEMERAL_GROUP_IDLE_S`: a group that is not popped is removed after this time; 0 keeps it.
    pub group_idle_s: u64,
    /// `QUEEN_EPHEMERAL_KEEP_DECLARED_GROUPS`: whether that spares the groups of declared queues.
    pub keep_declared_groups: bool,
    /// `QUEEN_EPHEMERAL_MEMBER_TTL_MS`: a silent node loses its partitions after this time.
    pub member_ttl_ms: u64,
    /// `QUEEN_EPHEMERAL_MAX_QUEUES`: on this node.
    pub max_queues: u64,
    /// `QUEEN_EPHEMERAL_MAX_PARTITIONS_PER_QUEUE`.
    pub max_partitions_per_queue: u64,
    /// `QUEEN_EPHEMERAL_MAX_GROUPS_PER_QUEUE`.
    pub max_groups_per_queue: u64,
    /// `QUEEN_EPHEMERAL_MAX_PARKED`: pops that wait, on this node.
    pub max_parked: u64,
    /// `QUEEN_EPHEMERAL_RATE`: messages per second and tenant; 0 is no limit.
    pub rate: u64,
    /// `QUEEN_EPHEMERAL_REQUIRE_GRANT`; `None` requires one if there are tenants, see [`Settings::requires_grant`].
    pub require_grant: Option<bool>,
    /// `QUEEN_EPHEMERAL_BURST`; `None` is twice the rate, see [`Ephemeral::burst`].
    pub burst: Option<u64>,
}

impl Ephemeral {
    /// How many messages a tenant may push at once after a quiet second: the configured number, or twice the rate.
    #[must_use]
    pub fn burst(&self) -> u64 {
        self.burst.unwrap_or(self.rate.saturating_mul(2))
    }
}

/// What is logged, and how.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// `LOG_LEVEL`: a level, or any other filter that [`log_targets`] reads.
    pub level: String,
    /// `RUST_LOG`: a filter, which overrides the level.
    pub filter: Option<String>,
    /// `QUEEN_LOG_JSON`: logs one JSON object per line instead of text.
    pub json: bool,
    /// `QUEEN_AUDIT_LOG`: the file of the audit log.
    pub audit_file: Option<String>,
}

/// A setting that stops the boot: its name, its value, and what is expected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name}={:?}: must be {expected}", redacted(value))]
pub struct SettingError {
    /// The variable that was set, which may be an alias.
    pub name: &'static str,
    /// Its value.
    pub value: String,
    /// What is expected, to be read after "must be".
    pub expected: String,
}

impl Settings {
    /// Whether a tenant needs a grant to use ephemeral queues: as configured, or whether there are tenants at all.
    #[must_use]
    pub fn requires_grant(&self) -> bool {
        self.ephemeral.require_grant.unwrap_or(self.http.tenancy_header)
    }

    /// Reads the broker's settings through `lookup`. A setting that is unset or empty gets its default.
    ///
    /// # Errors
    /// Everything that is wrong, in the table's order: values that cannot be parsed or are out of range, and aliases
    /// that contradict each other. After these, valid settings that contradict each other.
    pub fn from_env(lookup: impl Fn(&str) -> Option<String>) -> Result<Settings, Vec<SettingError>> {
        Self::read(Program::Broker, &lookup)
    }

    /// Reads the facade's settings. It ignores the broker's variables, which it inherits as a child.
    ///
    /// # Errors
    /// As [`from_env`](Self::from_env).
    pub fn of_facade(lookup: impl Fn(&str) -> Option<String>) -> Result<Settings, Vec<SettingError>> {
        Self::read(Program::Facade, &|name| facade::value(name, &lookup))
    }

    /// Whether this process is a facade, or starts one.
    fn has_facade(&self) -> bool {
        self.program == Program::Facade || self.kafka.embedded
    }

    fn read(program: Program, lookup: &dyn Fn(&str) -> Option<String>) -> Result<Settings, Vec<SettingError>> {
        let mut settings = Settings {
            program,
            listen: Listen {
                bind_addr: IpAddr::from([0, 0, 0, 0]),
                port: 0,
                unix_socket: None,
                tls_certificate: None,
                tls_key: None,
                tls_client_ca: None,
            },
            http: Http::default(),
            cores: Cores::default(),
            process: Process::default(),
            storage: Storage::default(),
            encryption: Encryption::default(),
            spool: Spool::default(),
            tier: Tier::default(),
            ephemeral: Ephemeral::default(),
            mesh: Mesh::default(),
            rembus: Rembus::default(),
            kafka: Kafka::default(),
            facade: Facade::default(),
            jwt: Jwt::default(),
            users: Users::default(),
            log: Log::default(),
            file_warnings: Vec::new(),
        };
        let lookup = |name: &str| match lookup(name)? {
            value if facade::CLIENT_VARIABLES.contains(&name) => Some(value.trim().to_owned()),
            value if is_unset_by_blank(name, &value) => None,
            value => Some(value),
        };
        let mut errors = Vec::new();
        for row in table::TABLE {
            // Without a facade, these are there for a client. QUEEN_KAFKA_EMBEDDED comes before them in the table.
            let is_for_client = facade::CLIENT_VARIABLES.contains(&row.name) && !settings.has_facade();
            if !is_for_client && let Err(error) = secret_file::read(row, lookup, &mut settings) {
                let is_lone_facade = program == Program::Facade && lookup("QUEEN_KAFKA_NODE_ID").is_none();
                if is_lone_facade && kafka::CLUSTER_TIMING.contains(&row.name) {
                    errors.extend(row.read(|_: &str| None, &mut settings).err());
                } else {
                    errors.push(error);
                }
            }
        }
        settings.kafka.enabled |= program == Program::Facade;
        settings.facade.shutdown_grace_ms = settings.facade.shutdown_grace_ms.max(facade::SHUTDOWN_GRACE_MIN_MS);
        if lookup("QUEEN_KAFKA_DEFAULT_PARTITIONS").is_some() {
            settings.kafka.default_width = DefaultWidth::Set(settings.kafka.default_partitions as u32);
        }
        let mut found = if program == Program::Broker { contradictions(&settings) } else { Vec::new() };
        found.extend(kafka::contradictions(&settings));
        found.extend(if settings.has_facade() {
            facade::contradictions(&settings)
        } else {
            kafka::without_facade(lookup)
        });
        // A setting with an error has no value to compare others with.
        found.retain(|found| !found.involves_any(&errors));
        errors.extend(found.into_iter().map(|found| found.error));
        if !settings.kafka.enabled && !settings.kafka.embedded {
            // A mistyped QUEEN_KAFKA_EMBEDDED was meant to start something.
            let harmless = errors
                .extract_if(.., |error| error.name.starts_with(kafka::PREFIX) && error.name != "QUEEN_KAFKA_EMBEDDED");
            settings.kafka.warnings = harmless.map(|error| error.to_string()).collect();
        }
        if errors.is_empty() { Ok(settings) } else { Err(errors) }
    }
}

/// Whether a variable counts as unset because it has only white space. Those of Kafka and of the facade do.
fn is_unset_by_blank(name: &str, value: &str) -> bool {
    value.trim().is_empty() && (name.starts_with("QUEEN_KAFKA") || Program::Facade.reads(name))
}

impl Default for Settings {
    /// The settings of an empty environment.
    fn default() -> Self {
        Self::from_env(|_| None).expect("the table's defaults are valid and agree")
    }
}

/// Settings that are valid by themselves and contradict each other.
struct Contradiction {
    error: SettingError,
    others: Vec<&'static str>,
}

impl Contradiction {
    fn involves_any(&self, errors: &[SettingError]) -> bool {
        errors
            .iter()
            .map(|error| setting_of(error.name))
            .any(|name| name == self.error.name || self.others.contains(&name))
    }
}

/// The checks that involve several settings. Each error names the setting to change and those that it contradicts.
fn contradictions(settings: &Settings) -> Vec<Contradiction> {
    let mut found = Vec::new();
    let mut must = |holds: bool, name, value: String, relation: &str, other, limit: u64| {
        if !holds {
            let expected = format!("{relation} {other} ({limit})");
            found.push(Contradiction { error: SettingError { name, value, expected }, others: vec![other] });
        }
    };
    let (http, ephemeral) = (&settings.http, &settings.ephemeral);
    must(
        http.max_buffered_bytes >= http.max_body_bytes,
        "QUEEN_HTTP_MAX_BUFFERED_BYTES",
        http.max_buffered_bytes.to_string(),
        "at least",
        "QUEEN_MAX_BODY_BYTES",
        http.max_body_bytes,
    );
    must(
        http.max_unsent_bytes >= http.max_answer_bytes,
        "QUEEN_HTTP_MAX_UNSENT_BYTES",
        http.max_unsent_bytes.to_string(),
        "at least",
        "QUEEN_HTTP_MAX_ANSWER_BYTES",
        http.max_answer_bytes,
    );
    must(
        ephemeral.queue_max_bytes <= ephemeral.max_bytes,
        "QUEEN_EPHEMERAL_QUEUE_MAX_BYTES",
        ephemeral.queue_max_bytes.to_string(),
        "at most",
        "QUEEN_EPHEMERAL_MAX_BYTES",
        ephemeral.max_bytes,
    );
    must(
        ephemeral.burst() >= ephemeral.rate,
        "QUEEN_EPHEMERAL_BURST",
        ephemeral.burst().to_string(),
        "at least",
        "QUEEN_EPHEMERAL_RATE",
        ephemeral.rate,
    );
    let mesh = &settings.mesh;
    for (name, value) in [
        ("QUEEN_SYNC_DEAD_THRESHOLD_MS", mesh.dead_threshold_ms),
        ("QUEEN_EPHEMERAL_MEMBER_TTL_MS", ephemeral.member_ttl_ms),
    ] {
        // A healthy peer is heard once per interval.
        must(
            value >= mesh.heartbeat_ms.saturating_mul(2),
            name,
            value.to_string(),
            "at least twice",
            "QUEEN_SYNC_HEARTBEAT_MS",
            mesh.heartbeat_ms,
        );
    }
    if mesh.enabled && mesh.peers.is_some() {
        must(
            mesh.port != settings.listen.port || mesh.port == 0,
            "QUEEN_MESH_PORT",
            mesh.port.to_string(),
            "different from",
            "PORT",
            settings.listen.port.into(),
        );
        if mesh.port == 0 {
            let expected = "a port from 1 to 65535 where QUEEN_MESH_PEERS is set: peers have to know it".to_owned();
            let error = SettingError { name: "QUEEN_MESH_PORT", value: "0".to_owned(), expected };
            found.push(Contradiction { error, others: vec!["QUEEN_MESH_PEERS"] });
        }
    }
    found.extend(half_a_certificate(
        ("QUEEN_TLS_CERT", &settings.listen.tls_certificate),
        ("QUEEN_TLS_KEY", &settings.listen.tls_key),
    ));
    let client_ca = ("QUEEN_TLS_CLIENT_CA", &settings.listen.tls_client_ca);
    found.extend(client_ca_without_tls(client_ca, ("QUEEN_TLS_CERT", &settings.listen.tls_certificate)));
    if let ((name, Some(path)), false) = (client_ca, settings.users.enabled) {
        let error =
            SettingError { name, value: shown_path(path), expected: listeners::CLIENT_CA_NEEDS_USERS.to_owned() };
        found.push(Contradiction { error, others: vec!["QUEEN_USERS"] });
    }
    found.extend(settings.encryption.error().map(|error| Contradiction { error, others: Vec::new() }));
    found.extend(settings.tier.contradictions(queen_bucket::HAS_CLIENT, &settings.process.data_dir));
    let storage = &settings.storage;
    found.extend(storage.error().map(|error| Contradiction { error, others: vec!["PG_SSLMODE", "PG_PORT"] }));
    if let (Some(url), Some(_)) = (&storage.url, &storage.host) {
        let expected = "unset where PG_HOST is set: both select the PostgreSQL to use".to_owned();
        let error = SettingError { name: "DATABASE_URL", value: url.to_string(), expected };
        found.push(Contradiction { error, others: vec!["PG_HOST"] });
    }
    if let (None, None) = (&storage.url, &storage.host) {
        // Someone who sets these wants to use PostgreSQL. If messages were stored in a file instead, that would be
        // noticed too late.
        let parts = [
            ("PG_USER", storage.user.as_ref().map(|user| user.split(':').next().unwrap_or_default().to_owned())),
            ("PG_PASSWORD", storage.password.as_ref().map(ToString::to_string)),
            ("PG_DATABASE", storage.database.clone()),
            ("QUEEN_PG_REQUIRE_STANDBY", storage.requires_standby.then(|| "true".to_owned())),
        ];
        for (name, value) in parts {
            let Some(value) = value else { continue };
            let expected = "unset, or PG_HOST set: without it, no PostgreSQL is used".to_owned();
            found.push(Contradiction { error: SettingError { name, value, expected }, others: vec!["PG_HOST"] });
        }
    }
    for (name, previous, current_name, current) in [
        ("QUEEN_SYNC_SECRET_PREVIOUS", &mesh.previous_secret, "QUEEN_SYNC_SECRET", &mesh.secret),
        ("JWT_SECRET_PREVIOUS", &settings.jwt.previous_secret, "JWT_SECRET", &settings.jwt.secret),
    ] {
        if let (Some(previous), None) = (previous, current) {
            let expected = format!("unset, or {current_name} set too: to the secret that replaces it");
            let error = SettingError { name, value: previous.to_string(), expected };
            found.push(Contradiction { error, others: vec![current_name] });
        }
    }
    if let Some(key) = &settings.users.operator_key {
        let is_guessable = key.reveal().trim().len() < users::OPERATOR_KEY_BYTES_MIN;
        let expected = match (settings.users.enabled, is_guessable) {
            (false, _) => Some("unset, or QUEEN_USERS true: without users, it would protect nothing".to_owned()),
            (true, true) => {
                Some(format!("at least {} bytes, as from `openssl rand -hex 32`", users::OPERATOR_KEY_BYTES_MIN))
            }
            (true, false) => None,
        };
        found.extend(expected.map(|expected| Contradiction {
            error: SettingError { name: "QUEEN_OPERATOR_KEY", value: key.to_string(), expected },
            others: vec!["QUEEN_USERS"],
        }));
    }
    if settings.jwt.enabled && !settings.jwt.has_key() {
        let others = vec!["JWT_SECRET", "JWT_PUBLIC_KEY", "JWT_JWKS_URL"];
        let expected = "false, or JWT_SECRET, JWT_PUBLIC_KEY or JWT_JWKS_URL set".to_owned();
        let error = SettingError { name: "JWT_ENABLED", value: settings.jwt.enabled.to_string(), expected };
        found.push(Contradiction { error, others });
    }
    found
}

/// The name of a setting, with its value.
type Named<'a> = (&'static str, &'a Option<String>);

/// The contradiction if a port has only one of a certificate and a key.
fn half_a_certificate(certificate: Named<'_>, key: Named<'_>) -> Option<Contradiction> {
    let (((name, Some(value)), (other, None)) | ((other, None), (name, Some(value)))) = (certificate, key) else {
        return None;
    };
    let expected = format!("unset, or {other} set too: a port that speaks TLS needs both");
    Some(Contradiction { error: SettingError { name, value: shown_path(value), expected }, others: vec![other] })
}

/// The contradiction if a port has authorities for its clients, but no certificate.
fn client_ca_without_tls(client_ca: Named<'_>, certificate: Named<'_>) -> Option<Contradiction> {
    let ((name, Some(value)), (other, None)) = (client_ca, certificate) else { return None };
    let expected = format!("unset, or {other} set too: only TLS has client certificates");
    Some(Contradiction { error: SettingError { name, value: shown_path(value), expected }, others: vec![other] })
}

#[cfg(test)]
mod tests {
    use queen_store::DatabaseConfig;

    use super::{jwt::PublicKeySource, *};

    fn read(vars: &[(&str, &str)]) -> Result<Settings, Vec<SettingError>> {
        Settings::from_env(|name| vars.iter().find(|(var, _)| *var == name).map(|(_, value)| (*value).to_owned()))
    }

    fn errors(vars: &[(&str, &str)]) -> Vec<String> {
        read(vars).expect_err("these settings are wrong").iter().map(SettingError::to_string).collect()
    }

    #[test]
    fn an_empty_environment_gives_the_documented_defaults() {
        let settings = Settings::default();
        assert_eq!(settings.listen.port, 6632);
        assert_eq!(settings.listen.bind_addr, IpAddr::from([0, 0, 0, 0]));
        assert_eq!(settings.http.max_body_bytes, 67_108_864);
        assert_eq!(settings.http.max_buffered_bytes, 268_435_456);
        assert_eq!(settings.http.max_unsent_bytes, 268_435_456);
        assert_eq!(settings.http.max_connections, None);
        assert_eq!(settings.http.json_depth_max, 128);
        assert!(!settings.http.tenancy_header);
        assert_eq!(settings.process.data_dir, PathBuf::from("./queen-data"));
        assert_eq!(settings.process.shutdown_grace_ms, 10_000);
        assert_eq!(settings.storage.port, 5432);
        assert_eq!(settings.storage.pool_size, 16);
        assert!(settings.storage.named_statements.is_none() && settings.storage.apply_schema);
        assert_eq!(settings.storage.cache_bytes, 268_435_456);
        assert_eq!(settings.storage.subscription_mode, SubscriptionMode::New);
        assert_eq!(settings.ephemeral.max_bytes, 268_435_456);
        assert_eq!(settings.ephemeral.queue_max_length, 10_000);
        assert_eq!(settings.ephemeral.group_idle_s, 3600);
        assert_eq!(settings.ephemeral.rate, 0);
        assert_eq!(settings.ephemeral.burst(), 0);
        assert!(!settings.jwt.enabled && !settings.jwt.has_key());
        assert_eq!(settings.jwt.tenant_claim, "tenant_id");
        assert_eq!(settings.jwt.skip_paths, ["/health", "/metrics/prometheus", "/metrics", "/"]);
        assert_eq!(settings.log.level, "info");
        assert_eq!(settings.log.filter, None);
    }

    #[test]
    fn every_bad_setting_is_reported_with_its_value_and_what_is_expected() {
        assert_eq!(
            errors(&[
                ("PORT", "66320"),
                ("QUEEN_BIND_ADDR", "everywhere"),
                ("QUEEN_LOG_JSON", "maybe"),
                ("QUEEN_EPHEMERAL_LEASE_S", "1.5"),
            ]),
            [
                "PORT=\"66320\": must be a whole number from 0 to 65535",
                "QUEEN_BIND_ADDR=\"everywhere\": must be an IPv4 or IPv6 address such as 0.0.0.0 or ::",
                "QUEEN_EPHEMERAL_LEASE_S=\"1.5\": must be a whole number from 1 to 86400",
                "QUEEN_LOG_JSON=\"maybe\": must be one of true, false, 1, 0, yes, no, on, off",
            ]
        );
    }

    #[test]
    fn an_empty_value_counts_as_unset() {
        let settings = read(&[("PORT", ""), ("QUEEN_LOG_JSON", ""), ("RUST_LOG", "")]).unwrap();
        assert_eq!(settings.listen.port, 6632);
        assert!(!settings.log.json);
        assert_eq!(settings.log.filter, None);
    }

    #[test]
    fn a_boolean_takes_eight_words_in_any_case() {
        for word in ["true", "1", "yes", "on", "TRUE", "Yes", "oN"] {
            assert!(read(&[("QUEEN_TENANCY_HEADER", word)]).unwrap().http.tenancy_header);
        }
        for word in ["false", "0", "no", "off", "False", "NO"] {
            assert!(!read(&[("QUEEN_TENANCY_HEADER", word)]).unwrap().http.tenancy_header);
        }
    }

    #[test]
    fn a_host_or_a_url_selects_postgresql_and_both_together_are_refused() {
        assert!(matches!(Settings::default().storage.config(), DatabaseConfig::Sqlite));
        let shown = |vars| format!("{:?}", read(vars).unwrap().storage.config());
        let parts = shown(&[("PG_HOST", "db"), ("PG_PORT", "6000"), ("PG_USER", "ann"), ("PG_PASSWORD", "s3cret")]);
        assert!(parts.contains("db:6000/ann as ann"), "{parts}");
        let url = "postgres://ann:s3cret@db/queues?sslmode=verify-full";
        assert!(shown(&[("DATABASE_URL", url)]).contains("db:5432/queues as ann"));
        assert_eq!(
            errors(&[("DATABASE_URL", url), ("PG_HOST", "db")]),
            ["DATABASE_URL=\"(not shown)\": must be unset where PG_HOST is set: both select the PostgreSQL to use"]
        );
        assert_eq!(
            errors(&[("PG_PASSWORD", "s3cret")]),
            ["PG_PASSWORD=\"(not shown)\": must be unset, or PG_HOST set: without it, no PostgreSQL is used"]
        );
        assert!(errors(&[("PG_SSLMODE", "maybe")])[0].contains("verify-ca"));
    }

    #[test]
    fn a_certificate_needs_its_key_and_a_key_its_certificate() {
        let both = read(&[("QUEEN_TLS_CERT", "c.pem"), ("QUEEN_TLS_KEY", "k.pem")]).unwrap();
        assert_eq!(
            both.listen.tls(),
            Some(TlsFiles { certificate: "c.pem".into(), key: "k.pem".into(), client_ca: None })
        );
        assert_eq!(
            errors(&[("QUEEN_TLS_CERT", "c.pem")]),
            ["QUEEN_TLS_CERT=\"c.pem\": must be unset, or QUEEN_TLS_KEY set too: a port that speaks TLS needs both"]
        );
        assert_eq!(
            errors(&[("QUEEN_TLS_KEY", "k.pem")]),
            ["QUEEN_TLS_KEY=\"k.pem\": must be unset, or QUEEN_TLS_CERT set too: a port that speaks TLS needs both"]
        );
    }

    #[test]
    fn a_password_is_never_shown() {
        let url = "postgres://ann:s3cret@db/queues";
        for vars in
            [&[("DATABASE_URL", url)][..], &[("PG_HOST", "db"), ("PG_PASSWORD", "s3cret")], &[("JWT_SECRET", "s3cret")]]
        {
            let settings = read(vars).unwrap();
            let shown = format!("{settings:?} {} {:?}", effective(&settings), non_default(&settings));
            assert!(!shown.contains("s3cret"), "{shown}");
            assert!(shown.contains("(not shown)"));
        }
        let messages = errors(&[("DATABASE_URL", "postgres://ann:s3cret@db:port/queues")]);
        assert!(!messages[0].contains("s3cret") && messages[0].contains("whose port is"), "{messages:?}");
    }

    /// An empty previous secret is refused, because a mistake in it would only be noticed when brokers or tokens are
    /// refused.
    #[test]
    fn a_previous_secret_is_a_secret_beside_the_current_one() {
        for (current, previous) in
            [("QUEEN_SYNC_SECRET", "QUEEN_SYNC_SECRET_PREVIOUS"), ("JWT_SECRET", "JWT_SECRET_PREVIOUS")]
        {
            let settings = read(&[(current, "n3w"), (previous, "0ld")]).expect("both secrets");
            let shown = format!("{settings:?} {} {:?}", effective(&settings), non_default(&settings));
            assert!(!shown.contains("n3w") && !shown.contains("0ld"), "{shown}");
            assert!(shown.contains(&format!("# {previous}: set (not shown)")), "{shown}");
            assert_eq!(
                errors(&[(previous, "0ld")]),
                [format!(
                    "{previous}=\"(not shown)\": must be unset, or {current} set too: to the secret that replaces it"
                )]
            );
            assert_eq!(
                errors(&[(current, "n3w"), (previous, "")]),
                [format!(
                    "{previous}=\"(not shown)\": must be the secret that is being replaced, or unset, but not empty"
                )]
            );
        }
    }

    const P256_PUBLIC: &str = include_str!("../../shards/lib/auth/tests/keys/p256-public.pem");
    const P256_PRIVATE: &str = include_str!("../../shards/lib/auth/tests/keys/p256.pem");

    #[test]
    fn requiring_tokens_needs_a_key_to_verify_them() {
        let messages = ["JWT_ENABLED=\"true\": must be false, or JWT_SECRET, JWT_PUBLIC_KEY or JWT_JWKS_URL set"];
        assert_eq!(errors(&[("JWT_ENABLED", "yes")]), messages);
        assert_eq!(errors(&[("JWT_ENABLED", "yes"), ("JWT_SECRET", "")]), messages);
        for key in [("JWT_SECRET", "s3cret"), ("JWT_PUBLIC_KEY", P256_PUBLIC), ("JWT_JWKS_URL", "http://[::1]:1/k")] {
            assert!(read(&[("JWT_ENABLED", "yes"), key]).expect("a key is set").jwt.enabled);
        }
        let alone = errors(&[("JWT_ENABLED", "yes"), ("JWT_JWKS_URL", "issuer")]);
        assert_eq!(alone.len(), 1, "a key that is wrong is not missing besides: {alone:?}");
    }

    #[test]
    fn a_public_key_is_read_as_pem_or_taken_as_a_path_and_never_shown() {
        let escaped = P256_PUBLIC.replace('\n', "\\n");
        for pem in [P256_PUBLIC, escaped.as_str()] {
            let settings = read(&[("JWT_PUBLIC_KEY", pem)]).expect("a public key");
            assert!(matches!(settings.jwt.public_key, Some(PublicKeySource::Pem(_))));
            assert!(effective(&settings).contains("# JWT_PUBLIC_KEY: set (not shown)"));
        }
        let path = read(&[("JWT_PUBLIC_KEY", "/keys/public.pem")]).expect("a path").jwt.public_key;
        assert_eq!(path, Some(PublicKeySource::File("/keys/public.pem".into())));
        let messages = errors(&[("JWT_PUBLIC_KEY", P256_PRIVATE)]);
        assert!(
            messages[0].starts_with("JWT_PUBLIC_KEY=\"(not shown)\": must be an RSA public key of 2048 bits"),
            "{messages:?}"
        );
    }

    #[test]
    fn a_url_of_keys_holds_no_password_and_one_that_does_is_not_shown() {
        let shown = |url| effective(&read(&[("JWT_JWKS_URL", url)]).expect("a URL"));
        let url = "https://issuer.example:8443/keys";
        assert!(shown(url).contains(&format!("JWT_JWKS_URL={url}\n")));
        let shown = shown("https://issuer.example:8443/keys?key=s3cret");
        assert!(shown.contains(&format!("JWT_JWKS_URL={url}?(not shown)\n")), "{shown}");
        for url in [
            "issuer",
            "/keys",
            "ftp://issuer/keys",
            "https://",
            "https:///keys",
            "http://a b/",
            "https://ann:s3cret@issuer/keys",
        ] {
            let messages = errors(&[("JWT_JWKS_URL", url)]);
            assert!(messages[0].contains("must be an http or https URL"), "{messages:?}");
            assert!(!messages[0].contains("s3cret"), "{messages:?}");
        }
    }

    #[test]
    fn paths_that_need_no_token_begin_with_a_slash() {
        let paths = |text| read(&[("JWT_SKIP_PATHS", text)]).map(|settings| settings.jwt.skip_paths);
        assert_eq!(paths("/health, /a/b").expect("two paths"), ["/health", "/a/b"]);
        for text in ["health", "/health,", "/health,,/", ","] {
            assert!(paths(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_alias_stands_for_its_setting() {
        let settings = read(&[("HOST", "127.0.0.1")]).unwrap();
        assert_eq!(settings.listen.bind_addr, IpAddr::from([127, 0, 0, 1]));
        assert_eq!(
            errors(&[("HOST", "here")]),
            ["HOST=\"here\": must be an IPv4 or IPv6 address such as 0.0.0.0 or ::"]
        );
    }

    #[test]
    fn an_alias_may_repeat_the_value_and_must_not_differ() {
        assert!(read(&[("HOST", "::1"), ("QUEEN_BIND_ADDR", "::1")]).is_ok());
        assert_eq!(
            errors(&[("HOST", "::1"), ("QUEEN_BIND_ADDR", "::")]),
            ["HOST=\"::1\": must be unset or the same as QUEEN_BIND_ADDR (\"::\")"]
        );
    }

    #[test]
    fn contradictions_are_reported_together_with_values_out_of_range() {
        assert_eq!(
            errors(&[
                ("PORT", "-1"),
                ("QUEEN_EPHEMERAL_MAX_BYTES", "1048576"),
                ("QUEEN_EPHEMERAL_QUEUE_MAX_BYTES", "2097152"),
                ("QUEEN_HTTP_MAX_BUFFERED_BYTES", "65536"),
                ("QUEEN_EPHEMERAL_RATE", "100"),
                ("QUEEN_EPHEMERAL_BURST", "99"),
            ]),
            [
                "PORT=\"-1\": must be a whole number from 0 to 65535",
                "QUEEN_HTTP_MAX_BUFFERED_BYTES=\"65536\": must be at least QUEEN_MAX_BODY_BYTES (67108864)",
                "QUEEN_EPHEMERAL_QUEUE_MAX_BYTES=\"2097152\": must be at most QUEEN_EPHEMERAL_MAX_BYTES (1048576)",
                "QUEEN_EPHEMERAL_BURST=\"99\": must be at least QUEEN_EPHEMERAL_RATE (100)",
            ]
        );
    }

    #[test]
    fn the_mesh_needs_a_fixed_port_of_its_own() {
        let peers = ("QUEEN_MESH_PEERS", "queen-2");
        assert_eq!(
            errors(&[peers, ("PORT", "7000"), ("QUEEN_MESH_PORT", "7000")]),
            ["QUEEN_MESH_PORT=\"7000\": must be different from PORT (7000)"]
        );
        assert_eq!(
            errors(&[peers, ("PORT", "0"), ("QUEEN_MESH_PORT", "0")]),
            [
                "QUEEN_MESH_PORT=\"0\": must be a port from 1 to 65535 where QUEEN_MESH_PEERS is set: peers have to know it"
            ]
        );
        assert!(read(&[("PORT", "7000"), ("QUEEN_MESH_PORT", "7000")]).is_ok(), "nothing is listened for");
    }

    #[test]
    fn a_setting_that_does_not_parse_contradicts_nothing() {
        assert_eq!(errors(&[("QUEEN_HTTP_MAX_BUFFERED_BYTES", "much")]).len(), 1);
    }

    #[test]
    fn the_burst_is_twice_the_rate_unless_set() {
        let burst = |vars| read(vars).unwrap().ephemeral.burst();
        assert_eq!(burst(&[("QUEEN_EPHEMERAL_RATE", "50")]), 100);
        assert_eq!(burst(&[("QUEEN_EPHEMERAL_RATE", "50"), ("QUEEN_EPHEMERAL_BURST", "60")]), 60);
    }

    #[test]
    fn cores_are_lists_and_numbers() {
        let settings =
            read(&[("QUEEN_DATA_CPUS", "0-3,6"), ("QUEEN_MESH_CPU", "4"), ("QUEEN_STORE_CPU", "5")]).unwrap();
        assert_eq!(settings.cores.data, CpuList::parse("0-3,6").ok());
        assert_eq!(settings.cores.mesh, Some(4));
        assert_eq!(settings.cores.store, Some(5));
        assert_eq!(
            errors(&[("QUEEN_DATA_CPUS", "3-1"), ("QUEEN_MESH_CPU", "first")]),
            [
                "QUEEN_DATA_CPUS=\"3-1\": must be a list of cores such as 0-3,6",
                "QUEEN_MESH_CPU=\"first\": must be the number of a core, from 0 to 8191",
            ]
        );
    }

    #[test]
    fn a_log_filter_that_does_not_parse_is_refused() {
        assert!(read(&[("RUST_LOG", "info,queen_data=debug")]).is_ok());
        assert!(read(&[("RUST_LOG", "[span]=info")]).is_err());
        assert_eq!(
            errors(&[("RUST_LOG", "queen=loud")]),
            ["RUST_LOG=\"queen=loud\": must be a log filter such as info,queen_data=debug"]
        );
    }
}
