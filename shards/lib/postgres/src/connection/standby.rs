//! Waits until the synchronous standby has everything that is visible on the primary.
//!
//! A commit waits for the standby. If that wait is cancelled, or its process or the server ends, the commit is visible
//! all the same, and a failover may lose it. So to have seen a write does not prove that it is safe. A later commit of
//! one's own does, since the standby receives the WAL in order.
//!
//! Asking how far the standby is would save that commit, but needs a privileged role.

use queen_contracts::queries::{Run, reads::AwaitStandby};
use queen_model::id::Uuid;
use queen_storage::random;
use tokio_postgres::types::{ToSql, Type};

use super::session::{QueryError, Session, Sql};
use crate::queries::{Db, values::Id};

/// A commit waits only if its transaction has written. Without a synchronous standby this writes nothing.
const WRITE: Sql = Sql {
    text: "INSERT INTO queen.lane (id, now_us) SELECT $1, 0 WHERE current_setting('synchronous_standby_names') <> ''",
    types: &[Type::UUID],
};
const UNDO: Sql = Sql { text: "DELETE FROM queen.lane WHERE id = $1", types: &[Type::UUID] };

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
