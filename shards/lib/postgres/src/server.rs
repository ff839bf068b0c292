//! The state that all tasks share, and how they get a connection.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use futures_channel::mpsc::UnboundedSender;
use queen_contracts::{Features, store::Declaration};
use queen_model::{encryption::KeyRing, health::Health};
use queen_runtime as rt;
use queen_storage::{outcomes::Outcomes, tier::reader::Reader};

use crate::{
    bodies::{Upkeep, direct::DirectWrites, pack::Packing},
    commits::{lane::Lanes, write_check::CommitSize},
    connection::{
        access::{Access, Purpose},
        buffers,
        dial::ConnectError,
        observations,
        pool::{Pool, PooledSession},
        session::Session,
    },
    maintainer::Call,
    queries::{housekeeping::Sweep, kafka_transactions, safe_time::SafeTime},
    recovery::BACKOFF_MIN,
};

/// Connections for loads: two, so that one long load does not hold up all others.
pub(crate) const LOADERS: usize = 2;

/// How long to retry at the server's connection limit while no open connection can be shared.
const CONNECTION_LIMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that all tasks share.
pub(crate) struct Server {
    pub(crate) access: Access,
    pub(crate) pool: Pool,
    pub(crate) local_declarations: Vec<Declaration>,
    /// The features that a new schema gets.
    pub(crate) features: Features,
    pub(crate) keys: KeyRing,
    pub(crate) tier: Arc<Reader>,
    pub(crate) outcomes: Arc<Outcomes>,
    pub(crate) packing: Packing,
    pub(crate) direct: DirectWrites,
    pub(crate) lanes: RefCell<Lanes>,
    pub(crate) upkeep: Upkeep,
    pub(crate) observer: observations::Observer,
    pub(crate) safe_time: SafeTime,
    pub(crate) changer: SharedConnection,
    /// For Kafka's groups, and for its registry and the list of encryption keys. Neither may wait behind retention, nor one behind the other.
    pub(crate) kafka_groups: SharedConnection,
    pub(crate) registry: SharedConnection,
    pub(crate) transactions: kafka_transactions::Connections,
    pub(crate) loaders: [SharedConnection; LOADERS],
    pub(crate) reader: SharedConnection,
    /// For waits for the standby, behind which no other job may queue.
    pub(crate) standby: SharedConnection,
    /// The index of the connection for the next load.
    pub(crate) next_loader: Cell<usize>,
    /// Whether the schema has been usable since the start of this broker.
    pub(crate) had_schema: Cell<bool>,
    /// Whether the last check found the schema unusable.
    pub(crate) schema_is_unusable: Cell<bool>,
    /// Whether the task that retries the server is running.
    pub(crate) recovering: Cell<bool>,
    pub(crate) sweep: Cell<Sweep>,
    pub(crate) maintainer: UnboundedSender<Call>,
    /// Whether the server answered last time. It may still refuse writes.
    pub(crate) is_reachable: Cell<bool>,
    /// The size of the largest commit that failed, until a test write of that size succeeds.
    pub(crate) failed_size: Cell<CommitSize>,
    /// Tasks that wait for the server to answer.
    pub(crate) waiting: RefCell<Vec<Waker>>,
}

impl Server {
    /// Fails while the schema is unusable. Open connections are not used either, as an administrator may be restoring
    /// it.
    pub(crate) fn check_schema(&self) -> Result<(), Box<str>> {
        match self.outcomes.health() {
            Health::Disconnected(reason) if self.schema_is_unusable.get() => Err(reason),
            _ => Ok(()),
        }
    }

