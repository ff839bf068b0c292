//! Fetches the issuer's signing keys, on a thread of its own that no data shard waits for.
//!
//! It fetches at the start, then at intervals, whenever a shard gets a token whose key it does not know, and with
//! growing pauses after a failure. The keys go to [`SharedKeys`]. If a fetch fails, the last ones stay in use. Started
//! by `auth`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use queen_auth::{KeySet, KeySetError, SharedKeys};
use queen_runtime::LogLimit;
use rustls::pki_types::CertificateDer;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Error, Timeout};

/// The largest response that is read, in bytes. A set of two keys has one or two thousand.
const BODY_BYTES_MAX: u64 = 1 << 20;

/// A failure that persists is logged again after this time.
const WARN_AGAIN_AFTER: Duration = Duration::from_secs(10 * 60);

/// How many redirects are followed.
const REDIRECTS_MAX: u32 = 3;

/// The timeouts of a fetch, and when the next one is due.
#[derive(Clone, Copy, Debug)]
struct Timing {
    connect_max: Duration,
    fetch_max: Duration,
    refresh: Duration,
    backoff_min: Duration,
    backoff_max: Duration,
}

impl Timing {
    const DEFAULT: Self = Self {
        connect_max: Duration::from_secs(3),
        fetch_max: Duration::from_secs(10),
        refresh: Duration::from_secs(5 * 60),
        backoff_min: Duration::from_secs(1),
        backoff_max: Duration::from_secs(60),
    };
}

/// The thread that fetches. Dropping this ends it, without waiting for a fetch under way: the thread ends after that,
/// or with the process.
#[derive(Debug)]
pub struct Fetcher {
    stop: Arc<AtomicBool>,
    thread: Thread,
}

impl Fetcher {
    /// Starts to fetch `url` into `shared`.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub fn start(url: Uri, shared: Arc<SharedKeys>) -> io::Result<Self> {
        Self::start_with_timing(url, shared, Timing::DEFAULT)
    }

    fn start_with_timing(url: Uri, shared: Arc<SharedKeys>, timing: Timing) -> io::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let running = thread::Builder::new().name("queen-jwks".into()).spawn({
            let shared = Arc::clone(&shared);
            move || {
                queen_runtime::become_helper();
                run(&Source::new(url, timing), &shared, timing, &stopped);
            }
        })?;
        let thread = running.thread().clone();
        shared.set_fetcher(thread.clone());
        Ok(Self { stop, thread })
    }
}

impl Drop for Fetcher {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

fn run(source: &Source, shared: &SharedKeys, timing: Timing, stop: &AtomicBool) {
    let mut due = Instant::now();
    let mut backoff = None;
    let logged = LogLimit::<8>::per(WARN_AGAIN_AFTER);
    while !stop.load(Ordering::Acquire) {
        let left = due.saturating_duration_since(Instant::now());
        if !left.is_zero() && !shared.is_fetch_wanted() {
            thread::park_timeout(left);
            continue;
        }
        let pause = match source.fetch() {
            Ok(keys) => {
                let count = keys.len();
                let changed = shared.replace(keys, now_s());
                logged.reset();
                if backoff.take().is_some() || changed {
                    tracing::info!("fetched {count} signing keys from {}", source.name);
                }
                timing.refresh
            }
            Err(error) => {
                shared.note_failure(now_s());
                let pause = backoff.map_or(timing.backoff_min, |pause: Duration| (pause * 2).min(timing.backoff_max));
                backoff = Some(pause);
                let reason = error.to_string();
                if logged.admits_about(&reason) {
                    tracing::warn!("cannot fetch signing keys from {}: {reason}", source.name);
                }
                pause
            }
        };
        due = Instant::now() + pause;
    }
}

/// Seconds since 1970.
fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Why a fetch failed. No text contains the URL, because its query may hold a secret.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("unknown host")]
    Host,
    #[error("no connection within {} s", .0.as_secs_f32())]
    Connect(Duration),
    #[error("no answer within {} s", .0.as_secs_f32())]
    Slow(Duration),
    #[error("the issuer answered with status {0}")]
    Status(u16),
    #[error("more than {REDIRECTS_MAX} redirects")]
    Redirects,
    #[error("a redirect from https to http")]
    Downgrade,
    #[error("the response is larger than {BODY_BYTES_MAX} bytes")]
    TooLarge,
    #[error("{0}")]
    Io(io::Error),
    #[error("{0}")]
    Tls(rustls::Error),
    #[error("the response is not valid HTTP")]
    Protocol,
    #[error("{0}")]
    Keys(#[from] KeySetError),
}

/// The URL of the keys, and the HTTP client that fetches them.
struct Source {
    url: Uri,
    /// The URL without its query, for the log.
    name: String,
    agent: Agent,
    timing: Timing,
}

impl Source {
    /// Makes a source. Over https, the system's roots have to vouch for the issuer.
    fn new(url: Uri, timing: Timing) -> Self {
        let roots = if is_encrypted(&url) { queen_trust::system_authorities() } else { Vec::new() };
        Self::trusting(roots, url, timing)
    }

    fn trusting(roots: Vec<CertificateDer<'static>>, url: Uri, timing: Timing) -> Self {
        let roots = roots.iter().map(|root| Certificate::from_der(root).to_owned());
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::from(roots))
            .unversioned_rustls_crypto_provider(queen_trust::provider());
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .https_only(is_encrypted(&url))
            .proxy(None)
            .max_redirects(REDIRECTS_MAX)
            .max_idle_connections(0)
            .timeout_connect(Some(timing.connect_max))
            .timeout_global(Some(timing.fetch_max));
        let host = url.authority().map_or("", |authority| authority.as_str());
        let name = format!("{}://{host}{}", url.scheme_str().unwrap_or_default(), url.path());
        Self { agent: config.build().new_agent(), url, name, timing }
    }

    fn fetch(&self) -> Result<KeySet, FetchError> {
        let body = self.get().map_err(|error| match error {
            Error::HostNotFound => FetchError::Host,
            Error::Timeout(Timeout::Connect) => FetchError::Connect(self.timing.connect_max),
            Error::Timeout(_) => FetchError::Slow(self.timing.fetch_max),
            Error::StatusCode(status) => FetchError::Status(status),
            Error::TooManyRedirects => FetchError::Redirects,
            Error::RequireHttpsOnly(_) => FetchError::Downgrade,
            Error::BodyExceedsLimit(_) => FetchError::TooLarge,
            Error::Io(error) => FetchError::Io(error),
            Error::Rustls(error) => FetchError::Tls(error),
            _ => FetchError::Protocol,
        })?;
        Ok(KeySet::parse(&body)?)
    }

    fn get(&self) -> Result<Vec<u8>, Error> {
        let mut response = self.agent.get(&self.url).header("accept", "application/json").call()?;
        response.body_mut().with_config().limit(BODY_BYTES_MAX).read_to_vec()
    }
}

fn is_encrypted(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

#[cfg(test)]
mod tests;
