#![doc = include_str!("../README.md")]

mod brokers;
mod calls;
mod connection;
mod error;
mod json;
mod options;
mod queues;
mod response;
mod serve;
mod silence;
mod workers;

use std::sync::{Arc, atomic::AtomicBool};

pub use error::{Error, WorkerError};
pub use options::{Call, Config, Pop, PopEphemeral, Push, PushEphemeral, Serve, Work};
pub use queues::Message;
pub use serve::Request;
/// The version that [`Config::tls`] takes.
pub use tokio_rustls::rustls;

type Result<T, E = Error> = std::result::Result<T, E>;

/// A client of one broker or cluster, for use on one tokio runtime. Clones share its connections, which close with the
/// last of them.
#[derive(Clone)]
pub struct Client {
    brokers: Arc<brokers::Brokers>,
    calls: Arc<calls::Calls>,
    is_stopping: Arc<AtomicBool>,
    warned_queues: Arc<queues::WarnedQueues>,
}

impl Client {
    /// Takes a URL or a [`Config`], and connects at the first use. A malformed URL or token is `invalid_input`.
    pub fn new(config: impl Into<Config>) -> Result<Self> {
        let brokers = Arc::new(brokers::Brokers::new(config.into())?);
        Ok(Self {
            brokers,
            calls: Arc::new(calls::Calls::new()),
            is_stopping: Arc::default(),
            warned_queues: Arc::default(),
        })
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Client").finish_non_exhaustive()
    }
}
