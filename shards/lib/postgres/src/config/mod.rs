//! The configuration of the connection to PostgreSQL.

pub(crate) mod conninfo;
mod parameters;

use std::{
    fmt,
    net::IpAddr,
    ops::RangeInclusive,
    path::PathBuf,
    str::FromStr,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use tokio_postgres::config::ChannelBinding;

use self::conninfo::{Parameter, SyntaxError};
use crate::connection::settings::UserOptions;

/// In place of a file of trusted certificates: those of the system.
pub(crate) const SYSTEM_ROOTS: &str = "system";

/// What a broker may do to a schema that is missing or older.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Apply {
    /// Nothing.
    Nothing,
    /// Migrate it if it exists. If it existed earlier and is gone, an administrator is restoring it, and a new one
    /// would get in the way.
    Migrations,
    /// Create it, too.
    Everything,
}

/// How a connection is encrypted, and how the server's certificate is checked. Unix-domain sockets are never encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum SslMode {
    /// Not encrypted.
    Disable,
    /// Encrypted only if the server demands it. Its certificate is not checked.
    Allow,
    /// Encrypted if the server takes that. Its certificate is not checked.
    #[default]
    Prefer,
    /// Always encrypted. The certificate is checked only if there is a file of trusted ones, as libpq does.
    Require,
    /// Always encrypted, with a certificate from a trusted authority.
    VerifyCa,
    /// The same, and the certificate must be for the host that was connected to.
    VerifyFull,
}

impl SslMode {
    /// Every mode with its name in settings and URLs.
    pub const WORDS: [(&'static str, Self); 6] = [
        ("disable", Self::Disable),
        ("allow", Self::Allow),
        ("prefer", Self::Prefer),
        ("require", Self::Require),
        ("verify-ca", Self::VerifyCa),
        ("verify-full", Self::VerifyFull),
    ];
}

impl FromStr for SslMode {
    type Err = UnknownSslMode;

    fn from_str(word: &str) -> Result<Self, UnknownSslMode> {
        Self::WORDS.iter().find(|(known, _)| *known == word).map(|(_, mode)| *mode).ok_or(UnknownSslMode)
    }
}

impl fmt::Display for SslMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = Self::WORDS.iter().find(|(_, mode)| mode == self);
        f.write_str(word.expect("every mode has a name").0)
    }
}

/// The name of no [`SslMode`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be one of disable, allow, prefer, require, verify-ca, verify-full")]
pub struct UnknownSslMode;

/// Why a connection string was rejected. Each message follows "must be", and quotes no value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PostgresConfigError {
    /// It cannot be split into parameters.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// A parameter has a wrong value, or one that the broker does not support.
    #[error("a connection string whose {name} is {expected}")]
    Invalid {
        /// The parameter.
        name: &'static str,
        /// What it has to be.
        expected: String,
    },
    /// The broker does not support a parameter.
    #[error("a connection string without {name}, which is not supported: {instead}")]
    Unsupported {
        /// The parameter.
        name: &'static str,
        /// What to do instead.
        instead: &'static str,
    },
}

/// How to connect to PostgreSQL. Displayed without the password.
#[derive(Clone)]
pub struct PostgresConfig {
    /// At least one.
    pub(crate) hosts: Vec<Host>,
    pub(crate) user: String,
    pub(crate) password: Option<Vec<u8>>,
    pub(crate) database: String,
    pub(crate) options: UserOptions,
    /// Added to the broker's own name of each connection.
    pub(crate) application_name: Option<String>,
    /// Covers dialling, TLS and authentication at one address.
    pub(crate) connect_timeout: Duration,
    pub(crate) tcp: TcpConfig,
    pub(crate) tls: TlsConfig,
    pub(crate) pool_size: usize,
    pub(crate) body_group_bytes: usize,
    pub(crate) named_statements: Option<bool>,
    pub(crate) apply_schema: bool,
    /// See [`refuse_users`](Self::refuse_users).
    pub(crate) found_users: Option<Arc<AtomicBool>>,
    /// See [`require_standby`](Self::require_standby).
    pub(crate) requires_standby: bool,
}

/// A server that may be the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    /// A host name, an IP address, or the directory of a unix-domain socket.
    pub(crate) name: String,
    /// Where to connect instead of resolving the name.
    pub(crate) address: Option<IpAddr>,
    pub(crate) port: u16,
}

