//! Ends a connection that has fallen silent while the server answers on others, as when a proxy holds it. TCP's keepalive
//! does not notice that, because the proxy's kernel answers the probes.
//!
//! A statement may also be silent because it is slow or waits for a lock, so the server is asked first. Its process is ended
//! too: that may have locks, or get the statement much later. The statements of the connection fail as with any that is lost.

use std::{cell::Cell, rc::Rc, time::Duration};

use futures_util::future::{try_join, try_join_all};
use queen_runtime::LogLimit;
use tokio_postgres::{Row, types::Type};

use super::{
    buffers::MessageSizes,
    session::{QueryError, Session, Sql},
};
use crate::queries::values::get;

const LOG_TARGET: &str = "queen_store::postgres::silence";

/// For how many checks of the [watch](super::watch) a connection may be silent: from 1.5 to 5 seconds. Checks are counted rather
/// than time, so that a pause of this process or of the whole server does not count.
const SILENT_CHECKS_MIN: u64 = 3;
const SILENT_CHECKS_MAX: u64 = 10;

/// It gets one more check for each this many bytes of its statements, which may still be in the buffers of a slow link.
pub(super) const BYTES_PER_CHECK: u64 = 16 * 1024;

/// The server is asked at this many checks in a row, so that an answer that has just left it has time to arrive.
const ASKED_CHECKS: u64 = 2;

/// Tells [`END_BLOCKERS`] that a transaction's statements may take long to arrive.
pub(super) const MARK_LARGE: &str = "SELECT pg_advisory_xact_lock_shared(1366648190, 0)";

/// Whether the server is working for this process. Behind a pooler the process is unknown, so any slow statement counts.
const IS_WORKING: Sql = Sql {
    text: "SELECT EXISTS (SELECT FROM pg_stat_activity
        WHERE datname = current_database() AND usename = session_user AND wait_event_type IS DISTINCT FROM 'Client'
        AND coalesce(pid = $1, query_start < clock_timestamp() - interval '400 ms'))",
    types: &[Type::INT4],
};
const END_PROCESS: Sql = Sql {
    text: "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE pid = $1 AND usename = session_user AND wait_event_type = 'Client'",
    types: &[Type::INT4],
};
/// Ends the processes of brokers that hold up others while they wait for their own client. That client may be a connection
/// that was cut behind a pooler, or a broker that is paused or gone.
///
/// Returns whether each was ended, its id, its role and this broker's. It is null for those that this role may not end, and for
/// those whose state it may not see.
const END_BLOCKERS: Sql = Sql {
    text: "SELECT CASE WHEN a.state IS NOT NULL AND (NOT r.rolsuper OR current_setting('is_superuser')::bool)
                AND (pg_has_role(r.oid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE'))
            THEN pg_terminate_backend(a.pid) END, a.pid, quote_ident(r.rolname), r.rolsuper, quote_ident(current_user)
        FROM pg_stat_activity a JOIN pg_roles r ON r.oid = a.usesysid
        WHERE a.datname = current_database() AND a.application_name ~ '^queen (commit|change)'
        AND (a.state IS NULL OR a.wait_event_type = 'Client' AND a.state_change < clock_timestamp() - CASE
            WHEN a.pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND classid = 1366648190) THEN interval '4 s'
            ELSE interval '1 s' END)
        AND a.pid IN (SELECT unnest(pg_blocking_pids(pid)) FROM pg_locks WHERE NOT granted)",
    types: &[],
};

static UNENDED_LOG: LogLimit = LogLimit::per(Duration::from_mins(1));

/// Whether a connection gets on. Its socket and its session share this.
#[derive(Default)]
pub(crate) struct Progress {
    /// The number of statements that wait for their answer.
    waiting: Cell<u32>,
    silent_checks: Cell<u64>,
    /// At how many of the last checks in a row the server was not working for it.
    idle_checks: Cell<u64>,
    /// All that was written, and how much of that is known to have reached the server.
    sent_bytes: Cell<u64>,
    arrived_bytes: Cell<u64>,
    pub(crate) sizes: MessageSizes,
}

/// Counts as a statement that waits, until it is dropped.
pub(crate) struct Waiting<'a> {
    progress: &'a Progress,
    sent_before_bytes: u64,
}

