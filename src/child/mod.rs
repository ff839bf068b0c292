//! Runs the facade `queen-kafka` as a child of the broker (`QUEEN_KAFKA_EMBEDDED`), and restarts it when it ends.
//!
//! `launch` says what is started and with which environment, `supervisor` is the thread that starts and stops it, and
//! `output` brings its lines into the broker's log. `serve` holds the [`Child`].

mod audit;
mod backoff;
mod launch;
mod output;
mod supervisor;

use std::{
    io,
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use crossbeam_channel::{Sender, unbounded};
use queen_data::Node;

pub use self::{audit::AUDIT_MARK, launch::Binary};
use self::{
    launch::Launch,
    output::Output,
    supervisor::{Event, Supervisor},
};
use crate::{settings::Settings, signals::Stop};

const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// Why the broker cannot have a child.
#[derive(Debug, thiserror::Error)]
pub enum ChildError {
    /// The facade's program cannot be run.
    #[error("QUEEN_KAFKA_BIN: {path:?} {fault}; set it to the program queen-kafka, or leave it unset")]
    Binary {
        /// Where it was expected.
        path: PathBuf,
        /// What is wrong there.
        fault: &'static str,
    },
    /// A thread or a pipe cannot be made.
    #[error("cannot supervise the facade: {0}")]
    Supervise(#[from] io::Error),
}

/// The supervised facade. Dropping this stops it, and waits until its process group is gone.
pub struct Child {
    stopper: Stopper,
    thread: Option<JoinHandle<()>>,
    /// Where it listens, unless the kernel chooses the port.
    port: Option<SocketAddr>,
}

impl Child {
    /// Prepares a facade for the broker that has bound `address`. It does not run yet.
    ///
    /// # Errors
    /// [`ChildError::Supervise`].
    pub fn new(binary: Binary, settings: &Settings, address: SocketAddr, node: Arc<Node>) -> Result<Self, ChildError> {
        let required_by =
            settings.users.enabled.then_some("QUEEN_USERS").or(settings.jwt.enabled.then_some("JWT_ENABLED"));
        if let Some(setting) = required_by.filter(|_| settings.facade.token.is_none() && settings.kafka.sasl.is_empty())
        {
            tracing::warn!(
                "{setting} is true, but neither QUEEN_TOKEN nor QUEEN_KAFKA_SASL=plain is set: every produce and fetch of the facade will be answered 401"
            );
        }
        let (events, inbox) = unbounded();
        let supervisor = Supervisor {
            launch: Launch::new(binary, settings, address),
            grace: Duration::from_millis(settings.facade.shutdown_grace_ms),
            output: Output::start()?,
            events: events.clone(),
            inbox,
            node,
        };
        let stopper = Stopper { events, stopped: Stop::default() };
        let stopped = stopper.stopped.clone();
        // The kernel sends the parent-death signal when the thread that has spawned a process ends. This one outlives it.
        let thread = thread::Builder::new().name("queen-child".into()).spawn(move || {
            queen_runtime::become_helper();
            supervisor.run();
            stopped.set();
        })?;
        let port = settings.kafka.listen.filter(|address| address.port() != 0);
        let port = port.map(|address| launch::reachable(address, launch::has_ipv6_loopback));
        Ok(Self { stopper, thread: Some(thread), port })
    }

    /// Starts the facade.
    pub fn start(&self) {
        self.stopper.send(Event::Start);
    }

    /// Whether the facade's port takes connections, as far as that can be known. This blocks.
    #[must_use]
    pub fn listens(&self) -> bool {
        self.port.is_none_or(|address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok())
    }

    /// What stops the facade from an executor.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.stopper.send(Event::Stop);
        // A panic of the thread has ended the process.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Stops the facade without blocking.
#[derive(Clone)]
pub struct Stopper {
    events: Sender<Event>,
    stopped: Stop,
}

impl Stopper {
    /// Stops the facade for good, and waits until it has ended.
    pub async fn stop(self) {
        self.send(Event::Stop);
        self.stopped.wait().await;
    }

    fn send(&self, event: Event) {
        // Nobody listens once the facade has stopped for good.
        let _ = self.events.send(event);
    }
}