/// When TCP gives up a silent connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TcpConfig {
    pub(crate) keepalives: bool,
    /// The silence before the first keepalive probe.
    pub(crate) idle_s: u32,
    pub(crate) interval_s: u32,
    pub(crate) count: u32,
    /// How long sent bytes may stay unacknowledged; as long as all probes take if `None`.
    pub(crate) user_timeout_ms: Option<u32>,
}

/// How connections are encrypted.
#[derive(Clone, Debug)]
pub(crate) struct TlsConfig {
    pub(crate) mode: SslMode,
    /// A file of trusted certificates; the system's certificates if `None`.
    pub(crate) root_cert: Option<PathBuf>,
    /// The files of the broker's certificate and of its key.
    pub(crate) client: Option<(PathBuf, PathBuf)>,
    /// Whether the handshake begins without asking the server first.
    pub(crate) is_direct: bool,
    /// Whether the handshake names the host (SNI).
    pub(crate) sends_name: bool,
    pub(crate) versions: RangeInclusive<TlsVersion>,
    pub(crate) channel_binding: ChannelBinding,
}

/// A version of TLS that the broker speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TlsVersion {
    V12,
    V13,
}

/// Options with settings of their own, outside the URL.
#[derive(Clone, Debug)]
pub struct PostgresOptions {
    /// How connections are encrypted. A URL's `sslmode` takes precedence.
    pub ssl_mode: SslMode,
    /// A file of PEM certificates to trust instead of the system's. A URL's `sslrootcert` takes precedence.
    pub ssl_root_cert: Option<PathBuf>,
    /// The maximum number of connections that commit.
    pub pool_size: usize,
    /// A commit's bodies go into a table of bodies if they have this size together, not counting those that fit into a row.
    pub body_group_bytes: usize,
    /// Whether to use named prepared statements, which do not work behind a pooler in transaction mode. `None` detects
    /// a pooler on each connection.
    pub named_statements: Option<bool>,
    /// Whether to create and migrate the schema, or only to check it.
    pub apply_schema: bool,
}

/// The address and login of a server, in place of a URL.
#[derive(Clone)]
pub struct PostgresServer {
    /// A host name, an IP address, or the directory of a unix-domain socket.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The user; `postgres` if empty.
    pub user: String,
    /// The password; none if empty.
    pub password: String,
    /// The database; named like the user if empty.
    pub database: String,
}

impl PostgresConfig {
    /// From the parts of an address.
    ///
    /// # Errors
    /// [`PostgresConfigError::Invalid`], for `host`, `port`, `user` or `dbname`.
    pub fn from_server(server: &PostgresServer, options: PostgresOptions) -> Result<Self, PostgresConfigError> {
        let PostgresServer { host, port, user, password, database } = server;
        let port = port.to_string();
        let parts = [("host", host), ("port", &port), ("user", user), ("password", password), ("dbname", database)];
        Self::new(parts.map(|(name, value)| (name, value.clone().into_bytes())).into(), options)
    }

    /// From a URL, or from `key=value` pairs.
    ///
    /// # Errors
    /// See [`PostgresConfigError`].
    pub fn from_url(url: &str, options: PostgresOptions) -> Result<Self, PostgresConfigError> {
        Self::new(conninfo::parse(url)?, options)
    }

    /// For a broker that enforces no rules: a database that was unavailable stays so while it has users, rules or
    /// client quotas. `found` is set meanwhile.
    pub fn refuse_users(&mut self, found: Arc<AtomicBool>) {
        self.found_users = Some(found);
    }

    /// Makes the database count as unavailable while commits do not wait for a synchronous standby.
    pub fn require_standby(&mut self) {
        self.requires_standby = true;
    }

    /// What this broker may do to the schema. `had_schema` tells whether it has seen the schema since its start.
    pub(crate) fn apply(&self, had_schema: bool) -> Apply {
        match (self.apply_schema, had_schema) {
            (false, _) => Apply::Nothing,
            (true, true) => Apply::Migrations,
            (true, false) => Apply::Everything,
        }
    }