    /// Opens a connection. At the server's connection limit it shares an open one instead, and retries for
    /// [`CONNECTION_LIMIT_TIMEOUT`] if there is none. A failure marks the server as unreachable, and while it is
    /// unreachable this fails at once.
    pub(crate) async fn connect(self: &Rc<Self>, purpose: Purpose) -> Result<(Rc<Session>, PooledSession), Box<str>> {
        let deadline = Instant::now() + CONNECTION_LIMIT_TIMEOUT;
        loop {
            match self.outcomes.health() {
                Health::Disconnected(reason) if !self.is_reachable.get() => return Err(reason),
                _ => {}
            }
            match self.acquire(purpose).await {
                Ok(pooled) => {
                    self.pool.add(&pooled);
                    if let Some(session) = pooled.session() {
                        return Ok((session, pooled));
                    }
                }
                Err(error) if error.is_connection_limit() && Instant::now() < deadline => rt::sleep(BACKOFF_MIN).await,
                Err(error) => {
                    self.mark_unreachable(error.reason.clone());
                    self.start_recovery();
                    return Err(error.reason);
                }
            }
        }
    }

    /// Closes the shared connections whose [buffers] are too large and no longer needed. Their next job opens them again.
    pub(crate) fn close_large_connections(&self) {
        let mut kept_bytes = 0;
        let single = [&self.changer, &self.kafka_groups, &self.registry, &self.reader];
        for connection in single.into_iter().chain(&self.loaders).chain(self.transactions.all()) {
            let Some(session) = connection.pooled.borrow().as_ref().and_then(PooledSession::session) else { continue };
            let Some(bytes) = session.progress().sizes.spare_bytes() else { continue };
            // A job that holds it relies on the order of statements on one connection.
            if buffers::is_too_large(bytes, kept_bytes) && Rc::strong_count(&session) == 2 {
                connection.pooled.take();
            } else {
                kept_bytes += bytes;
            }
        }
    }

    /// A new connection, or a shared one if the server refuses another.
    pub(crate) async fn acquire(&self, purpose: Purpose) -> Result<PooledSession, ConnectError> {
        if let Some(shared) = self.pool.share() {
            return Ok(shared);
        }
        match self.access.connect(purpose).await {
            Ok(session) => Ok(PooledSession::new(session)),
            Err(error) if error.code.is_some() => self.pool.share_after_refusal(&error.reason).ok_or(error),
            Err(error) => Err(error),
        }
    }
}

/// A connection that several jobs share. The first job that needs it opens it, and opens it again when it is lost.
pub(crate) struct SharedConnection {
    pub(crate) purpose: Purpose,
    pub(crate) pooled: RefCell<Option<PooledSession>>,
    /// Whether a job is opening it.
    connecting: Cell<bool>,
    /// Jobs that wait for that.
    waiting: RefCell<Vec<Waker>>,
    /// Why the last attempt to open it failed, if it did.
    failure: RefCell<Option<Box<str>>>,
}

impl SharedConnection {
    pub(crate) fn new(purpose: Purpose) -> Self {
        Self {
            purpose,
            pooled: RefCell::default(),
            connecting: Cell::new(false),
            waiting: RefCell::default(),
            failure: RefCell::default(),
        }
    }

    pub(crate) async fn session(&self, server: &Rc<Server>) -> Result<Rc<Session>, Box<str>> {
        loop {
            server.check_schema()?;
            if let Some(session) = self.pooled.borrow().as_ref().and_then(PooledSession::session) {
                return Ok(session);
            }
            if !self.connecting.replace(true) {
                let connected = server.connect(self.purpose).await;
                *self.failure.borrow_mut() = connected.as_ref().err().cloned();
                let connected = connected.map(|(session, pooled)| {
                    *self.pooled.borrow_mut() = Some(pooled);
                    session
                });
                self.connecting.set(false);
                self.waiting.take().into_iter().for_each(Waker::wake);
                return connected;
            }
            std::future::poll_fn(|cx: &mut Context<'_>| {
                if !self.connecting.get() {
                    return Poll::Ready(());
                }
                self.waiting.borrow_mut().push(cx.waker().clone());
                Poll::Pending
            })
            .await;
            if let Some(reason) = self.failure.borrow().clone() {
                return Err(reason);
            }
        }
    }
}
