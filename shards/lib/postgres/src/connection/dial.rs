//! Opens the socket to one address, encrypts it and logs in.

use std::{
    cell::Cell, fmt, future::poll_fn, io, net::SocketAddr, path::Path, rc::Rc, sync::Arc, task::Poll, time::Duration,
};

use queen_runtime::{self as rt, Notify, Task, TcpStream, UnixStream, timeout};
use rustix::net::sockopt;
use tokio_postgres::{
    AsyncMessage, Client, Config, Connection,
    config::{SslMode as LibrarySslMode, SslNegotiation},
    error::{DbError, SqlState},
};
use tokio_rustls::rustls::ClientConfig;

use super::{
    session::error_text,
    silence::Progress,
    socket::{Socket, WatchedSocket},
    splice::Splicer,
    standby::Standby,
    tls::{Connector, Encrypted},
};
use crate::config::{Host, PostgresConfig, SslMode, TcpConfig};

const LOG_TARGET: &str = "queen_store::postgres::dial";

/// The name of a unix-domain socket, up to the port.
const SOCKET_NAME: &str = ".s.PGSQL.";

/// How long TCP may try to connect before it starts anew. Its own pauses double, so it would notice late that a machine
/// is back.
const RECONNECT_AFTER: Duration = Duration::from_secs(1);

/// One way to reach a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// The host's index in the configuration.
    pub(crate) host: usize,
    /// `None` for a unix-domain socket.
    pub(crate) socket: Option<SocketAddr>,
}

/// Why a connection could not be opened.
#[derive(Clone, Debug)]
pub(crate) struct ConnectError {
    /// The error text.
    pub(crate) reason: Box<str>,
    /// The server's SQLSTATE, if it refused the login.
    pub(crate) code: Option<SqlState>,
}

impl ConnectError {
    pub(crate) fn new(reason: impl fmt::Display) -> Self {
        Self { reason: reason.to_string().into(), code: None }
    }

    /// Whether a connection limit was reached, or another limit of the server (class 53).
    pub(crate) fn is_connection_limit(&self) -> bool {
        self.code.as_ref().is_some_and(|code| code.code().starts_with("53"))
    }

    /// Whether the login or the name of the database is wrong, which waiting does not mend.
    pub(crate) fn is_about_login(&self) -> bool {
        self.code.as_ref().is_some_and(|code| code.code().starts_with("28") || code.code().starts_with("3D"))
    }

    /// Whether the startup options may be the cause. PgBouncer answers with the first code, cloud proxies with the
    /// second.
    pub(crate) fn may_be_about_options(&self) -> bool {
        let codes = [SqlState::PROTOCOL_VIOLATION, SqlState::FEATURE_NOT_SUPPORTED];
        self.code.as_ref().is_some_and(|code| codes.contains(code))
    }
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> Self {
        Self::new(error)
    }
}

impl From<tokio_postgres::Error> for ConnectError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self { reason: error_text(&error), code: error.code().cloned() }
    }
}

/// A connection that has logged in.
pub(crate) struct Dialled {
    pub(crate) client: Client,
    /// Moves the bytes until the client is dropped. Dropping it closes the socket.
    pub(crate) task: Task<()>,
    /// Makes the task close the socket at once. The client's requests fail then.
    pub(crate) cut: Rc<Notify>,
    pub(crate) progress: Rc<Progress>,
}

/// What one login needs.
pub(crate) struct Login<'a> {
    pub(crate) config: &'a PostgresConfig,
    pub(crate) tls: &'a Arc<ClientConfig>,
    pub(crate) address: Address,
    pub(crate) application_name: &'a str,
    /// Set when the server sends anything.
    pub(crate) has_answered: &'a Rc<Cell<bool>>,
    /// Is told of commits that stop waiting for it.
    pub(crate) standby: &'a Rc<Standby>,
}