    fn new(parameters: Vec<Parameter>, options: PostgresOptions) -> Result<Self, PostgresConfigError> {
        let PostgresOptions { ssl_mode, ssl_root_cert, pool_size, body_group_bytes, named_statements, apply_schema } =
            options;
        let mut config = Self {
            hosts: Vec::new(),
            user: String::new(),
            password: None,
            database: String::new(),
            options: UserOptions::default(),
            application_name: None,
            connect_timeout: Duration::from_secs(5),
            tcp: TcpConfig { keepalives: true, idle_s: 5, interval_s: 5, count: 3, user_timeout_ms: None },
            tls: TlsConfig {
                mode: ssl_mode,
                root_cert: ssl_root_cert,
                client: None,
                is_direct: false,
                sends_name: true,
                versions: TlsVersion::V12..=TlsVersion::V13,
                // It fails behind a proxy that ends TLS, and protects only where it is required.
                channel_binding: ChannelBinding::Disable,
            },
            pool_size: pool_size.max(1),
            body_group_bytes,
            named_statements,
            apply_schema,
            found_users: None,
            requires_standby: false,
        };
        parameters::apply(&mut config, parameters)?;
        Ok(config)
    }
}

impl fmt::Debug for PostgresConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresConfig")
            .field("server", &self.to_string())
            .field("ssl_mode", &self.tls.mode)
            .field("pool_size", &self.pool_size)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for PostgresConfig {
    /// Hosts, database and user.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts: Vec<_> = self.hosts.iter().map(Host::to_string).collect();
        write!(f, "{}/{} as {}", hosts.join(","), self.database.escape_debug(), self.user.escape_debug())
    }
}

