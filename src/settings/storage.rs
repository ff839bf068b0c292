//! The settings of the store, and the database that they select.

use std::fmt;
use std::path::PathBuf;

use queen_contracts::Features;
use queen_store::{
    DatabaseConfig, FileOptions, PostgresConfig, PostgresConfigError, PostgresOptions, PostgresServer, SslMode,
};

use super::{SettingError, env_file::oddity};

/// Where durable queues and declarations are stored.
#[derive(Clone, Debug, Default)]
pub struct Storage {
    /// `PG_HOST`: a name, an address, or the directory of a unix-domain socket. Selects PostgreSQL.
    pub host: Option<String>,
    /// `PG_PORT`
    pub port: u16,
    /// `PG_USER`
    pub user: Option<String>,
    /// `PG_PASSWORD`
    pub password: Option<Secret>,
    /// `PG_DATABASE`
    pub database: Option<String>,
    /// `PG_SSLMODE`
    pub ssl_mode: SslMode,
    /// `PG_SSLROOTCERT`
    pub ssl_root_cert: Option<String>,
    /// `DATABASE_URL`: replaces the separate settings. Selects PostgreSQL.
    pub url: Option<Secret>,
    /// `DB_POOL_SIZE`: connections that commit.
    pub pool_size: u64,
    /// `QUEEN_PG_BODY_GROUP_BYTES`: the size from which a commit's bodies go into a table of bodies.
    pub pg_body_group_bytes: u64,
    /// `QUEEN_PG_PREPARE`: whether statements are prepared by name; found out with each connection when absent.
    pub named_statements: Option<bool>,
    /// `QUEEN_PG_REQUIRE_STANDBY`: whether nothing is confirmed while commits are not replicated.
    pub requires_standby: bool,
    /// `QUEEN_APPLY_SCHEMA`: whether the schema is created and migrated, or only checked.
    pub apply_schema: bool,
    /// `QUEEN_STORE_FEATURES`: the features that a new store gets.
    pub features: Features,
    /// `QUEEN_BODY_FILE_BYTES`, `QUEEN_BODY_GROUP_BYTES` and `QUEEN_ACCEPT_LOST_BODIES`
    pub files: FileOptions,
    /// `POP_WAIT_MAX_INTERVAL_MS`: the time between two checks for messages that other brokers have stored.
    pub pop_wait_max_interval_ms: u64,
    /// `QUEEN_LOG_CACHE_BYTES`: memory for the newest messages.
    pub cache_bytes: u64,
    /// `QUEEN_CACHE_REFRESH_INTERVAL_MS`: the time between two checks for switches and grants that were set elsewhere.
    pub cache_refresh_interval_ms: u64,
    /// `QUEEN_METRICS_QUEUES_MAX`: the most queues and groups that the metrics name.
    pub metrics_queues_max: u64,
    /// `RETENTION_INTERVAL_MS`: the time between two removals of old messages.
    pub retention_interval_ms: u64,
    /// `DEFAULT_SUBSCRIPTION_MODE`: where a new consumer group starts if its first pop does not say.
    pub subscription_mode: SubscriptionMode,
    /// `QUEEN_JOB_OPTIONS`: whether `retryDelay`, `maxSize` and `priority` take effect.
    pub has_job_options: bool,
}

/// Where a new consumer group starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SubscriptionMode {
    /// At the first message that is pushed from then on.
    #[default]
    New,
    /// At the oldest message.
    All,
}

impl SubscriptionMode {
    /// Every mode with its name.
    pub(super) const WORDS: [(&'static str, Self); 2] = [("new", Self::New), ("all", Self::All)];
}

impl fmt::Display for SubscriptionMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = Self::WORDS.iter().find(|(_, mode)| mode == self);
        f.write_str(word.expect("every mode has a name").0)
    }
}

impl Storage {
    /// The configured database, or else the file in the data directory.
    ///
    /// # Panics
    /// Never for settings that were read, because they were checked.
    #[must_use]
    pub fn config(&self) -> DatabaseConfig {
        match self.postgres() {
            Some(config) => {
                let mut config = config.expect("checked when it was read");
                if self.requires_standby {
                    config.require_standby();
                }
                DatabaseConfig::Postgres(Box::new(config))
            }
            None => DatabaseConfig::Sqlite,
        }
    }

    /// What is wrong with the URL, or with the settings in its place. The value is never shown: a wrong one may hold a
    /// password.
    pub(super) fn error(&self) -> Option<SettingError> {
        let (name, expected) = match (self.postgres()?.err()?, &self.url) {
            (PostgresConfigError::Invalid { name: "host", expected }, None) => ("PG_HOST", expected),
            (PostgresConfigError::Invalid { name: "port", expected }, None) => ("PG_PORT", expected),
            (PostgresConfigError::Invalid { name: "user", expected }, None) => ("PG_USER", expected),
            (PostgresConfigError::Invalid { name: "dbname", expected }, None) => ("PG_DATABASE", expected),
            (error, _) => ("DATABASE_URL", error.to_string()),
        };
        let oddity = self
            .url
            .as_ref()
            .map(Secret::reveal)
            .or(self.host.as_deref().filter(|_| name == "PG_HOST"))
            .and_then(oddity);
        let expected = expected + &oddity.map(|oddity| format!("; the value {oddity}")).unwrap_or_default();
        Some(SettingError { name, value: Secret::HIDDEN.to_owned(), expected })
    }

    fn postgres(&self) -> Option<Result<PostgresConfig, PostgresConfigError>> {
        let options = PostgresOptions {
            ssl_mode: self.ssl_mode,
            ssl_root_cert: self.ssl_root_cert.as_ref().map(PathBuf::from),
            pool_size: usize::try_from(self.pool_size).unwrap_or(usize::MAX),
            body_group_bytes: usize::try_from(self.pg_body_group_bytes).unwrap_or(usize::MAX),
            named_statements: self.named_statements,
            apply_schema: self.apply_schema,
        };
        match (&self.url, &self.host) {
            (Some(url), _) => Some(PostgresConfig::from_url(url.reveal(), options)),
            (None, Some(host)) => {
                let server = PostgresServer {
                    host: host.clone(),
                    port: self.port,
                    user: self.user.clone().unwrap_or_default(),
                    password: self.password.as_ref().map(|secret| secret.reveal().to_owned()).unwrap_or_default(),
                    database: self.database.clone().unwrap_or_default(),
                };
                Some(PostgresConfig::from_server(&server, options))
            }
            (None, None) => None,
        }
    }
}

/// Text that is never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// The text that is shown instead.
    pub(super) const HIDDEN: &str = queen_wire::pem::HIDDEN;

    pub(super) fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::HIDDEN)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
