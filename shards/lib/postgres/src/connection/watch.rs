//! Checks the primary twice a second on a connection of its own, so that the broker learns without a request that it
//! has ended, hangs, has become read-only, or has lost its synchronous standby. It also ends single connections that are
//! [silent](silence).
//!
//! A primary that hangs or waits for its standby closes no connection, although it may have been replaced. So the other
//! hosts are searched for as long as it does.

use std::{
    mem,
    pin::pin,
    rc::{Rc, Weak},
    time::{Duration, Instant},
};

use futures_util::future::{Either, select};
use queen_model::health::Health;
use queen_runtime::{self as rt, timeout};

use super::{
    access::{Access, Purpose},
    dial::{Address, ConnectError},
    observations::Sample,
    pool::PooledSession,
    search::{self, Wanted},
    session::{QueryError, Session, Sql},
    settings::KEEP_COMMITS_DURABLE,
    silence, standby,
};
use crate::{queries::values::get, server::Server};

const LOG_TARGET: &str = "queen_store::postgres::watch";

/// The pause between two checks, and between two searches.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long a check may take before the search begins.
const SLOW: Duration = Duration::from_millis(500);
/// How long the search may take before the database counts as unavailable.
const STALLED: Duration = Duration::from_millis(2500);

const STATUS: Sql = Sql {
    text: concat!(
        "SELECT current_setting('transaction_read_only') = 'off', current_setting('synchronous_standby_names') <> '',
        (extract(epoch FROM pg_conf_load_time()) * 1000000)::int8,
        (SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8 # c.oid::int8
                # ((SELECT oid::int8 FROM pg_database WHERE datname = current_database()) << 31)
            FROM pg_class c WHERE c.relname = 'segment' AND c.relnamespace = to_regnamespace('queen')),
        (extract(epoch FROM clock_timestamp()) * 1000000)::int8,
        current_setting('server_encoding') NOT IN ('UTF8', 'SQL_ASCII'), ",
        standby::is_replicated!()
    ),
    types: &[],
};

struct Status {
    can_write: bool,
    has_standby: bool,
    /// Whether this broker's commits wait for it.
    is_replicated: bool,
    /// When the server has read its configuration.
    configured_us: i64,
    sample: Sample,
}

/// Checks the primary until the database is dropped.
pub(crate) async fn run(server: Weak<Server>) {
    let mut watch = Watch { address: server.upgrade().and_then(|server| address_of(&server)), ..Watch::default() };
    loop {
        rt::sleep(INTERVAL).await;
        let Some(server) = server.upgrade() else { return };
        server.close_large_connections();
        // Without any connection nothing can hang, and the recovery is searching.
        if server.is_reachable.get() || !server.access.primary.sessions().is_empty() {
            watch.check(&server).await;
            if server.outcomes.health() != Health::Connected {
                server.start_recovery();
            }
        }
    }
}

#[derive(Default)]
struct Watch {
    pooled: Option<PooledSession>,
    /// Where its last connection found the primary.
    address: Option<Address>,
    configured_us: Option<i64>,
}

impl Watch {
    async fn check(&mut self, server: &Rc<Server>) {
        let Some(session) = self.session(server).await else { return };
        let checked = async {
            let status = status(&session).await?;
            if let Err(error) = silence::end_silent(&session, &server.access.primary.sessions()).await {
                tracing::debug!(target: LOG_TARGET, "silent connections are not checked: {error}");
            }
            Ok::<_, QueryError>(status)
        };
        let status = match unless_slow(checked, self.reconnect(server)).await {
            Either::Left(Ok(status)) => status,
            Either::Left(Err(_)) => return server.start_recovery(),
            Either::Right(()) => {
                self.pooled = None;
                return;
            }
        };
        if !status.can_write {
            return give_up(server, "the server has become read-only".into());
        }
        server.outcomes.set_replicated(status.is_replicated);
        if server.access.config.requires_standby && !status.is_replicated {
            return give_up(server, standby::MISSING.into());
        }
        server.observer.note(&status.sample);
        let was_reloaded =
            self.configured_us.replace(status.configured_us).is_some_and(|us| us != status.configured_us);
        if was_reloaded && !server.access.config.options.allow_lost_commits() {
            for session in server.access.primary.sessions().into_iter().filter(|session| !session.is_pooled()) {
                // If this fails, the connection keeps a value that is not `off` either.
                rt::spawn_local(async move { session.batch(KEEP_COMMITS_DURABLE).await }).detach();
            }
        }
        let Access { standby, primary, .. } = &server.access;
        if !status.has_standby {
            standby.note_none();
        } else if server.had_schema.get() && server.check_schema().is_ok() {
            let waited = unless_slow(standby.probe(&session, primary), find_successor(server)).await;
            if !matches!(waited, Either::Left(Ok(()))) {
                server.start_recovery();
            }
        }
    }

