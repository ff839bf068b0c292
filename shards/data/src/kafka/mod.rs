//! Kafka's clients: their port, their connections and the handlers of their requests.
//!
//! A connection stays on the shard that has accepted it. [`connection`] cuts its bytes into frames and keeps the
//! responses in order, [`handlers`] serves each frame, and [`topics`] has the shard's copies of the topics in use. The
//! rules are in `queen_kafka`, and the records in the log of the store role.

mod client;
mod connection;
mod handlers;
mod topics;

use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
    fmt, io,
    net::IpAddr,
    rc::Rc,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use queen_auth::Authenticator;
use queen_ephemeral::Millis;
use queen_kafka::cluster::Cluster;
use queen_runtime::{self as rt, TcpListener, TcpStream};

use self::{connection::RequestMemory, topics::Topics};
use crate::{
    net::{listener::OpenPort, stream::Stream},
    shard::{Shard, config::KafkaConfig, metrics::KafkaObservation, node::Auth},
};

/// A shard logs at most one warning of each kind for an address within this time, and at most [`WARNINGS_MAX`] in all.
const WARNING_INTERVAL_MS: u64 = 60_000;
const WARNINGS_MAX: usize = 100;

/// What the Kafka connections of a shard share.
pub(crate) struct Kafka {
    shard: Rc<Shard>,
    config: Arc<KafkaConfig>,
    topics: Rc<Topics>,
    authenticator: Option<RefCell<Authenticator>>,
    memory: Rc<RequestMemory>,
    /// The number of partitions in all fetch sessions.
    session_partitions: Cell<usize>,
    /// The warnings that were logged lately, and when they are forgotten.
    warnings: RefCell<HashSet<(IpAddr, &'static str)>>,
    warnings_until_ms: Cell<Millis>,
    counters: RefCell<KafkaObservation>,
}

impl Kafka {
    /// `None` if the node does not serve Kafka's clients.
    pub(crate) fn new(shard: &Rc<Shard>) -> Option<Rc<Self>> {
        let config = shard.node.config.kafka.clone()?;
        Some(Rc::new(Self {
            shard: Rc::clone(shard),
            topics: Topics::new(Rc::clone(shard), config.default_partitions),
            authenticator: shard.node.auth.as_ref().map(Auth::authenticator).map(RefCell::new),
            memory: RequestMemory::new(config.max_buffered_bytes as usize / shard.lanes.shards()),
            session_partitions: Cell::new(0),
            warnings: RefCell::default(),
            warnings_until_ms: Cell::new(0),
            counters: RefCell::default(),
            config,
        }))
    }

    /// Starts to accept connections.
    pub(crate) fn open(self: &Rc<Self>) -> io::Result<OpenPort> {
        let kafka = Rc::clone(self);
        Ok(OpenPort::new(TcpListener::bind(self.config.listen)?, move |accepted| match accepted {
            Ok(stream) => kafka.start_connection(stream),
            Err(error) => kafka.shard.accept_failed(&error),
        }))
    }

    /// Closes the port, once the node is stopping. Connections end when their requests are answered.
    pub(crate) async fn close(&self, port: OpenPort) {
        port.close().await;
        self.topics.clear();
    }

    fn start_connection(self: &Rc<Self>, tcp: TcpStream) {
        let Ok(address) = tcp.peer_addr() else { return };
        let stream = match self.config.tls.as_ref().map(|tls| tls.accept()) {
            None => Stream::Plain(tcp),
            Some(Ok(session)) => Stream::tls(tcp, session, &[]),
            Some(Err(error)) => return tracing::error!(%error, "cannot start a TLS session"),
        };
        if self.shard.node.kafka_connections.take(1) == 0 {
            self.counters.borrow_mut().connections_refused += 1;
            return self.warn(address.ip(), "refused a Kafka connection", "QUEEN_KAFKA_MAX_CONNECTIONS is reached");
        }
        self.counters.borrow_mut().connections += 1;
        let kafka = Rc::clone(self);
        rt::spawn_local(async move {
            connection::serve(&kafka, stream, address).await;
            kafka.counters.borrow_mut().connections -= 1;
            kafka.shard.node.kafka_connections.give(1);
        })
        .detach();
    }

    /// The live brokers.
    fn cluster(&self) -> Cluster {
        Cluster::new(self.config.node.clone(), [])
    }

    pub(crate) fn connections(&self) -> u64 {
        self.counters.borrow().connections
    }

    pub(crate) fn observe(&self) -> KafkaObservation {
        KafkaObservation { buffered_bytes: self.memory.used() as u64, ..self.counters.borrow().clone() }
    }

    /// Logs what a client does wrong, because many clients only show a timeout. They also retry without end, so
    /// repetitions are left out.
    fn warn(&self, from: IpAddr, event: &'static str, reason: impl fmt::Display) {
        let (mut warnings, now_ms) = (self.warnings.borrow_mut(), self.shard.now_ms());
        if now_ms >= self.warnings_until_ms.get() {
            warnings.clear();
            self.warnings_until_ms.set(now_ms + WARNING_INTERVAL_MS);
        }
        if warnings.len() < WARNINGS_MAX && warnings.insert((from, event)) {
            tracing::warn!(%from, "{event}: {reason}");
        }
    }
}

/// The time in milliseconds since 1970.
fn unix_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

/// 64 random bits.
fn random() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    // Every `RandomState` has other keys, which derive from the system's random numbers.
    RandomState::new().hash_one(())
}