impl Host {
    /// Whether it is reached over a unix-domain socket.
    pub(crate) fn is_local(&self) -> bool {
        self.name.starts_with('/') && self.address.is_none()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_local() { f.write_str(&self.name) } else { write!(f, "{}:{}", self.name, self.port) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> PostgresOptions {
        PostgresOptions {
            ssl_mode: SslMode::Prefer,
            ssl_root_cert: None,
            pool_size: 4,
            body_group_bytes: 0,
            named_statements: None,
            apply_schema: true,
        }
    }

    #[test]
    fn a_url_sets_everything_and_is_displayed_without_its_password() {
        let url = "postgres://ann:s%23cret@db.example:6000/queues?sslmode=verify-full&sslrootcert=%2Fetc%2Fca.pem&connect_timeout=3";
        let config = PostgresConfig::from_url(url, options()).expect("a URL");
        assert_eq!(config.tls.mode, SslMode::VerifyFull);
        assert_eq!(config.tls.root_cert, Some(PathBuf::from("/etc/ca.pem")));
        assert_eq!(config.password.as_deref(), Some(&b"s#cret"[..]));
        assert_eq!(config.to_string(), "db.example:6000/queues as ann");
        assert!(!format!("{config:?}").contains("cret"));
    }

    #[test]
    fn a_socket_directory_is_a_host() {
        let config = PostgresConfig::from_url("postgres://ann@%2Frun%2Fpg:6001/q", options()).expect("a URL");
        assert_eq!(config.to_string(), "/run/pg/q as ann");
        let server = PostgresServer {
            host: "/run/pg".into(),
            port: 6001,
            user: String::new(),
            password: String::new(),
            database: String::new(),
        };
        assert_eq!(
            PostgresConfig::from_server(&server, options()).expect("a host").to_string(),
            "/run/pg/postgres as postgres"
        );
    }

    fn config(url: &str) -> PostgresConfig {
        PostgresConfig::from_url(url, options()).unwrap_or_else(|error| panic!("{url}: {error}"))
    }

    fn refusal(url: &str) -> String {
        PostgresConfig::from_url(url, options()).expect_err(url).to_string()
    }

    #[test]
    fn hosts_and_ports_pair_up_as_in_libpq() {
        for (url, shown) in [
            ("postgres://h/d?port=6000", "h:6000/d as postgres"),
            ("postgres://a:1,b/d", "a:1,b:5432/d as postgres"),
            ("postgres://a,b/d?port=1&user=u", "a:1,b:1/d as u"),
            ("postgres://u@/?host=a&port=1&host=b&port=2", "a:1,b:2/u as u"),
            ("postgres://u@h/d?host=/run/pg", "/run/pg/d as u"),
            ("host=a,b port=1,2 dbname=d user=''", "a:1,b:2/d as postgres"),
            ("hostaddr=10.0.0.1 user=u", "10.0.0.1:5432/u as u"),
        ] {
            assert_eq!(config(url).to_string(), shown);
        }
        let host = Host { name: "db".into(), address: Some([10, 0, 0, 1].into()), port: 5432 };
        assert_eq!(config("host=db hostaddr=10.0.0.1").hosts, [host]);
    }

    #[test]
    fn parameters_of_tls_and_tcp_take_effect() {
        let with = |query: &str| config(&format!("postgres://h/d?{query}"));
        let system = with("sslrootcert=system").tls;
        assert_eq!((system.mode, system.root_cert), (SslMode::VerifyFull, None));
        assert_eq!([with("ssl=true").tls.mode, with("requiressl=1").tls.mode], [SslMode::Require; 2]);
        assert_eq!(with("ssl_min_protocol_version=TLSv1.3").tls.versions, TlsVersion::V13..=TlsVersion::V13);
        assert_eq!(with("sslcert=a&sslkey=b&sslcertmode=disable").tls.client, None);
        let tcp =
            with("keepalives=0&keepalives_idle=1&keepalives_interval=2&keepalives_count=4&tcp_user_timeout=9").tcp;
        assert_eq!(tcp, TcpConfig { keepalives: false, idle_s: 1, interval_s: 2, count: 4, user_timeout_ms: Some(9) });
        assert_eq!(with("connect_timeout=2").connect_timeout, Duration::from_secs(2));
        with("gssencmode=disable&client_encoding=utf8&krbsrvname=x&replication=off&max_protocol_version=latest");
    }

    #[test]
    fn a_refusal_names_the_parameter() {
        for pair in [
            "sslmode=maybe",
            "port=x",
            "port=1,2",
            "host=",
            "host=@abstract",
            "hostaddr=db",
            "connect_timeout=soon",
            "keepalives_count=128",
            "target_session_attrs=standby",
            "target_session_attrs=read-only",
            "client_encoding=LATIN1",
            "replication=database",
            "gssencmode=require",
            "min_protocol_version=3.2",
            "ssl_max_protocol_version=TLSv1.1",
            "sslcertmode=require",
            "sslcert=a",
            "sslkey=a",
            "sslnegotiation=direct",
            "sslrootcert=system&sslmode=require",
            "channel_binding=require&sslmode=disable",
            "passfile=a",
            "service=a",
            "require_auth=md5",
            "requirepeer=a",
            "sslpassword=a",
            "sslcrl=a",
            "sslkeylogfile=a",
            "oauth_issuer=a",
            "scram_client_key=a",
            "pgbouncer=true",
        ] {
            let (name, _) = pair.split_once('=').expect("a pair");
            let refusal = refusal(&format!("postgres://h/d?{pair}"));
            assert!(refusal.contains(&format!(" {name}")), "{pair}: {refusal}");
        }
    }

    #[test]
    fn no_part_of_a_password_is_shown_whatever_is_wrong() {
        for url in [
            "postgres://app:p@SECRET@h/d",
            "postgres://app:SECRET/d",
            "postgres://app:SECRET",
            "postgres://app:a@SECRET/SECRET@h",
            "postgres://app:a@SECRET?SECRET=SECRET@h/d?port=x",
            "postgres://app:1?SECRET=a&port=SECRET@h/d",
            "postgres://app%3ASECRET@h/d",
            "postgres://app:SECRET%40h/d",
            "postgres://h/d&password=SECRET",
            "postgres://h/d?sslmode=require?password=SECRET",
            "postgres://h:1/d?pasword=a@SECRET",
            "postgres://h/d?password=a&SECRET=b",
            "postgres://h/postgres://app:SECRET@h/d",
            "postgres://h/app:SECRET@h",
            "postgres:/app:SECRET@h/d?port=1",
            "\"postgres://app:SECRET@h/d\"",
            "jdbc:postgresql://h/d?password=SECRET",
            "app:SECRET@h/d",
            "SECRET==",
            "host=h;password=SECRET",
            "host=app:SECRET@h",
            "host=h user= password=SECRET",
            "host=h password=a SECRET",
            "host=h password='a'SECRET'",
            "host=h sslcert=a sslkey='-----BEGIN PRIVATE KEY----- SECRET'",
        ] {
            let shown = match PostgresConfig::from_url(url, options()) {
                Ok(config) => format!("{config} {config:?}"),
                Err(error) => format!("{error} {error:?}"),
            };
            assert!(!shown.contains("SECRET"), "{url}: {shown}");
        }
    }
}
