//! Opens connections: dials, authenticates, and finds out whether there is a pooler in between.
//!
//! Behind a pooler in transaction mode, a connection keeps no state: settings are lost, and the name of a prepared
//! statement may belong to another broker. To detect a pooler, the broker sends its settings as startup options. One of
//! them has a value that is unique to this connection, and the broker reads it back. A pooler refuses the options or
//! ignores them, so the value is missing.

use std::{future::poll_fn, io, rc::Rc, sync::Arc, time::Duration};

use queen_runtime::{self as rt, TcpStream, UnixStream, timeout};
use tokio_postgres::{
    AsyncMessage, Client,
    config::{Host, SslMode as LibrarySslMode},
    error::SqlState,
};
use tokio_rustls::rustls::ClientConfig;

use super::{
    config::{PostgresConfig, SslMode, port},
    faults::Faults,
    session::{Session, error_text},
    socket::Socket,
    tls::Connector,
};
use crate::random;

/// Covers dialling, TLS and authentication.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a connection is idle before TCP sends keepalive probes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);

/// The name of a unix-domain socket, up to the port.
const SOCKET_NAME: &str = ".s.PGSQL.";

/// The setting whose value is unique to each connection.
const MARK: &str = "queen.connection";
const READ_MARK: &str = "SELECT current_setting('queen.connection', true)";

/// What a connection is used for. This determines its name in `pg_stat_activity` and its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Commits batches.
    Commit,
    /// Creates and changes rows, and runs administrative jobs.
    Change,
    /// Loads rows.
    Load,
    /// Reads lists and counts.
    Read,
}

impl Purpose {
    fn application_name(self) -> &'static str {
        match self {
            Self::Commit => "queen commit",
            Self::Change => "queen change",
            Self::Load => "queen load",
            Self::Read => "queen read",
        }
    }

    /// The server's settings for the connection. All statements except those that count find their rows by key. The
    /// server plans each statement only once, so the plan must still be good when tables have grown. Rows are sorted in
    /// memory. [`crate::retention`] relies on the statement timeout.
    fn settings(self) -> &'static [&'static str] {
        const ALL: &[&str] = &[
            "statement_timeout=30000",
            "jit=off",
            "plan_cache_mode=force_generic_plan",
            "work_mem=65536",
            "enable_seqscan=off",
            "enable_hashjoin=off",
            "enable_mergejoin=off",
            "enable_sort=off",
        ];
        match self {
            Self::Commit | Self::Change | Self::Load | Self::Read => ALL,
        }
    }

    /// The settings as startup options.
    fn options(self, mark: &str) -> String {
        let settings: String = self.settings().iter().map(|setting| format!("-c {setting} ")).collect();
        format!("{settings}-c {MARK}={mark}")
    }

    /// The settings as statements that begin a transaction.
    fn begin(self) -> String {
        let settings: String = self.settings().iter().map(|setting| format!("; SET LOCAL {setting}")).collect();
        format!("BEGIN{settings}")
    }
}

/// Opens connections to the database.
pub(super) struct Access {
    pub(super) config: PostgresConfig,
    pub(super) tls: Arc<ClientConfig>,
    pub(super) faults: Rc<Faults>,
}

/// Why a connection could not be opened.
#[derive(Debug)]
pub(super) struct ConnectError {
    /// The error text.
    pub(super) reason: Box<str>,
    /// The server's SQLSTATE, if it answered.
    pub(super) code: Option<SqlState>,
}

impl ConnectError {
    /// Whether a connection limit was reached, or another limit of the server (class 53).
    pub(super) fn is_connection_limit(&self) -> bool {
        self.code.as_ref().is_some_and(|code| code.code().starts_with("53"))
    }