impl Progress {
    pub(crate) fn wait(&self) -> Waiting<'_> {
        self.waiting.set(self.waiting.get() + 1);
        Waiting { progress: self, sent_before_bytes: self.sent_bytes.get() }
    }

    pub(crate) fn note_sent(&self, bytes: usize) {
        self.sent_bytes.update(|sent| sent + bytes as u64);
    }

    /// Notes that the other side has sent or taken bytes.
    pub(crate) fn note_traffic(&self) {
        self.silent_checks.set(0);
        self.idle_checks.set(0);
    }

    fn count_check(&self) {
        self.silent_checks.set(if self.waiting.get() > 0 { self.silent_checks.get() + 1 } else { 0 });
    }

    /// Whether it is time to ask the server.
    fn is_silent(&self) -> bool {
        self.silent_checks.get() + ASKED_CHECKS > SILENT_CHECKS_MIN
    }

    fn is_stalled(&self) -> bool {
        let checks = SILENT_CHECKS_MIN + (self.sent_bytes.get() - self.arrived_bytes.get()) / BYTES_PER_CHECK;
        self.idle_checks.get() >= ASKED_CHECKS && self.silent_checks.get() >= checks.min(SILENT_CHECKS_MAX)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Progress { waiting, sent_bytes, arrived_bytes, .. } = self.progress;
        waiting.update(|waiting| waiting - 1);
        let bytes = if waiting.get() == 0 { sent_bytes.get() } else { self.sent_before_bytes };
        arrived_bytes.update(|arrived| arrived.max(bytes));
    }
}

/// Checks all `sessions`, now that the server has answered on `watch`.
pub(crate) async fn end_silent(watch: &Session, sessions: &[Rc<Session>]) -> Result<(), QueryError> {
    sessions.iter().for_each(|session| session.progress().count_check());
    let is_silent = |session: &&Rc<Session>| session.progress().is_silent();
    if !sessions.iter().any(|session| is_silent(&session)) {
        return Ok(());
    }
    let silent = Vec::from_iter(sessions.iter().filter(is_silent));
    // One round trip for all, or the watch would take itself for silent on a slow link.
    let asked = try_join_all(silent.iter().map(async |session| watch.query(&IS_WORKING, &[&session.process()]).await));
    let (answers, blockers) = try_join(asked, watch.query(&END_BLOCKERS, &[])).await?;
    blockers.iter().try_for_each(log_blocker)?;
    for (session, rows) in silent.into_iter().zip(answers) {
        let is_idle = is_silent(&session) && !rows.first().map_or(Ok(true), |row| get(row, 0))?;
        session.progress().idle_checks.update(|checks| if is_idle { checks + 1 } else { 0 });
        if session.progress().is_stalled() {
            tracing::warn!(
                target: LOG_TARGET,
                "closed a connection to PostgreSQL that was silent while the server answered on others"
            );
            session.cut();
            watch.query(&END_PROCESS, &[&session.process()]).await?;
        }
    }
    Ok(())
}

/// Logs a row of [`END_BLOCKERS`].
fn log_blocker(row: &Row) -> Result<(), QueryError> {
    let (process, role, own): (i32, &str, &str) = (get(row, 1)?, get(row, 2)?, get(row, 4)?);
    if get::<Option<bool>>(row, 0)?.is_some() {
        tracing::warn!(target: LOG_TARGET, "ended a transaction in PostgreSQL that held up others while its broker was silent");
    } else if UNENDED_LOG.admits() {
        let remedy = match get(row, 3)? {
            true => format!("only a superuser may, with: SELECT pg_terminate_backend({process})"),
            false => format!("an administrator has to run: GRANT pg_read_all_stats, pg_signal_backend TO {own}"),
        };
        tracing::warn!(
            target: LOG_TARGET,
            "process {process} in PostgreSQL holds up others. It belongs to a broker that logs in as {role}, and this one may not \
             end it if it hangs; {remedy}"
        );
    }
    Ok(())
}