impl Login<'_> {
    /// Logs in with these startup options. Where the mode leaves the choice, it tries with and without TLS.
    pub(crate) async fn dial(&self, options: &str) -> Result<Dialled, ConnectError> {
        let mode = if self.address.socket.is_some() { self.config.tls.mode } else { SslMode::Disable };
        let first = match mode {
            SslMode::Disable | SslMode::Allow => LibrarySslMode::Disable,
            SslMode::Prefer => LibrarySslMode::Prefer,
            SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => LibrarySslMode::Require,
        };
        let used_tls = Rc::new(Cell::new(false));
        let error = match self.log_in(self.socket().await?, first, options, &used_tls).await {
            Ok(dialled) => return Ok(dialled),
            Err(error) => error,
        };
        // The first code says that pg_hba.conf has no rule for it. PgBouncer uses the second for everything.
        let codes = [SqlState::INVALID_AUTHORIZATION_SPECIFICATION, SqlState::PROTOCOL_VIOLATION];
        let second = match (mode, &error.code) {
            (SslMode::Allow, code) if code.as_ref().is_none_or(|code| codes.contains(code)) => LibrarySslMode::Require,
            (SslMode::Prefer, code) if used_tls.get() && code.as_ref().is_none_or(|code| *code == codes[0]) => {
                LibrarySslMode::Disable
            }
            _ => return Err(error),
        };
        self.log_in(self.socket().await?, second, options, &used_tls).await.map_err(|other| {
            let how = if second == LibrarySslMode::Disable { "without" } else { "with" };
            ConnectError {
                reason: format!("{}; {how} TLS: {}", error.reason, other.reason).into(),
                code: other.code.or(error.code),
            }
        })
    }

    fn host(&self) -> &Host {
        &self.config.hosts[self.address.host]
    }

    async fn socket(&self) -> io::Result<WatchedSocket> {
        Ok(WatchedSocket::new(self.connect().await?, self.has_answered))
    }

    async fn connect(&self) -> io::Result<Socket> {
        let Some(address) = self.address.socket else {
            let Host { name, port, .. } = self.host();
            return Ok(Socket::Unix(UnixStream::connect(&Path::new(name).join(format!("{SOCKET_NAME}{port}")))?));
        };
        loop {
            if let Some(connected) = timeout(RECONNECT_AFTER, TcpStream::connect(address)).await {
                let stream = connected?;
                set_timeouts(&stream, &self.config.tcp)?;
                return Ok(Socket::Tcp(stream));
            }
        }
    }

    async fn log_in(
        &self,
        socket: WatchedSocket,
        mode: LibrarySslMode,
        options: &str,
        used_tls: &Rc<Cell<bool>>,
    ) -> Result<Dialled, ConnectError> {
        let config = self.config;
        let mut login = Config::new();
        login.user(&config.user).dbname(&config.database).application_name(self.application_name);
        login.ssl_mode(mode).channel_binding(config.tls.channel_binding);
        let is_direct = config.tls.is_direct && mode == LibrarySslMode::Require;
        if is_direct {
            login.ssl_negotiation(SslNegotiation::Direct);
        }
        if let Some(password) = &config.password {
            login.password(password);
        }
        if !options.is_empty() {
            login.options(options);
        }
        // A certificate has no zone in its addresses.
        let host = self.host().name.split('%').next().unwrap_or_default().to_owned();
        let connector = Connector { config: Arc::clone(self.tls), host, has_begun: Rc::clone(used_tls) };
        let progress = socket.progress();
        let (client, connection) = login.connect_raw(Splicer::new(socket), connector).await.map_err(|error| {
            let error = ConnectError::from(error);
            match is_direct && error.code.is_none() {
                true => ConnectError::new(format!("{} (sslnegotiation=direct needs PostgreSQL 17)", error.reason)),
                false => error,
            }
        })?;
        let cut = Rc::new(Notify::default());
        Ok(Dialled {
            client,
            task: rt::spawn_local(drive(connection, Rc::clone(&cut), Rc::clone(self.standby))),
            cut,
            progress,
        })
    }
}

fn set_timeouts(stream: &TcpStream, tcp: &TcpConfig) -> io::Result<()> {
    if tcp.keepalives {
        sockopt::set_socket_keepalive(stream, true)?;
        sockopt::set_tcp_keepidle(stream, Duration::from_secs(tcp.idle_s.into()))?;
        sockopt::set_tcp_keepintvl(stream, Duration::from_secs(tcp.interval_s.into()))?;
        sockopt::set_tcp_keepcnt(stream, tcp.count)?;
    }
    // The kernel sends no probes while sent bytes are not acknowledged. So these get the same time.
    let probes_ms = (tcp.idle_s + tcp.interval_s * tcp.count).saturating_mul(1000).min(i32::MAX.cast_unsigned());
    Ok(sockopt::set_tcp_user_timeout(stream, tcp.user_timeout_ms.unwrap_or(probes_ms))?)
}

/// Moves the bytes of a connection until it ends or is cut.
async fn drive(mut connection: Connection<Splicer<WatchedSocket>, Encrypted>, cut: Rc<Notify>, standby: Rc<Standby>) {
    loop {
        let next =
            poll_fn(|cx| if cut.poll_wait(cx).is_ready() { Poll::Ready(None) } else { connection.poll_message(cx) });
        match next.await {
            // The server reports success next. Without the connection the commit is in doubt instead, as it should be.
            Some(Ok(AsyncMessage::Notice(notice))) if is_unreplicated_commit(&notice) => {
                standby.note_cancelled();
                return tracing::warn!(
                    target: LOG_TARGET,
                    "a commit has not reached the synchronous standby: {}", notice.message()
                );
            }
            // The server logs notices too, and operators of the broker do not need them.
            Some(Ok(AsyncMessage::Notice(notice))) => tracing::debug!(
                target: LOG_TARGET,
                "notice from PostgreSQL: {notice}"
            ),
            Some(Ok(_)) => {}
            Some(Err(error)) => {
                return tracing::debug!(
                    target: LOG_TARGET,
                    "connection to PostgreSQL closed: {}", error_text(&error)
                );
            }
            None => return,
        }
    }
}

/// Whether the server says that it has stopped waiting for the standby. The text depends on its language, and the code
/// is that of any warning.
fn is_unreplicated_commit(notice: &DbError) -> bool {
    notice.routine() == Some("SyncRepWaitForLSN")
}