    /// Whether the startup options may be the cause. PgBouncer answers with the first code, cloud proxies with the
    /// second.
    fn may_be_about_options(&self) -> bool {
        let codes = [SqlState::PROTOCOL_VIOLATION, SqlState::FEATURE_NOT_SUPPORTED];
        self.code.as_ref().is_some_and(|code| codes.contains(code))
    }
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> Self {
        Self { reason: error.to_string().into(), code: None }
    }
}

impl From<tokio_postgres::Error> for ConnectError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self { reason: error_text(&error), code: error.code().cloned() }
    }
}

impl Access {
    /// Connects to the first host that accepts the connection.
    ///
    /// # Errors
    /// The errors of all hosts, with the first SQLSTATE.
    pub(super) async fn connect(&self, purpose: Purpose) -> Result<Rc<Session>, ConnectError> {
        let (mut reasons, mut code) = (Vec::new(), None);
        for at in 0..self.config.server.get_hosts().len() {
            match timeout(CONNECT_TIMEOUT, self.connect_to(at, purpose)).await {
                Some(Ok(session)) => return Ok(Rc::new(session)),
                Some(Err(error)) => {
                    reasons.push(error.reason);
                    code = code.or(error.code);
                }
                None => reasons.push(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()).into()),
            }
        }
        self.faults.connection(code.as_ref());
        Err(ConnectError { reason: reasons.join("; ").into(), code })
    }

    async fn connect_to(&self, at: usize, purpose: Purpose) -> Result<Session, ConnectError> {
        let prepares = self.config.named_statements;
        let mark = random::number().to_string();
        // If the configuration disables named statements, there is a pooler, which may refuse startup options.
        let options = (prepares != Some(false)).then(|| purpose.options(&mark));
        let client = match self.dial(at, purpose, options.as_deref()).await {
            Err(error) if error.may_be_about_options() && options.is_some() => self.dial(at, purpose, None).await?,
            dialled => dialled?,
        };
        let rows = client.query_typed(READ_MARK, &[]).await?;
        let is_own = rows.first().is_some_and(|row| row.try_get(0).is_ok_and(|found| Some(&*mark) == found));
        let begin = (!is_own).then(|| purpose.begin());
        Ok(Session::new(client, Rc::clone(&self.faults), prepares.unwrap_or(is_own), begin))
    }

    async fn dial(&self, at: usize, purpose: Purpose, options: Option<&str>) -> Result<Client, ConnectError> {
        let Self { config, tls, .. } = self;
        let port = port(&config.server, at);
        let mut server = config.server.clone();
        server.application_name(purpose.application_name());
        if let Some(options) = options {
            server.options(options);
        }
        server.ssl_mode(match config.ssl_mode {
            SslMode::Disable => LibrarySslMode::Disable,
            SslMode::Prefer => LibrarySslMode::Prefer,
            SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => LibrarySslMode::Require,
        });
        let (socket, host) = match &config.server.get_hosts()[at] {
            Host::Unix(directory) => {
                server.ssl_mode(LibrarySslMode::Disable);
                let path = directory.join(format!("{SOCKET_NAME}{port}"));
                (Socket::Unix(UnixStream::connect(&path)?), String::new())
            }
            Host::Tcp(host) => {
                let stream = TcpStream::connect_to(host, port).await?;
                stream.set_keepalive(KEEPALIVE_IDLE)?;
                (Socket::Tcp(stream), host.clone())
            }
        };
        let connector = Connector { config: Arc::clone(tls), host };
        let (client, mut connection) = server.connect_raw(socket, connector).await?;
        // This task moves the bytes until the client is dropped. If it fails, so do the client's requests.
        rt::spawn_local(async move {
            while let Some(message) = poll_fn(|cx| connection.poll_message(cx)).await {
                match message {
                    // The server logs notices too, and operators of the broker do not need them.
                    Ok(AsyncMessage::Notice(notice)) => tracing::debug!("notice from PostgreSQL: {notice}"),
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!("connection to PostgreSQL closed: {}", error_text(&error));
                        break;
                    }
                }
            }
        })
        .detach();
        Ok(client)
    }
}
