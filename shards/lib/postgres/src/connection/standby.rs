//! Waits until the synchronous standby has everything that is visible on the primary.
//!
//! A commit waits for the standby. If that wait is cancelled, or its process or the server ends, the commit is visible
//! all the same, and a failover may lose it. So to have seen a write does not prove that it is safe. A later commit of
//! one's own does, since the standby receives the WAL in order.
//!
//! Asking how far the standby is would save that commit, but needs a privileged role.
//!
//! A commit also stops waiting, without a word, when the standby is taken out of the server's settings. A broker that requires
//! a standby therefore asks for that setting after each commit.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use queen_contracts::queries::{Run, reads::AwaitStandby};
use queen_model::id::Uuid;
use queen_runtime as rt;
use queen_storage::random;
use tokio_postgres::types::{ToSql, Type};

use super::{
    primary::Primary,
    session::{QueryError, Session, Sql},
};
use crate::queries::{
    Db,
    values::{Id, get},
};

/// Why the database is unavailable while the standby is behind.
pub(crate) const WAITING: &str = "commits are waiting for a synchronous standby";

/// The same while a required standby is missing.
pub(crate) const MISSING: &str = "commits are not replicated, and QUEEN_PG_REQUIRE_STANDBY is set: see synchronous_standby_names and synchronous_commit";

/// Fails unless the server has a synchronous standby. No such setting exists, and the error says its name.
pub(super) const REQUIRE: &str = "SELECT CASE pg_catalog.current_setting('synchronous_standby_names')
    WHEN '' THEN pg_catalog.current_setting('queen: there is no synchronous standby') END";

/// The standby counts as behind once the watch's commit has waited for this long.
const BEHIND_AFTER: Duration = Duration::from_millis(250);
/// How long a job waits for it to catch up, and how often it looks.
const WAIT_MAX: Duration = Duration::from_secs(2);
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// Whether the commits of this session wait for a standby.
macro_rules! is_replicated {
    () => {
        "current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') NOT IN ('local', 'off')"
    };
}
pub(super) use is_replicated;

const IS_REPLICATED: Sql = Sql { text: concat!("SELECT ", is_replicated!()), types: &[] };

/// A commit waits only if its transaction has written. Without a synchronous standby this writes nothing.
const WRITE: Sql = Sql {
    text: "INSERT INTO queen.lane (id, now_us) SELECT $1, 0 WHERE current_setting('synchronous_standby_names') <> ''",
    types: &[Type::UUID],
};
const UNDO: Sql = Sql { text: "DELETE FROM queen.lane WHERE id = $1", types: &[Type::UUID] };

/// Whether the standby is known to lack commits that may be visible.
#[derive(Default)]
pub(crate) struct Standby {
    /// When the watch has sent a commit that is not confirmed yet, and after how many failovers.
    probe: Cell<Option<(Instant, u64)>>,
    /// How many commits of this broker have stopped waiting, and how many of these the standby is known to have.
    cancelled: Cell<u64>,
    confirmed: Cell<u64>,
}

impl Standby {
    pub(super) fn note_cancelled(&self) {
        self.cancelled.update(|cancelled| cancelled + 1);
    }

    /// Notes that no commit waits, because the server has no synchronous standby.
    pub(super) fn note_none(&self) {
        self.probe.set(None);
        self.confirmed.set(self.cancelled.get());
    }

    /// [Catches up](catch_up) for the watch. Until that has succeeded, the standby is in doubt.
    pub(super) async fn probe(&self, session: &Session, primary: &Primary) -> Result<(), QueryError> {
        let (cancelled, failovers) = (self.cancelled.get(), primary.failovers());
        self.probe.update(|probe| probe.filter(|(_, of)| *of == failovers).or(Some((Instant::now(), failovers))));
        catch_up(session).await?;
        self.probe.set(None);
        self.confirmed.set(cancelled);
        Ok(())
    }

    pub(crate) fn is_behind(&self, primary: &Primary) -> bool {
        let is_late =
            |(since, failovers): (Instant, u64)| since.elapsed() >= BEHIND_AFTER && failovers == primary.failovers();
        self.confirmed.get() < self.cancelled.get() || self.probe.get().is_some_and(is_late)
    }

    /// Returns at once unless it is behind.
    pub(crate) async fn until_caught_up(&self, primary: &Primary) -> Result<(), QueryError> {
        let since = Instant::now();
        while self.is_behind(primary) {
            if since.elapsed() >= WAIT_MAX {
                return Err(QueryError::Unavailable(WAITING.into()));
            }
            rt::sleep(LOOK_INTERVAL).await;
        }
        Ok(())
    }
}

/// Whether the commits of this session wait for a standby.
pub(super) async fn is_replicated_in(session: &Session) -> Result<bool, QueryError> {
    get(&session.query(&IS_REPLICATED, &[]).await?[0], 0)
}

/// Returns once all commits that are visible now are as safe as one that the server has confirmed.
pub(crate) async fn catch_up(session: &Session) -> Result<(), QueryError> {
    let id: [&(dyn ToSql + Sync); 1] = [&Id(Uuid(random::bytes()))];
    session.transaction(&[(&WRITE, &id), (&UNDO, &id)]).await.map(drop)
}

impl Run<AwaitStandby> for Db<'_> {
    async fn run(&self, _: &AwaitStandby) -> Result<(), QueryError> {
        catch_up(self.session).await
    }
}
