//! Chooses the broker, and sends every request but calls: pooling, deadlines, retries and failover.

use std::{
    hash::{BuildHasher, RandomState},
    io::ErrorKind,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::Semaphore,
    time::{Instant, error::Elapsed, sleep, timeout_at},
};

use crate::{
    Config, Error, Result,
    closing::Lifecycle,
    connection::{Connection, Endpoint},
    options::BrokerHook,
    silence::POPS_SILENCE,
    token::Token,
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
    /// None: its sender goes on by itself.
    Never,
    /// Those after which it has had no effect.
    #[default]
    NoEffect,
    /// Also those with an unknown outcome.
    Transient,
}

#[derive(Default)]
pub(crate) struct Request<'a> {
    /// By default, it is a POST if it has a body, and otherwise a pop.
    pub method: Option<&'a str>,
    /// The path and the query.
    pub route: &'a str,
    pub body: &'a [u8],
    pub retry: Retry,
    /// How long the broker may hold it. A pop gets what is left of that in its query.
    pub wait: Duration,
    /// That of a lease's renewal, which replaces the client's.
    pub timeout: Option<Duration>,
    /// When its time is up, if that has begun earlier.
    pub deadline: Option<Instant>,
    /// The error of an attempt that its sender has made, which may have had its effect.
    pub doubt: Option<&'a Error>,
    /// Whether it does not wait for a silent broker. That also goes for a pop that waits and can be repeated.
    pub is_movable: bool,
}

pub(crate) struct Brokers {
    pub timeout: Duration,
    pub deadline: Option<Duration>,
    pub token: Arc<Token>,
    pub lifecycle: Lifecycle,
    on_change: Option<BrokerHook>,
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
        let token = Arc::new(Token::new(config.token.take(), config.timeout)?);
        Ok(Self {
            timeout: config.timeout,
            deadline: config.deadline,
            endpoints: config
                .urls
                .iter()
                .map(|url| Endpoint::new(url, &config, Arc::clone(&token)).map(Arc::new))
                .collect::<Result<_>>()?,
            token,
            lifecycle: Lifecycle::default(),
            on_change: config.on_broker_change,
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
        if let Ok(Some(index)) = self.current.try_update(Relaxed, Relaxed, next).map(next)
            && let Some(on_change) = self.on_change.as_ref().filter(|_| self.endpoints.len() > 1)
        {
            // Its panic must not end the task that has all calls.
            let _ = catch_unwind(AssertUnwindSafe(|| on_change(&from.url, &self.endpoints[index].url)));
        }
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
        tokio::select! {
            biased;
            () = self.lifecycle.until_closed() => Err(Error::closed()),
            result = self.send_with_retries(&request) => result,
        }
    }

    async fn send_with_retries(&self, request: &Request<'_>) -> Result<Bytes> {
        let timeout = request.timeout.unwrap_or(self.timeout);
        let wait_end = Instant::now() + request.wait;
        let deadline = request.deadline.unwrap_or(wait_end + timeout);
        let too_late = || request.doubt.cloned().unwrap_or_else(Error::busy);
        if request.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(too_late());
        }
        // Waiting pops take no permit, or they could hold up the pushes that they wait for. Nor do renewals.
        let permit = self.requests.acquire_many((request.wait.is_zero() && request.timeout.is_none()).into());
        let _permit = timeout_at(deadline, permit).await.map_err(|_| too_late())?;
        // A silent broker has to leave time for the others.
        let share = timeout / self.endpoints.len().min(3) as u32;
        let (mut failures, mut in_doubt, mut has_renewed) = (0, request.doubt.cloned(), false);
        loop {
            let endpoint = self.current();
            let connection = match self.reuse(endpoint, Instant::now()) {
                Some(connection) if !self.token.is_missing() => Ok(connection),
                _ => Box::pin(self.connect_with_token(endpoint, deadline, share)).await,
            };
            let now = Instant::now();
            let (error, may_retry) = match connection {
                Ok(connection) => {
                    let patience = if request.retry == Retry::NoEffect { timeout } else { share };
                    // An exchange has its wait in its body, so that begins anew.
                    let end = if request.body.is_empty() {
                        deadline.min(wait_end.max(now) + patience)
                    } else {
                        deadline.min(now + patience) + request.wait
                    };
                    match self.attempt(connection, request, wait_end - now, end).await {
                        Err(refusal) if self.token.may_cure(&refusal) => {
                            let renewing = self.token.renew(refusal, !std::mem::replace(&mut has_renewed, true));
                            match timeout_at(deadline, Box::pin(renewing)).await.unwrap_or_else(token_is_late) {
                                Ok(()) => continue,
                                Err(error) if !error.is_transient => return Err(error),
                                Err(error) => (error, request.retry != Retry::Never),
                            }
                        }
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
                    (error, may_retry)
                }
            };
            if !error.is_about_owner() {
                self.fail_over(endpoint);
            }
            // `unreachable` would promise that nothing was sent.
            let error = in_doubt.clone().unwrap_or(error);
            failures += 1;
            let pause = self.backoff(failures, &error);
            if !may_retry || pause >= deadline - Instant::now() {
                return Err(error);
            }
            sleep(pause).await;
        }
    }

    /// Gets the first token if that is missing, and then connects within a share of the time.
    async fn connect_with_token(
        &self,
        endpoint: &Arc<Endpoint>,
        deadline: Instant,
        share: Duration,
    ) -> Result<Connection> {
        if self.token.is_missing() {
            timeout_at(deadline, self.token.replace(0)).await.unwrap_or_else(token_is_late)?;
        }
        connect(endpoint, deadline.min(Instant::now() + share.min(CONNECT_TIMEOUT))).await
    }

    async fn attempt(
        &self,
        mut connection: Connection,
        request: &Request<'_>,
        wait: Duration,
        deadline: Instant,
    ) -> Result<Bytes> {
        if request.method.is_none() && request.body.is_empty() {
            let route = format!("{}&wait={}&timeout={}", request.route, !wait.is_zero(), wait.as_millis() + 1);
            connection.send("GET", &route, &[]);
        } else {
            connection.send(request.method.unwrap_or("POST"), request.route, request.body);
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
        connection.send("POST", "ephemeral/requests", br#"{"requests":[]}"#);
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

    pub fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn token_is_late(_: Elapsed) -> Result<()> {
    Err(Error::new("token_unavailable", "the token's function has not returned in time"))
}

pub(crate) async fn connect(endpoint: &Arc<Endpoint>, deadline: Instant) -> Result<Connection> {
    let result = timeout_at(deadline, endpoint.connect()).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    result.map_err(|error| Error {
        // That is how TLS fails, as on a certificate that is not trusted.
        is_transient: error.kind() != ErrorKind::InvalidData,
        ..Error::new("unreachable", format!("{}: {error}", endpoint.url))
    })
}
