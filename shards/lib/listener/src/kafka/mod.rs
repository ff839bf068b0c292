//! Kafka's clients: their ports, their connections and the handlers of their requests.
//!
//! A connection stays on the shard that has accepted it. [`connection`] cuts its bytes into frames and keeps the
//! responses in order, [`handlers`] serves each frame, and [`topics`] has the shard's copies of the topics in use.
//! [`groups`] coordinates consumer groups, and [`registry`] finds out which of them belong to this broker.
//! Transactions have all their state in storage, so they need only handlers. The rules are in `queen_kafka`.
//!
//! All of this is generic over a [`Host`], which is the shard that it runs on, and reaches records and offsets through
//! that host's [`Storage`] alone.

mod addresses;
mod authority;
mod checklist;
mod client;
mod config;
mod connection;
mod cut_off;
mod delays;
mod deliveries;
mod departure;
mod first_contact;
mod groups;
mod handlers;
mod hangs;
mod host;
mod logins;
mod observation;
mod open_batches;
mod pacing;
mod registry;
mod share_sessions;
mod shared;
mod signal;
pub mod storage;
#[cfg(test)]
mod tests;
mod throttle;
mod topics;
mod unknown_topics;

use std::{
    cell::RefCell,
    fmt, io,
    net::IpAddr,
    rc::Rc,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use queen_kafka::registry::View;
use queen_runtime::{self as rt, LogLimit, Notify, Task, TcpListener, TcpStream};

pub use self::{
    authority::{Authority, Verdicts},
    config::{KafkaConfig, Listener},
    delays::Limit,
    departure::Departure,
    groups::messages::{GroupAsk, GroupResult},
    host::Host,
    observation::KafkaObservation,
    shared::KafkaShared,
};
use self::{connection::RequestMemory, groups::Groups, logins::Logins, storage::Storage, topics::Topics};
use crate::net::{
    listener::{OpenPort, stamp_arrivals},
    stream::Stream,
};

const LOG_TARGET: &str = "queen_data::kafka";

/// What the Kafka connections of a shard share.
pub struct Kafka<H> {
    host: Rc<H>,
    config: Arc<KafkaConfig>,
    topics: Rc<Topics<H>>,
    groups: Groups,
    /// Tells the task that keeps this broker registered to leave.
    closing: Notify,
    memory: Rc<RequestMemory>,
    /// Present with `QUEEN_USERS`.
    logins: Option<Logins>,
    counters: RefCell<KafkaObservation>,
}

/// A shard's open Kafka ports.
pub struct KafkaPort<H> {
    kafka: Rc<Kafka<H>>,
    ports: Vec<OpenPort>,
    registration: Option<Task<()>>,
    _cut_off: Option<Task<()>>,
    _expiry: Option<Task<()>>,
    _preload: Option<Task<()>>,
}

impl<H: Host> KafkaPort<H> {
    /// Closes the ports once the node is stopping, and hands the node id back. Connections end when their requests are
    /// answered.
    pub async fn close(self) {
        for port in self.ports {
            port.close().await;
        }
        self.kafka.topics.clear();
        self.kafka.closing.notify();
        if let Some(registration) = self.registration {
            registration.await;
        }
    }
}

impl<H: Host> Kafka<H> {
    /// A listener whose port is not open yet.
    pub fn new(host: H, config: Arc<KafkaConfig>) -> Rc<Self> {
        let host = Rc::new(host);
        Rc::new(Self {
            topics: Topics::new(Rc::clone(&host), config.default_partitions),
            memory: RequestMemory::new(
                [&host.shared().buffered, &host.shared().in_advance],
                host.shards(),
                Rc::clone(host.requests()),
                host.shared().reading_turns.clone(),
            ),
            groups: Groups::default(),
            closing: Notify::default(),
            logins: host.storage().users().map(|users| Logins::new(users, config.salt_seed.clone())),
            counters: RefCell::default(),
            config,
            host,
        })
    }

    /// Starts to accept connections. The first shard also starts the tasks that a node has only once.
    pub fn open(self: &Rc<Self>) -> io::Result<KafkaPort<H>> {
        let ports =
            (0..self.config.listeners.len()).map(|listener| self.open_port(listener)).collect::<io::Result<_>>()?;
        let is_first = self.host.id() == 0;
        let timing = self.config.cluster.filter(|_| is_first);
        Ok(KafkaPort {
            kafka: Rc::clone(self),
            ports,
            registration: timing.map(|timing| rt::spawn_local(Rc::clone(self).stay_registered(timing))),
            _cut_off: timing.map(|_| rt::spawn_local(Rc::clone(self).watch_for_cut_off())),
            _expiry: is_first.then(|| rt::spawn_local(Rc::clone(self).expire_groups())),
            _preload: is_first.then(|| rt::spawn_local(Rc::clone(self).preload_groups())),
        })
    }

    fn open_port(self: &Rc<Self>, listener: usize) -> io::Result<OpenPort> {
        let kafka = Rc::clone(self);
        let socket = TcpListener::bind(self.config.listeners[listener].listen)?;
        if self.host.slow_requests().is_some() {
            stamp_arrivals(&socket);
        }
        Ok(OpenPort::new(socket, move |accepted| match accepted {
            Ok(stream) => kafka.start_connection(stream, listener),
            Err(error) => kafka.host.accept_failed(&error),
        }))
    }

    fn start_connection(self: &Rc<Self>, tcp: TcpStream, listener: usize) {
        let Ok(address) = tcp.peer_addr() else { return };
        let refuse = |reason| {
            self.counters.borrow_mut().connections_refused += 1;
            self.warn(address.ip(), "refused a Kafka connection", reason);
        };
        if !self.host.can_spare(&tcp) {
            return refuse("the limit of open files is nearly reached; raise it with `ulimit -n`");
        }
        let stream = match self.config.listeners[listener].tls.as_ref().map(|tls| tls.accept()) {
            None => Stream::Plain(tcp),
            Some(Ok(session)) => Stream::tls(tcp, session, &[]),
            Some(Err(error)) => return tracing::error!(target: LOG_TARGET, %error, "cannot start a TLS session"),
        };
        if self.shared().connections.take(1) == 0 {
            return refuse("QUEEN_KAFKA_MAX_CONNECTIONS is reached");
        }
        self.counters.borrow_mut().connections += 1;
        let kafka = Rc::clone(self);
        rt::spawn_local(async move {
            connection::serve(&kafka, stream, address, listener).await;
            kafka.counters.borrow_mut().connections -= 1;
            kafka.shared().connections.give(1);
        })
        .detach();
    }

    /// The shard that it runs on.
    pub fn host(&self) -> &H {
        &self.host
    }

    fn storage(&self) -> &H::Storage {
        self.host.storage()
    }

    fn shared(&self) -> &KafkaShared {
        self.host.shared()
    }

    fn view(&self) -> Arc<View> {
        self.shared().view.load_full()
    }

    /// The number of open connections on this shard.
    pub fn connections(&self) -> u64 {
        self.counters.borrow().connections
    }

    /// This shard's figures for the metrics.
    pub fn observe(&self) -> KafkaObservation {
        let view = self.view();
        let nodes = if self.host.id() == 0 && self.host.now_ms() < view.lease_ms.end {
            view.cluster.nodes().len() as u64
        } else {
            0
        };
        KafkaObservation { nodes, buffered_bytes: self.memory.used() as u64, ..self.counters.borrow().clone() }
    }

    /// Logs what a client does wrong, because many clients only show a timeout. They also retry without end, so
    /// repetitions are left out.
    fn warn(&self, from: impl Into<Option<IpAddr>>, event: &'static str, reason: impl fmt::Display) {
        // One for the process, because a client's connections land on all shards.
        static LOGGED: LogLimit<100> = LogLimit::per(Duration::from_mins(1));
        let from = from.into();
        if LOGGED.admits_about((from, event)) {
            tracing::warn!(target: LOG_TARGET, from = from.map(tracing::field::display), "{event}: {reason}");
        }
    }
}

/// The time in milliseconds since 1970.
pub fn unix_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}
