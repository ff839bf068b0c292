//! Chooses the broker, and sends every request but calls: pooling, deadlines, retries and failover.

use std::{
    hash::{BuildHasher, RandomState},
    io::ErrorKind,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout_at},
};

use crate::{
    Config, Error, Result,
    connection::{Connection, Endpoint},
    silence::POPS_SILENCE,
};

pub(crate) const CONNECTIONS_MAX: usize = 256;
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest that a broker waits for a message or a reply.
pub(crate) const WAIT_MAX: Duration = Duration::from_mins(5);
/// The size of a batch of calls or replies. A larger item goes alone, because a 413 closes its connection.
pub(crate) const BATCH_BYTES_MAX: usize = 60_000;

/// Which failures a request is repeated after.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Retry {
    /// None: its sender is a worker that goes on by itself.
    Never,
    /// Those after which it has had no effect.
    #[default]
    NoEffect,
    /// Also those with an unknown outcome.
    Transient,
}

#[derive(Default)]
pub(crate) struct Request<'a> {
    /// The path and the query, after `/api/v1/`.
    pub route: &'a str,
    pub body: &'a [u8],
    pub retry: Retry,
    /// How long the broker may hold it. A GET gets what is left of that in its query.
    pub wait: Duration,
    /// That of a lease's renewal, which replaces the client's.
    pub timeout: Option<Duration>,
    /// Whether it does not wait for a silent broker. That also goes for a pop that waits and can be repeated.
    pub is_movable: bool,
}

pub(crate) struct Brokers {
    pub timeout: Duration,
    pub deadline: Option<Duration>,
    endpoints: Vec<Arc<Endpoint>>,
    current: AtomicUsize,
    idle: Mutex<Vec<Connection>>,
    requests: Semaphore,
}

impl Brokers {
    pub fn new(mut config: Config) -> Result<Self> {
        if config.urls.is_empty() {
            return Err(Error::invalid_input("a client needs at least one URL"));
        }
        if config.spread {
            let random = RandomState::new();
            config.urls.sort_by_key(|url| random.hash_one(url));
        }
        Ok(Self {
            timeout: config.timeout,
            deadline: config.deadline,
            endpoints: config
                .urls
                .iter()
                .map(|url| Endpoint::new(url, &config).map(Arc::new))
                .collect::<Result<_>>()?,
            current: AtomicUsize::new(0),
            idle: Mutex::default(),
            requests: Semaphore::new(CONNECTIONS_MAX),
        })
    }

    pub fn current(&self) -> &Arc<Endpoint> {
        &self.endpoints[self.current.load(Relaxed)]
    }

    /// Moves on from a broker, unless another request already has.
    pub fn fail_over(&self, from: &Arc<Endpoint>) {
        let next =
            |index: usize| Arc::ptr_eq(&self.endpoints[index], from).then_some((index + 1) % self.endpoints.len());
        let _ = self.current.try_update(Relaxed, Relaxed, next);
    }

    pub fn have_all_failed(&self, failures: usize) -> bool {
        failures >= self.endpoints.len()
    }

    /// The pause after so many failures in a row: none until each broker was tried, then up to a second, with jitter.
    /// It is at least what the latest error asks for.
    pub fn backoff(&self, failures: usize, error: &Error) -> Duration {
        let Some(doublings) = failures.checked_sub(self.endpoints.len()) else { return Duration::ZERO };
        let half_ms = 16 << doublings.min(5);
        Duration::from_millis(half_ms + RandomState::new().hash_one(failures) % half_ms)
            .max(error.retry_after.unwrap_or_default())
    }

