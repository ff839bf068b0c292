//! PostgreSQL as the [index](queen_storage::tier::index) of a bucket, through a connection on the mover's own executor.

mod index;
mod statements;

use std::{
    cell::{Cell, RefCell},
    rc::{Rc, Weak},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_channel::mpsc::{Sender, channel};
use futures_util::StreamExt;
use queen_model::health::Health;
use queen_runtime::{self as rt, Executor, ExecutorOptions, timeout};
use queen_storage::{
    outcomes::Outcomes,
    random,
    tier::{TierConfig, TierError, check::Command, index::Outcome, mover::MoverThread, reader::Reader},
};
use tokio_rustls::rustls::ClientConfig;

use crate::{
    config::PostgresConfig,
    connection::{
        access::{Access, Purpose},
        faults::Faults,
        primary::{Location, Primary},
        session::{QueryError, Session},
        tls,
    },
    error::PostgresError,
    server::Server,
};

const LOG_TARGET: &str = "queen_store::postgres::tier";

/// Nothing else watches this connection, so a call that takes longer ends it.
const CALL_TIMEOUT: Duration = Duration::from_mins(1);

/// How often the mover is told where the primary is.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the mover of a server, and a task that connects the two.
pub(crate) fn start(server: &Rc<Server>, config: TierConfig, tls: Arc<ClientConfig>) -> Option<MoverThread> {
    let (freed, mut frees) = channel(0);
    let link = Link {
        config: server.access.config.clone(),
        tls,
        outcomes: Arc::clone(&server.outcomes),
        primary: Arc::new(Mutex::new(server.access.primary.location())),
        reader: Arc::clone(&server.tier),
        freed,
    };
    let (weak, primary) = (Rc::downgrade(server), Arc::clone(&link.primary));
    rt::spawn_local(async move {
        loop {
            let (woken, Some(server)) = (timeout(FOLLOW_INTERVAL, frees.next()).await, Weak::upgrade(&weak)) else {
                return;
            };
            *primary.lock().unwrap_or_else(PoisonError::into_inner) = server.access.primary.location();
            match woken {
                Some(Some(())) => server.upkeep.note_freed(),
                Some(None) => return,
                None => {}
            }
        }
    })
    .detach();
    let started = MoverThread::start(config, Arc::clone(&server.tier), move || PostgresIndex::new(link));
    started.inspect_err(|error| tracing::error!(target: LOG_TARGET, "no thread for tiering: {error}")).ok()
}

/// Runs a command of `queen tier`, and waits for it.
pub fn run_tier_command<C: Command>(config: &PostgresConfig, command: C) -> Result<Outcome<C::Output>, PostgresError> {
    let link = Link {
        config: config.clone(),
        tls: tls::client_config(&config.tls)?,
        outcomes: Arc::new(Outcomes::new(Health::Connected)),
        primary: Arc::default(),
        reader: Arc::new(Reader::new(None)),
        freed: channel(0).0,
    };
    let run = move || async move { command.run(&PostgresIndex::new(link)).await };
    Ok(Executor::spawn("queen-tier", ExecutorOptions::default(), run)?.join()?)
}

/// What the mover shares with the store role.
struct Link {
    config: PostgresConfig,
    tls: Arc<ClientConfig>,
    outcomes: Arc<Outcomes>,
    /// Where the role has found the primary. The mover must not go on with an earlier one.
    primary: Arc<Mutex<Option<Location>>>,
    reader: Arc<Reader>,
    /// Wakes the [upkeep](crate::bodies::Upkeep) of the tables.
    freed: Sender<()>,
}

struct PostgresIndex {
    link: Link,
    /// What tells this broker's lease from another's.
    token: i64,
    session: RefCell<Option<Rc<Session>>>,
    /// [`Link::primary`] when that was opened.
    opened_for: Cell<Option<Location>>,
    /// What that has said about its server's system identifier, once it was asked.
    system: RefCell<Option<Option<String>>>,
    freed: RefCell<Sender<()>>,
}

impl PostgresIndex {
    fn new(link: Link) -> Self {
        let freed = RefCell::new(link.freed.clone());
        Self {
            link,
            token: random::number(),
            session: RefCell::default(),
            opened_for: Cell::default(),
            system: RefCell::default(),
            freed,
        }
    }

    async fn call<T>(&self, run: impl AsyncFnOnce(&Session) -> Result<T, QueryError>) -> Outcome<T> {
        let session = self.session().await?;
        match timeout(CALL_TIMEOUT, run(&session)).await {
            Some(Ok(output)) => Ok(output),
            Some(Err(QueryError::Bucket(reason))) => Err(TierError::Bucket(reason)),
            Some(Err(error)) => Err(TierError::Database(error.to_string().into())),
            None => {
                session.cut();
                Err(TierError::Database(format!("no answer within {} s", CALL_TIMEOUT.as_secs()).into()))
            }
        }
    }

    async fn session(&self) -> Outcome<Rc<Session>> {
        let Link { config, tls, outcomes, primary, .. } = &self.link;
        // The schema may be unusable, too.
        if let Health::Disconnected(reason) = outcomes.health() {
            return Err(TierError::Database(reason));
        }
        let location = *primary.lock().unwrap_or_else(PoisonError::into_inner);
        let open = self.session.borrow().clone();
        if let Some(session) = open.filter(|session| !session.is_closed() && self.opened_for.get() == location) {
            return Ok(session);
        }
        let faults = Rc::new(Faults::new(Arc::clone(outcomes)));
        let access = Access::new(config.clone(), Arc::clone(tls), faults, Primary::at(location));
        let session = access.connect(Purpose::Change).await.map_err(|error| TierError::Database(error.reason))?;
        self.opened_for.set(location);
        self.system.take();
        self.session.replace(Some(Rc::clone(&session)));
        Ok(session)
    }

    fn note_freed(&self) {
        let _is_told_already = self.freed.borrow_mut().try_send(());
    }
}
