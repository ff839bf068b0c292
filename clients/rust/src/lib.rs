#![doc = include_str!("../README.md")]

mod batcher;
mod brokers;
mod calls;
mod closing;
mod connection;
mod dead_letters;
mod error;
mod json;
mod message;
mod options;
mod pushes;
mod queues;
mod response;
mod routes;
mod serve;
mod silence;
mod token;
mod transaction;
mod workers;

use std::sync::Arc;

pub use dead_letters::DeadLetter;
pub use error::{Error, WorkerError};
pub use message::Message;
pub use options::{Call, Config, DeadLetters, Pop, PopEphemeral, Push, PushEphemeral, Redrive, Schedule, Serve, Work};
pub use routes::Route;
pub use serve::Request;
/// The version that [`Config::tls`] takes.
pub use tokio_rustls::rustls;
pub use transaction::Transaction;

type Result<T, E = Error> = std::result::Result<T, E>;

/// A client of one broker or cluster, for use on one tokio runtime. Clones share its connections, which close with the
/// last of them.
#[derive(Clone)]
pub struct Client {
    brokers: Arc<brokers::Brokers>,
    calls: Arc<calls::Calls>,
    batcher: Arc<batcher::Batcher>,
    headers: Option<options::HeadersHook>,
    warned_queues: Arc<pushes::WarnedQueues>,
}

impl Client {
    /// Takes a URL or a [`Config`], and connects at the first use. A malformed URL or token is `invalid_input`.
    pub fn new(config: impl Into<Config>) -> Result<Self> {
        let config = config.into();
        let (headers, brokers) = (config.headers.clone(), Arc::new(brokers::Brokers::new(config)?));
        Ok(Self {
            batcher: Arc::new(batcher::Batcher::new(Arc::clone(&brokers))),
            brokers,
            calls: Arc::new(calls::Calls::new()),
            headers,
            warned_queues: Arc::default(),
        })
    }

    /// Appends the member `headers` behind another: a message's own, and those of the hook that have other names.
    fn append_headers(&self, out: &mut Vec<u8>, own: Option<&[(&str, &str)]>) {
        let (own, hooked) = (own.unwrap_or_default(), self.headers.as_ref().map(|hook| hook()).unwrap_or_default());
        let hooked = hooked.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let others = hooked.filter(|(name, _)| own.iter().all(|(taken, _)| taken != name));
        json::append_headers(out, own.iter().copied().chain(others));
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Client").finish_non_exhaustive()
    }
}
