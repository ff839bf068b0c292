//! Opens connections to Queen. While that fails, one attempt at a time speaks for all who wait.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_listener::net::{semaphore::Semaphore, stream::Stream};
use queen_runtime::{self as rt, TcpStream};
use rustls::ClientConnection;

use super::QueenConfig;

/// The time for each step: to resolve the name, to connect to one address, and for the TLS handshake.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between two attempts while Queen is away.
const PAUSE: Duration = Duration::from_millis(100);

/// How long the addresses of a name are used.
const ADDRESSES_TTL: Duration = Duration::from_secs(2);

/// The kernel probes a connection after so much silence, so that a long poll notices a host that has vanished.
const KEEPALIVE: Duration = Duration::from_secs(5);

pub(super) struct Dialer {
    config: Arc<QueenConfig>,
    /// The one that has last worked comes first.
    addresses: RefCell<Vec<SocketAddr>>,
    resolved: Cell<Option<Instant>>,
    resolving: Semaphore,
    /// The last attempt, if it has failed.
    failure: RefCell<Option<Failure>>,
    retrying: Semaphore,
}

#[derive(Clone)]
struct Failure {
    reason: String,
    /// Who has asked for a connection before this need not try.
    holds_until: Instant,
    ended: Instant,
}

impl Dialer {
    pub(super) fn new(config: Arc<QueenConfig>) -> Self {
        Self {
            config,
            addresses: RefCell::default(),
            resolved: Cell::new(None),
            resolving: Semaphore::new(1),
            failure: RefCell::default(),
            retrying: Semaphore::new(1),
        }
    }

    /// # Errors
    /// Why Queen cannot be reached.
    pub(super) async fn dial(&self) -> Result<Stream, String> {
        let (asked, is_away) = (Instant::now(), self.failure.borrow().is_some());
        let mut turn = if is_away { Some(self.retrying.acquire().await) } else { None };
        let failure = self.failure.borrow().clone();
        match failure {
            Some(failure) if asked <= failure.holds_until => return Err(failure.reason),
            Some(failure) => rt::sleep_until(failure.ended + PAUSE).await,
            None => drop(turn.take()),
        }
        let began = Instant::now();
        let connected = self.connect().await;
        self.failure.replace(connected.as_ref().err().map(|error| {
            let ended = Instant::now();
            let holds_until = if error.kind() == io::ErrorKind::TimedOut { ended } else { began };
            Failure { reason: error.to_string(), holds_until, ended }
        }));
        connected.map_err(|error| error.to_string())
    }

    async fn connect(&self) -> io::Result<Stream> {
        let tcp = self.connect_tcp().await?;
        tcp.set_keepalive(KEEPALIVE)?;
        let Some((tls, name)) = &self.config.tls else { return Ok(Stream::Plain(tcp)) };
        let session = ClientConnection::new(Arc::clone(tls), name.clone()).map_err(io::Error::other)?;
        let mut stream = Stream::tls_client(tcp, session);
        let handshake = step(poll_fn(|cx| stream.poll_handshake(cx))).await;
        handshake.map_err(|error| io::Error::new(error.kind(), format!("TLS failed: {error}")))?;
        Ok(stream)
    }

    async fn connect_tcp(&self) -> io::Result<TcpStream> {
        let mut failure = io::Error::new(io::ErrorKind::NotFound, "its name has no address");
        for address in self.addresses().await? {
            match step(TcpStream::connect(address)).await {
                Ok(tcp) => {
                    self.addresses.borrow_mut().sort_by_key(|other| *other != address);
                    return Ok(tcp);
                }
                Err(error) => failure = error,
            }
            // The call's time may be over before the next address is tried.
            self.addresses.borrow_mut().sort_by_key(|other| *other == address);
        }
        Err(failure)
    }

    /// The addresses of Queen's name. The last ones stay in use while the name cannot be resolved.
    async fn addresses(&self) -> io::Result<Vec<SocketAddr>> {
        let _turn = self.resolving.acquire().await;
        if self.resolved.get().is_none_or(|resolved| resolved.elapsed() >= ADDRESSES_TTL) {
            let found = step(rt::resolve(&self.config.host, self.config.port)).await;
            let mut addresses = self.addresses.borrow_mut();
            match found {
                Ok(mut found) => {
                    found.sort_by_key(|address| Some(address) != addresses.first());
                    *addresses = found;
                }
                Err(error) if addresses.is_empty() => return Err(error),
                Err(_) => {}
            }
            self.resolved.set(Some(Instant::now()));
        }
        Ok(self.addresses.borrow().clone())
    }
}

async fn step<T>(future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    rt::timeout(STEP_TIMEOUT, future).await.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
}
