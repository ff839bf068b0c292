//! Ends a connection that has fallen silent while the server answers on others, as when a proxy holds it. TCP's keepalive
//! does not notice that, because the proxy's kernel answers the probes.
//!
//! A statement may also be silent because it is slow or waits for a lock, so the server is asked first. Its process is ended
//! too: that may have locks, or get the statement much later. The statements of the connection fail as with any that is lost.

use std::{cell::Cell, rc::Rc};

use tokio_postgres::types::Type;

use super::{
    buffers::MessageSizes,
    session::{QueryError, Session, Sql},
};
use crate::queries::values::get;

const LOG_TARGET: &str = "queen_store::postgres::silence";

/// For how many checks of the [watch](super::watch) a connection may be silent: five seconds. Checks are counted rather than
/// time, so that a pause of this process or of the whole server does not count.
const SILENT_CHECKS_MAX: u32 = 10;

/// Whether the server is working for this process. Behind a pooler the process is unknown, so any slow statement counts.
const IS_WORKING: Sql = Sql {
    text: "SELECT EXISTS (SELECT FROM pg_stat_activity
        WHERE datname = current_database() AND usename = session_user AND wait_event_type IS DISTINCT FROM 'Client'
        AND coalesce(pid = $1, query_start < clock_timestamp() - interval '4 s'))",
    types: &[Type::INT4],
};
const END_PROCESS: Sql = Sql {
    text: "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE pid = $1 AND usename = session_user AND wait_event_type = 'Client'",
    types: &[Type::INT4],
};
/// Ends the processes of brokers that hold up others while they wait for their own client. That client may be a connection
/// that was cut behind a pooler, or a broker that is paused or gone.
const END_BLOCKERS: Sql = Sql {
    text: "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE usename = session_user AND application_name ~ '^queen (commit|change)' AND wait_event_type = 'Client'
        AND state_change < clock_timestamp() - interval '4 s'
        AND pid IN (SELECT unnest(pg_blocking_pids(pid)) FROM pg_stat_activity
            WHERE datname = current_database() AND wait_event_type = 'Lock')",
    types: &[],
};

/// Whether a connection gets on. Its socket and its session share this.
#[derive(Default)]
pub(crate) struct Progress {
    /// The number of statements that wait for their answer.
    waiting: Cell<u32>,
    silent_checks: Cell<u32>,
    pub(crate) sizes: MessageSizes,
}

/// Counts as a statement that waits, until it is dropped.
pub(crate) struct Waiting<'a>(&'a Progress);

impl Progress {
    pub(crate) fn wait(&self) -> Waiting<'_> {
        self.waiting.set(self.waiting.get() + 1);
        Waiting(self)
    }

    /// Notes that the other side has sent or taken bytes.
    pub(crate) fn note_traffic(&self) {
        self.silent_checks.set(0);
    }

    fn count_check(&self) {
        self.silent_checks.set(if self.waiting.get() > 0 { self.silent_checks.get() + 1 } else { 0 });
    }

    fn is_silent(&self) -> bool {
        self.silent_checks.get() >= SILENT_CHECKS_MAX
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.set(self.0.waiting.get() - 1);
    }
}

/// Checks all `sessions`, now that the server has answered on `watch`.
pub(crate) async fn end_silent(watch: &Session, sessions: &[Rc<Session>]) -> Result<(), QueryError> {
    sessions.iter().for_each(|session| session.progress().count_check());
    let is_silent = |session: &&Rc<Session>| session.progress().is_silent();
    if !sessions.iter().any(|session| is_silent(&session)) {
        return Ok(());
    }
    if !watch.query(&END_BLOCKERS, &[]).await?.is_empty() {
        tracing::warn!(
            target: LOG_TARGET,
            "ended a transaction in PostgreSQL that held up others while its broker was silent"
        );
    }
    for session in sessions.iter().filter(is_silent) {
        let process = session.process();
        let rows = watch.query(&IS_WORKING, &[&process]).await?;
        if rows.first().map_or(Ok(true), |row| get(row, 0))? {
            // An answer that is about to come gets a second to arrive.
            session.progress().silent_checks.update(|checks| checks.min(SILENT_CHECKS_MAX - 2));
        } else if is_silent(&session) {
            tracing::warn!(
                target: LOG_TARGET,
                "closed a connection to PostgreSQL that was silent while the server answered on others"
            );
            session.cut();
            watch.query(&END_PROCESS, &[&process]).await?;
        }
    }
    Ok(())
}