    async fn session(&mut self, server: &Rc<Server>) -> Option<Rc<Session>> {
        if let Some(session) = self.pooled.as_ref().and_then(PooledSession::session) {
            return Some(session);
        }
        match connect(server, server.acquire(Purpose::Watch)).await {
            Ok(pooled) => {
                self.follow_primary(server);
                server.pool.add(&pooled);
                self.pooled.insert(pooled).session()
            }
            Err(_) => None,
        }
    }

    /// Opens a new connection, because its own is silent.
    async fn reconnect(&mut self, server: &Rc<Server>) {
        if connect(server, server.access.connect(Purpose::Watch)).await.is_ok() {
            self.follow_primary(server);
        }
    }

    /// If another address leads to the primary now, the connections through the old one are given up. They may be silent,
    /// and nothing would check them any more.
    fn follow_primary(&mut self, server: &Server) {
        let before = mem::replace(&mut self.address, address_of(server));
        if self.address != before {
            server.access.primary.cut(|address| Some(address) == before);
        }
    }
}

fn address_of(server: &Server) -> Option<Address> {
    server.access.primary.location().map(|(address, _)| address)
}

async fn status(session: &Session) -> Result<Status, QueryError> {
    let asked = Instant::now();
    let rows = session.query(&STATUS, &[]).await?;
    let row = rows.first().ok_or_else(|| QueryError::Unavailable("the server does not tell its state".into()))?;
    let (incarnation, now_us, lacks_characters) = (get(row, 3)?, get(row, 4)?, get(row, 5)?);
    let sample = Sample { incarnation, now_us, lacks_characters, asked, arrived: Instant::now() };
    Ok(Status {
        can_write: get(row, 0)?,
        has_standby: get(row, 1)?,
        is_replicated: get(row, 6)?,
        configured_us: get(row, 2)?,
        sample,
    })
}

/// Waits for `check`. If that is slow, `remedy` runs beside it, and the first to end counts.
async fn unless_slow<T>(check: impl Future<Output = T>, remedy: impl Future<Output = ()>) -> Either<T, ()> {
    let remedy = async {
        rt::sleep(SLOW).await;
        remedy.await;
    };
    match select(pin!(check), pin!(remedy)).await {
        Either::Left((checked, _)) => Either::Left(checked),
        Either::Right(((), _)) => Either::Right(()),
    }
}

/// Waits for `search`. If that takes long, the database is unavailable for this reason until the recovery finds
/// otherwise. Jobs still go to it.
async fn report_if_stalled<T>(server: &Rc<Server>, reason: &str, search: impl Future<Output = T>) -> T {
    let mut search = pin!(search);
    if let Some(found) = timeout(STALLED, &mut search).await {
        return found;
    }
    server.outcomes.set_health(Health::Disconnected(reason.into()));
    search.await
}

/// Waits for a connection. If there is none, the server is unreachable, unless it is only full.
async fn connect<T>(
    server: &Rc<Server>,
    connecting: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, ConnectError> {
    report_if_stalled(server, "the server does not answer", connecting).await.inspect_err(|error| match error.code {
        None => give_up(server, error.reason.clone()),
        Some(_) if error.is_connection_limit() => {}
        Some(_) => server.start_recovery(),
    })
}

/// Ends when another server has replaced the primary.
async fn find_successor(server: &Rc<Server>) {
    let search = async {
        while search::find(&server.access, Purpose::Watch, Wanted::Successor).await.is_err() {
            rt::sleep(INTERVAL).await;
        }
    };
    report_if_stalled(server, standby::WAITING, search).await;
}

/// Closes all connections and starts the recovery.
fn give_up(server: &Rc<Server>, reason: Box<str>) {
    server.access.primary.cut(|_| true);
    server.mark_unreachable(reason);
    server.start_recovery();
}