    /// Returns the body of a successful response.
    pub async fn send(&self, request: Request<'_>) -> Result<Bytes> {
        let timeout = request.timeout.unwrap_or(self.timeout);
        let wait_end = Instant::now() + request.wait;
        let deadline = wait_end + timeout;
        // Waiting pops take no permit, or they could hold up the pushes that they wait for. Nor do renewals.
        let permit = self.requests.acquire_many((request.wait.is_zero() && request.timeout.is_none()).into());
        let _permit = timeout_at(deadline, permit).await.map_err(|_| Error::busy())?;
        // A silent broker has to leave time for the others.
        let share = timeout / self.endpoints.len().min(3) as u32;
        let (mut failures, mut in_doubt) = (0, None);
        loop {
            let now = Instant::now();
            let endpoint = self.current();
            let connection = match self.reuse(endpoint, now) {
                Some(connection) => Ok(connection),
                None => Box::pin(connect(endpoint, deadline.min(now + share.min(CONNECT_TIMEOUT)))).await,
            };
            failures += 1;
            let (error, may_retry) = match connection {
                Ok(connection) => {
                    let patience = if request.retry == Retry::NoEffect { timeout } else { share };
                    // An exchange has its wait in its body, so that begins anew.
                    let end = if request.body.is_empty() {
                        deadline.min(wait_end.max(now) + patience)
                    } else {
                        deadline.min(now + patience) + request.wait
                    };
                    match self.attempt(connection, &request, wait_end - now, end).await {
                        Err(error) if error.is_transient || error.code == "bad_response" => {
                            let may_retry = match request.retry {
                                Retry::Never => false,
                                Retry::NoEffect => error.is_unserved(),
                                Retry::Transient => error.is_transient,
                            };
                            (in_doubt.insert(error).clone(), may_retry)
                        }
                        result => return result,
                    }
                }
                Err(error) => {
                    let may_retry =
                        error.is_transient && request.retry != Retry::Never || !self.have_all_failed(failures);
                    // `unreachable` would promise that nothing was sent.
                    (in_doubt.clone().unwrap_or(error), may_retry)
                }
            };
            if !error.is_about_owner() {
                self.fail_over(endpoint);
            }
            let pause = self.backoff(failures, &error);
            if !may_retry || pause >= deadline - Instant::now() {
                return Err(error);
            }
            sleep(pause).await;
        }
    }

    async fn attempt(
        &self,
        mut connection: Connection,
        request: &Request<'_>,
        wait: Duration,
        deadline: Instant,
    ) -> Result<Bytes> {
        if request.body.is_empty() {
            connection
                .send(&format!("{}&wait={}&timeout={}", request.route, !wait.is_zero(), wait.as_millis() + 1), &[]);
        } else {
            connection.send(request.route, request.body);
        }
        let is_movable = request.is_movable || (request.retry != Retry::NoEffect && !request.wait.is_zero());
        let endpoint = Arc::clone(&connection.endpoint);
        let result = tokio::select! {
            biased;
            result = timeout_at(deadline, connection.response()) => result.map_err(|_| Error::silent())?,
            () = self.until_silent(&endpoint, POPS_SILENCE), if is_movable => return Err(Error::silent()),
        };
        self.release(connection, &result);
        result
    }

    /// Sends an empty batch of calls, and returns whether there was any response.
    pub async fn ping(&self, endpoint: &Arc<Endpoint>) -> bool {
        let connected = match self.reuse(endpoint, Instant::now()) {
            Some(connection) => Ok(connection),
            None => endpoint.connect().await,
        };
        let Ok(mut connection) = connected else { return false };
        connection.send("ephemeral/requests", br#"{"requests":[]}"#);
        let result = connection.response().await;
        self.release(connection, &result);
        result.err().is_none_or(|error| error.status.is_some())
    }

    fn release(&self, connection: Connection, result: &Result<Bytes>) {
        let mut idle = self.idle();
        if result.as_ref().err().is_none_or(|error| error.status.is_some()) && idle.len() < CONNECTIONS_MAX {
            idle.push(connection);
        }
    }

    fn reuse(&self, endpoint: &Arc<Endpoint>, now: Instant) -> Option<Connection> {
        std::iter::from_fn(|| self.idle().pop())
            .find(|connection| Arc::ptr_eq(&connection.endpoint, endpoint) && connection.is_reusable(now))
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) async fn connect(endpoint: &Arc<Endpoint>, deadline: Instant) -> Result<Connection> {
    let result = timeout_at(deadline, endpoint.connect()).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    result.map_err(|error| Error {
        // That is how TLS fails, as on a certificate that is not trusted.
        is_transient: error.kind() != ErrorKind::InvalidData,
        ..Error::new("unreachable", format!("{}: {error}", endpoint.url))
    })
}
